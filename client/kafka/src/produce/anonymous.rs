//! The lane for a partition's batches without a producer id. It numbers them itself, so that its own retries store nothing twice.
//!
//! Brokers recognize only five batches in flight. Small batches that have to wait for them are merged, or a partition would take
//! only five requests for each commit. The records of one request stay together.
//!
//! After a failure the lane goes on in a new epoch. Batches are sent again in it only if the oldest one is certainly not stored,
//! because then no later one is (S11). Otherwise their clients are told that the outcome is unknown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use qute_client::raw::{AppendFailure, Pipeline};
use qute_proto::batch::{BATCH_BYTES_MAX, BatchError, ProducerStamp, UnsealedBatch};
use qute_proto::v1::ErrorCode;
use tokio::time::Instant;

use super::job::{Job, Refusal, new_producer_id};
use super::sequences::IN_FLIGHT_MAX;
use super::writer::{Message, Writer};
use crate::context::{LaneKey, Origin};

/// A batch that may be stored waits so long for an offline partition, because nobody would recognize its client's retry.
const OUTCOME_WAIT_MAX: Duration = Duration::from_secs(10);
const MERGED_BYTES_MAX: usize = 256 << 10;
// Timestamps from another base make a record three times as long at most, so a merged batch is never too large.
const _: () = assert!(3 * MERGED_BYTES_MAX < BATCH_BYTES_MAX);

pub(super) struct Anonymous {
    next: ProducerStamp,
    /// Those in flight come first.
    jobs: VecDeque<Job>,
    /// How many jobs each batch in flight has.
    in_flight: VecDeque<usize>,
    last_stored_at: Option<Instant>,
}

impl Anonymous {
    pub(super) fn new() -> Self {
        Self {
            next: ProducerStamp {
                producer_id: new_producer_id(),
                ..ProducerStamp::NONE
            },
            jobs: VecDeque::new(),
            in_flight: VecDeque::new(),
            last_stored_at: None,
        }
    }

    fn sent(&self) -> usize {
        self.in_flight.iter().sum()
    }

    /// All open jobs wait to be sent again.
    fn begin_epoch(&mut self, pipeline: &mut Pipeline) {
        pipeline.clear();
        self.in_flight.clear();
        self.jobs.retain(Job::is_open);
        self.next.base_sequence = 0;
        self.next.epoch += 1;
        // S32: the last epoch is that of marks.
        if self.next.epoch == u32::MAX {
            self.next = Self::new().next;
        }
    }

    /// Fails the chosen jobs. The choice is told whether a job is sent. Returns whether a new epoch has to begin.
    fn fail(
        &mut self,
        delay: &AppendFailure,
        is_chosen: &mut dyn FnMut(&mut Job, bool) -> bool,
    ) -> bool {
        let (sent, mut index) = (self.sent(), 0);
        self.jobs.retain_mut(|job| {
            let is_sent = index < sent;
            index += 1;
            if job.is_open() && is_chosen(job, is_sent) {
                job.answer(Err(match is_sent || !delay.may_be_stored {
                    true => Refusal::from(delay),
                    false => Refusal::retry("earlier batches have had no answer in time"),
                }));
            }
            is_sent || job.is_open()
        });
        let open = self.jobs.range(..sent).filter(|it| it.is_open()).count();
        // One client's short timeout must not leave the others without their outcome.
        open < sent && (open == 0 || !delay.may_be_stored)
    }

    fn on_failure(&mut self, failure: &AppendFailure) {
        let oldest = self.in_flight.front().copied().unwrap_or_default();
        let failed = match failure.code {
            _ if failure.may_be_stored => self.sent(),
            // The partition has forgotten this lane, or has lost its last batches in a forced recovery.
            Some(ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence) => 0,
            // The limit has just been lowered. One client's record must not fail those of others.
            Some(ErrorCode::RecordTooLarge) if oldest > 1 => {
                self.jobs
                    .range_mut(..oldest)
                    .for_each(|it| it.may_merge = false);
                0
            }
            _ => oldest,
        };
        for job in self.jobs.range_mut(..failed) {
            job.answer(Err(failure.into()));
        }
    }
}

impl Writer for Anonymous {
    fn push(&mut self, message: Message) {
        self.jobs.extend(message.job.map(|job| *job));
    }

