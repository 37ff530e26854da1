//! Segment files, index, recovery, flusher, tail cache. Knows no Raft.
//!
//! | file | holds |
//! | --- | --- |
//! | `store`, `workers` | opens the data directory, hands out logs; the threads behind them |
//! | `startup` | the order of a start: journal, space, meta log |
//! | `data_dir`, `openings` | lock, version, identity; by whom it was opened |
//! | `replica_dir` | making, removing, surveying directories of replicas |
//! | `entry` | [`LogEntry`]: one position of a log |
//! | `log` | the handle of one log |
//! | `log_core`, `state` | what handle, flusher and readers share |
//! | `read` | reading from cache and files |
//! | `flusher` | the thread that writes and syncs |
//! | `journal` | one file that is synced in place of many segments |
//! | `background`, `preallocation` | preallocating blocks, sealing and removing segments |
//! | `segment`, `files` | the segment files of a log, and which of them are open |
//! | `format` | segment headers, frames and indexes as bytes |
//! | `recovery` | opening a log: torn tail or damage |
//! | `meta`, `meta_record` | the meta log: replicas, votes, marks, blobs |
//! | `repair` | rebuilding a segment with entries of another replica |
//! | `scrub` | reading closed segments, to find damage early |
//! | `stopped`, `check` | reading and checking the directory of a stopped broker |
//! | `checkpoint` | checkpoint files |
//! | `space`, `cache` | reserved disk space, memory for the newest frames |
//! | `ballast` | space for starting and deleting on a disk that others have filled |
//! | `unsynced` | limits on entries that wait for the disk |
//! | `events`, `watchdog` | reports about single replicas; a slow or hanging disk |
//!
//! # Invariants
//!
//! - An index is acknowledged only after its bytes are synced.
//! - A flush batch of a log is written only after the one before is synced (S2).
//! - Frames that are not stable yet are in memory: whoever reads finds them.
//! - Only the flusher's thread writes to segment files and the meta log, apart from the background
//!   thread's zeros behind the write position and the trimming of closed segments.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

mod background;
mod ballast;
mod cache;
mod check;
mod checkpoint;
mod data_dir;
mod entry;
mod error;
mod events;
mod files;
mod flusher;
mod format;
pub mod fs;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz;
mod journal;
mod log;
mod log_core;
mod meta;
mod meta_record;
mod openings;
mod preallocation;
mod read;
mod recovery;
mod repair;
mod replica_dir;
mod scrub;
mod segment;
mod shared;
mod space;
mod startup;
mod state;
mod stopped;
mod store;
#[cfg(test)]
mod tests;
mod types;
mod unsynced;
mod watchdog;
mod worker;
mod workers;

pub use check::{CheckedReplica, check, check_on};
pub use entry::{EntryKind, LogEntry};
pub use error::{Error, Full, NoRoom};
pub use events::{Condition, StorageEvent};
pub use log::Log;
pub use repair::{MissingRange, Repair};
pub use space::Reservation;
pub use stopped::{StoppedLog, StoppedStore};
pub use store::{FreeSpace, Store, StoreConfig};
pub use types::{
    Durability, LogConfig, LogPosition, LogStats, ReplicaKey, SegmentInfo, VoteRecord,
};
