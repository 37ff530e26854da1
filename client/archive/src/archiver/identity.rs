//! Which archive a group's commit speaks for. A commit frees records, so no other archive may move it.
//!
//! | the commit | the archiver |
//! | --- | --- |
//! | names another archive | refuses the topic |
//! | is beyond the archive, and the group has never archived the topic at this place | refuses: this is an outdated copy, or an archiver of an earlier release serves another archive |
//! | is beyond the archive otherwise | warns, and archives what the log still has |
//! | is within the archive | goes on, also at a new place |

use object_store::path::Path;
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::v1::{CommittedOffset, Fingerprint};
use serde::{Deserialize, Serialize};

use super::Archiver;
use crate::error::{Error, ErrorKind, Result};
use crate::store::Archive;

/// The marker cannot hold the id, since archives of earlier releases have one and nothing is overwritten.
const OBJECT: &str = "qute-archive-id";

/// Random. It is stored in the archive, and so moves with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    id: u64,
}

impl Identity {
    /// Gives the archive an identity unless it has one.
    pub(super) async fn establish(archive: &Archive) -> Result<Self> {
        archive.probe().await?;
        let path = Path::from(OBJECT);
        if let Some(identity) = archive.json(&path).await? {
            return Ok(identity);
        }
        let id = qute_env::random::random();
        archive.create_json(&path, &Self { id }).await?;
        let stored = archive.json(&path).await?;
        stored.ok_or_else(|| archive.being_uploaded(&path))
    }

    /// Fails if the place has lost this archive, as when its disk is unmounted.
    pub(super) async fn confirm(self, archive: &Archive) -> Result<()> {
        archive.check_marker().await?;
        let path = Path::from(OBJECT);
        if archive.json::<Self>(&path).await? == Some(self) {
            return Ok(());
        }
        let message = format!("{archive} is no longer the archive that was there at the start");
        Err(Error::new(ErrorKind::Refused, message))
    }

    /// For the metadata of a commit.
    pub(super) fn field(self) -> String {
        format!("{}{}", Field::Archive.prefix(), self.id)
    }

    pub(super) fn read(self, stored: &CommittedOffset) -> Commit {
        let owner = match CommitMetadata::new(&stored.metadata).get(Field::Archive) {
            None => Owner::Unnamed,
            Some(id) if id.parse() == Ok(self.id) => Owner::This,
            Some(_) => Owner::Other,
        };
        Commit {
            offset: stored.offset,
            seen: stored.fingerprint(),
            owner,
        }
    }
}

/// The archive that a commit names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    This,
    Other,
    /// A reset or an earlier release has written it.
    Unnamed,
}

#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub(super) offset: u64,
    pub(super) seen: Option<Fingerprint>,
    pub(super) owner: Owner,
}

/// A group, and the place at which it has archived a topic. Only the place tells an archive from its copies.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    pub(super) group: String,
    pub(super) place: String,
}

impl Writer {
    pub(super) fn of(archiver: &Archiver) -> Self {
        Self {
            group: archiver.group.clone(),
            place: archiver.archive.place(),
        }
    }
}

pub(super) fn refusal(archiver: &Archiver, topic: &str) -> Error {
    let (group, archive) = (&archiver.group, &archiver.archive);
    let message = format!(
        "topic {topic}: the offsets of group {group} are not those of the archive at {archive}, so a commit could free \
         records that another archive lacks. Check the path and its mount on this host, or give a second archive its own \
         group (-g). To replace the other archive, stop its archiver and run \
         `qute group reset {group} --topic {topic} --to forget --execute`"
    );
    Error::new(ErrorKind::Refused, message)
}
