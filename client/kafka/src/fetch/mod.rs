//! Fetch and ListOffsets.
//!
//! ```text
//!                                           .-- behind: reads into reserved memory ---.
//!  request -> Session <- Queue <- Cursor <--+-- at the end: a shared stream ----------+-- the leader
//!          (a connection)      (a task for  '-- below the log start: the snapshot ----'
//!                            each partition)
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `session.rs` | the cursors of a connection, and when a request is answered |
//! | `answer.rs` | which batches an answer has: byte limits and fairness |
//! | `cursor.rs` | the task that fills one queue |
//! | `table/` | the snapshots of compacted topics |
//! | `queue.rs`, `item.rs` | what waits for a request, and its encoding |
//! | `offsets.rs` | ListOffsets |
//! | `log.rs` | reading within the memory budget, and why that fails |
//!
//! A partition without a leader is answered without records, and without an error unless Metadata names another gateway for it.
//! On an error, kafkajs discards the whole answer and rebalances its group.

mod answer;
mod cursor;
mod item;
mod log;
mod offsets;
mod queue;
mod session;
mod table;

pub(crate) use offsets::list_offsets;
pub(crate) use session::Session;
