//! What a group knows about each partition: its claim, its target and its committed offset.
//!
//! A broker can have many of these, so they are small. The topic id is stored once for all partitions
//! of a topic, members are numbers, and each partition takes 56 bytes. Lookups are binary searches.

use super::members::MemberIndex;
use crate::commit_metadata::CommitMetadata;
use crate::ids::TopicId;
use crate::v1::Fingerprint;

/// Stands for "no committed offset". No record can have this offset.
const NO_OFFSET: u64 = u64::MAX;

/// A committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed<'a> {
    /// The offset of the next record to read.
    pub offset: u64,
    /// The leader epoch of the record before it, as the member knew it; 0 if unknown.
    pub leader_epoch: u64,
    /// The time of the commit in Unix milliseconds, by the broker's clock.
    pub time_ms: u64,
    /// Text of the program.
    pub metadata: &'a str,
}

impl Committed<'_> {
    /// Whether this offset can be committed.
    #[must_use]
    pub fn is_valid(offset: u64) -> bool {
        offset != NO_OFFSET
    }
}

/// Whether the metadata of a commit have the plan of a transform (S32). Applied commands depend on it, so it must not change.
#[must_use]
pub fn has_plan(metadata: &str) -> bool {
    CommitMetadata::new(metadata).plan_writer().is_some()
}

/// Metadata with nothing but a fingerprint.
pub(super) fn metadata_of(seen: Fingerprint) -> String {
    let mut metadata = CommitMetadata::default();
    metadata.push_seen(&seen);
    metadata.into_string()
}

/// Boxed once more, because a thin pointer is smaller and most commits have no metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Metadata(Box<str>);

/// One partition, as a group knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionState {
    number: u32,
    /// The member that has the claim.
    pub(super) holder: Option<MemberIndex>,
    /// The member to which the published assignment gives the partition.
    pub(super) target: Option<MemberIndex>,
    /// The epoch of the present or last claim; 0 if there has been none. It never decreases.
    pub(super) claim_epoch: u64,
    /// How often the holder of the present or last claim has reset its offset. Only a commit with a higher number
    /// may decrease the committed offset.
    resets: u32,
    offset: u64,
    leader_epoch: u64,
    time_ms: u64,
    metadata: Option<Box<Metadata>>,
}

const _: () = assert!(size_of::<PartitionState>() == 56);

/// The claim and the target of a partition in a checkpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct RestoredClaim {
    pub(super) holder: Option<MemberIndex>,
    pub(super) target: Option<MemberIndex>,
    pub(super) epoch: u64,
    pub(super) resets: u32,
}

impl PartitionState {
    fn new(number: u32) -> Self {
        Self {
            number,
            holder: None,
            target: None,
            claim_epoch: 0,
            resets: 0,
            offset: NO_OFFSET,
            leader_epoch: 0,
            time_ms: 0,
            metadata: None,
        }
    }

    pub(super) fn restored(
        number: u32,
        claim: RestoredClaim,
        committed: Option<&Committed<'_>>,
    ) -> Self {
        let mut partition = Self {
            holder: claim.holder,
            target: claim.target,
            claim_epoch: claim.epoch,
            resets: claim.resets,
            ..Self::new(number)
        };
        if let Some(committed) = committed {
            partition.set_offset(committed);
        }
        partition
    }

    /// The partition's number within its topic.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The epoch of the present or last claim; 0 if there has been none.
    #[cfg(test)]
    #[must_use]
    pub fn claim_epoch(&self) -> u64 {
        self.claim_epoch
    }

    /// How often the holder of the present or last claim has reset its offset.
    #[must_use]
    pub fn resets(&self) -> u32 {
        self.resets
    }

    /// Whether a member has the claim.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        self.holder.is_some()
    }

    /// The committed offset.
    #[must_use]
    pub fn committed(&self) -> Option<Committed<'_>> {
        (self.offset != NO_OFFSET).then(|| Committed {
            offset: self.offset,
            leader_epoch: self.leader_epoch,
            time_ms: self.time_ms,
            metadata: self.metadata.as_deref().map_or("", |it| &it.0),
        })
    }

    pub(super) fn raise_epoch(&mut self) {
        self.claim_epoch = self.claim_epoch.saturating_add(1);
        self.resets = 0;
    }

    /// Grants the claim to the target if no member has it, and returns that member. Claims are granted
    /// nowhere else.
    pub(super) fn grant(&mut self) -> Option<MemberIndex> {
        if self.holder.is_some() {
            return None;
        }
        self.holder = Some(self.target?);
        self.raise_epoch();
        self.holder
    }

    fn set_offset(&mut self, committed: &Committed<'_>) {
        self.offset = committed.offset;
        self.leader_epoch = committed.leader_epoch;
        self.time_ms = committed.time_ms;
        self.metadata = match committed.metadata {
            "" => None,
            text => Some(Box::new(Metadata(text.into()))),
        };
    }

    /// S38: the fingerprint of the committed offset.
    pub(super) fn seen(&self) -> Option<Fingerprint> {
        CommitMetadata::new(&self.metadata.as_deref()?.0).seen()
    }

    pub(super) fn has_plan(&self) -> bool {
        self.metadata.as_deref().is_some_and(|it| has_plan(&it.0))
    }

    fn metadata_bytes(&self) -> usize {
        let bytes = |it: &Metadata| size_of::<Metadata>() + it.0.len();
        self.metadata.as_deref().map_or(0, bytes)
    }
}

