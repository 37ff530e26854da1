//! Which records are handled next: in order for each key, and many keys at the same time. No clock, no task, no I/O.
//!
//! ```text
//!           .--> queue of key a:  3 7 8   (its job runs)
//!  push ----+--> queue of key b:  5 ------.
//!           '--> queue of key c:  6 9 ----+-- next --> Job [5, 6, 9] --> done   its queues continue
//!                                             ^                     +--> retry  its queues wait
//!                                             '--- after a pause ---+--> split  each record gets a job of its own
//! ```
//!
//! Invariants:
//! - **A queue belongs to one job at a time.** So records of one key are handled in their order, also beside retries.
//! - A job that waits for its next attempt does not count as running, and only its own queues wait for it.
//! - While records are ready, retries get no more than their [`RetryShare`].
//! - Records that wait are bounded for each partition: [`Schedule::take_crowded`] names those that have to pause.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use qute_env::Threshold;
use qute_env::collections::HashMap;
use tokio::time::Instant;

use crate::env;
use crate::net::Backoff;
use crate::partitions::AssignmentId;
use crate::retry_share::RetryShare;

/// A partition with more waiting records than this pauses, until half of them are gone.
const WAITING_MAX: Threshold<usize> = Threshold::new("client.waiting_max", 4096, &[4, 16]);
/// While there are retries, so many jobs are read ahead for each slot. Otherwise nothing would be ready when one becomes free.
const JOBS_AHEAD: usize = 4;

/// Records of one queue are handled one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum QueueId {
    /// By the hash of a key or a partition. Two that collide wait for each other, which does no harm.
    Shared(u64),
    /// By the number of the record, which waits for no other.
    Single(u64),
}

/// The attempts of a job.
#[derive(Debug, Clone, Default)]
pub(super) struct Attempts {
    /// How many have begun.
    pub(super) count: u32,
    /// When the first of them failed, plus the time in which the job was only released.
    pub(super) since: Option<Instant>,
    /// When the latest of them was due, if one has failed before it.
    pub(super) due: Option<Instant>,
    pub(super) backoff: Option<Backoff>,
}

#[derive(Debug)]
pub(super) struct Scheduled<T> {
    pub(super) record: T,
    partition: AssignmentId,
    queue: QueueId,
    /// In the order of reading.
    number: u64,
    /// It has a job of its own, which has failed so often already.
    alone: Option<Attempts>,
}

/// Records that are handled together.
#[derive(Debug)]
pub(super) struct Job<T> {
    pub(super) entries: Vec<Scheduled<T>>,
    pub(super) attempts: Attempts,
    /// They stay in the job if a record is taken out of it.
    queues: Vec<QueueId>,
    /// Of its present attempt.
    pub(super) began: Instant,
    is_retry: bool,
}

impl<T> Job<T> {
    /// Whether other records may have to wait for it.
    pub(super) fn is_ordered(&self) -> bool {
        self.queues
            .iter()
            .any(|it| matches!(it, QueueId::Shared(_)))
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|entry| &entry.record)
    }
}

#[derive(Debug)]
struct KeyQueue<T> {
    entries: VecDeque<Scheduled<T>>,
    /// Its job is running, or waits for its next attempt.
    is_busy: bool,
    /// Its job waits for its next attempt.
    is_delayed: bool,
}

impl<T> Default for KeyQueue<T> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            is_busy: false,
            is_delayed: false,
        }
    }
}

/// The waiting records of one partition.
#[derive(Debug, Default)]
struct Crowd {
    records: usize,
    is_paused: bool,
}

/// How many records are handled at a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) jobs: usize,
    /// Records in one job.
    pub(super) records: usize,
    /// How long the first record of a job waits for others.
    pub(super) wait: Duration,
}

/// See the module header.
#[derive(Debug)]
pub(super) struct Schedule<T> {
    limits: Limits,
    queues: HashMap<QueueId, KeyQueue<T>>,
    /// Queues whose first record can start.
    ready: VecDeque<QueueId>,
    /// Their records, and since when there are any.
    ready_records: usize,
    ready_since: Option<Instant>,
    /// Jobs that wait for their next attempt.
    delayed: BTreeMap<(Instant, u64), Job<T>>,
    running: usize,
    /// Slots that late handlers occupy.
    pub(super) withheld: usize,
    running_retries: usize,
    share: RetryShare,
    last_number: u64,
    crowds: HashMap<AssignmentId, Crowd>,
    /// Partitions that have to pause, or to continue.
    crowded: Vec<(AssignmentId, bool)>,
    /// Prepares a record for a long wait. It may see the same one again.
    store: fn(&mut T),
}

