//! The files in a replica's directory, and which of its segments still belong to the log.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};

use crate::error::{At as _, Error};
use crate::format::header::{SEGMENT_HEADER, SegmentHeader};
use crate::format::meta_record::ReplicaMeta;
use crate::fs::{Fs, read_exact_at, remove_if_there};
use crate::segment::file::{index_path, segment_name};
use crate::types::ReplicaKey;

pub(super) struct FoundSegment {
    pub path: PathBuf,
    pub header: SegmentHeader,
    pub crc: u32,
}

pub(crate) struct Listing {
    pub bases: Vec<u64>,
    pub checkpoints: BTreeSet<u64>,
}

pub(super) fn damaged(key: ReplicaKey, reason: impl Into<String>) -> Error {
    Error::Damaged {
        replica: key,
        reason: reason.into(),
    }
}

pub(super) fn unreadable(key: ReplicaKey, segment: &Path, pos: u32) -> Error {
    let reason = format!(
        "{} cannot be read at position {pos} (EIO)",
        segment.display()
    );
    damaged(key, reason)
}

pub(crate) fn list(fs: &dyn Fs, dir: &Path) -> Result<Listing, Error> {
    let mut bases = Vec::new();
    let mut checkpoints = BTreeSet::new();
    for entry in fs.read_dir(dir).at("list", dir)? {
        let numbered = entry
            .name
            .split_once('.')
            .and_then(|(digits, kind)| Some((digits.parse::<u64>().ok()?, kind)));
        match numbered {
            Some((base, "log")) => bases.push(base),
            Some((index, "ckpt")) => {
                checkpoints.insert(index);
            }
            Some((_, "idx" | "copy")) => {}
            // A file that did not get its name before a stop: it was never part of the log.
            Some((_, "tmp" | "idx.tmp" | "ckpt.tmp" | "copy.tmp")) => {
                let path = dir.join(&entry.name);
                fs.remove_file(&path).at("remove", &path)?;
            }
            _ => tracing::warn!(
                path = %dir.join(&entry.name).display(),
                "unknown file in a replica's directory, left alone"
            ),
        }
    }
    bases.sort_unstable();
    Ok(Listing { bases, checkpoints })
}

/// The segments with their headers. Their files are closed again: there can be more than the process
/// may have open.
pub(super) fn read_headers(
    fs: &dyn Fs,
    key: ReplicaKey,
    dir: &Path,
    listing: &Listing,
) -> Result<VecDeque<FoundSegment>, Error> {
    let mut found = VecDeque::new();
    for base in &listing.bases {
        let path = dir.join(segment_name(*base));
        let file = fs.open(&path).at("open", &path)?;
        let mut bytes = [0; SEGMENT_HEADER];
        // Headers are synced before a file gets its name: a broken one is damage.
        match read_exact_at(file.as_ref(), &mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            read => read.at("read", &path)?,
        }
        let (header, crc) = SegmentHeader::decode(&bytes)
            .map_err(|reason| damaged(key, format!("{}: {reason}", path.display())))?;
        if header.base_index != *base || header.replica != key.replica.0 {
            let reason = format!(
                "{} is segment {} of replica {}: a misplaced file",
                path.display(),
                header.base_index,
                header.replica
            );
            return Err(damaged(key, reason));
        }
        found.push_back(FoundSegment { path, header, crc });
    }
    Ok(found)
}

/// Removes segments whose end had been decided and recorded before the stop.
pub(super) fn drop_ended(
    fs: &dyn Fs,
    dir: &Path,
    meta: &ReplicaMeta,
    found: &mut VecDeque<FoundSegment>,
) -> Result<(), Error> {
    let mut removed = Vec::new();
    // S1: a purge syncs its mark before it deletes its segments, so a crash can leave segments below the mark.
    // Remove these before the truncated ones. If the log was then truncated to its start, new entries went into the
    // first segment that the purge had kept. The next loop spares that segment only if it is the first in `found`.
    let first_index = meta.purged.map_or(0, |purged| purged.index + 1);
    while found
        .get(1)
        .is_some_and(|second| second.header.base_index <= first_index)
    {
        removed.extend(found.pop_front());
    }
    // S3: remove the segments that were created before a truncation, and begin at or above its index. The first
    // segment stays, because a log always has one. Recovery finds its void frames one by one.
    while found.len() > 1
        && found
            .back()
            .is_some_and(|last| meta.is_void(last.header.base_index, last.header.flush_batch_min))
    {
        removed.extend(found.pop_back());
    }
    for segment in &removed {
        for path in [&index_path(&segment.path), &segment.path] {
            remove_if_there(fs, path).at("remove", path)?;
        }
    }
    if !removed.is_empty() {
        fs.sync_dir(dir).at("sync", dir)?;
    }
    Ok(())
}
