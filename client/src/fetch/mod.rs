//! Fetches what [`crate::partitions::Partitions`] wants, for all topics of a consumer.
//!
//! ```text
//!                      subscriptions, credit
//!  Partitions <---> Fetcher --------------------> FetchStream <--- gRPC ---> broker
//!                   (a task)  <------------------ (a task for each broker)
//!                      batches, refusals, breaks
//! ```
//!
//! Each partition is subscribed at one replica, beginning at the offset that `Partitions` wants next. If a replica
//! does not serve, another one is asked, and the other partitions are not affected. What still arrives for an older
//! subscription is dropped, so no change of the replica skips or doubles a record.
//!
//! | file | owns |
//! | --- | --- |
//! | `fetcher.rs` | the task: which replica is asked for which partition |
//! | `events.rs`, `questions.rs` | what follows from messages of brokers, and from new metadata |
//! | `source.rs` | how one partition is fetched, and which replica is asked |
//! | `following.rs` | the change between a leader and the nearest follower |
//! | `lineage.rs` | which sources of added partitions are waited for |
//! | `history.rs` | whether a new subscription continues the log that was read |
//! | `archive.rs` | records below the log start |
//! | `stream.rs` | the stream to one broker |

mod archive;
mod events;
mod fetcher;
mod following;
mod history;
mod lineage;
mod questions;
mod source;
mod stream;

pub(crate) use archive::ArchiveAccess;
pub(crate) use fetcher::{Fetcher, FetcherConfig, OnView};
pub(crate) use history::{Proof, Tail};
pub(crate) use lineage::KeyOrder;