impl<T> Schedule<T> {
    pub(super) fn new(limits: Limits, store: fn(&mut T)) -> Self {
        let wait = env::capped(limits.wait);
        Self {
            limits: Limits { wait, ..limits },
            queues: HashMap::default(),
            ready: VecDeque::new(),
            ready_records: 0,
            ready_since: None,
            delayed: BTreeMap::new(),
            running: 0,
            withheld: 0,
            running_retries: 0,
            share: RetryShare::default(),
            last_number: 0,
            crowds: HashMap::default(),
            crowded: Vec::new(),
            store,
        }
    }

    /// How many more records could start now, or should be ready beside retries.
    pub(super) fn wanted(&self) -> usize {
        let jobs = match self.running_retries + self.delayed.len() {
            0 => self
                .limits
                .jobs
                .saturating_sub(self.running + self.withheld),
            _ => self.limits.jobs.saturating_mul(JOBS_AHEAD),
        };
        self.missing_for(jobs)
    }

    /// How many more records have to be ready to fill so many jobs.
    pub(super) fn missing_for(&self, jobs: usize) -> usize {
        let records = jobs.saturating_mul(self.limits.records);
        records.saturating_sub(self.ready_records)
    }

    /// Whether nothing runs and nothing waits.
    pub(super) fn is_empty(&self) -> bool {
        self.running == 0 && self.queues.is_empty()
    }

    /// Adds a record that was read. Without a key, it waits for no other.
    pub(super) fn push(
        &mut self,
        partition: AssignmentId,
        key: Option<u64>,
        record: T,
        is_alone: bool,
        now: Instant,
    ) {
        self.last_number += 1;
        let number = self.last_number;
        let mut entry = Scheduled {
            record,
            partition,
            queue: key.map_or(QueueId::Single(number), QueueId::Shared),
            number,
            alone: is_alone.then(Attempts::default),
        };
        let waiting = self.queues.entry(entry.queue).or_default();
        if waiting.is_delayed {
            (self.store)(&mut entry.record);
        }
        if !waiting.is_busy {
            if waiting.entries.is_empty() {
                self.ready.push_back(entry.queue);
            }
            self.ready_records += 1;
            self.ready_since.get_or_insert(now);
        }
        waiting.entries.push_back(entry);
        self.count_waiting(partition, 1);
    }

    fn count_waiting(&mut self, partition: AssignmentId, records: usize) {
        let crowd = self.crowds.entry(partition).or_default();
        crowd.records += records;
        if crowd.records >= WAITING_MAX.get().max(2 * self.limits.records) && !crowd.is_paused {
            crowd.is_paused = true;
            qute_env::reached("client.partition_crowded");
            self.crowded.push((partition, true));
        }
    }

    fn count_taken(&mut self, partition: AssignmentId) {
        let Some(crowd) = self.crowds.get_mut(&partition) else {
            return;
        };
        crowd.records -= 1;
        if crowd.is_paused && crowd.records <= WAITING_MAX.get() / 2 {
            crowd.is_paused = false;
            self.crowded.push((partition, false));
        }
        if crowd.records == 0 {
            self.crowds.remove(&partition);
        }
    }

    /// The partitions that have to pause (true) or to continue since the last call.
    pub(super) fn take_crowded(&mut self) -> Vec<(AssignmentId, bool)> {
        std::mem::take(&mut self.crowded)
    }

    /// The next job to start, if there is one.
    pub(super) fn next(&mut self, now: Instant) -> Option<Job<T>> {
        if self.running + self.withheld >= self.limits.jobs {
            return None;
        }
        let first = self.delayed.first_key_value();
        let has_new = self.new_job_at(now).is_some_and(|at| at <= now);
        let may_retry = !has_new || self.running_retries < self.share.slots(self.limits.jobs);
        let job = if may_retry && first.is_some_and(|((at, _), _)| *at <= now) {
            if self.ready.is_empty() {
                self.share.reset();
            }
            self.running_retries += 1;
            Job {
                began: now,
                is_retry: true,
                ..self.delayed.pop_first()?.1
            }
        } else if has_new {
            self.new_job(now)?
        } else {
            return None;
        };
        for queue in &job.queues {
            if let Some(waiting) = self.queues.get_mut(queue) {
                waiting.is_delayed = false;
            }
        }
        self.running += 1;
        Some(job)
    }

    /// When [`Self::next`] has a job, unless something changes before.
    pub(super) fn next_at(&self, now: Instant) -> Option<Instant> {
        if self.running + self.withheld >= self.limits.jobs {
            return None;
        }
        let delayed = self.delayed.first_key_value().map(|((at, _), _)| *at);
        delayed.into_iter().chain(self.new_job_at(now)).min()
    }

