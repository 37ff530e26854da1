//! Types that this crate shares with its callers. Term and index are plain numbers: the log knows
//! no Raft types.

use std::fmt;

use qute_proto::ids::{PartitionId, ReplicaId};

/// One replica on this broker: what a log belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey {
    /// The partition.
    pub partition: PartitionId,
    /// The replica, handed out once (S9).
    pub replica: ReplicaId,
}

impl fmt::Display for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.partition, self.replica)
    }
}

/// A place in a log. The first entry of a log has index 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// The leader's term when the entry was made.
    pub term: u64,
    /// The Raft index.
    pub index: u64,
}

/// A replica's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteRecord {
    /// In this term.
    pub term: u64,
    /// For this replica.
    pub voted_for: Option<u64>,
    /// Whether that replica is known to have won.
    pub committed: bool,
}

/// When an append counts as done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// When it is synced.
    #[default]
    Disk,
}

/// Settings of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// A segment is closed before it outgrows this. 4 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// When an append counts as done.
    pub durability: Durability,
}

impl LogConfig {
    /// The smallest segment.
    pub const SEGMENT_BYTES_MIN: u64 = 4 << 10;
    /// The largest segment.
    pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 128 << 20,
            durability: Durability::Disk,
        }
    }
}

/// A segment, for those who decide how long records are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Index of its first entry.
    pub base_index: u64,
    /// Offset of its first record.
    pub base_offset: u64,
    /// Offset after its last record.
    pub end_offset: u64,
    /// Broker time of one of its first entries, or of the entry before them.
    pub first_time_ms: u64,
    /// Broker time of its last entry.
    pub last_time_ms: u64,
    /// Bytes of its frames and its header.
    pub bytes: u64,
}

/// Figures of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogStats {
    /// Bytes of frames and headers in its segments, without preallocated blocks.
    pub size_bytes: u64,
    /// Preallocated bytes that no frame uses yet.
    pub preallocated_bytes: u64,
    /// Number of segments.
    pub segments: usize,
    /// Frames kept in memory.
    pub cached_bytes: u64,
}
