//! ListOffsets: the ends of partitions, and the search by time.
//!
//! Kafka searches the timestamps of records, while brokers index the time at which they stored them. A record is stamped before
//! it is stored, so the search reads on from the broker's answer. It begins earlier if a producer's clock was ahead there.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use qute_client::raw::{self, Code};
use qute_client::{ListedOffset, OffsetSpec};
use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use super::item::Item;
use super::log::{Failure, Log, READ_BYTES_MAX, Result};
use super::table::Replay;
use crate::context::Context;
use crate::error::ResponseError;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// For an election. A partition without a leader holds up the others for so long.
const LEADER_PATIENCE: Duration = Duration::from_secs(4);
/// After this time a search answers with the record that it has reached, so that it skips nothing.
const SEARCH_PATIENCE: Duration = Duration::from_secs(10);
/// Clients give up after 30 s.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(25);
const AT_ONCE: usize = 16;

/// An offset and the timestamp of its record.
type Found = Option<(u64, i64)>;
type Answer = std::result::Result<Found, ResponseError>;

pub(crate) async fn list_offsets(cx: &Context, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let began = Instant::now();
    let topics = stream::iter(request.topics).map(|asked| of_topic(cx, asked, began));
    ListOffsetsResponse::default().with_topics(topics.buffered(AT_ONCE).collect().await)
}

async fn of_topic(
    cx: &Context,
    asked: ListOffsetsTopic,
    began: Instant,
) -> ListOffsetsTopicResponse {
    let answers = match timeout_at(began + REQUEST_TIME_MAX, find_topic(cx, &asked)).await {
        Ok(Ok(topic)) => of_partitions(cx, &topic, &asked.partitions, began).await,
        Ok(Err(failure)) => vec![Err(failure.kafka_error()); asked.partitions.len()],
        Err(_) => vec![Err(ResponseError::NotLeaderOrFollower); asked.partitions.len()],
    };
    let partitions = asked.partitions.iter().zip(answers).map(|(asked, answer)| {
        let response =
            ListOffsetsPartitionResponse::default().with_partition_index(asked.partition_index);
        match answer {
            Ok(Some((offset, timestamp))) => response
                .with_offset(offset.cast_signed())
                .with_timestamp(timestamp),
            Ok(None) => response,
            Err(error) => response.with_error_code(error.code()),
        }
    });
    ListOffsetsTopicResponse::default()
        .with_partitions(partitions.collect())
        .with_name(asked.name)
}

async fn find_topic(cx: &Context, asked: &ListOffsetsTopic) -> Result<raw::Topic> {
    let last = asked
        .partitions
        .iter()
        .map(|it| it.partition_index)
        .max()
        .unwrap_or(0);
    match raw::Topic::try_cached(cx.client(), &asked.name) {
        Some(topic) if i64::from(last) < i64::from(topic.partitions()) => Ok(topic),
        _ => Ok(raw::Topic::current(cx.client(), &asked.name).await?),
    }
}

async fn of_partitions(
    cx: &Context,
    topic: &raw::Topic,
    asked: &[ListOffsetsPartition],
    began: Instant,
) -> Vec<Answer> {
    // Each query takes memory, and more than these can only repeat partitions or name unknown ones.
    if asked.len() > topic.partitions() as usize + 1024 {
        return vec![Err(ResponseError::InvalidRequest); asked.len()];
    }
    let queries = Vec::from_iter(asked.iter().map(|it| {
        let spec = u64::try_from(it.timestamp).map_or(OffsetSpec::Start, OffsetSpec::TimeMs);
        (it.partition_index.cast_unsigned(), spec)
    }));
    let listed = topic
        .offsets(
            &queries,
            LEADER_PATIENCE.min(REQUEST_TIME_MAX.saturating_sub(began.elapsed())),
        )
        .await;
    let answers = stream::iter(listed.into_iter().enumerate())
        .map(|(index, listed)| of_partition(cx, topic, asked[index].timestamp, listed, began));
    answers.buffered(AT_ONCE).collect().await
}

