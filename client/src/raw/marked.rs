//! Records that wait in a store of the program, and are later appended under a writer's mark (S32).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use qute_proto::batch::{BatchBuilder, BatchError, HEADER_BYTES, ProducerStamp};
use qute_proto::ids::ProducerId;
use qute_proto::topic::check_name;
use qute_proto::v1::append_if_request::Condition;
use qute_proto::v1::append_if_response::Result as Answer;
use qute_proto::{MARK_EPOCH, features};

use super::{Partition, Topic};
use crate::client::Client;
use crate::env;
use crate::error::{AppendError, Code, Error, Result};
use crate::producer::conditional::{ConditionalBatch, PreparedRecord};
use crate::producer::{LONG_DELAY, is_due_too_late};
use crate::record::{self, Record};

/// The record as a producer of this client would send it now, and its timestamp in Unix milliseconds. It asks no broker.
///
/// # Errors
/// An interceptor refuses it, or no topic could take it.
pub fn prepare(client: &Client, record: Record) -> Result<(Record, i64)> {
    let topic = Arc::clone(&record.topic);
    let prepared = PreparedRecord::new(record, &client.shared.config.hooks);
    let record = prepared.map_err(|error| error.with_topic(&topic))?.record;
    check_name(&record.topic).map_err(|error| Error::topic_name(&error))?;
    let now_ms = env::unix_ms().cast_signed();
    let timestamp_ms = record.as_batch_record(now_ms).timestamp_ms;
    Ok((record, timestamp_ms))
}

/// The inverse of the timestamp of [`prepare`]. `None` if the platform's clock does not reach that far.
#[must_use]
pub fn time_of(unix_ms: i64) -> Option<SystemTime> {
    record::time_of(unix_ms)
}

/// Resolves once [`Client::close`] has begun.
pub async fn closing(client: &Client) {
    client.shared.draining.cancelled().await;
}

/// The compare-and-set of one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkChange {
    /// Whose mark it moves.
    pub writer: ProducerId,
    /// The mark that the partition has to have; 0 for a new writer.
    pub from: u64,
    /// The higher mark that the batch sets.
    pub to: u64,
    /// The partition count whose key ranges have routed the records, or 0 (S36).
    pub routed_by: u32,
}

impl Topic {
    /// Refuses a record that is too large for it.
    pub fn check_size(&self, record: &Record) -> Result<()> {
        let encoded = record.as_batch_record(0);
        encoded.check().map_err(|error| Error::batch(&error))?;
        let of_brokers = self.shared.connections.limits().record_bytes_max;
        for (size, max) in [
            (encoded.counted_bytes(), self.known.record_bytes_max),
            (encoded.size_bytes(), of_brokers),
        ] {
            if size > max {
                return Err(Error::batch(&BatchError::RecordTooLarge { size, max }));
            }
        }
        Ok(())
    }

    /// What a producer would warn of in the record's due time.
    #[must_use]
    pub fn delay_warning(&self, record: &Record) -> Option<&'static str> {
        let too_late = || is_due_too_late(record, &self.known).then_some(LONG_DELAY);
        record.due_unit_warning().or_else(too_late)
    }

    /// The limit of the encoded records in a batch of several.
    #[must_use]
    pub fn batch_bytes(&self) -> usize {
        let of_brokers = self.shared.connections.limits().batch_bytes_max;
        (self.known.batch_bytes.min(of_brokers)).saturating_sub(HEADER_BYTES)
    }
}

impl Partition {
    /// S36: whether its keys can still be written to its source.
    #[must_use]
    pub fn awaits_barrier(&self) -> bool {
        self.topic.known.awaits_barrier(self.number)
    }

    /// Stores the records as one batch, if the writer's mark is `change.from`. Returns the mark afterwards, which is `change.to`
    /// if this call or an earlier one has stored them. No interceptor sees them.
    ///
    /// # Errors
    /// A final refusal, or the last failure within `limit`. [`AppendError::NotWritten`] says nothing about earlier calls.
    pub fn append_marked<'a>(
        &'a self,
        records: &'a [Record],
        change: MarkChange,
        limit: Duration,
    ) -> BoxFuture<'a, Result<u64, AppendError>> {
        Box::pin(async move {
            let shared = &self.topic.shared;
            let batch = self.marked_batch(records, change);
            let batch = batch.map_err(|error| AppendError::NotWritten(self.locate(error)))?;
            match batch.send(shared, env::deadline(limit)).await {
                Ok((Answer::Ack(_), _)) => Ok(change.to),
                Ok((Answer::Actual(mark), _)) => Ok(mark),
                Err(failed) if failed.may_be_done => Err(AppendError::MaybeWritten(failed.error)),
                Err(failed) => Err(AppendError::NotWritten(failed.error)),
            }
        })
    }

    fn marked_batch(&self, records: &[Record], change: MarkChange) -> Result<ConditionalBatch> {
        let mut builder = BatchBuilder::new(usize::MAX);
        let now_ms = env::unix_ms().cast_signed();
        for record in records {
            let pushed = builder.push(&record.as_batch_record(now_ms));
            pushed.map_err(|error| Error::batch(&error))?;
        }
        let empty = || Error::new(Code::InvalidArgument, "there is no record to append");
        let batch = builder.take().ok_or_else(empty)?;
        // A refusal by the fence has to be final, and an older leader would store the same batch.
        let level = self.topic.shared.routing.view().feature_level;
        Ok(ConditionalBatch {
            topic: Arc::clone(&self.topic.known),
            partition: self.number,
            records: batch.record_count(),
            batch: batch.seal(ProducerStamp {
                producer_id: change.writer,
                epoch: MARK_EPOCH,
                base_sequence: change.to,
            }),
            condition: Condition::Mark(change.from),
            routed_by: match level >= features::RELAYS {
                true => change.routed_by,
                false => 0,
            },
        })
    }
}
