//! Reads the data directory of a stopped broker, and says what is damaged. Apart from replaying the journal, it changes no log.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::stopped::StoppedStore;
use crate::disk::data_dir::DataDir;
use crate::disk::replica_dir;
use crate::entry::EntryKind;
use crate::error::{At as _, Error};
use crate::fs::{Fs, RealFs};
use crate::log::recovery::listing::list;
use crate::log::recovery::{INCOMPLETE, damage};
use crate::segment::file::segment_name;
use crate::segment::scan::whole_frames;
use crate::types::ReplicaKey;

/// One replica of a stopped broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedReplica {
    /// Which one.
    pub replica: ReplicaKey,
    /// The offsets of its records.
    pub offsets: Range<u64>,
    /// A checksum of these records. It is the same for all replicas that hold the same ones.
    pub digest: u32,
    /// What is wrong with it.
    pub damage: Option<String>,
}

/// Checks all replicas in a data directory. Blocks on files.
///
/// # Errors
/// The directory is not that of a broker, is in use, or is damaged as a whole.
pub fn check(dir: &Path) -> Result<Vec<CheckedReplica>, Error> {
    check_on(Arc::new(RealFs), dir)
}

/// As [`check`], on any file system.
///
/// # Errors
/// As [`check`].
pub fn check_on(fs: Arc<dyn Fs>, dir: &Path) -> Result<Vec<CheckedReplica>, Error> {
    let store = StoppedStore::open_on(fs, dir)?;
    let fs = &store.fs;
    let replicas = store.meta.replicas.iter().map(|(key, meta)| {
        let dir = replica_dir::path(&DataDir::topics(dir), key);
        let damage = match damage::first(fs.as_ref(), *key, &dir, meta) {
            _ if store.is_dir_missing(key) => Some("its directory is missing".to_owned()),
            Ok(None) => meta.is_incomplete.then(|| INCOMPLETE.to_owned()),
            Ok(Some(plan)) => Some(format!("{} is damaged", plan.path.display())),
            Err(error) => Some(error.to_string()),
        };
        let first_index = meta.purged.map_or(0, |purged| purged.index + 1);
        let (offsets, digest) = read(fs.as_ref(), &dir, first_index).unwrap_or_default();
        CheckedReplica {
            replica: *key,
            offsets,
            digest,
            damage: store.unrestored.get(key).map(Error::to_string).or(damage),
        }
    });
    Ok(replicas.collect())
}

/// The offsets of the whole batches, and their digest.
fn read(fs: &dyn Fs, dir: &Path, first_index: u64) -> Result<(Range<u64>, u32), Error> {
    let mut offsets: Option<Range<u64>> = None;
    let mut digest = 0;
    for base in list(fs, dir)?.bases {
        let path = dir.join(segment_name(base));
        let file = fs.open(&path).at("open", &path)?;
        let frames = whole_frames(file.as_ref(), &|_, _| false).at("read", &path)?;
        for (_, frame) in frames.range(first_index..).map(|(_, frame)| frame) {
            let entry = &frame.entry;
            if entry.kind != EntryKind::Batch {
                continue;
            }
            digest = crc32c::crc32c_append(digest, &entry.base_offset.to_le_bytes());
            digest = crc32c::crc32c_append(digest, &entry.checksum.to_le_bytes());
            let first = offsets.map_or(entry.base_offset, |offsets| offsets.start);
            offsets = Some(first..entry.end_offset());
        }
    }
    Ok((offsets.unwrap_or_default(), digest))
}
