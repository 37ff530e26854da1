//! Reads ranges of offsets without a group: a page of records, a search, or one record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use memchr::memmem::Finder;
use qute_client::{
    ConsumedRecord, Consumer, Error, Event, OffsetQuery, OffsetSpec, Position, Topics,
};
use qute_console::{Answer, Failure, FailureKind, Scan, Search};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};

use super::record::{preview, whole};
use super::{Answers, Backend, invalid};
use crate::text::position::{self, StartPosition};
use crate::text::{counted, time};

/// Of a page without a search, over all partitions. Each one gets at least one.
const PAGE_RECORDS: u64 = 100;
/// A search stops after so many.
const FOUND_MAX: usize = 1000;
pub(super) const MESSAGE_INTERVAL: Duration = Duration::from_millis(250);
const BUFFER_BYTES: usize = 4 << 20;

/// Offsets by partition.
type Ranges = BTreeMap<u32, Range<u64>>;
/// Why partitions cannot be read at present.
pub(super) type Waiting = BTreeMap<u32, String>;

impl Backend {
    /// The offsets from a position to the present ends.
    pub(super) async fn ranges(
        &self,
        topic: &str,
        partition: Option<u32>,
        from: StartPosition,
    ) -> Result<Ranges, Failure> {
        let described = self
            .explained(self.client.describe_topic(topic).await)
            .await?;
        let numbers = described.partitions.iter().map(|it| it.partition);
        let numbers = numbers.filter(|it| partition.is_none_or(|wanted| wanted == *it));
        let spec = from
            .time_ms(time::unix_ms(SystemTime::now()))
            .map_or(OffsetSpec::Start, OffsetSpec::TimeMs);
        let queries = Vec::from_iter(numbers.map(|it| OffsetQuery::new(topic, it, spec)));
        if queries.is_empty() {
            let message = format!(
                "topic {topic} has only {}",
                counted(described.partitions.len(), "partition")
            );
            return Err(Failure::new(FailureKind::NotFound, message));
        }
        let mut ranges = Ranges::new();
        for listed in self.client.list_offsets_many(&queries).await {
            let listed = self.explained(listed).await?;
            let end = listed.high_watermark;
            let start = match from {
                StartPosition::End => end,
                StartPosition::Offset(offset) => offset,
                StartPosition::Last(records) => end.saturating_sub(records),
                StartPosition::Start | StartPosition::Time(_) | StartPosition::Ago(_) => {
                    listed.offset
                }
            };
            ranges.insert(
                listed.partition,
                start.max(listed.log_start_offset).min(end)..end,
            );
        }
        Ok(ranges)
    }

    /// Reads from the start of each range, and beyond its end.
    pub(super) async fn open(
        &self,
        topic: &str,
        partitions: Topics,
        ranges: &Ranges,
    ) -> Result<Consumer, Failure> {
        let mut builder = self.client.consumer(partitions).buffer_bytes(BUFFER_BYTES);
        for (partition, range) in ranges {
            builder = builder.start_at((topic, *partition), Position::Offset(range.start));
        }
        self.explained(builder.open().await).await
    }

    /// Fails if waiting cannot help.
    pub(super) async fn check(
        &self,
        event: Option<Result<Event, Error>>,
        waiting: &mut Waiting,
    ) -> Result<Event, Failure> {
        let event = event.ok_or_else(|| invalid("the reader has stopped".to_owned()))?;
        let event = self.explained(event).await?;
        match &event {
            Event::Failed(at, error) if error.is_retriable() => {
                _ = waiting.insert(at.partition, error.to_string())
            }
            Event::Failed(_, error) => return self.explained(Err(error.clone())).await,
            Event::Batch(batch) => _ = batch.first().and_then(|it| waiting.remove(&it.partition)),
            _ => {}
        }
        Ok(event)
    }

    pub(super) async fn record(&self, topic: &str, partition: u32, offset: u64) -> Answer {
        let mut ranges = self
            .ranges(topic, Some(partition), StartPosition::Start)
            .await?;
        let stored = ranges.insert(partition, offset..offset).unwrap_or_default();
        let missing = |why: &str| {
            let message = format!("offset {offset} of {topic}/{partition} {why}");
            Err(Failure::new(FailureKind::NotFound, message))
        };
        if offset >= stored.end {
            return missing(&format!("is not written yet: the end is {}", stored.end));
        }
        if offset >= stored.start {
            let mut consumer = self.open(topic, (topic, partition).into(), &ranges).await?;
            let next = tokio::time::timeout(self.client.config().call_timeout, async {
                loop {
                    if let Event::Batch(batch) = self
                        .check(next_event(&mut consumer).await, &mut Waiting::new())
                        .await?
                    {
                        return Ok::<_, Failure>(
                            batch.first().filter(|it| it.offset == offset).map(whole),
                        );
                    }
                }
            });
            let late = |_| {
                invalid(format!(
                    "the leader of {topic}/{partition} has not sent the record in time"
                ))
            };
            if let Some(record) = next.await.map_err(late)?? {
                return Ok(record);
            }
        }
        missing("was deleted")
    }

