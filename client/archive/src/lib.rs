//! Keeps the records of Qute's topics in a directory or in S3, at their offsets. `docs/ARCHIVE.md` is the manual.
//!
//! ```no_run
//! use qute_archive::{Archive, Archiver};
//! use qute_client::{Client, Topic};
//!
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let archive = Archive::open("/var/backups/qute")?;
//! Archiver::new(&client, archive.clone(), ["orders"]).run_to_end().await?;
//! let orders = client.reader(Topic::text("orders")).archive(archive).open().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `s3://` needs the feature `s3`. Items that rustdoc hides are for Qute's own programs and tests, and can change.
//!
//! | module | holds |
//! | --- | --- |
//! | `format` | the bytes of objects |
//! | `store`, `location`, `directory` | [`Archive`]: requests with deadlines and limits; URLs and credentials; modes of files |
//! | `catalog`, `manifest` | the names of objects; descriptions of topics, origins and backups |
//! | `snapshots` | the snapshots of tables, and their copies |
//! | `history` | reading a partition, also for consumers |
//! | `archiver` | [`Archiver`] |
//! | `restore` | loading a topic into a cluster, for `qute cluster restore` |
//! | `verify` | checking an archive without a cluster |

#![warn(missing_docs)]

mod archiver;
mod catalog;
#[cfg(unix)]
mod directory;
mod error;
#[deny(clippy::indexing_slicing)]
mod format;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz;
mod history;
mod location;
mod manifest;
mod restore;
mod snapshots;
mod store;
#[cfg(test)]
mod tests;
mod verify;

pub use archiver::{Archiver, FailingTopic, GROUP, Status};
#[doc(hidden)]
pub use archiver::{Health, candidates};
#[doc(hidden)]
pub use catalog::{DescribedPartition, Description, Origin, StoredBackup};
pub use error::{Error, ErrorKind, Result};
#[doc(hidden)]
pub use history::{Chunk, History, Salvage};
pub use location::Options;
#[doc(hidden)]
pub use manifest::Manifest;
#[doc(hidden)]
pub use object_store;
#[doc(hidden)]
pub use restore::{Extent, Restore, Selection};
pub use store::Archive;
pub use verify::{Verification, VerifiedPartition};
