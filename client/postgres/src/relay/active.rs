//! A relay while it has the lease. Each round reads rows, writes what it has decided, and only then sends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use qute_client::Client;
use qute_env::task::spawn_in;
use qute_proto::topic::check_name;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use super::Warnings;
use super::send::{Attempt, Obstacle, Outcome, has_own_right, look_up};
use super::store::{Changes, NEW, ROW_BYTES_MAX, Range, Row, State, Store};
use super::topic::{BATCH_BYTES, PAGE_ROWS, Page, Plan, Topic};
use crate::error::{Error, Result};

/// The rows in memory, apart from one page of new ones. Lanes that have failed get only half of it.
const MEMORY_BYTES: usize = 64 << 20;
const NEW_PAGE_BYTES: usize = 4 << 20;
const LOOKUPS_MAX: usize = 64;
/// With more unknown topics, new rows wait in the table. A bug can give each row a topic of its own.
const UNKNOWN_TOPICS_MAX: usize = 10_000;
/// The pause between two polls is a tenth of the time for which they have found nothing, within these bounds.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(4);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Sent rows wait so long for a write that is needed anyway.
const DELETE_DELAY: Duration = Duration::from_millis(50);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How often all lanes are looked at, so that those of deleted topics go.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

enum Done {
    Lookup(Arc<str>, Result<(), Obstacle>),
    Attempt(Attempt, Outcome, bool),
    /// Whether the relay can use the cluster at all.
    Probe(bool),
}

pub(super) struct Active<'a> {
    client: &'a Client,
    topics: BTreeMap<Arc<str>, Topic>,
    plan: Plan,
    calls: JoinSet<Done>,
    /// Of the attempts in flight.
    sending_bytes: usize,
    /// The lookups in flight.
    lookups: usize,
    /// By topic and partition, for the next write.
    lane_warnings: Vec<(Arc<str>, u32, &'static str)>,
    warnings: Warnings,
    /// Rows were set aside since this was last cleared.
    pub(super) has_refused: bool,
    /// It cannot use the cluster at all, whereas another relay perhaps can.
    pub(super) is_cut_off: bool,
    /// So many topics are unknown that a grace for the missing ones would hold back the rows of all others.
    is_crowded: bool,
    /// A partition has answered since the last probe was due.
    has_answers: bool,
    written_at: Instant,
    found_rows_at: Instant,
    sweep_at: Instant,
    pause: Duration,
}

impl<'a> Active<'a> {
    pub(super) fn new(client: &'a Client, state: State, grace: Duration) -> Self {
        let now = Instant::now();
        let plan = Plan {
            changes: Changes::default(),
            outbox_id: state.id,
            grace,
            last_lane_id: state.lanes.iter().map(|it| it.id).fold(NEW, i64::max),
            has_room: true,
            delay_warning: None,
        };
        let mut topics = BTreeMap::new();
        for lane in state.lanes {
            let topic = topics.entry(Arc::clone(&lane.topic));
            let topic = topic.or_insert_with_key(|name| Topic::new(Arc::clone(name)));
            topic.lanes.insert(lane.id, super::lane::Lane::found(lane));
        }
        Self {
            client,
            topics,
            plan,
            calls: JoinSet::new(),
            sending_bytes: 0,
            lookups: 0,
            lane_warnings: Vec::new(),
            warnings: Warnings::default(),
            has_refused: false,
            is_cut_off: false,
            is_crowded: false,
            has_answers: false,
            written_at: now,
            found_rows_at: now,
            sweep_at: now + SWEEP_INTERVAL,
            pause: Duration::ZERO,
        }
    }

    /// The topics whose rows cannot be sent at present, with the causes.
    pub(super) fn failures(&self) -> impl Iterator<Item = (&Arc<str>, &String)> {
        let topics = self.topics.iter();
        topics.filter_map(|(name, topic)| Some((name, topic.failure()?)))
    }

    /// If nothing but failures has come since the last call, finds out whether the relay is cut off.
    pub(super) fn probe(&mut self) {
        if !std::mem::take(&mut self.has_answers) && self.failures().next().is_some() {
            let client = self.client.clone();
            let probe = async move { Done::Probe(has_own_right(&client).await.unwrap_or(true)) };
            spawn_in(&mut self.calls, probe);
        }
    }

