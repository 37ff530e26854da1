//! A queue with delayed, running and retrying jobs. A restore loses no archived job that was unfinished, and starts none early.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use qute_client::{Client, ProducerConfig, Record, TopicSpec};
use qute_env::time::unix_ms;
use rand::RngExt as _;
use tokio::time::sleep;

use super::WITHIN;
use super::verdict::{Place, is_below};
use crate::jobs::{one_of, up_to};
use crate::until;

pub(super) const TOPIC: &str = "jobs";
const QUEUE: &str = "workers";
/// No run is as long.
const HOUR_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Finished,
    /// It is due at this time, after the run.
    Postponed(u64),
    Open,
}

#[derive(Debug)]
struct Job {
    /// `None` before it is acknowledged, and once it is lost with the cluster.
    place: Option<Place>,
    due_ms: u64,
    /// Its worker asks for a retry after the run.
    fails: bool,
    is_done: bool,
    /// In the first cluster, before the restored backup was taken.
    before_backup: State,
}

/// A record's value is its index here.
#[derive(Default)]
pub(super) struct Jobs(Mutex<Vec<Job>>);

impl Jobs {
    pub(super) async fn create(client: &Client) -> Result<()> {
        let topic = TopicSpec::new(TOPIC).partitions(one_of([1, 2]));
        client
            .create_topic(topic.config("retention_ms", "-1"))
            .await?;
        Ok(())
    }

    pub(super) async fn produce(
        &self,
        client: &Client,
        count: usize,
        pause_ms: u64,
        delay_ms: u64,
    ) -> Result<()> {
        let producer = client.producer(ProducerConfig::default())?;
        for _ in 0..count {
            let number = self.0.lock().len();
            let later_ms = unix_ms() + qute_env::random::rng().random_range(0..=delay_ms);
            let due_ms = one_of([0, later_ms]);
            self.0.lock().push(Job {
                place: None,
                due_ms,
                fails: number % 5 == 1,
                is_done: false,
                before_backup: State::Open,
            });
            let mut record = Record::to(TOPIC)
                .key(number.to_string())
                .value(number.to_string());
            if due_ms > 0 {
                record = record.deliver_at(UNIX_EPOCH + Duration::from_millis(due_ms));
            }
            let sent = producer.send(record).await?;
            self.0.lock()[number].place = Some((sent.partition, sent.offset.context("no offset")?));
            sleep(up_to(pause_ms)).await;
        }
        Ok(())
    }

    pub(super) async fn work(&self, client: &Client) -> Result<()> {
        let worker = client.consumer(TOPIC).queue(QUEUE);
        let mut worker = worker
            .session_timeout(Duration::from_secs(4))
            .open()
            .await?;
        loop {
            let record = worker.next().await.context("the stream has ended")??;
            let (number, began_ms): (usize, _) = (record.value_str()?.parse()?, unix_ms());
            {
                let job = &self.0.lock()[number];
                ensure!(
                    job.due_ms <= began_ms,
                    "job {number} is not due at {began_ms}: {job:?}"
                );
            }
            sleep(up_to(one_of([0, 0, 800]))).await;
            let job = &mut self.0.lock()[number];
            if job.fails {
                record.retry_after(Duration::from_millis(2 * HOUR_MS));
            } else {
                job.is_done = true;
                record.ack();
            }
        }
    }

    /// Notes what each later backup has to know.
    pub(super) async fn note_states(&self, client: &Client) -> Result<()> {
        let states = self.states(client).await?;
        for (job, state) in self.0.lock().iter_mut().zip(states) {
            job.before_backup = state;
        }
        Ok(())
    }

    /// By job, as the coordinator has them.
    async fn states(&self, client: &Client) -> Result<Vec<State>> {
        let groups = client.groups();
        let queue = groups.save_queue(&groups.describe(QUEUE).await?).await?;
        let partitions = queue.context("there is no queue")?.partitions;
        let state = |job: &Job| {
            let (partition, offset) = job.place?;
            let (_, saved) = partitions
                .iter()
                .find(|(id, _)| id.partition == partition)?;
            match saved.jobs.iter().find(|it| it.offsets.contains(&offset)) {
                Some(it) => {
                    (it.due_ms > unix_ms() + HOUR_MS).then_some(State::Postponed(it.due_ms))
                }
                None => (offset < saved.end).then_some(State::Finished),
            }
        };
        Ok(self
            .0
            .lock()
            .iter()
            .map(|it| state(it).unwrap_or(State::Open))
            .collect())
    }

    /// Forgets the jobs that are not archived. Returns how many of the others are unfinished, and how many of those not yet due.
    pub(super) fn keep(&self, archived: &[Range<u64>]) -> (u64, u64) {
        let (mut unfinished, mut delayed) = (0, 0);
        for job in self.0.lock().iter_mut() {
            job.place = job.place.filter(|it| is_below(*it, archived));
            if job.place.is_some() && !job.is_done {
                unfinished += 1;
                delayed += u64::from(job.due_ms > unix_ms());
            }
            if job.place.is_none() || job.before_backup != State::Open {
                job.due_ms = u64::MAX;
            }
        }
        (unfinished, delayed)
    }

    /// Works off the restored queue, and new jobs at the offsets of lost ones.
    pub(super) async fn judge(&self, client: &Client) -> Result<()> {
        self.produce(client, 4, 0, 1000).await?;
        let has_ended = async || {
            let states = self.states(client).await?;
            for (job, state) in self.0.lock().iter().zip(states) {
                let is_right = match state {
                    State::Finished => job.is_done,
                    State::Postponed(_) => {
                        job.fails && [state, State::Open].contains(&job.before_backup)
                    }
                    State::Open => job.place.is_none(),
                };
                ensure!(is_right, "{job:?} is {state:?}");
            }
            Ok(Some(()))
        };
        tokio::select! {
            biased;
            failed = self.work(client) => failed,
            ended = until("each job is done or waits for its retry", WITHIN, has_ended) => ended,
        }
    }
}
