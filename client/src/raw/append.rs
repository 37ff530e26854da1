//! Appends batches at known offsets, once each, and without waiting for a commit after each.
//!
//! Each call takes a new producer epoch. Its first batch is conditional on the end of the log (S31), and once that is stored,
//! the epoch fences all that a killed writer with the same producer id still has in flight. The other batches are pipelined,
//! and their sequences keep them in order (S11). Nothing fences other producers, but the offsets show them afterwards.
//!
//! During a copy (S39), the leader does all of that by the offsets, and the batches keep their bytes and broker times.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use qute_proto::batch::{BatchView, ProducerStamp, reseal};
use qute_proto::ids::ProducerId;
use qute_proto::v1::{self, ErrorCode, append_if_request, append_if_response};
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;

use super::{AppendStreams, Batch, Partition, Pipeline};
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::{Lane, log_client};
use crate::producer::Append;
use crate::routing::{Answering, RoutedRequest, is_final};

/// How long a partition may take no batch.
const APPEND_TIMEOUT: Duration = Duration::from_secs(120);
/// After this time without a stored batch, a new stream is tried.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);
const IN_FLIGHT_BATCHES_MAX: usize = 256;
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;
/// A request of a copy is stored only if all of it arrives in time. So the first one is small, and each further one has the
/// bytes that the one before would have carried in this time.
const COPY_REQUEST_MS: usize = 5000;
const COPY_BYTES_MIN: usize = 128 << 10;
/// Six such requests can arrive on one connection at once.
const COPY_BYTES_MAX: usize = 5 << 20;
const COPY_BATCHES_MAX: usize = 4096;
/// A log that is trimmed to its end does not show the last epoch. It is searched for in so many steps, which double.
const EPOCH_STEPS_MAX: u32 = 24;

/// The only writer of a partition. Writers that share a producer id have to write the same batches at the same offsets.
pub struct Appender {
    partition: Partition,
    producer_id: ProducerId,
    /// That of the next call.
    epoch: u32,
    bounds: Range<u64>,
    last: Option<Batch>,
    /// During a copy: the broker time of the last batch.
    copied_until_ms: Option<u64>,
    /// The size of the next request of a copy.
    copy_bytes: usize,
}

impl Appender {
    /// Reads the end of the partition.
    pub async fn open(partition: Partition, producer_id: ProducerId) -> Result<Self> {
        let bounds = partition.bounds().await?;
        let mut last = None;
        if !bounds.is_empty() {
            let mut reader = partition.read(bounds.end - 1..bounds.end, 1).await?;
            last = reader.next().await?.and_then(|mut batches| batches.pop());
        }
        let stamp = last.as_ref().map(|it| it.batch.header().producer);
        let own = stamp.filter(|it| it.producer_id == producer_id);
        Ok(Self {
            partition,
            producer_id,
            epoch: own.map_or(0, |it| it.epoch.saturating_add(1)),
            bounds,
            last,
            copied_until_ms: None,
            copy_bytes: COPY_BYTES_MIN,
        })
    }

    /// From the log start when it was opened to the offset of the next batch.
    #[must_use]
    pub fn bounds(&self) -> Range<u64> {
        self.bounds.clone()
    }

    /// The last batch of the log when it was opened.
    #[must_use]
    pub fn last(&self) -> Option<&Batch> {
        self.last.as_ref()
    }

    /// Begins or resumes a copy, which needs feature level 5. Does nothing if the partition has had other records.
    pub async fn begin_copy(&mut self) -> Result<()> {
        if self.partition.begin_copy().await? {
            self.copied_until_ms = Some(self.last.as_ref().map_or(0, |it| it.broker_time_ms));
        }
        Ok(())
    }

    /// As [`Self::append`]. During a copy, each batch keeps its bytes and gets its broker time, or the one before if that is later.
    pub async fn append_with_times(&mut self, batches: &[(u64, BatchView)]) -> Result<Append> {
        let Some(mut time_ms) = self.copied_until_ms else {
            let batches = Vec::from_iter(batches.iter().map(|(_, batch)| batch.clone()));
            return self.append(&batches).await;
        };
        let mut left = batches;
        while !left.is_empty() {
            let (mut request, mut bytes) = (v1::CopyRequest::default(), 0);
            while let [(own_ms, batch), others @ ..] = left
                && request.batches.len() < COPY_BATCHES_MAX
                && (bytes == 0 || bytes + batch.as_bytes().len() <= self.copy_bytes)
            {
                left = others;
                time_ms = time_ms.max(*own_ms);
                request.batches.push(v1::FetchedBatch {
                    base_offset: self.bounds.end,
                    broker_time_ms: time_ms,
                    recoveries: 0,
                    batch: batch.as_bytes().clone(),
                });
                bytes += batch.as_bytes().len();
                self.bounds.end += u64::from(batch.header().record_count);
            }
            let began = env::now();
            let answer = self.partition.ask_to_copy(request).await?;
            self.copy_bytes = next_copy_bytes(bytes, env::now() - began);
            if answer.conflict {
                return Ok(Append::Conflict {
                    end: answer.high_watermark,
                });
            }
        }
        self.copied_until_ms = Some(time_ms);
        Ok(Append::Stored {
            end: self.bounds.end,
        })
    }

