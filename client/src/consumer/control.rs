//! Controls a consumer from any task.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::v1::Fingerprint;

use super::shutdown::Shutdown;
use super::topics::Topics;
use crate::admin::{ListedOffset, Lookup, check_positions, list_offsets};
use crate::client::{Close, Shared};
use crate::env;
use crate::error::{Code, Error, OffsetBounds, Result};
use crate::loans::Skip;
use crate::partitions::{AssignmentId, Claim, Partitions, Progress, SourceWait};
use crate::record::{Position, TopicPartition, unix_ms_of};
use crate::routing::Topic;

/// A search of the log alone would pass archived records without a word.
pub(super) const NO_TIMESTAMPS: &str =
    "an archive cannot be searched by timestamps: give an offset or a broker time";

/// Controls a [`crate::Consumer`] from any task. It is cheap to clone, and keeps nothing running.
#[derive(Clone)]
pub struct ConsumerControl {
    shared: Arc<Shared>,
    partitions: Arc<Partitions>,
    shutdown: Arc<Shutdown>,
}

impl ConsumerControl {
    pub(super) fn new(shared: Arc<Shared>, shutdown: Arc<Shutdown>) -> Self {
        Self {
            shared,
            partitions: Arc::clone(shutdown.source.partitions()),
            shutdown,
        }
    }

    /// Closes the consumer as [`crate::Consumer::close`] does. Its stream ends, and later acknowledgements return false.
    ///
    /// This also ends `run`, and records being handled are redelivered. Use its `stop` future to finish them first.
    ///
    /// # Errors
    /// As [`crate::Consumer::close`].
    ///
    /// # Cancel safety
    /// Once the future has been polled, the consumer leaves the group in the background.
    #[doc(alias = "wakeup", alias = "stop")]
    pub async fn close(&self, limit: Duration) -> Result<()> {
        Arc::clone(&self.shutdown).shut_down(limit).await
    }

    /// Stops delivering records of these topics or partitions, at once. They keep their position and a part of the
    /// buffer, and the others continue. A stream with an end waits for them, and so do the partitions in [`Self::waiting`].
    ///
    /// A member of a group pauses only the partitions that it has now, and only until it loses them.
    pub fn pause(&self, topics: impl Into<Topics>) {
        self.set_paused(&topics.into(), true);
    }

    /// Resumes paused partitions.
    pub fn resume(&self, topics: impl Into<Topics>) {
        self.set_paused(&topics.into(), false);
    }

    #[cfg(feature = "raw")]
    pub(crate) fn resize_buffer(&self, bytes: usize) {
        self.partitions.credit.resize(bytes);
    }

    fn set_paused(&self, topics: &Topics, is_paused: bool) {
        if let Some(loans) = self.shutdown.source.loans() {
            let view = self.shared.routing.view();
            let selected = view.topics.values().flat_map(|topic| {
                let numbers =
                    (0..topic.partitions()).filter(|number| topics.selects(&topic.name, *number));
                numbers.map(|partition| PartitionId {
                    topic: topic.id,
                    partition,
                })
            });
            return loans.with(|it| it.skip(&Vec::from_iter(selected), Skip::Paused, is_paused));
        }
        let selects = |claim: &Claim| topics.selects(&claim.topic, claim.id.partition);
        self.partitions.set_paused(selects, is_paused);
    }

