//! What a partition's writer does with acknowledgements, refusals and broken streams.

use std::time::Duration;

use qute_proto::v1::{self, ErrorCode};
use tracing::{debug, warn};

use super::{PartitionWriter, fail};
use crate::error::{Code, Error};
use crate::producer::stream::ProduceEvent;
use crate::producer::window::{Key, Refusal};
use crate::{env, trace};

/// How long the answers still due are awaited after a refusal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// So often in a row the lowest batch may be refused as "out of order" before the sequence is given up: a deposed
/// leader that does not know it yet may lack what its successor acknowledged.
const OUT_OF_ORDER_MAX: u32 = 5;

impl PartitionWriter {
    /// Returns false once the topic is gone and everything has its result.
    pub(super) fn on_event(&mut self, event: ProduceEvent) -> bool {
        if !matches!(event, ProduceEvent::TopicConfirmed(_)) {
            self.heard();
        }
        match event {
            ProduceEvent::Acknowledged {
                key,
                duplicate: true,
                ..
            } if !self.window.may_be_duplicate(key) => self.on_sequence_conflict(key),
            ProduceEvent::Acknowledged {
                key,
                base_offset,
                is_stale,
                ..
            } => {
                if let Some(batch) = self.window.acknowledge(key) {
                    self.route.succeeded(self.shared.connections.budget());
                    self.out_of_order = 0;
                    if let Some(took) = batch.answer_time() {
                        self.answer_times.note(took, batch.bytes);
                    }
                    if is_stale
                        && self
                            .newest()
                            .is_some_and(|it| it.partitions() <= batch.routed_by)
                    {
                        // The watch lags behind.
                        self.confirm_topic();
                    }
                    batch.written(Some(base_offset));
                }
            }
            ProduceEvent::Refused { key, error }
                if error.code() == ErrorCode::DuplicateSequence =>
            {
                if !self.window.may_be_duplicate(key) {
                    self.on_sequence_conflict(key);
                } else if let Some(batch) = self.window.acknowledge(key) {
                    // It is stored, and the leader has forgotten where.
                    batch.written(None);
                }
            }
            ProduceEvent::Refused { key, error } => self.on_refused(key, &error),
            ProduceEvent::Broken { key, unsent, cause } => {
                self.last_failure = Some(cause.to_string());
                self.asked |= !unsent;
                let refusal = if unsent {
                    Refusal::Retriable
                } else {
                    Refusal::Unclear
                };
                self.window.refuse(key, refusal);
            }
            ProduceEvent::TopicConfirmed(Ok(true)) => self.confirming = false,
            ProduceEvent::TopicConfirmed(Err(denial)) => self.on_denied(&denial),
            ProduceEvent::TopicConfirmed(Ok(false)) => {
                self.give_up_all(&self.gone());
                return false;
            }
        }
        if self.window.is_draining() {
            if self.window.is_drained() {
                self.after_drain();
            } else if self.drain_until.is_none() {
                self.drain_until = Some(env::deadline(DRAIN_TIMEOUT));
            }
        }
        true
    }

    /// What waits fails, unless a leader is being asked, which answers for itself. The queue stays open, since the
    /// rights may return.
    fn on_denied(&mut self, denial: &Error) {
        self.confirming = false;
        if self.route.target().is_none() {
            // No record that is accepted expires later.
            self.fail_expiring(env::deadline(self.delivery_timeout), |_| denial.clone());
        }
    }

    /// Why the topic takes nothing any more.
    fn gone(&self) -> Error {
        match self.shared.routing.known_topic(&self.topic.name) {
            Some(topic) if topic.id != self.topic.id => Error::new(
                Code::TopicRecreated,
                "the topic was deleted and created again, and this record was for the deleted one",
            ),
            _ => Error::new(Code::UnknownTopic, "the topic does not exist any more"),
        }
    }

