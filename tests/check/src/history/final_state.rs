//! What a cluster holds at the end of a run.

use std::collections::BTreeMap;
use std::ops::Range;

use qute_client::{KeySource, ListedOffset, TopicPartition};
use qute_proto::ids::PartitionId;

use super::event::RecordId;

#[derive(Clone, Debug, Default)]
pub struct FinalState {
    pub topics: FinalTopics,
    /// Empty if the disks were not read.
    pub replicas: Vec<StoredReplica>,
}

/// The offsets of the records in each partition.
pub type Written = BTreeMap<TopicPartition, Range<u64>>;

/// What a consumer reads from all topics.
pub type FinalTopics = BTreeMap<TopicPartition, FinalPartition>;

#[derive(Clone, Debug)]
pub struct FinalPartition {
    pub id: PartitionId,
    pub voters: usize,
    /// Of an added partition.
    pub source: Option<KeySource>,
    /// The log start offset after the read.
    pub log_start: u64,
    /// By offset. `None` if no program makes such a record.
    pub records: BTreeMap<u64, Option<RecordId>>,
    pub letters: Vec<DeadLetter>,
    /// Those of the records, by offset.
    pub timestamps: BTreeMap<u64, i64>,
    /// Timestamps that were searched for after the read, with the answers.
    pub searches: Vec<(i64, ListedOffset)>,
}

/// What a dead letter says about its record.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    pub record: RecordId,
    pub error: String,
    pub attempts: u32,
}

/// A log on the disk of a stopped broker.
#[derive(Clone, Debug)]
pub struct StoredReplica {
    pub machine: usize,
    pub partition: PartitionId,
    /// The index of the saved commit mark.
    pub committed: Option<u64>,
    /// Without those that are damaged.
    pub entries: Vec<StoredEntry>,
}

#[derive(Clone, Debug)]
pub struct StoredEntry {
    pub index: u64,
    pub term: u64,
    /// The content checksum.
    pub checksum: u32,
    pub base_offset: u64,
    pub records: Vec<Option<RecordId>>,
}