    /// `false`: another relay has taken over.
    pub(super) async fn round(&mut self, store: &mut dyn Store) -> Result<bool> {
        while let Some(done) = self.calls.try_join_next() {
            self.take(done)?;
        }
        let (names, ranges) = self.wanted();
        let began = Instant::now();
        let rows = store.read(&ranges).await?;
        let took = began.elapsed();
        let has_more = self.route(names, &ranges, rows);
        let attempts = self.finish_topics();

        let changes = &self.plan.changes;
        let is_urgent =
            !(attempts.is_empty() && changes.moved.is_empty() && changes.refused.is_empty());
        let delay = match changes.lanes.is_empty() {
            true => RENEWAL_INTERVAL,
            false => DELETE_DELAY,
        };
        if (is_urgent || self.written_at.elapsed() >= delay) && !self.write(store).await? {
            return Ok(false);
        }
        for attempt in attempts {
            self.begin(attempt);
        }
        if is_urgent {
            self.found_rows_at = Instant::now();
        }
        let pause = (self.found_rows_at.elapsed() / 10).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        self.pause = match (is_urgent, has_more) {
            (true, true) => Duration::ZERO,
            (true, false) => pause,
            // A slow scan does not get all of the server's time.
            (false, _) => pause.max(took.min(RENEWAL_INTERVAL)),
        };
        Ok(true)
    }

    /// Waits until the next round is due.
    ///
    /// # Cancel safety
    /// Safe.
    pub(super) async fn pause(&mut self) -> Result<()> {
        if self.pause.is_zero() {
            return Ok(());
        }
        tokio::select! {
            Some(done) = self.calls.join_next() => self.take(done),
            () = sleep(self.pause) => Ok(()),
        }
    }

    /// Waits for the batches in flight until the deadline, and gives the lease up.
    pub(super) async fn stop(mut self, store: &mut dyn Store, deadline: Instant) -> Result<()> {
        while self.sending_bytes > 0
            && let Ok(Some(done)) = timeout_at(deadline, self.calls.join_next()).await
        {
            self.take(done)?;
        }
        self.plan.changes.ends_lease = true;
        self.write(store).await.map(drop)
    }

    /// The ranges of this round, and the topic of each lane in them.
    fn wanted(&mut self) -> (BTreeMap<i64, Arc<str>>, Vec<Range>) {
        if self.sweep_at <= Instant::now() {
            self.sweep_at = Instant::now() + SWEEP_INTERVAL;
            let lanes = self
                .topics
                .values_mut()
                .flat_map(|it| it.lanes.values_mut());
            lanes.for_each(|lane| lane.keep_waiting(i64::MIN));
        }
        let mut wishes = Vec::new();
        for (name, topic) in self.topics.iter_mut().filter(|(_, it)| it.has_rows()) {
            topic.renew_view(self.client);
            for lane in topic.lanes.values() {
                let range = topic.wanted(lane);
                wishes.extend(range.map(|it| (lane.due_at, lane.failure.is_some(), name, it)));
            }
        }
        wishes.sort_by_key(|(due_at, ..)| *due_at);
        let (mut names, mut ranges) = (BTreeMap::new(), Vec::new());
        let mut bytes = self.sending_bytes;
        self.plan.has_room = bytes < MEMORY_BYTES;
        for (_, has_failed, name, range) in wishes {
            if bytes < MEMORY_BYTES >> u8::from(has_failed) {
                bytes += BATCH_BYTES + ROW_BYTES_MAX;
                names.insert(range.lane, Arc::clone(name));
                ranges.push(range);
            }
        }
        let unknown = self.topics.values().filter(|it| it.is_unknown()).count();
        self.is_crowded = unknown >= UNKNOWN_TOPICS_MAX / 2;
        if unknown < UNKNOWN_TOPICS_MAX {
            ranges.push(Range {
                lane: NEW,
                from: i64::MIN,
                only: None,
                rows: PAGE_ROWS.get(),
                bytes: NEW_PAGE_BYTES,
            });
        }
        (names, ranges)
    }

    /// Hands the rows to their topics. Returns whether a range has further rows.
    fn route(&mut self, names: BTreeMap<i64, Arc<str>>, ranges: &[Range], rows: Vec<Row>) -> bool {
        let mut by_lane = BTreeMap::<i64, Vec<Row>>::new();
        for row in rows {
            by_lane.entry(row.lane).or_default().push(row);
        }
        let mut by_topic = BTreeMap::<Arc<str>, (Vec<(i64, Page)>, Vec<Row>)>::new();
        let mut has_more = false;
        for range in ranges {
            let mut page = page(range, by_lane.remove(&range.lane).unwrap_or_default());
            page.rows.retain(|row| !self.plan.changes.removes(row));
            has_more |= page.rest.is_some() && range.only.is_none();
            if let Some(name) = names.get(&range.lane) {
                let (pages, _) = by_topic.entry(Arc::clone(name)).or_default();
                pages.push((range.lane, page));
                continue;
            }
            for row in page.rows {
                match check_name(&row.topic) {
                    Ok(()) => (by_topic.entry(row.topic.as_str().into()).or_default().1).push(row),
                    Err(error) => self.plan.changes.refuse(NEW, row.id, error.to_string()),
                }
            }
        }
        for (name, (pages, new)) in by_topic {
            let topic = self.topics.entry(name);
            let topic = topic.or_insert_with_key(|name| Topic::new(Arc::clone(name)));
            topic.renew_view(self.client);
            topic.take(pages, new, &mut self.plan);
        }
        has_more
    }