    /// When the ready records make a job.
    fn new_job_at(&self, now: Instant) -> Option<Instant> {
        let first = self.queues.get(self.ready.front()?)?.entries.front()?;
        let is_full = self.ready_records >= self.limits.records || first.alone.is_some();
        let since = self.ready_since.unwrap_or(now);
        // The wait is capped, so this moment exists.
        Some(if is_full {
            now
        } else {
            since + self.limits.wait
        })
    }

    /// Takes the records that can start, queue by queue.
    fn new_job(&mut self, now: Instant) -> Option<Job<T>> {
        let mut job = Job {
            entries: Vec::new(),
            attempts: Attempts::default(),
            queues: Vec::new(),
            began: now,
            is_retry: false,
        };
        while job.entries.len() < self.limits.records
            && let Some(&queue) = self.ready.front()
        {
            let waiting = self.queues.get_mut(&queue)?;
            let ready = waiting.entries.len();
            while job.entries.len() < self.limits.records
                && let Some(entry) = waiting
                    .entries
                    .pop_front_if(|entry| entry.alone.is_none() || job.entries.is_empty())
            {
                let attempts = entry.alone.clone();
                job.entries.push(entry);
                if let Some(attempts) = attempts {
                    job.attempts = attempts;
                    break;
                }
            }
            if waiting.entries.len() == ready {
                // This record needs a job of its own.
                break;
            }
            waiting.is_busy = true;
            job.queues.push(queue);
            self.ready.pop_front();
            self.ready_records -= ready;
            if job
                .entries
                .last()
                .is_some_and(|entry| entry.alone.is_some())
            {
                break;
            }
        }
        self.ready_since = (self.ready_records > 0).then_some(now);
        job.entries.sort_unstable_by_key(|entry| entry.number);
        for entry in &job.entries {
            self.count_taken(entry.partition);
        }
        Some(job)
    }

    /// Counts the time of a job's attempt.
    pub(super) fn count_time(&mut self, job: &Job<T>, took: Duration) {
        self.share.count(job.is_retry, took);
    }

    fn free_slot(&mut self, job: &Job<T>) {
        self.running -= 1;
        self.running_retries -= usize::from(job.is_retry);
    }

    /// The job is over, and its queues continue.
    pub(super) fn done(&mut self, job: Job<T>, now: Instant) {
        self.free_slot(&job);
        self.release(&job.queues, now);
    }

    fn release(&mut self, queues: &[QueueId], now: Instant) {
        for queue in queues {
            let Some(waiting) = self.queues.get_mut(queue) else {
                continue;
            };
            if waiting.entries.is_empty() {
                self.queues.remove(queue);
                continue;
            }
            (waiting.is_busy, waiting.is_delayed) = (false, false);
            self.ready_records += waiting.entries.len();
            self.ready_since.get_or_insert(now);
            self.ready.push_back(*queue);
        }
    }

    /// The job starts again at this moment, and its queues wait for it.
    pub(super) fn retry(&mut self, mut job: Job<T>, at: Instant) {
        self.free_slot(&job);
        for entry in &mut job.entries {
            (self.store)(&mut entry.record);
        }
        for queue in &job.queues {
            if let Some(waiting) = self.queues.get_mut(queue) {
                waiting.is_delayed = true;
                for entry in &mut waiting.entries {
                    (self.store)(&mut entry.record);
                }
            }
        }
        let first = job.entries.first().map_or(0, |entry| entry.number);
        self.delayed.insert((at, first), job);
    }

    /// Each record of the job gets a job of its own, before later ones of its queue.
    pub(super) fn split(&mut self, job: Job<T>, now: Instant) {
        self.free_slot(&job);
        for mut entry in job.entries.into_iter().rev() {
            entry.alone = Some(job.attempts.clone());
            let partition = entry.partition;
            let waiting = self.queues.entry(entry.queue).or_default();
            waiting.entries.push_front(entry);
            self.count_waiting(partition, 1);
        }
        self.release(&job.queues, now);
    }

    /// Drops the waiting records that are not wanted any more. Running jobs continue.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool, now: Instant) {
        let mut dropped = Vec::new();
        for waiting in self.queues.values_mut() {
            waiting.entries.retain(|entry| {
                let is_kept = keep(&entry.record);
                if !is_kept {
                    dropped.push(entry.partition);
                }
                is_kept
            });
        }
        for partition in dropped {
            self.count_taken(partition);
        }
        for job in self.delayed.values_mut() {
            job.entries.retain(|entry| keep(&entry.record));
        }
        let empty = self.delayed.extract_if(.., |_, job| job.entries.is_empty());
        let queues: Vec<_> = empty.flat_map(|(_, job)| job.queues).collect();
        // All queues that can start are counted again.
        let ready = std::mem::take(&mut self.ready);
        self.ready_records = 0;
        self.ready_since = None;
        self.release(&Vec::from(ready), now);
        self.release(&queues, now);
    }
}