    /// Seeks these topics or partitions to a position. Once it returns, no record fetched before the seek is delivered. It
    /// acknowledges nothing.
    ///
    /// A topic selects those of its partitions that the consumer reads. Partitions that had ended continue, as long as
    /// the stream has not ended.
    ///
    /// # Errors
    /// On an error, nothing moves: [`crate::ErrorKind::Invalid`] if this consumer does not read one of the partitions or is
    /// a queue or a transform,
    /// [`crate::ErrorKind::OutOfRange`] if an offset does not exist, [`crate::ErrorKind::Closed`] if the consumer has ended,
    /// or the cause if a leader does not answer within the call timeout.
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect.
    pub async fn seek(&self, topics: impl Into<Topics>, to: Position) -> Result<()> {
        if self.shutdown.source.loans().is_some() || self.partitions.is_transforming() {
            let cause = "a queue or a transform cannot seek: reset the offsets of its group";
            return Err(Error::new(Code::InvalidArgument, cause));
        }
        let topics = topics.into();
        let selects = |claim: &Claim| topics.selects(&claim.topic, claim.id.partition);
        let selected = self.partitions.selected(selects).await;
        let selected = selected.ok_or_else(|| Error::closed("consumer"))?;
        let missing = topics.single().and_then(|single| {
            let reads = |place: &TopicPartition| {
                let is_place = |claim: &Claim| {
                    claim.topic == place.topic && claim.id.partition == place.partition
                };
                selected.iter().any(|(_, claim)| is_place(claim))
            };
            single.iter().find(|place| !reads(place))
        });
        if missing.is_some() || selected.is_empty() {
            let error = Error::new(Code::InvalidArgument, "this consumer does not read it");
            return Err(match missing {
                Some(place) => error.at(&place.topic, place.partition),
                None => error,
            });
        }
        let spec = Lookup::of(to);
        let mut targets = Vec::with_capacity(selected.len());
        let mut listed = self.list(&selected, spec).await?;
        let mut lookups = Vec::new();
        for (_, claim, listed) in &mut listed {
            lookups.push(self.include_archive(claim, to, listed));
        }
        let looked_up =
            tokio::time::timeout(self.shared.config.call_timeout, try_join_all(lookups)).await;
        looked_up
            .map_err(|_| Error::new(Code::Timeout, "the archive has not answered in time"))??;
        for (id, claim, listed) in listed {
            let bounds = listed.log_start_offset..=listed.high_watermark;
            let offset = match to {
                Position::Start => listed.log_start_offset,
                Position::Tail(records) => {
                    let offset = listed.high_watermark.saturating_sub(records);
                    offset.max(listed.log_start_offset)
                }
                Position::Offset(offset) if !bounds.contains(&offset) => {
                    let bounds = OffsetBounds {
                        log_start_offset: listed.log_start_offset,
                        high_watermark: listed.high_watermark,
                    };
                    let error = Error::new(Code::OffsetOutOfRange, "the offset does not exist");
                    let error = error.at(&claim.topic, claim.id.partition);
                    return Err(error.with_offset(offset).with_bounds(Some(bounds)));
                }
                Position::Offset(offset) => offset,
                Position::End | Position::Time(_) | Position::Timestamp(_) => listed.offset,
            };
            targets.push((id, offset));
        }
        // S38: the next commit can come before the next subscription.
        let mut ahead = targets.clone();
        ahead.retain(|&(id, offset)| self.partitions.seen(id).map_or(0, |it| it.end()) < offset);
        for (id, previous) in self.check_histories(&ahead).await {
            self.partitions.see(id, previous);
        }
        if self.partitions.seek(&targets) {
            return Ok(());
        }
        let cause = "another member has one of the partitions now";
        Err(Error::new(Code::ClaimFenced, cause))
    }

    /// Has partitions go back whose logs have lost what they have seen. Of the others, gives the records before these offsets.
    /// Without an answer, both are left to the next subscription.
    async fn check_histories(
        &self,
        offsets: &[(AssignmentId, u64)],
    ) -> Vec<(AssignmentId, Fingerprint)> {
        let (mut ids, mut positions) = (Vec::new(), Vec::new());
        for &(id, offset) in offsets {
            if let Some(claim) = self.partitions.claim(id) {
                ids.push(id);
                positions.push((
                    claim.topic,
                    claim.id.partition,
                    offset,
                    self.partitions.seen(id),
                ));
            }
        }
        let limit = self.shared.config.call_timeout;
        let answers = check_positions(&self.shared, positions, limit).await;
        let mut found = Vec::new();
        for (id, answer) in ids.into_iter().zip(answers) {
            let answer = answer.unwrap_or_default();
            match answer.fork {
                Some(_) => self.partitions.require_check(id),
                None => found.extend(answer.previous.map(|it| (id, it))),
            }
        }
        found
    }

    /// For mirrors: seeks, and commits the offset even if the group has a higher one.
    #[doc(hidden)]
    pub async fn rewind(&self, place: &TopicPartition, offset: u64) -> Result<()> {
        self.seek(place.clone(), Position::Offset(offset)).await?;
        self.partitions.lower_commit(place);
        self.commit().await
    }

    /// For mirrors: a paused partition frees its records, and later continues at the first open one. It needs no leader.
    /// Returns false if the partition is gone, or has an [`crate::Event::OffsetReset`] to deliver.
    #[doc(hidden)]
    pub fn read_again(&self, place: &TopicPartition) -> bool {
        self.partitions.read_again(place)
    }

    /// For mirrors: all later commits of the partition have this text, also those of later members.
    #[doc(hidden)]
    pub fn set_receipt(&self, place: &TopicPartition, receipt: &str) {
        self.partitions.set_receipt(place, receipt);
    }

    /// Extends a leader's answer by the archive, if the position may lie there.
    async fn include_archive(
        &self,
        claim: &Claim,
        to: Position,
        listed: &mut ListedOffset,
    ) -> Result<()> {
        let Some(archive) = &self.shutdown.archive else {
            return Ok(());
        };
        match to {
            Position::End | Position::Tail(_) => {}
            Position::Timestamp(_) => return Err(Error::new(Code::InvalidArgument, NO_TIMESTAMPS)),
            Position::Offset(offset) if offset >= listed.log_start_offset => {}
            Position::Start | Position::Offset(_) => {
                listed.offset = listed.log_start_offset;
                listed.log_start_offset = archive.offset_at(claim, 0, listed).await?;
            }
            Position::Time(time) => {
                let time_ms = u64::try_from(unix_ms_of(time)).unwrap_or(0);
                listed.offset = archive.offset_at(claim, time_ms, listed).await?;
            }
        }
        Ok(())
    }