    /// Appends copies of the batches under its own producer id. After a conflict or an error, open the partition again.
    ///
    /// # Errors
    /// Some of the batches may be stored. [`crate::ErrorKind::Invalid`] if another producer has come between them.
    pub async fn append(&mut self, batches: &[BatchView]) -> Result<Append> {
        let base = self.bounds.end;
        let Some((first, others)) = batches.split_first() else {
            return Ok(Append::Stored { end: base });
        };
        if let Some(end) = self.begin_epoch(first).await? {
            return Ok(Append::Conflict { end });
        }
        let mut sequence = u64::from(first.header().record_count);
        let mut left = VecDeque::with_capacity(others.len());
        for batch in others {
            left.push_back((base + sequence, self.stamped(batch, sequence)?));
            sequence += u64::from(batch.header().record_count);
        }
        self.send(left).await?;
        self.epoch = self.epoch.saturating_add(1);
        self.bounds.end = base + sequence;
        Ok(Append::Stored {
            end: self.bounds.end,
        })
    }

    /// Stores the batch at the known end, or returns the actual one.
    async fn begin_epoch(&mut self, batch: &BatchView) -> Result<Option<u64>> {
        use append_if_response::Result::{Ack, Actual};
        for step in 0..EPOCH_STEPS_MAX {
            let request = v1::AppendIfRequest {
                topic_id: self.partition.topic.id().to_wire(),
                partition: self.partition.number,
                batch: self.stamped(batch, 0)?,
                condition: Some(append_if_request::Condition::Offset(self.bounds.end)),
                routed_by: 0,
            };
            match self.ask(request).await.map(|answer| answer.result) {
                Ok(Some(Ack(ack))) if ack.base_offset == self.bounds.end => return Ok(None),
                Ok(Some(Actual(end))) => return Ok(Some(end)),
                Err(error) if !matches!(error.exact(), Code::ProducerReset | Code::Protocol) => {
                    return Err(error);
                }
                // The batch is fenced, or taken for a duplicate of an earlier one.
                Ok(_) | Err(_) => self.epoch = self.epoch.saturating_add(1 << step),
            }
        }
        let message = "the partition takes no conditional append, which needs feature level 3";
        Err(self.partition.error(Code::InvalidArgument, message))
    }

