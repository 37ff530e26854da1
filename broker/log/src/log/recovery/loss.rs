//! Lets a closed log go on without entries that no other replica can give back.
//!
//! The log then votes as though it had never acknowledged them. The caller has to know that nobody else has them, or an operator
//! has to accept the loss.

use std::path::Path;

use super::listing::{damaged, drop_ended, list, read_headers};
use crate::error::{At as _, Error};
use crate::format::meta_record::{MetaRecord, ReplicaMeta, TruncationMark};
use crate::fs::Fs;
use crate::log::checkpoint;
use crate::segment::scan;
use crate::types::ReplicaKey;

/// Truncates the active segment at its first damage, and returns the log end offset. `note` writes meta records, synced.
pub(crate) fn truncate_at_damage(
    fs: &dyn Fs,
    key: ReplicaKey,
    dir: &Path,
    meta: &ReplicaMeta,
    note: &dyn Fn(Vec<MetaRecord>) -> Result<(), Error>,
) -> Result<u64, Error> {
    if meta.reset.is_some() {
        return Err(damaged(key, "a snapshot install is not finished"));
    }
    let mut listing = list(fs, dir)?;
    let mut found = read_headers(fs, key, dir, &listing)?;
    drop_ended(fs, dir, meta, &mut found)?;
    let active = found
        .back()
        .ok_or_else(|| damaged(key, "it has no segment"))?;
    for (segment, successor) in found.iter().zip(found.iter().skip(1)) {
        super::sealed(fs, key, segment, &successor.header)?;
    }
    let file = fs.open(&active.path).at("open", &active.path)?;
    let is_void = |index, flush_batch| meta.is_void(index, flush_batch);
    let scanned = scan::scan(file.as_ref(), &active.header, active.crc, None, &is_void)
        .at("read", &active.path)?;
    let beyond = listing.checkpoints.split_off(&scanned.end.index);
    if meta.purged.map(|purged| purged.index) > listing.checkpoints.last().copied() {
        return Err(damaged(key, "it has no checkpoint in front of the damage"));
    }
    checkpoint::remove(fs, dir, &beyond);
    fs.sync_dir(dir).at("sync", dir)?;
    let mark = TruncationMark {
        from_index: scanned.end.index,
        flush_batch: scanned.flush_batch_max,
    };
    note(vec![
        MetaRecord::Truncated(key, mark),
        MetaRecord::EndAccepted(key),
    ])?;
    // The mark voids frames, but unreadable pages have to go.
    file.set_len(u64::from(scanned.end.pos))
        .at("truncate", &active.path)?;
    file.sync_data().at("sync", &active.path)?;
    Ok(scanned.end.offset)
}
