//! Where the logs of a restore begin, and how their copies end (S39).

use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_client::raw::{Partition, Topic};
use qute_proto::v1::{Fingerprint, HistoryCheck};

use super::{
    PARTITIONS_AT_ONCE, RECORD_BYTES_MAX, RETENTION_MS, Restore, is_unfinished, partition, refused,
    retried,
};
use crate::error::{Error, ErrorKind, Result};

/// So little padding is not worth a new id for a topic.
const CHEAP_PADDING_MAX: u64 = 1_000_000_000;

impl Restore {
    /// Whether an empty or unfinished topic of this name is created again, because only a new topic can have first offsets.
    #[must_use]
    pub fn replaces_topic(&self) -> bool {
        self.replaces_topic
    }

    /// Whether the records have their broker times, or before [`Self::load`], whether the cluster can keep them.
    #[must_use]
    pub fn keeps_times(&self) -> bool {
        self.can_copy
            && self
                .content
                .sources
                .iter()
                .all(|it| it.is_exact != Some(false))
    }

    /// S38: whether the loaded log can tell that a fingerprint of the archived topic is from another history.
    #[must_use]
    pub fn can_check(&self, partition: u32, seen: Fingerprint) -> bool {
        self.content
            .sources
            .get(partition as usize)
            .is_some_and(|source| {
                // An earlier restore can have given the records of its origin other times than the archive has.
                let own = source.history.offsets_of(self.original);
                let is_later = |last: Fingerprint| {
                    seen.offset > last.offset && seen.broker_time_ms >= last.broker_time_ms
                };
                source.is_exact == Some(true)
                    && own.is_some_and(|it| it.start <= seen.offset)
                    && !source.last.is_some_and(is_later)
            })
    }

    /// An earlier run has stopped at a damaged object, and a log can neither have a hole nor lower the end in its origin.
    pub(super) fn starts_over(&self) -> bool {
        self.content.has_lost_records()
            && self
                .present
                .as_ref()
                .is_some_and(|it| is_unfinished(&it.config))
    }

    /// Returns whether the present topic is to be replaced instead of padded.
    pub(super) async fn check_padding(&self) -> Result<bool> {
        let logs = match &self.present {
            Some(present) => self.open(present.id).await?.bounds().await,
            None => Vec::new(),
        };
        let is_own = self
            .present
            .as_ref()
            .is_none_or(|it| is_unfinished(&it.config));
        let mut logs = logs.into_iter();
        for (number, source) in (0..).zip(&self.content.sources) {
            let end = match logs.next() {
                Some(bounds) => bounds?.end,
                None if self.can_copy && is_own => continue,
                None => 0,
            };
            let start = source.extent.offsets.start;
            if self.can_copy && !self.is_linked && start.saturating_sub(end) > CHEAP_PADDING_MAX {
                return Ok(true);
            }
            partition::check_padding(&self.name, number, end..start)?;
        }
        Ok(false)
    }

    /// Deletes a topic that is to be replaced, and takes over the settings that it would have kept.
    pub(super) async fn delete_replaced(&mut self) -> Result<()> {
        let Some(present) = self.present.clone().filter(|_| self.replaces_topic) else {
            return Ok(());
        };
        let topic = retried(|| self.open(present.id)).await?;
        match self.starts_over() {
            true => retried(|| self.check_replaceable(present.id)).await?,
            false => self.keep_empty(&topic).await?,
        }
        retried(|| self.delete(&topic)).await?;
        (self.present, self.is_linked) = (None, false);
        for (key, value) in present.config {
            if key != RETENTION_MS && key != RECORD_BYTES_MAX {
                self.content.settings.entry(key).or_insert(value);
            }
        }
        Ok(())
    }

    async fn keep_empty(&self, topic: &Topic) -> Result<()> {
        for number in 0..topic.partitions() {
            if !retried(|| stays_empty(topic.partition(number))).await? {
                // Otherwise its producer would wait at the partitions before this one.
                let begun = || Vec::from_iter((0..number).map(|it| (it, 0)));
                retried(|| self.end_copies(topic, begun())).await?;
                return Err(refused(&self.name, "has been written to"));
            }
        }
        Ok(())
    }

    async fn delete(&self, topic: &Topic) -> Result<()> {
        match topic.delete(&self.client).await {
            Err(error) if error.kind() != qute_client::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Empty unless the topic is to be created with them.
    pub(super) async fn first_offsets(&self) -> Result<Vec<u64>> {
        if !self.can_copy || self.present.is_some() {
            return Ok(Vec::new());
        }
        let mut reads = Vec::new();
        for source in &self.content.sources {
            reads.push(retried(move || source.first_offset()));
        }
        stream::iter(reads)
            .buffered(PARTITIONS_AT_ONCE)
            .try_collect()
            .await
    }

    /// Checks that copied logs still have what was loaded, and ends their copies. Returns whether each is exact.
    pub(super) async fn check_loaded(&self, topic: &Topic) -> Result<Vec<Option<bool>>> {
        if !self.can_copy {
            return Ok(vec![None; self.content.sources.len()]);
        }
        let mut ends = Vec::new();
        for (number, source) in (0u32..).zip(&self.content.sources) {
            let offsets = &source.extent.offsets;
            let last = source.last.filter(|_| !offsets.is_empty());
            ends.push((self.name.as_str(), number, offsets.end, last));
        }
        let answers = self.client.check_positions(&ends).await;
        let (mut exact, mut copying) = (Vec::new(), Vec::new());
        for ((_, number, end, _), answer) in ends.into_iter().zip(answers) {
            let answer = answer?;
            if answer.offset < end {
                return Err(self.lost(number));
            }
            if answer.offset > end && end > 0 && !self.was_finished() {
                let name = format!("{}/{number}", self.name);
                return Err(refused(
                    &name,
                    "was recreated or trimmed during its restore",
                ));
            }
            let has_passed = answer.history() == HistoryCheck::Passed;
            exact.push((has_passed || answer.fork.is_some()).then_some(has_passed));
            copying.extend(answer.is_copying.then_some((number, end)));
        }
        self.end_copies(topic, copying).await?;
        Ok(exact)
    }

    /// Ends the copies once more, because other topics and the groups can have taken longer than this topic's retention.
    pub(super) async fn restart_retention(&self) -> Result<()> {
        if !self.can_copy {
            return Ok(());
        }
        let topic = Topic::open(&self.client, &self.name).await?;
        let ends = Vec::from_iter(
            (0u32..).zip(self.content.sources.iter().map(|it| it.extent.offsets.end)),
        );
        self.end_copies(&topic, ends).await
    }

    async fn end_copies(&self, topic: &Topic, ends: Vec<(u32, u64)>) -> Result<()> {
        let mut calls = Vec::new();
        for (number, end) in ends {
            calls.push(self.end_copy(topic, number, end));
        }
        stream::iter(calls)
            .buffer_unordered(PARTITIONS_AT_ONCE)
            .try_collect()
            .await
    }

    async fn end_copy(&self, topic: &Topic, number: u32, end: u64) -> Result<()> {
        match topic.partition(number).end_copy(end).await? {
            true => Ok(()),
            false => Err(self.lost(number)),
        }
    }

    fn lost(&self, number: u32) -> Error {
        let message = format!(
            "{}/{number} has lost restored records, as after a forced recovery: repeat the restore",
            self.name
        );
        Error::new(ErrorKind::Refused, message)
    }
}

/// Begins a copy, after which no producer gets a record into the log.
async fn stays_empty(log: Partition) -> Result<bool> {
    Ok(log.begin_copy().await? && log.bounds().await?.is_empty())
}