    fn send(&mut self, pipeline: &mut Pipeline) {
        while self.in_flight.len() < IN_FLIGHT_MAX && self.sent() < self.jobs.len() {
            let (first, mut bytes) = (self.sent(), 0);
            let fitting = self.jobs.range(first..).take_while(|job| {
                bytes += job.size_bytes;
                job.may_merge && bytes <= MERGED_BYTES_MAX
            });
            let count = fitting.count();
            let merged =
                (count > 1).then(|| merge(self.jobs.range_mut(first..first + count), self.next));
            let (batch, count) = match merged {
                Some(Ok(batch)) => (batch, count),
                Some(Err(_)) | None => (self.jobs[first].sealed(self.next), 1),
            };
            pipeline.push(batch);
            self.in_flight.push_back(count);
            for job in self.jobs.range(first..first + count) {
                self.next.base_sequence += u64::from(job.records);
            }
        }
    }

    fn on_answer(&mut self, answer: Result<u64, AppendFailure>, pipeline: &mut Pipeline) {
        match answer {
            Ok(mut offset) => {
                self.last_stored_at = Some(Instant::now());
                let count = self.in_flight.pop_front().unwrap_or_default();
                for mut job in self.jobs.drain(..count) {
                    job.answer(Ok(offset));
                    offset += u64::from(job.records);
                }
            }
            Err(failure) => {
                self.on_failure(&failure);
                self.begin_epoch(pipeline);
            }
        }
    }

    fn expire(&mut self, now: Instant, pipeline: &mut Pipeline) -> Option<Instant> {
        let last_stored_at = self.last_stored_at;
        let mut is_due = |job: &mut Job, is_sent: bool| {
            // Behind a quota, each batch is sent just before its deadline. If it timed out, its client would store it again.
            if is_sent && let Some(at) = last_stored_at {
                job.deadline = job.deadline.max(at + job.timeout);
            }
            job.deadline <= now
        };
        if self.fail(&pipeline.delay(), &mut is_due) {
            self.begin_epoch(pipeline);
        }
        self.jobs
            .iter()
            .filter(|it| it.is_open())
            .map(|it| it.deadline)
            .min()
    }

    fn shed(&mut self, is_down: bool, pipeline: &mut Pipeline) -> Vec<Job> {
        let may_go = |job: &Job| job.is_retried || is_down;
        if !pipeline.delay().may_be_stored && self.jobs.range(..self.sent()).any(may_go) {
            self.begin_epoch(pipeline);
        }
        let unsent = self.jobs.split_off(self.sent());
        let (shed, kept): (Vec<_>, _) = unsent.into_iter().partition(may_go);
        self.jobs.extend(kept);
        shed
    }

    fn detach(&mut self, lane: LaneKey) {
        for job in self.jobs.iter_mut().filter(|it| !it.is_retried) {
            job.detach(lane);
        }
    }

    fn give_up(&mut self, pipeline: &mut Pipeline) -> Vec<Arc<Origin>> {
        let (delay, mut origins) = (pipeline.delay(), Vec::new());
        // The sent batches fail together. For the sake of a later one, the pipeline would repeat one that its client repeats too.
        let is_young = |job: &Job| job.queued_at.elapsed() < OUTCOME_WAIT_MAX;
        let awaits_outcome = delay.may_be_stored && self.jobs.front().is_some_and(is_young);
        let mut is_refused = |job: &mut Job, is_sent: bool| {
            if !job.is_retried || (is_sent && awaits_outcome) {
                return false;
            }
            origins.push(Arc::clone(&job.origin));
            true
        };
        if self.fail(&delay, &mut is_refused) {
            pipeline.withdraw();
            self.begin_epoch(pipeline);
        }
        origins
    }

    fn drop_abandoned(&mut self, pipeline: &mut Pipeline) {
        if self.fail(&pipeline.delay(), &mut |job, _| job.is_abandoned()) {
            pipeline.withdraw();
            self.begin_epoch(pipeline);
        }
    }

    fn oldest(&self) -> Option<&Job> {
        self.jobs.front()
    }

    /// Each new lane takes a place in the partition's producer table.
    fn is_spared(&self) -> bool {
        true
    }
}

fn merge<'a>(
    jobs: impl Iterator<Item = &'a mut Job>,
    stamp: ProducerStamp,
) -> Result<Bytes, BatchError> {
    qute_env::reached("kafka.batches_merged");
    let parts: Vec<_> = jobs.map(Job::unsealed).collect::<Result<_, _>>()?;
    Ok(UnsealedBatch::merged(&parts)?.seal(stamp))
}
