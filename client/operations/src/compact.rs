//! Repeats the compaction of a changing set of tables, and records a task for each.
//!
//! The tables that are due begin their rounds together, since that takes one survey. Each round ends by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, BoxFuture};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use qute_client::Client;
use qute_client::raw::tasks::{Kind, Outcome, Report, Reporter};
use qute_client::table::{Compaction, Pool, Round, Settings};
use qute_proto::topic::{COMPACT_GROUP, SNAPSHOT_SUFFIX};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// After an outage, the next round begins this soon at the latest.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A short retention shortens the interval to a multiple of so many seconds.
const INTERVAL_STEP_S: u64 = 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A longer pause could overflow the clock.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How tables are kept compacted.
#[derive(Debug, Clone)]
pub struct Options {
    /// The name under which tasks are recorded, such as `qute agent`.
    pub program: String,
    pub every: Duration,
    /// The memory of all partitions together. It has no minimum here, so that the small tables of tests take many passes.
    pub bytes_max: Option<usize>,
    pub is_forced: bool,
    /// Nobody has named the tables. Unused ones and unfinished restores are skipped, and a short retention shortens the interval.
    pub is_automatic: bool,
}

impl Options {
    /// Those of an agent.
    #[must_use]
    pub fn new(program: &str, every: Duration) -> Self {
        Self {
            program: program.to_owned(),
            every,
            bytes_max: None,
            is_forced: false,
            is_automatic: true,
        }
    }
}

/// The end of a table's round.
#[derive(Debug)]
pub struct Ended {
    pub table: String,
    /// It is empty if the table was skipped.
    pub result: Result<Vec<Compaction>, qute_client::Error>,
}

/// Compacts the tables while the stream is polled. It never ends, and may be dropped at any moment.
pub fn keep(
    client: &Client,
    options: Options,
    mut wanted: watch::Receiver<BTreeSet<String>>,
) -> BoxStream<'static, Ended> {
    let settings = Settings {
        bytes_max: options.bytes_max.unwrap_or(Settings::BYTES_DEFAULT),
        is_forced: options.is_forced,
        accepts_loss: false,
        is_automatic: options.is_automatic,
    };
    wanted.mark_changed();
    let now = Instant::now();
    let scheduler = Box::new(Scheduler {
        pool: Pool::new(client, settings),
        reporter: Reporter::new(client, COMPACT_GROUP),
        options,
        wanted,
        tables: BTreeMap::new(),
        running: FuturesUnordered::new(),
        origin: now,
        wakes_at: now,
        records_read: 0,
    });
    let rounds = stream::unfold(scheduler, |mut scheduler| async move {
        let ended = scheduler.next_end().await;
        Some((ended, scheduler))
    });
    rounds.boxed()
}

enum Phase {
    DueAt(Instant),
    Surveying,
    Running(AbortHandle),
}

struct Table {
    phase: Phase,
    began_at: Instant,
    reported_at: Option<Instant>,
    /// The last report was a success.
    has_succeeded: bool,
}

enum Event {
    Surveyed(Vec<String>, Vec<Round>),
    Ended(Ended),
    Aborted,
}

struct Scheduler {
    pool: Pool,
    reporter: Reporter,
    options: Options,
    wanted: watch::Receiver<BTreeSet<String>>,
    tables: BTreeMap<String, Table>,
    running: FuturesUnordered<BoxFuture<'static, Event>>,
    /// Automatic rounds begin at multiples of their interval after it, so that they stay together.
    origin: Instant,
    wakes_at: Instant,
    records_read: u64,
}