async fn of_partition(
    cx: &Context,
    topic: &raw::Topic,
    timestamp: i64,
    listed: qute_client::Result<ListedOffset>,
    began: Instant,
) -> Answer {
    let refuse = |failure: Failure| {
        debug!(topic = topic.name(), error = %failure, "an offset is not listed");
        failure.kafka_error()
    };
    let listed = listed.map_err(|error| refuse(error.into()))?;
    match timestamp {
        LATEST => return Ok(Some((listed.high_watermark, -1))),
        EARLIEST if topic.is_compacted() => return Ok(Some((0, -1))),
        EARLIEST => return Ok(Some((listed.log_start_offset, -1))),
        MAX_TIMESTAMP | 0.. => {}
        _ => return Err(ResponseError::UnsupportedVersion),
    }
    let search = Search {
        at_least: timestamp.max(0),
        wants_greatest: timestamp == MAX_TIMESTAMP,
        found: None,
    };
    let searching = Box::pin(search.run(cx, topic, &listed, began + SEARCH_PATIENCE));
    match timeout_at(began + REQUEST_TIME_MAX, searching).await {
        // Whoever may only describe the topic gets the offset by the broker's time.
        Ok(Err(failure)) if failure.is(Code::Denied) && timestamp >= 0 => {
            let is_in_snapshot = topic.is_compacted() && listed.offset == listed.log_start_offset;
            let offset = if is_in_snapshot { 0 } else { listed.offset };
            Ok((offset < listed.high_watermark).then_some((offset, timestamp)))
        }
        Ok(found) => found.map_err(refuse),
        Err(_) => Err(ResponseError::RequestTimedOut),
    }
}

struct Search {
    at_least: i64,
    /// It does not end at the first match, but then looks for a later time.
    wants_greatest: bool,
    found: Found,
}

impl Search {
    async fn run(
        mut self,
        cx: &Context,
        topic: &raw::Topic,
        listed: &ListedOffset,
        limit: Instant,
    ) -> Result<Found> {
        let (partition, log_start) = (listed.partition, listed.log_start_offset);
        let mut log = Log::new(cx, topic.partition(partition));
        let start = step_back(&mut log, log_start..listed.offset, self.at_least).await?;
        if topic.is_compacted() && start == log_start && start > 0 {
            let (mut replay, _) =
                Replay::open(cx, topic, partition, &Default::default(), 0).await?;
            while !replay.is_done() && !self.is_done() {
                let (items, _memory) = replay.read(READ_BYTES_MAX).await?;
                items.iter().try_for_each(|item| self.visit(item, 0))?;
            }
        }
        if self.is_done() {
            return Ok(self.found);
        }
        let visit = |batch: &raw::Batch| {
            let header = batch.batch.header();
            if header.max_timestamp_ms >= self.at_least {
                self.visit(&Item::Log(batch.clone()), start)?;
            } else if !self.wants_greatest && Instant::now() >= limit {
                let offset = start.max(batch.base_offset);
                warn!(
                    topic = topic.name(),
                    partition,
                    offset,
                    "a search by time ends before its record, since the timestamps are far behind the time of storing"
                );
                self.found = Some((offset, header.base_timestamp_ms.max(0)));
            }
            Ok(if self.is_done() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        };
        log.scan(start..listed.high_watermark, visit).await?;
        Ok(self.found)
    }

    fn is_done(&self) -> bool {
        self.found.is_some() && !self.wants_greatest
    }

    fn visit(&mut self, item: &Item, from: u64) -> Result<()> {
        Ok(item.for_each(from, |offset, record| {
            if record.timestamp_ms >= self.at_least && !self.is_done() {
                self.found = Some((offset, record.timestamp_ms));
                self.at_least = record.timestamp_ms.saturating_add(1);
            }
        })?)
    }
}

/// The offset at which a search begins. Some of these records, which were stored before the time, can be stamped after it.
/// Batches at growing distances from their end show how far back that goes, also if other producers wrote between them.
async fn step_back(log: &mut Log, earlier: Range<u64>, timestamp: i64) -> Result<u64> {
    let (mut start, mut unseen_end, mut step, mut was_ahead) = (earlier.end, earlier.end, 1, false);
    while unseen_end > earlier.start {
        let offset = unseen_end.saturating_sub(step).max(earlier.start);
        let (base, is_ahead) = log
            .peek(offset, |it| {
                (
                    it.base_offset,
                    it.batch.header().max_timestamp_ms >= timestamp,
                )
            })
            .await?;
        unseen_end = base.max(earlier.start);
        if is_ahead || was_ahead {
            start = unseen_end;
        }
        (was_ahead, step) = (is_ahead, 2 * (earlier.end - unseen_end));
    }
    Ok(start)
}