/// The known partitions of one topic incarnation, by number.
#[derive(Debug, Clone)]
struct KnownTopic {
    topic: TopicId,
    partitions: Vec<PartitionState>,
}

/// Totals of all partitions of a group, which are updated with each change.
#[derive(Debug, Clone, Copy, Default)]
struct PartitionTotals {
    partitions: usize,
    committed: usize,
    metadata_bytes: usize,
    plans: usize,
}

impl PartitionTotals {
    fn add(&mut self, partition: &PartitionState) {
        self.partitions += 1;
        self.committed += usize::from(partition.offset != NO_OFFSET);
        self.metadata_bytes += partition.metadata_bytes();
        self.plans += usize::from(partition.has_plan());
    }
}

/// A partition whose committed offset can be changed, because the totals are at hand.
pub(super) struct PartitionEntry<'a> {
    pub(super) partition: &'a mut PartitionState,
    totals: &'a mut PartitionTotals,
}

impl PartitionEntry<'_> {
    /// Sets the committed offset, which may also decrease.
    pub(super) fn set_offset(self, committed: &Committed<'_>) {
        let Self { partition, totals } = self;
        let is_new = partition.offset == NO_OFFSET;
        let before = partition.metadata_bytes();
        totals.plans -= usize::from(partition.has_plan());
        partition.set_offset(committed);
        totals.plans += usize::from(partition.has_plan());
        totals.committed += usize::from(is_new);
        totals.metadata_bytes =
            totals.metadata_bytes.saturating_sub(before) + partition.metadata_bytes();
    }

    /// Commits an offset, unless a later one is committed already. Returns the offset after that.
    ///
    /// S27: within a claim, commits are ordered by the number of resets, then by the offset. A commit that arrives late or
    /// twice therefore never decreases the offset, also after a reset.
    pub(super) fn commit(self, committed: &Committed<'_>, resets: u32) -> u64 {
        if let Some(present) = self.partition.committed()
            && (self.partition.resets, present.offset) > (resets, committed.offset)
        {
            return present.offset;
        }
        self.partition.resets = resets;
        self.set_offset(committed);
        committed.offset
    }

    /// Moves the committed offset of a queue, and keeps its metadata.
    pub(super) fn move_offset(self, offset: u64, time_ms: u64) {
        if ![NO_OFFSET, offset].contains(&self.partition.offset) {
            (
                self.partition.offset,
                self.partition.leader_epoch,
                self.partition.time_ms,
            ) = (offset, 0, time_ms);
        }
    }

    /// Replaces the fingerprint of the committed offset. Of the other metadata, only those stay that a queue has.
    pub(super) fn set_seen(self, seen: Option<Fingerprint>) {
        let Some(present) = self.partition.committed() else {
            return;
        };
        let mut metadata = CommitMetadata::default();
        if let Some(count) = CommitMetadata::new(present.metadata).initial_partitions() {
            metadata.push_initial_partitions(count);
        }
        if let Some(seen) = &seen {
            metadata.push_seen(seen);
        }
        let metadata = metadata.into_string();
        let committed = Committed {
            offset: present.offset,
            leader_epoch: present.leader_epoch,
            time_ms: present.time_ms,
            metadata: &metadata,
        };
        self.set_offset(&committed);
    }

    /// Removes the committed offset.
    pub(super) fn remove_offset(self) {
        let Self { partition, totals } = self;
        if partition.offset == NO_OFFSET {
            return;
        }
        totals.committed = totals.committed.saturating_sub(1);
        totals.plans -= usize::from(partition.has_plan());
        totals.metadata_bytes = totals
            .metadata_bytes
            .saturating_sub(partition.metadata_bytes());
        (partition.offset, partition.leader_epoch, partition.time_ms) = (NO_OFFSET, 0, 0);
        partition.metadata = None;
    }
}

/// The partitions that a group knows, by topic id and number.
#[derive(Debug, Clone, Default)]
pub struct PartitionTable {
    topics: Vec<KnownTopic>,
    totals: PartitionTotals,
}

impl PartitionTable {
    /// The number of partitions, with and without a committed offset.
    #[must_use]
    pub(super) fn len(&self) -> usize {
        self.totals.partitions
    }

    /// The number of committed offsets.
    #[must_use]
    pub fn committed(&self) -> usize {
        self.totals.committed
    }

