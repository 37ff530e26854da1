//! The newest records of a topic. Whatever their rate, a page gets a few at a time, and the number of the others.

use std::collections::BTreeMap;

use qute_client::{Batch, ConsumedRecord, Event, Position, Topics};
use qute_console::Answer;
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::record::preview;
use super::scan::{MESSAGE_INTERVAL, Waiting, next_event};
use super::{Answers, Backend};
use crate::text::position::StartPosition;

/// Of one message.
const RECORDS_MAX: usize = 25;
/// A reader that is further behind in a partition jumps ahead.
const LAG_MAX: u64 = 50_000;

impl Backend {
    /// Ends with a failure, or so that it begins anew with a partition that is online again.
    pub(super) async fn tail(
        &self,
        topic: &str,
        partition: Option<u32>,
        answers: &Answers,
    ) -> Answer {
        let last = u64::try_from(RECORDS_MAX).unwrap_or(0);
        let (located, offline) = self
            .locate(topic, partition, StartPosition::Last(last))
            .await?;
        let partitions = match partition.is_none() && offline.is_empty() {
            true => topic.into(),
            false => Topics::partitions(located.keys().map(|it| (topic, *it))),
        };
        let starts = located.iter().map(|(it, at)| (*it, at.offset)).collect();
        let mut consumer = self.open(topic, partitions, &starts).await?;
        let mut newest = Newest::new(
            located
                .iter()
                .map(|(it, at)| (*it, at.stored.end))
                .collect(),
        );
        let mut returned = std::pin::pin!(self.until_one_returns(topic, &offline));
        let (control, mut waiting) = (consumer.control(), Waiting::new());
        let mut ticks = interval(MESSAGE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.reset();
        let mut is_first = true;
        loop {
            tokio::select! {
                biased;
                () = &mut returned, if !offline.is_empty() => {
                    return Ok(json!({ "records": [], "skipped": 0, "is_first": false, "offline": offline }));
                }
                _ = ticks.tick() => {
                    let (records, skipped) = newest.take();
                    let message = json!({
                        "records": records,
                        "skipped": skipped,
                        "is_first": std::mem::take(&mut is_first),
                        "offline": offline,
                        "waiting": waiting.values().next(),
                    });
                    let _ = answers.send(Ok(message)).await;
                    for (place, at) in control.partitions().into_iter().filter(|(_, it)| it.lag > LAG_MAX) {
                        let to = Position::Offset(at.position + at.lag - last);
                        self.explained(control.seek(place, to).await).await?;
                    }
                    // Over a slow link the next tick is already due, and nothing would be read.
                    ticks.reset();
                }
                event = next_event(&mut consumer) => {
                    match self.check(event, &mut waiting).await? {
                        Event::Batch(batch) => newest.add(&batch),
                        // After a forced recovery, other records get the same offsets.
                        Event::OffsetReset { partition, from, to } if to < from => {
                            newest.take();
                            newest.counted.insert(partition.partition, to);
                            is_first = true;
                        }
                        _ => {}
                    }
                    // All views share this task.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    async fn until_one_returns(&self, topic: &str, offline: &[u32]) {
        loop {
            sleep(self.interval).await;
            if let Ok((located, _)) = self.locate(topic, None, StartPosition::End).await
                && offline.iter().any(|it| located.contains_key(it))
            {
                return;
            }
        }
    }
}

/// What has come since the last message. Pure.
struct Newest {
    /// By time, partition and offset; each with whether it was written after the tail began.
    records: BTreeMap<(u64, u32, u64), (ConsumedRecord, bool)>,
    /// The offsets below which records are counted, or were written before the tail began.
    counted: BTreeMap<u32, u64>,
    written: u64,
}

impl Newest {
    fn new(ends: BTreeMap<u32, u64>) -> Self {
        Self {
            records: BTreeMap::new(),
            counted: ends,
            written: 0,
        }
    }

    fn add(&mut self, batch: &Batch) {
        let Some(last) = batch.last() else { return };
        let counted = self.counted.entry(last.partition).or_default();
        for record in batch.iter().rev().take(RECORDS_MAX) {
            let order = (record.broker_time_ms, record.partition, record.offset);
            self.records
                .insert(order, (record.clone(), record.offset >= *counted));
            if self.records.len() > RECORDS_MAX {
                self.records.pop_first();
            }
        }
        // By offsets, so that what a jump has left out counts, too.
        self.written += (last.offset + 1).saturating_sub(*counted);
        *counted = (last.offset + 1).max(*counted);
    }

    /// The records to show, the oldest first, and how many new ones are not among them.
    fn take(&mut self) -> (Vec<Value>, u64) {
        let (records, written) = (
            std::mem::take(&mut self.records),
            std::mem::take(&mut self.written),
        );
        let shown: u64 = records.values().map(|(_, is_new)| u64::from(*is_new)).sum();
        (
            records.values().map(|(it, _)| preview(it)).collect(),
            written - shown,
        )
    }
}