    /// Begins the lookups that are due, and returns the attempts.
    fn finish_topics(&mut self) -> Vec<Attempt> {
        let topics = self.topics.iter_mut();
        let mut due =
            Vec::from_iter(topics.filter_map(|(name, it)| Some((it.lookup_due()?, name, it))));
        due.sort_by_key(|(at, ..)| *at);
        for (_, name, topic) in due.into_iter().take(LOOKUPS_MAX - self.lookups) {
            topic.begin_lookup();
            self.lookups += 1;
            let (client, name) = (self.client.clone(), Arc::clone(name));
            spawn_in(&mut self.calls, async move {
                let result = look_up(&client, &name).await;
                Done::Lookup(name, result)
            });
        }
        let mut attempts = Vec::new();
        for topic in self.topics.values_mut() {
            attempts.extend(topic.finish(&mut self.plan.changes));
        }
        self.topics.retain(|_, topic| !topic.is_empty());
        attempts
    }

    async fn write(&mut self, store: &mut dyn Store) -> Result<bool> {
        let changes = std::mem::take(&mut self.plan.changes);
        // A deposed relay meets the marks of its successor, so the lease is proved first. The changes erase the evidence, so they
        // come after the warning.
        if !self.lane_warnings.is_empty() && !store.write(&Changes::default()).await? {
            return Ok(false);
        }
        for (topic, partition, warning) in self.lane_warnings.drain(..) {
            warn!(topic = &*topic, partition, "{warning}");
        }
        self.written_at = Instant::now();
        if !store.write(&changes).await? {
            return Ok(false);
        }
        if let Some((topic, warning)) = self.plan.delay_warning.take()
            && self.warnings.is_due("delay")
        {
            warn!(topic = &*topic, "{warning}");
        }
        let mut refused = changes.refused.values().flatten();
        if let Some((id, cause)) = refused.next() {
            self.has_refused = true;
            if self.warnings.is_due("refused") {
                let others = refused.count();
                warn!(
                    id,
                    ?cause,
                    others,
                    "a row is refused, and is set aside in the table qute_outbox_refused"
                );
            }
        }
        Ok(true)
    }

    fn begin(&mut self, attempt: Attempt) {
        let client = self.client.clone();
        self.sending_bytes += attempt.bytes;
        spawn_in(&mut self.calls, async move {
            let (outcome, may_be_stored) = attempt.run(&client).await;
            Done::Attempt(attempt, outcome, may_be_stored)
        });
    }

    fn take(&mut self, done: Result<Done, JoinError>) -> Result<()> {
        let failed = |error| Error::database(format!("a task of the relay has failed: {error}"));
        let name = match done.map_err(failed)? {
            Done::Probe(is_admitted) => {
                self.is_cut_off = !is_admitted && !self.has_answers;
                return Ok(());
            }
            Done::Lookup(name, result) => {
                self.lookups -= 1;
                if let Some(topic) = self.topics.get_mut(&name) {
                    let grace = match result {
                        Err(Obstacle::Missing(_)) if self.is_crowded => Duration::ZERO,
                        _ => self.plan.grace,
                    };
                    topic.end_lookup(result, grace);
                }
                name
            }
            Done::Attempt(attempt, outcome, may_be_stored) => {
                self.sending_bytes -= attempt.bytes;
                self.has_answers |= matches!(outcome, Outcome::Mark(_));
                let topic = self.topics.get_mut(&attempt.topic);
                let lane = topic.and_then(|it| it.lanes.get_mut(&attempt.lane));
                let (grace, changes) = (self.plan.grace, &mut self.plan.changes);
                let warning =
                    lane.and_then(|it| it.end_attempt(outcome, may_be_stored, grace, changes));
                let partition = attempt.route.partition;
                let warning = warning.map(|it| (Arc::clone(&attempt.topic), partition, it));
                self.lane_warnings.extend(warning);
                attempt.topic
            }
        };
        if let Some(cause) = self.topics.get(&name).and_then(Topic::failure)
            && self.warnings.is_due("outage")
        {
            warn!(
                topic = &*name,
                cause, "rows of the outbox cannot be sent at present: retrying"
            );
        }
        Ok(())
    }
}

fn page(range: &Range, rows: Vec<Row>) -> Page {
    let bytes: usize = rows.iter().map(|it| it.bytes).sum();
    let is_full = rows.len() >= range.rows || bytes >= range.bytes;
    let last = rows.last().filter(|_| is_full);
    Page {
        rest: last.map(|it| it.id.saturating_add(1)),
        rows,
    }
}