    fn on_refused(&mut self, key: Key, error: &v1::Error) {
        debug!(
            target: trace::PRODUCE,
            topic = %self.queue.partition.topic,
            partition = self.queue.partition.partition,
            ?key,
            code = error.code().as_str_name(),
            cause = error.message,
            "batch refused"
        );
        let refusal = match error.code() {
            ErrorCode::RecordTooLarge
            | ErrorCode::BatchTooLarge
            | ErrorCode::CorruptBatch
            | ErrorCode::InvalidArgument
            | ErrorCode::Denied
            | ErrorCode::StaleRanges
            | ErrorCode::WrongCluster => Refusal::Final,
            ErrorCode::OutcomeUnknown | ErrorCode::Internal | ErrorCode::Unspecified => {
                Refusal::Unclear
            }
            ErrorCode::OutOfOrderSequence => Refusal::OutOfOrder,
            ErrorCode::UnknownProducer | ErrorCode::ProducerFenced => Refusal::UnknownProducer,
            _ => Refusal::Retriable,
        };
        self.shared.stats.batches_refused.increment();
        self.asked = true;
        let told = Error::from_wire(error);
        // Later batches of the round are only refused because the first one was.
        if !self.window.is_draining() {
            self.last_failure = Some(told.message().to_owned());
        }
        if !self.window.refuse(key, refusal) {
            return;
        }
        match error.code() {
            ErrorCode::NotLeader => {
                let partition = self.queue.partition.partition;
                // S28: taken in only if it is newer than what is known.
                self.shared
                    .routing
                    .learn(&self.topic, partition, error.leader_hint.as_ref());
            }
            ErrorCode::UnknownTopic | ErrorCode::UnknownPartition | ErrorCode::StaleRanges => {
                self.confirm_topic()
            }
            _ => {}
        }
        let lower = |(sequence, _): &(u64, Error)| *sequence > key.sequence;
        if refusal == Refusal::Final && self.final_error.as_ref().is_none_or(lower) {
            // For the tickets of exactly this batch, once the round is drained.
            self.final_error = Some((key.sequence, told));
        }
    }

    /// The broker has the sequence of a batch that was sent only once: what it has is not ours, and to believe it would
    /// lose the batch.
    fn on_sequence_conflict(&mut self, key: Key) {
        warn!(target: trace::PRODUCE, partition = %self.queue.partition, ?key, "broker reported a duplicate for a batch that was sent only once");
        self.window.refuse(key, Refusal::SequenceConflict);
    }

    /// All answers of the round are in: that for the lowest batch decides.
    fn after_drain(&mut self) {
        match self.window.verdict() {
            Some(Refusal::Final) => {
                let error = match self.final_error.take() {
                    Some((_, error)) => error,
                    None => Error::new(Code::InvalidArgument, "the broker refused the batch"),
                };
                self.give_up(1, &error);
            }
            Some(Refusal::UnknownProducer | Refusal::SequenceConflict) => self.new_epoch(),
            Some(Refusal::OutOfOrder) if self.out_of_order >= OUT_OF_ORDER_MAX => self.new_epoch(),
            Some(Refusal::OutOfOrder) => {
                self.out_of_order += 1;
                self.end_round();
            }
            _ => self.end_round(),
        }
    }

    /// S12: the broker has lost the sequence. What may be written fails as such, and the rest continues under a new
    /// epoch.
    fn new_epoch(&mut self) {
        self.out_of_order = 0;
        self.drain_until = None;
        let given_up = self.window.restart_epoch();
        warn!(
            target: trace::PRODUCE,
            topic = %self.queue.partition.topic,
            partition = self.queue.partition.partition,
            epoch = self.window.epoch(),
            batches_unknown = given_up.len(),
            "the partition does not know this producer's sequence any more; continuing in a new epoch"
        );
        let error = Error::new(
            Code::ProducerReset,
            "the partition does not know this producer's sequence any more",
        );
        fail(given_up, &error);
    }
}
