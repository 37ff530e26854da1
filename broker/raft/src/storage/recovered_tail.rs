//! Which entries a recovery may have been the first to commit (S38).
//!
//! A recovery keeps a whole log, also a deposed leader's tail in whose place readers have seen other records. So the first entry
//! after it says how far its leader knew the log to be committed. Earlier releases store that payload and ignore it.

use bytes::Bytes;
use qute_log::{EntryKind, Log, LogEntry};
use qute_proto::partition::TERMS_PER_RECOVERY;

/// Gives `next`, which is about to be appended, the first index behind the commit mark if it follows a recovery.
pub(super) fn note_recovered_tail(log: &Log, next: &mut LogEntry) {
    let is_own_blank = next.kind == EntryKind::Blank && next.checksum == 0;
    // A truncation below the commit mark drops the mark, and leaves only committed entries.
    if is_own_blank
        && log.next_offset() > 0
        && let Some((last, committed)) = log.last().zip(log.committed())
        && last.term / TERMS_PER_RECOVERY < next.term / TERMS_PER_RECOVERY
        && committed.index < last.index
    {
        next.payload = Bytes::copy_from_slice(&(committed.index + 1).to_le_bytes());
    }
}

/// The offset from which the first recovery after `term` has kept entries that were not known to be committed, if it has. Blocks on
/// files.
///
/// # Errors
/// As [`Log::read`].
pub fn recovered_tail(log: &Log, term: u64) -> Result<Option<u64>, qute_log::Error> {
    let is_recovered = |later: u64| later / TERMS_PER_RECOVERY > term / TERMS_PER_RECOVERY;
    let end = log.next_index();
    let (mut low, mut high) = (log.first_index(), end);
    while low < high {
        let middle = low + (high - low) / 2;
        if log.term_at(middle).is_some_and(is_recovered) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    if low >= end {
        return Ok(None);
    }
    let first = log.read(low..low + 1, 1)?.pop();
    let blank = first.filter(|it| it.kind == EntryKind::Blank);
    let Some(bytes) = blank.and_then(|it| it.payload.first_chunk::<8>().copied()) else {
        return Ok(None);
    };
    let tail = log.read(u64::from_le_bytes(bytes)..low, 1)?;
    // It is empty if the tail's beginning is purged.
    Ok(Some(tail.first().map_or(0, |it| it.base_offset)))
}