    /// Stores the batches, each of which comes with the offset that it has to get.
    fn send(&self, mut left: VecDeque<(u64, Bytes)>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let stop = &self.partition.topic.shared.stop;
            let closed = || self.partition.locate(Error::closed("client"));
            let mut deadline = env::deadline(APPEND_TIMEOUT);
            while !left.is_empty() {
                let attempt = stop.run_until_cancelled(self.attempt(&mut left, &mut deadline));
                attempt.await.ok_or_else(closed)??;
            }
            Ok(())
        })
    }

    /// Sends through new streams, until they are silent, or refuse a batch after they have stored one. Each stored batch leaves
    /// `left` and renews the deadline.
    async fn attempt(
        &self,
        left: &mut VecDeque<(u64, Bytes)>,
        deadline: &mut Instant,
    ) -> Result<()> {
        let shared = &self.partition.topic.shared;
        let mut pipeline = Pipeline::new(AppendStreams::of(shared), self.partition.clone());
        let (mut batches, mut bytes) = (0, 0);
        let mut has_stored = false;
        while let Some((offset, oldest)) = left.front().cloned() {
            while batches < IN_FLIGHT_BATCHES_MAX
                && bytes < IN_FLIGHT_BYTES_MAX
                && let Some((_, batch)) = left.get(batches)
            {
                batches += 1;
                bytes += batch.len();
                pipeline.push(batch.clone());
            }
            let answer = pipeline.run(if has_stored { |_| true } else { is_final });
            match timeout_at(env::deadline(STREAM_TIMEOUT).min(*deadline), answer).await {
                Ok(Ok(stored)) if stored == offset => {}
                Ok(Ok(_)) => {
                    let message =
                        "another producer has written here, so later batches have other offsets";
                    let error = self.partition.error(Code::InvalidArgument, message);
                    return Err(error.with_offset(offset));
                }
                Ok(Err(failure)) => match failure.code {
                    // S12: it is stored, but only the newest batches still have their offsets.
                    Some(ErrorCode::DuplicateSequence) => pipeline.on_stored(),
                    _ if has_stored => break,
                    Some(ErrorCode::UnknownTopic) => {
                        // The view still has the deleted topic, whose name another one may have by now.
                        shared.routing.request_refresh();
                        return Err(failure.error);
                    }
                    _ => return Err(failure.error),
                },
                Err(_) if env::now() < *deadline => break,
                Err(_) => return Err(self.timed_out(&pipeline.delay().error)),
            }
            left.pop_front();
            batches -= 1;
            bytes -= oldest.len();
            has_stored = true;
            *deadline = env::deadline(APPEND_TIMEOUT);
        }
        Ok(())
    }

    fn timed_out(&self, last: &Error) -> Error {
        let Partition { topic, number } = &self.partition;
        let view = topic.shared.routing.view();
        let lost = view.lost_majority(&topic.known, *number);
        let cause = lost.unwrap_or_else(|| format!("; last: {}", last.message()));
        let message = format!("the leader did not answer in time{cause}");
        self.partition.error(Code::Timeout, message)
    }

    fn ask(&self, request: v1::AppendIfRequest) -> BoxFuture<'_, Result<v1::AppendIfResponse>> {
        Box::pin(async move {
            let routing = &self.partition.topic.shared.routing;
            let deadline = env::deadline(APPEND_TIMEOUT);
            let answer = routing
                .ask(&self.partition.leader(), deadline, request)
                .await;
            answer.map_err(|it| self.partition.locate(it.error))
        })
    }

    fn stamped(&self, batch: &BatchView, base_sequence: u64) -> Result<Bytes> {
        let stamp = ProducerStamp {
            producer_id: self.producer_id,
            epoch: self.epoch,
            base_sequence,
        };
        reseal(batch.as_bytes(), stamp).map_err(|error| Error::batch(&error))
    }
}

fn next_copy_bytes(sent_bytes: usize, took: Duration) -> usize {
    let took_ms = usize::try_from(took.as_millis()).unwrap_or(usize::MAX);
    (sent_bytes / took_ms.max(1))
        .saturating_mul(COPY_REQUEST_MS)
        .clamp(COPY_BYTES_MIN, COPY_BYTES_MAX)
}

impl Partition {
    /// Closes the partition to all but copied batches. `false`: it has had other entries, and stays open.
    pub async fn begin_copy(&self) -> Result<bool> {
        let request = v1::CopyRequest {
            begin: true,
            ..Default::default()
        };
        Ok(!self.ask_to_copy(request).await?.conflict)
    }

    /// Opens a copied partition to other writers, and lets its records age from now on. `false`: the log does not reach `end`.
    pub async fn end_copy(&self, end: u64) -> Result<bool> {
        let request = v1::CopyRequest {
            end: Some(end),
            ..Default::default()
        };
        Ok(!self.ask_to_copy(request).await?.conflict)
    }

    fn ask_to_copy(&self, mut request: v1::CopyRequest) -> BoxFuture<'_, Result<v1::CopyResponse>> {
        request.topic_id = self.topic.id().to_wire();
        request.partition = self.number;
        Box::pin(async move {
            let (routing, deadline) = (&self.topic.shared.routing, env::deadline(APPEND_TIMEOUT));
            let answer = routing.ask(&self.leader(), deadline, request).await;
            answer.map_err(|it| self.locate(it.error))
        })
    }
}

impl RoutedRequest for v1::CopyRequest {
    type Answer = v1::CopyResponse;

    const LANE: Lane = Lane::Append;
    const TIMEOUT: Duration = STREAM_TIMEOUT;

    fn send(self, channel: Channel) -> Answering<Self::Answer> {
        Box::pin(async move { log_client(channel).copy(self).await })
    }

    fn refusal(answer: &Self::Answer) -> Option<&v1::Error> {
        answer.error.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_a_copy_are_large_unless_the_link_is_slow() {
        let after = |ms| next_copy_bytes(100_000, Duration::from_millis(ms));
        assert_eq!(
            [0, 50, 1000, 50_000].map(after),
            [COPY_BYTES_MAX, COPY_BYTES_MAX, 500_000, COPY_BYTES_MIN]
        );
    }
}