impl Scheduler {
    async fn next_end(&mut self) -> Ended {
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.wanted.changed() => self.update_tables(),
                () = sleep_until(self.wakes_at) => self.wake(),
                Some(event) = self.running.next() => match event {
                    Event::Surveyed(names, rounds) => self.run(names, rounds),
                    Event::Ended(ended) => {
                        self.finish(&ended);
                        if !self.options.is_automatic && ended.result.is_err() {
                            // The command may exit with this error.
                            self.reporter.flush().await;
                        }
                        return ended;
                    }
                    Event::Aborted => {}
                },
            }
        }
    }

    fn update_tables(&mut self) {
        let wanted = self.wanted.borrow_and_update().clone();
        self.pool.watch(&wanted);
        self.tables.retain(|name, table| {
            let is_wanted = wanted.contains(name);
            if !is_wanted && let Phase::Running(round) = &table.phase {
                round.abort();
            }
            is_wanted
        });
        let now = Instant::now();
        for name in wanted {
            let new = Table {
                phase: Phase::DueAt(now),
                began_at: now,
                reported_at: None,
                has_succeeded: false,
            };
            self.tables.entry(name).or_insert(new);
        }
        self.wakes_at = now;
    }

    /// Begins the rounds that are due, and reports the progress of long ones. Waiting for the memory of another counts too.
    fn wake(&mut self) {
        let now = Instant::now();
        let has_progress = self.records_read != self.pool.records_read();
        self.records_read = self.pool.records_read();
        let mut due = Vec::new();
        let mut working = Vec::new();
        self.wakes_at = now + PAUSE_MAX;
        for (name, table) in &mut self.tables {
            let mut next = now + PROGRESS_INTERVAL;
            match table.phase {
                Phase::DueAt(at) if at > now => next = at,
                Phase::DueAt(_) => {
                    table.phase = Phase::Surveying;
                    table.began_at = now;
                    due.push(name.clone());
                }
                Phase::Running(_) if has_progress => working.push(name.clone()),
                _ => {}
            }
            self.wakes_at = self.wakes_at.min(next);
        }
        for name in working {
            self.report(&name, Outcome::Working);
        }
        if !due.is_empty() {
            let pool = self.pool.clone();
            self.running.push(Box::pin(async move {
                let rounds = pool.begin(&due).await;
                Event::Surveyed(due, rounds)
            }));
        }
    }

    fn run(&mut self, names: Vec<String>, rounds: Vec<Round>) {
        for (name, round) in names.into_iter().zip(rounds) {
            let table = self.tables.get_mut(&name);
            let Some(table) = table.filter(|it| matches!(it.phase, Phase::Surveying)) else {
                continue;
            };
            let (handle, registration) = AbortHandle::new_pair();
            table.phase = Phase::Running(handle);
            if table.reported_at.is_none() {
                self.report(&name, Outcome::Started);
            }
            let round = Abortable::new(round, registration).map(move |ended| match ended {
                Ok(result) => Event::Ended(Ended {
                    table: name,
                    result,
                }),
                Err(_) => Event::Aborted,
            });
            self.running.push(round.boxed());
        }
    }

    fn finish(&mut self, ended: &Ended) {
        let outcome = match &ended.result {
            Ok(_) => Outcome::Succeeded,
            Err(error) => Outcome::Failed(error.to_string()),
        };
        self.report(&ended.table, outcome);
        let due_at = self.next_round(ended);
        if let Some(table) = self.tables.get_mut(&ended.table) {
            table.phase = Phase::DueAt(due_at);
        }
        self.wakes_at = self.wakes_at.min(due_at);
    }

    fn next_round(&self, ended: &Ended) -> Instant {
        let now = Instant::now();
        let mut interval = self
            .options
            .every
            .clamp(Duration::from_millis(1), PAUSE_MAX);
        if ended
            .result
            .as_ref()
            .is_err_and(qute_client::Error::is_retriable)
        {
            interval = interval.min(RETRY_PAUSE);
        }
        if !self.options.is_automatic {
            return now + interval;
        }
        if let Some((_, Some(retention))) = self.pool.describe(&ended.table) {
            let steps = (retention.as_secs() / 2 / INTERVAL_STEP_S).max(1);
            interval = interval.min(Duration::from_secs(steps * INTERVAL_STEP_S));
        }
        let passed = (now - self.origin).as_nanos() % interval.as_nanos();
        now + interval.saturating_sub(Duration::from_nanos(u64::try_from(passed).unwrap_or(0)))
    }

    /// Each report is a write, so what is no news is reported twice in an interval at most.
    fn report(&mut self, name: &str, outcome: Outcome) {
        let (Some(table), Some((id, _))) = (self.tables.get_mut(name), self.pool.describe(name))
        else {
            return;
        };
        let every = self.options.every;
        let has_succeeded = matches!(outcome, Outcome::Succeeded);
        let is_routine =
            matches!(outcome, Outcome::Working) || (has_succeeded && table.has_succeeded);
        if is_routine && table.reported_at.is_some_and(|it| it.elapsed() < every / 2) {
            return;
        }
        table.reported_at = Some(Instant::now());
        table.has_succeeded = has_succeeded;
        self.reporter.report(Report {
            topic_id: Some(id),
            target: format!("{name}{SNAPSHOT_SUFFIX}"),
            complete_age: has_succeeded.then(|| table.began_at.elapsed()),
            outcome,
            ..Report::new(Kind::Compact, name, &self.options.program, every)
        });
    }
}

#[cfg(test)]
mod tests {
    use qute_client::raw::tasks;
    use qute_client::testing::Cluster;
    use qute_client::{ProducerConfig, Record, TopicChanges};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failing_table_is_reported_while_one_with_a_short_retention_gets_more_rounds() {
        let cluster = Cluster::new()
            .compacted_topic("bad", 1)
            .compacted_topic("good", 1);
        let client = cluster.client();
        let producer = client.producer(ProducerConfig::default()).unwrap();
        for name in ["bad", "good"] {
            producer
                .send(Record::to(name).key("a").value("1"))
                .await
                .unwrap();
        }
        client.trim("bad", 0, 1).await.unwrap();
        let changes = TopicChanges::new().set("retention_ms", "10000");
        client.alter_topic("good", changes).await.unwrap();

        let (_sender, wanted) =
            watch::channel(BTreeSet::from(["bad".to_owned(), "good".to_owned()]));
        let rounds = keep(
            &client,
            Options::new("test", Duration::from_secs(60)),
            wanted,
        );
        let ended: Vec<Ended> = rounds
            .take_until(tokio::time::sleep(Duration::from_secs(35)))
            .collect()
            .await;
        assert!(
            ended
                .iter()
                .all(|it| it.result.is_ok() == (it.table == "good"))
        );
        assert_eq!(ended.len(), 1 + 4);
        let listed = tasks::list(&client).await.complete().unwrap();
        let failing = Vec::from_iter(listed.iter().map(|it| (it.name.as_str(), it.is_failing)));
        assert_eq!(failing, [("bad", true), ("good", false)]);
    }
}
