//! The lane of an idempotent producer in one partition. `sequences.rs` decides, and this does it.

use bytes::Bytes;
use qute_client::raw::{AppendFailure, Pipeline};
use qute_proto::batch::{BatchBuilder, Codec, ProducerStamp, RecordRef};
use qute_proto::ids::ProducerId;
use qute_proto::v1::ErrorCode;
use tokio::time::Instant;

use super::job::{Job, Refusal};
use super::sequences::{Sequences, Step, Verdict};
use super::stamps::Mismatch;
use super::writer::{Message, Writer};
use crate::error::ResponseError;

pub(super) struct Idempotent {
    id: ProducerId,
    sequences: Sequences<Box<Job>>,
    /// Since the last result, an attempt has had no clear answer.
    may_be_stored: bool,
}

impl Idempotent {
    pub(super) fn new(id: ProducerId) -> Self {
        Self {
            id,
            sequences: Sequences::default(),
            may_be_stored: false,
        }
    }

    fn on_failure(&mut self, mut failure: AppendFailure) {
        failure.may_be_stored |= self.may_be_stored;
        let refusal = Refusal::from(&failure);
        let jobs = match refusal.code.is_retriable() {
            true => self.sequences.fail_for_now(),
            false => self.sequences.fail_for_good(),
        };
        self.refuse(jobs, &refusal);
    }

    fn refuse(&mut self, jobs: impl IntoIterator<Item = Box<Job>>, refusal: &Refusal) {
        self.may_be_stored = false;
        for mut job in jobs {
            job.answer(Err(refusal.clone()));
        }
    }
}

impl Writer for Idempotent {
    fn push(&mut self, message: Message) {
        match message.job {
            Some(job) => self.sequences.push(message.numbers, job),
            None => self.sequences.skip(message.numbers),
        }
    }

    fn send(&mut self, pipeline: &mut Pipeline) {
        while let Some((stamp, job)) = self.sequences.next_send() {
            let stamp = ProducerStamp {
                producer_id: self.id,
                epoch: stamp.epoch,
                base_sequence: stamp.sequence,
            };
            pipeline.push(job.map_or_else(|| probe(stamp), |job| job.sealed(stamp)));
        }
    }

    fn on_answer(&mut self, answer: Result<u64, AppendFailure>, pipeline: &mut Pipeline) {
        let failure = match answer {
            Ok(offset) => {
                self.may_be_stored = false;
                if let Some(mut job) = self.sequences.on_stored() {
                    job.answer(Ok(offset));
                }
                return;
            }
            Err(failure) => failure,
        };
        let mismatch = match failure.code {
            Some(ErrorCode::DuplicateSequence) => Mismatch::TooLow,
            Some(ErrorCode::OutOfOrderSequence) => Mismatch::TooHigh,
            Some(ErrorCode::InvalidArgument) => Mismatch::Overlap,
            Some(ErrorCode::UnknownProducer) => Mismatch::Unknown,
            Some(ErrorCode::ProducerFenced) => Mismatch::Fenced,
            _ => return self.on_failure(failure),
        };
        self.may_be_stored |= failure.may_be_stored;
        match self.sequences.on_mismatch(mismatch) {
            Step::Send => {}
            Step::ConfirmLeader => pipeline.confirm_leader(),
            Step::Fail(verdict, jobs) => self.refuse(jobs, &refusal(verdict)),
        }
    }

    fn expire(&mut self, now: Instant, pipeline: &mut Pipeline) -> Option<Instant> {
        loop {
            let deadline = self.sequences.batches().map(|it| it.deadline).min()?;
            if deadline > now {
                return Some(deadline);
            }
            self.on_failure(pipeline.delay());
            pipeline.clear();
        }
    }

    fn shed(&mut self, is_down: bool, pipeline: &mut Pipeline) -> Vec<Job> {
        let unsent = self.sequences.take_unsent().map(|job| *job).collect();
        // Behind a quota, a sent batch stays in its stream, and its retry would use the quota again.
        if is_down || !pipeline.delay().may_be_stored {
            self.on_failure(pipeline.delay());
            pipeline.clear();
        }
        unsent
    }

    fn oldest(&self) -> Option<&Job> {
        self.sequences.batches().next().map(|job| &**job)
    }

    fn expects_gap(&self) -> bool {
        self.sequences.expects_gap()
    }

    fn is_spared(&self) -> bool {
        self.sequences.awaits_retry()
    }
}

fn refusal(verdict: Verdict) -> Refusal {
    match verdict {
        Verdict::Retry => Refusal::retry(
            "the batch before this one is not in the partition: send the oldest open batch again",
        ),
        Verdict::OutOfOrder => Refusal::new(
            ResponseError::OutOfOrderSequenceNumber,
            "the batch is neither the producer's next one in the partition, nor one of its last five",
        ),
        Verdict::UnknownProducer => Refusal::new(
            ResponseError::UnknownProducerId,
            "the partition does not know the producer",
        ),
        Verdict::Fenced => Refusal::new(
            ResponseError::InvalidProducerEpoch,
            "the producer has written with a newer epoch",
        ),
    }
}

/// The smallest batch. Its sequence keeps it from being stored.
fn probe(stamp: ProducerStamp) -> Bytes {
    let record = RecordRef {
        timestamp_ms: 0,
        key: None,
        value: None,
        headers: &[],
    };
    let mut builder = BatchBuilder::new(0);
    let batch = builder
        .push(&record)
        .and_then(|_| builder.finish(Codec::None));
    batch.map(|it| it.seal(stamp)).unwrap_or_default()
}
