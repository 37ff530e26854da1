//! One log: its state in memory, reading, checkpoints, recovery and repair. Nothing here appends to a file or knows a worker.
//!
//! | module | holds |
//! | --- | --- |
//! | `state` | the log as callers see it |
//! | `cache`, `unsynced` | the memory of the newest frames, and of those that wait for the disk |
//! | `events`, `failures` | reports about single replicas; the logs that still need the journal |
//! | `core` | what the handle, the flusher and readers share of an open log |
//! | `open_logs` | the open logs of a store |
//! | `read` | reading from cache and files |
//! | `checkpoint` | checkpoint files |
//! | `repair` | rebuilding a segment with entries of another replica |
//! | `recovery` | opening a log: torn tail or damage |

pub(crate) mod cache;
pub(crate) mod checkpoint;
pub(crate) mod core;
pub(crate) mod events;
pub(crate) mod failures;
pub(crate) mod open_logs;
pub(crate) mod read;
pub(crate) mod recovery;
pub(crate) mod repair;
pub(crate) mod state;
pub(crate) mod unsynced;