    /// Finds a partition.
    #[must_use]
    pub fn get(&self, topic: TopicId, number: u32) -> Option<&PartitionState> {
        let partitions = &self.topics.get(self.find(topic).ok()?)?.partitions;
        partitions.get(position(partitions, number).ok()?)
    }

    pub(super) fn get_mut(&mut self, topic: TopicId, number: u32) -> Option<&mut PartitionState> {
        self.entry(topic, number).map(|entry| entry.partition)
    }

    pub(super) fn entry(&mut self, topic: TopicId, number: u32) -> Option<PartitionEntry<'_>> {
        let at = self.find(topic).ok()?;
        let partitions = &mut self.topics.get_mut(at)?.partitions;
        let at = position(partitions, number).ok()?;
        Some(PartitionEntry {
            partition: partitions.get_mut(at)?,
            totals: &mut self.totals,
        })
    }

    /// Finds a partition, or adds it.
    pub(super) fn entry_or_insert(
        &mut self,
        topic: TopicId,
        number: u32,
    ) -> Option<PartitionEntry<'_>> {
        let at = match self.find(topic) {
            Ok(at) => at,
            Err(at) => {
                let partitions = Vec::new();
                reserve_one(&mut self.topics);
                self.topics.insert(at, KnownTopic { topic, partitions });
                at
            }
        };
        let partitions = &mut self.topics.get_mut(at)?.partitions;
        let at = match position(partitions, number) {
            Ok(at) => at,
            Err(at) => {
                reserve_one(partitions);
                partitions.insert(at, PartitionState::new(number));
                self.totals.partitions += 1;
                at
            }
        };
        Some(PartitionEntry {
            partition: partitions.get_mut(at)?,
            totals: &mut self.totals,
        })
    }

    /// Iterates by topic id and number.
    pub fn iter<'a>(&'a self) -> impl Iterator<Item = (TopicId, &'a PartitionState)> {
        let of_topic = |it: &'a KnownTopic| {
            let topic = it.topic;
            it.partitions
                .iter()
                .map(move |partition| (topic, partition))
        };
        self.topics.iter().flat_map(of_topic)
    }

    pub(super) fn iter_mut<'a>(
        &'a mut self,
    ) -> impl Iterator<Item = (TopicId, &'a mut PartitionState)> {
        let of_topic = |it: &'a mut KnownTopic| {
            let topic = it.topic;
            let partitions = it.partitions.iter_mut();
            partitions.map(move |partition| (topic, partition))
        };
        self.topics.iter_mut().flat_map(of_topic)
    }

    pub(super) fn by_topic(&self) -> impl ExactSizeIterator<Item = (TopicId, &[PartitionState])> {
        self.topics.iter().map(|it| (it.topic, &*it.partitions))
    }

    /// Adds the partitions of a topic whose id is greater than all present ones. They have to be in
    /// the order of their numbers.
    pub(super) fn append(&mut self, topic: TopicId, partitions: Vec<PartitionState>) {
        partitions.iter().for_each(|one| self.totals.add(one));
        self.topics.push(KnownTopic { topic, partitions });
    }

    /// Removes all partitions for which `keep` returns `false`.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(TopicId, &PartitionState) -> bool) {
        let topics = std::mem::take(self).topics;
        for mut it in topics {
            let before = it.partitions.len();
            it.partitions.retain(|partition| keep(it.topic, partition));
            if it.partitions.len() < before {
                it.partitions.shrink_to_fit();
            }
            if !it.partitions.is_empty() {
                self.append(it.topic, it.partitions);
            }
        }
    }

    pub(super) fn clear_metadata(&mut self, keeps_fingerprints: bool) {
        let mut bytes = 0;
        for (_, partition) in self.iter_mut() {
            let seen = partition.seen().filter(|_| keeps_fingerprints);
            partition.metadata = seen.map(|it| Box::new(Metadata(metadata_of(it).into())));
            bytes += partition.metadata_bytes();
        }
        self.totals.metadata_bytes = bytes;
        self.totals.plans = 0;
    }

    pub(super) fn has_plans(&self) -> bool {
        self.totals.plans > 0
    }

    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        self.find(topic).is_ok()
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.topics.len() * size_of::<KnownTopic>()
            + self.totals.partitions * size_of::<PartitionState>()
            + self.totals.metadata_bytes
    }

    fn find(&self, topic: TopicId) -> Result<usize, usize> {
        self.topics.binary_search_by_key(&topic, |it| it.topic)
    }
}

fn position(partitions: &[PartitionState], number: u32) -> Result<usize, usize> {
    partitions.binary_search_by_key(&number, |partition| partition.number)
}

/// Grows a full list by a quarter instead of doubling it, because there are many small lists.
fn reserve_one<T>(list: &mut Vec<T>) {
    if list.len() == list.capacity() {
        list.reserve_exact(1 + list.len() / 4);
    }
}