    /// Sends progress and what it finds. Returns the last message, which says where the next page begins.
    pub(super) async fn scan(&self, scan: Scan, answers: &Answers) -> Answer {
        let from = match scan.next {
            // A position such as `-1000` would have moved on.
            Some(_) => StartPosition::Start,
            None => position::parse_no_compact_date(&scan.from).map_err(invalid)?,
        };
        let mut ranges = self.ranges(&scan.topic, scan.partition, from).await?;
        if let Some(next) = scan.next.map(BTreeMap::from_iter) {
            for (partition, range) in &mut ranges {
                range.start = next
                    .get(partition)
                    .map_or(range.start, |it| range.start.max(*it));
                range.end = range.end.max(range.start);
            }
        }
        let mut page = Page::new(ranges, scan.search.as_ref());
        if !page.is_done() {
            let partitions = Topics::partitions(page.left.keys().map(|it| (&scan.topic, *it)));
            let mut consumer = self.open(&scan.topic, partitions, &page.left).await?;
            let mut ticks = interval(MESSAGE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !page.is_done() {
                let event = tokio::select! {
                    biased;
                    _ = ticks.tick() => {
                        let _ = answers.send(Ok(page.message())).await;
                        // Over a slow link the next tick is already due, and nothing would be read.
                        ticks.reset();
                        continue;
                    }
                    event = next_event(&mut consumer) => self.check(event, &mut page.waiting).await?,
                };
                if let Some(ended) = page.take(&event) {
                    consumer.control().pause((scan.topic.as_str(), ended));
                }
                // All views share this task.
                tokio::task::yield_now().await;
            }
        }
        let mut message = page.message();
        message["next"] = json!(page.next());
        Ok(message)
    }
}

pub(super) async fn next_event(consumer: &mut Consumer) -> Option<Result<Event, Error>> {
    Some(consumer.next_event().await?.map_err(Error::from))
}

enum Filter<'a> {
    All,
    Key(&'a [u8]),
    Text(Box<Finder<'a>>),
}

impl Filter<'_> {
    fn accepts(&self, record: &ConsumedRecord) -> bool {
        match self {
            Self::All => true,
            Self::Key(key) => record.key.as_deref() == Some(key),
            Self::Text(finder) => {
                let headers = record
                    .headers
                    .iter()
                    .flat_map(|it| [Some(it.name.as_bytes()), it.value.as_deref()]);
                let parts = [record.key.as_deref(), record.value.as_deref()]
                    .into_iter()
                    .chain(headers);
                parts.flatten().any(|it| finder.find(it).is_some())
            }
        }
    }
}

/// The state of a scan. Pure.
struct Page<'a> {
    filter: Filter<'a>,
    /// What this page has not read yet.
    left: Ranges,
    /// Where this page ends in each partition.
    ends: BTreeMap<u32, u64>,
    /// There are records behind these.
    has_more: bool,
    total: u64,
    found: usize,
    unsent: Vec<Value>,
    waiting: Waiting,
}

impl<'a> Page<'a> {
    fn new(mut left: Ranges, search: Option<&'a Search>) -> Self {
        let (filter, each) = match search {
            None => (
                Filter::All,
                PAGE_RECORDS
                    / u64::try_from(left.values().filter(|it| !it.is_empty()).count())
                        .unwrap_or(0)
                        .clamp(1, PAGE_RECORDS),
            ),
            Some(Search::Key(key)) => (Filter::Key(key.as_bytes()), u64::MAX),
            Some(Search::Text(text)) => (Filter::Text(Box::new(Finder::new(text))), u64::MAX),
        };
        let mut has_more = false;
        for range in left.values_mut().filter(|it| it.end - it.start > each) {
            (range.end, has_more) = (range.start + each, true);
        }
        let ends = left.iter().map(|(it, range)| (*it, range.end)).collect();
        left.retain(|_, range| !range.is_empty());
        Self {
            filter,
            total: records(&left),
            left,
            ends,
            has_more,
            found: 0,
            unsent: Vec::new(),
            waiting: Waiting::new(),
        }
    }

    fn is_done(&self) -> bool {
        self.left.is_empty() || self.found >= FOUND_MAX
    }

    /// Returns a partition that has reached its end.
    fn take(&mut self, event: &Event) -> Option<u32> {
        let partition = match event {
            Event::Batch(batch) => {
                let partition = batch.first()?.partition;
                let range = self.left.get_mut(&partition)?;
                for record in batch.iter() {
                    if record.offset >= range.end || self.found >= FOUND_MAX {
                        break;
                    }
                    range.start = record.offset + 1;
                    if self.filter.accepts(record) {
                        self.found += 1;
                        self.unsent.push(preview(record));
                    }
                }
                partition
            }
            // Retention was faster, or a forced recovery has shortened the log.
            Event::OffsetReset {
                partition,
                from,
                to,
            } => {
                let range = self.left.get_mut(&partition.partition)?;
                range.start = if to < from { range.end } else { *to };
                partition.partition
            }
            _ => return None,
        };
        self.left
            .extract_if(partition..=partition, |_, range| range.is_empty())
            .next()
            .map(|(it, _)| it)
    }

    fn message(&mut self) -> Value {
        json!({
            "records": std::mem::take(&mut self.unsent),
            "scanned": self.total - records(&self.left),
            "total": self.total,
            "waiting": self.waiting.values().next(),
        })
    }

    fn next(mut self) -> Option<Vec<(u32, u64)>> {
        let has_more = self.has_more || !self.left.is_empty();
        self.ends.extend(
            self.left
                .into_iter()
                .map(|(partition, range)| (partition, range.start)),
        );
        has_more.then(|| self.ends.into_iter().collect())
    }
}

fn records(ranges: &Ranges) -> u64 {
    ranges.values().map(|it| it.end - it.start).sum()
}
