//! Keeps the table small, and warns if the database lacks effects. Each worker has a pruner, which the run's task polls.
//!
//! | when | does |
//! | --- | --- |
//! | every few seconds | joins the records that this worker has handled into ranges |
//! | at the start, and every minute | the same for the whole group; closes the oldest gaps; removes what is obsolete |
//!
//! Handlers are right without it. It has a connection of its own, and no handler of a new record waits for its locks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::{self, Partition};
use qute_client::{Client, ErrorKind};
use qute_proto::ids::PartitionId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::attempt::Worker;
use super::pool::Pool;
use super::span::{self, Change, Kind, Span};
use super::table::{self, Account, BEGIN, PAGE};
use super::warning::Warning;
use crate::driver::Sql;
use crate::error::{Error, Result};

const ROUND: Duration = Duration::from_secs(2);
const SWEEP: Duration = Duration::from_secs(60);
/// A partition without a leader, or a silent server, delays the others by this at most.
const STEP_LIMIT: Duration = Duration::from_secs(15);
/// The newest gaps of a partition stay, so that a reset brings their records to the handler.
const GAPS_KEPT: usize = 1000;
const JOBS_LISTED_MAX: u32 = 10_000;

/// The offsets that a worker has committed to the database, until its pruner has found them there.
#[derive(Default)]
pub(super) struct Recent {
    offsets: Mutex<BTreeMap<Account, Vec<u64>>>,
    full: Notify,
}

impl Recent {
    pub(super) fn note(&self, account: Account, offset: u64) {
        let mut all = self.offsets.lock();
        let offsets = all.entry(account).or_default();
        if offsets.len() < 10 * PAGE {
            offsets.push(offset);
        }
        if offsets.len() == PAGE {
            self.full.notify_one();
        }
    }

    /// Has the next round join the account's records.
    fn revisit(&self, account: &Account) {
        self.offsets.lock().entry(account.clone()).or_default();
    }
}

pub(super) async fn cluster_of(client: &Client) -> Result<Vec<u8>> {
    let id = match raw::cluster_id(client) {
        Some(id) => id,
        None => raw::await_cluster_id(client).await?,
    };
    Ok(id.to_wire().to_vec())
}

pub(super) async fn log_of(client: &Client, account: &Account) -> Result<Partition> {
    let mut topic = raw::Topic::for_writing(client, &account.topic).await?;
    if account.partition >= topic.partitions() {
        topic = raw::Topic::open(client, &account.topic).await?;
    }
    Ok(topic.partition(account.partition))
}

/// One piece of work, which can fail without the others.
enum Step {
    /// Looks for these offsets, which this worker has committed.
    Find(Account, Vec<u64>),
    /// Looks for what the group has finished from this offset on, where the table ended at the start.
    Compare(Account, u64),
    Join(Account),
    /// Closes gaps between so many ranges, from this offset on.
    Close(Account, u64, usize),
    Survey,
    Expire(Account, Vec<Span>),
}

pub(super) struct Pruner<P: Pool> {
    worker: Arc<Worker<P>>,
    sql: Option<Box<dyn Sql>>,
    /// The checks that have not had an answer yet.
    owed: Vec<Step>,
    /// The last offset that was found in each account. A database that goes back loses it first.
    last_found: BTreeMap<Account, u64>,
    failure_warning: Warning,
    skip_warning: Warning,
}

impl<P: Pool> Pruner<P> {
    /// Notes where the table ends, before any handler moves that.
    pub(super) async fn new(worker: Arc<Worker<P>>, mut sql: Box<dyn Sql>) -> Result<Self> {
        sql.script(BEGIN).await?;
        let summaries = table::summaries(&mut *sql, &worker.group).await?;
        sql.script("COMMIT").await?;
        let mut owed = Vec::new();
        if summaries.is_empty() {
            let groups = worker.client.groups();
            let commits = timeout(ROUND, groups.offsets(&worker.group)).await;
            for commit in commits.ok().and_then(Result::ok).unwrap_or_default() {
                let (group, partition) = (Arc::clone(&worker.group), commit.partition.partition);
                let topic = commit.partition.topic.filter(|_| commit.offset > 0);
                owed.extend(topic.map(|topic| {
                    Step::Compare(
                        Account {
                            group,
                            topic,
                            partition,
                        },
                        commit.offset - 1,
                    )
                }));
            }
        }
        owed.extend(
            summaries
                .into_iter()
                .filter_map(|it| Some(Step::Compare(it.account, it.end?))),
        );
        Ok(Self {
            worker,
            sql: Some(sql),
            owed,
            last_found: BTreeMap::new(),
            failure_warning: Warning::default(),
            skip_warning: Warning::default(),
        })
    }