    /// Commits the acknowledged offsets and waits for confirmation. Without a group, it does nothing.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Timeout`] if the coordinator has not confirmed it within the call timeout,
    /// [`crate::ErrorKind::Denied`] if the caller may no longer read a topic,
    /// [`crate::ErrorKind::Fenced`] if acknowledgements since the previous call were lost with a session or a partition, and
    /// [`crate::ErrorKind::Closed`] if the consumer has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the commit still happens.
    pub async fn commit(&self) -> Result<()> {
        if !self.partitions.acknowledges() {
            return Ok(());
        }
        let limit = self.shared.config.call_timeout;
        match tokio::time::timeout(limit, self.shutdown.source.commit()).await {
            Ok(result) => result,
            Err(_) => {
                let cause = "the coordinator has not confirmed the commit in time";
                Err(Error::new(Code::Timeout, cause))
            }
        }
    }

    /// Waits until the program has received everything that was stored at the time of the call.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Closed`] if the consumer stops first, [`crate::ErrorKind::Invalid`] in a queue, or the cause if a leader does not answer within the call
    /// timeout.
    ///
    /// # Cancel safety
    /// It changes nothing.
    pub async fn caught_up(&self) -> Result<()> {
        if self.shutdown.source.loans().is_some() {
            let cause = "no worker of a queue receives everything: ask for the lag of its group";
            return Err(Error::new(Code::InvalidArgument, cause));
        }
        // A partition that is lost can come back under another claim.
        loop {
            let selected = self.partitions.selected(|_| true).await;
            let selected = selected.ok_or_else(|| Error::closed("consumer"))?;
            let listed = self.list(&selected, Lookup::of(Position::End)).await?;
            let ends = listed
                .iter()
                .map(|(id, _, listed)| (*id, listed.high_watermark));
            let ends: Vec<_> = ends.collect();
            for &(id, end) in &ends {
                self.partitions.saw(id, end);
            }
            // S38: a position at the end can be one of a lost history.
            self.check_histories(&ends).await;
            if self.partitions.reached(&ends).await {
                return Ok(());
            }
        }
    }

    /// Returns each partition's position and lag, once its first offset is known. A queue's worker has none.
    #[must_use]
    pub fn partitions(&self) -> BTreeMap<TopicPartition, Progress> {
        let progress = self.partitions.progress().into_iter();
        let named = progress.map(|(claim, progress)| {
            (
                TopicPartition::from((claim.topic, claim.id.partition)),
                progress,
            )
        });
        named.collect()
    }

    /// Returns the added partitions that wait for older records of their keys. See [`crate::ConsumerBuilder::keep_key_order`].
    #[must_use]
    pub fn waiting(&self) -> BTreeMap<TopicPartition, SourceWait> {
        let waiters = self.partitions.waiters().into_iter();
        waiters
            .map(|it| ((it.claim.topic, it.claim.id.partition).into(), it.wait))
            .collect()
    }

    /// Asks the leaders of all these partitions, each topic at the same time.
    async fn list<'a>(
        &self,
        selected: &'a [(AssignmentId, Claim)],
        spec: Lookup,
    ) -> Result<Vec<(AssignmentId, &'a Claim, ListedOffset)>> {
        let deadline = env::deadline(self.shared.config.call_timeout);
        let view = self.shared.routing.view();
        let mut by_topic: BTreeMap<TopicId, Vec<&(AssignmentId, Claim)>> = BTreeMap::new();
        for one in selected {
            by_topic.entry(one.1.id.topic).or_default().push(one);
        }
        let asked = by_topic.into_iter().filter_map(|(topic, selected)| {
            let (_, claim) = selected.first()?;
            let unknown = || {
                let error = Error::new(Code::UnknownTopic, "the topic does not exist any more");
                error.with_topic(&claim.topic)
            };
            let topic: Result<&Arc<Topic>> =
                view.topic_by_id(&claim.topic, topic).ok_or_else(unknown);
            let queries: Vec<_> = selected
                .iter()
                .map(|(_, one)| (one.id.partition, spec))
                .collect();
            let shared = &self.shared;
            Some(async move {
                let listed = list_offsets(shared, topic?, &queries, deadline).await?;
                let listed = selected.into_iter().zip(listed);
                Ok::<_, Error>(listed.map(|((id, claim), offset)| (*id, claim, offset)))
            })
        });
        Ok(try_join_all(asked).await?.into_iter().flatten().collect())
    }
}

impl fmt::Debug for ConsumerControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerControl")
            .field("partitions", &self.partitions())
            .finish_non_exhaustive()
    }
}