    /// Ends only if the pool is closed.
    pub(super) async fn run(&mut self) {
        let mut sweep_at = Instant::now();
        while !self.worker.pool.is_closed() {
            let sweeps = sweep_at <= Instant::now();
            self.round(sweeps).await;
            if sweeps {
                sweep_at = Instant::now() + SWEEP;
            }
            if self.worker.skipped.load(Relaxed) > 0 && self.skip_warning.is_due() {
                self.warn_of_skipped();
            }
            _ = timeout(ROUND, self.worker.recent.full.notified()).await;
        }
    }

    /// Leaves a small table behind, if that is quick.
    pub(super) async fn finish(mut self) {
        self.warn_of_skipped();
        if !self.worker.pool.is_closed() {
            _ = timeout(ROUND, self.round(false)).await;
        }
    }

    fn warn_of_skipped(&self) {
        if let records @ 1.. = self.worker.skipped.swap(0, Relaxed) {
            warn!(
                group = &*self.worker.group,
                records,
                "records came again and were skipped, because they have had their effect; that is normal after a crash or a rebalance. \
                To handle them again after a reset, delete the group's rows from qute_handled"
            );
        }
    }

    async fn round(&mut self, sweeps: bool) {
        let mut steps = Vec::from_iter(sweeps.then_some(Step::Survey));
        let recent = std::mem::take(&mut *self.worker.recent.offsets.lock());
        steps.extend(recent.keys().cloned().map(Step::Join));
        let idle = std::mem::take(&mut self.last_found).into_iter();
        let earlier = idle.map(|(account, offset)| (account, vec![offset]));
        let (mut unchecked, mut kept) = (recent, BTreeMap::new());
        for (account, offsets) in earlier {
            match unchecked.get_mut(&account) {
                Some(newer) => _ = newer.splice(..0, offsets),
                None if sweeps => _ = unchecked.insert(account, offsets),
                None => kept.extend(offsets.last().map(|&offset| (account, offset))),
            }
        }
        self.last_found = kept;
        steps.extend(
            unchecked
                .into_iter()
                .map(|(account, offsets)| Step::Find(account, offsets)),
        );
        steps.append(&mut self.owed);
        while let Some(step) = steps.pop() {
            let late = |_| {
                Err(Error::database(format!(
                    "no answer from it or from Qute within {STEP_LIMIT:?}"
                )))
            };
            match timeout(STEP_LIMIT, self.take(&step))
                .await
                .unwrap_or_else(late)
            {
                // Other partitions go first, since one that is busy always has more.
                Ok(more) => _ = steps.splice(..0, more),
                Err(Error::Qute(error)) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => self.on_failure(step, &error),
            }
        }
    }

    fn on_failure(&mut self, step: Step, error: &Error) {
        match step {
            Step::Find(account, offsets) => {
                offsets
                    .into_iter()
                    .for_each(|offset| self.worker.recent.note(account.clone(), offset));
            }
            Step::Compare(..) => self.owed.push(step),
            Step::Join(account) => self.worker.recent.revisit(&account),
            // The worker may have no rights on the topics of other groups.
            Step::Expire(account, _) if account.group != self.worker.group => return,
            _ => {}
        }
        if self.failure_warning.is_due() {
            warn!(group = &*self.worker.group, %error, "the table qute_handled is not pruned, and grows meanwhile");
        }
    }

    /// Returns the steps that follow. The connection is closed if this fails or is cancelled.
    async fn take(&mut self, step: &Step) -> Result<Vec<Step>> {
        let mut connection = match self.sql.take() {
            Some(sql) => sql,
            None => self.worker.pool.open().await?,
        };
        let sql = &mut *connection;
        sql.script(BEGIN).await?;
        let (client, group) = (&self.worker.client, &self.worker.group);
        let more = match step {
            Step::Find(account, offsets) => {
                match account.first_missing(sql, offsets).await? {
                    Some(offset) => warn_of_loss(account, offset),
                    None => self
                        .last_found
                        .extend(offsets.last().map(|&it| (account.clone(), it))),
                }
                Ok(Vec::new())
            }
            Step::Compare(account, end) => compare(sql, client, account, *end).await,
            // The other pruner may have read its records before these were committed.
            Step::Join(account) if !account.try_lock(sql).await? => {
                self.worker.recent.revisit(account);
                Ok(Vec::new())
            }
            Step::Join(account) => join(sql, client, account).await,
            Step::Close(account, from, ranges) => close(sql, client, account, *from, *ranges).await,
            Step::Survey => survey(sql, client, group).await,
            Step::Expire(account, spans) => expire(sql, client, account, spans).await,
        };
        match more {
            Ok(_) => sql.script("COMMIT").await?,
            Err(Error::Qute(_)) => sql.script("ROLLBACK").await?,
            Err(error) => return Err(error),
        }
        self.sql = Some(connection);
        more
    }
}

fn warn_of_loss(account: &Account, offset: u64) {
    warn!(
        group = &*account.group,
        topic = &*account.topic,
        partition = account.partition,
        offset,
        "the database has gone back, and has lost the effects of records: stop the workers, and reset the group to a time before the loss"
    );
}

async fn compare(
    sql: &mut dyn Sql,
    client: &Client,
    account: &Account,
    end: u64,
) -> Result<Vec<Step>> {
    let group = raw::Group::new(client, &account.group);
    let finished = log_of(client, account)
        .await?
        .finished_by(&group, end, 100)
        .await?;
    let firsts = Vec::from_iter(finished.iter().map(|offsets| offsets.start));
    if let Some(offset) = account.first_missing(sql, &firsts).await? {
        warn!(
            group = &*account.group,
            topic = &*account.topic,
            partition = account.partition,
            offset,
            "the group is ahead of the database. Unless its last records were dead letters or left out on purpose, the database has gone back \
            and lacks their effects: stop the workers, and reset the group to a time before the loss"
        );
    }
    Ok(Vec::new())
}

async fn write(
    sql: &mut dyn Sql,
    client: &Client,
    account: &Account,
    change: &Change,
) -> Result<()> {
    if change.added.iter().any(|span| span.kind == Kind::Lost) {
        warn!(
            group = &*account.group,
            topic = &*account.topic,
            partition = account.partition,
            "the log has lost records that have had their effect; the records that now have their offsets are handled as new ones"
        );
    }
    match change.removed.is_empty() {
        true => Ok(()),
        false => account.apply(sql, change, &cluster_of(client).await?).await,
    }
}

/// The caller has locked the account.
async fn join(sql: &mut dyn Sql, client: &Client, account: &Account) -> Result<Vec<Step>> {
    let spans = account.records_and_neighbours(sql).await?;
    let has_more = spans
        .iter()
        .filter(|span| span.kind == Kind::Record)
        .count()
        == PAGE;
    let change = span::join(spans, &[], &log_of(client, account).await?).await?;
    write(sql, client, account, &change).await?;
    Ok(Vec::from_iter(
        has_more.then(|| Step::Join(account.clone())),
    ))
}

async fn close(
    sql: &mut dyn Sql,
    client: &Client,
    account: &Account,
    from: u64,
    count: usize,
) -> Result<Vec<Step>> {
    if !account.try_lock(sql).await? {
        return Ok(Vec::new());
    }
    let ranges = account.ranges(sql, from, count.min(PAGE)).await?;
    let [first, .., last] = &ranges[..] else {
        return Ok(Vec::new());
    };
    let (log, group) = (
        log_of(client, account).await?,
        raw::Group::new(client, &account.group),
    );
    let finished = log
        .finished_by(&group, first.last.end(), JOBS_LISTED_MAX)
        .await?;
    let change = span::join(
        span::beside_finished_gaps(&ranges, &finished),
        &finished,
        &log,
    )
    .await?;
    write(sql, client, account, &change).await?;
    // The next page begins with the last range of this one.
    let left = count - ranges.len();
    Ok(Vec::from_iter((left > 0).then(|| {
        Step::Close(account.clone(), last.last.offset, left + 1)
    })))
}

async fn survey(sql: &mut dyn Sql, client: &Client, group: &Arc<str>) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for summary in table::summaries(sql, group).await? {
        let excess = summary.ranges.saturating_sub(GAPS_KEPT);
        steps.extend((excess > 1).then(|| Step::Close(summary.account.clone(), 0, excess)));
        steps.extend(summary.has_records.then_some(Step::Join(summary.account)));
    }
    let mut old = BTreeMap::<_, Vec<_>>::new();
    for (account, span) in table::old_spans(sql, group, &cluster_of(client).await?).await? {
        old.entry(account).or_default().push(span);
    }
    steps.extend(
        old.into_iter()
            .map(|(account, spans)| Step::Expire(account, spans)),
    );
    Ok(steps)
}

/// Removes those of the old spans that are obsolete. The others are asked about again when they are as old again.
async fn expire(
    sql: &mut dyn Sql,
    client: &Client,
    account: &Account,
    spans: &[Span],
) -> Result<Vec<Step>> {
    if !account.try_lock(sql).await? {
        return Ok(Vec::new());
    }
    // S29: only the controller knows that a topic is gone.
    let topic = match raw::Topic::open(client, &account.topic).await {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        topic => Some(topic?).filter(|topic| account.partition < topic.partitions()),
    };
    let Some(topic) = topic else {
        return account.remove(sql, spans).await.map(|()| Vec::new());
    };
    let id = PartitionId {
        topic: topic.id(),
        partition: account.partition,
    };
    let commits = raw::Group::new(client, &account.group)
        .offsets_of(&[id])
        .await?;
    let log = topic.partition(account.partition);
    let mut obsolete = Vec::new();
    for span in spans.iter().take(100) {
        match span.is_obsolete(!commits.is_empty(), &log).await? {
            true => obsolete.push(span.clone()),
            false => account.touch(sql, std::slice::from_ref(span)).await?,
        }
    }
    account.remove(sql, &obsolete).await.map(|()| Vec::new())
}
