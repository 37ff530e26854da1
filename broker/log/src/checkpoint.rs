//! Checkpoint files: the state of a partition at an index, as `<index, 20 digits>.ckpt`.
//!
//! ```text
//!  0 magic "QUTECKPT"
//!  8 version u32 1
//! 12 crc u32          CRC32C over all other bytes of the file
//! 16 index u64        the last entry that the state includes
//! 24 length u64
//! 32 state
//! ```
//!
//! Each one can have megabytes, and a log without retention would keep more and more of them. So a
//! log has at most [`CHECKPOINTS_MAX`]; where they are closest together, one is removed.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use qute_env::Threshold;

use super::error::{At as _, Error};
use super::format::codec::{Put, Reader, usize_of};
use super::log::Log;
use crate::fs::{Fs, read_all, read_exact_at, remove_if_there, write_atomically};

const MAGIC: [u8; 8] = *b"QUTECKPT";
const VERSION: u32 = 1;
const HEADER: usize = 32;
/// Largest state.
pub(super) const STATE_BYTES_MAX: usize = 256 << 20;

pub(super) fn name(index: u64) -> String {
    format!("{index:020}.ckpt")
}

fn encode(index: u64, state: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER + state.len());
    out.extend_from_slice(&MAGIC);
    out.put_u32_le(VERSION);
    let mut fields = Vec::with_capacity(16);
    fields.put_u64_le(index);
    fields.put_u64_le(state.len() as u64);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&out), &fields);
    out.put_u32_le(crc32c::crc32c_append(crc, state));
    out.extend_from_slice(&fields);
    out.extend_from_slice(state);
    out
}

pub(super) fn decode(index: u64, bytes: &[u8]) -> Option<&[u8]> {
    let mut from = Reader::new(bytes);
    let (magic, version, crc) = (from.array::<8>()?, from.u32()?, from.u32()?);
    let rest = bytes.get(16..)?;
    let expected = crc32c::crc32c_append(crc32c::crc32c(bytes.get(..12)?), rest);
    if magic != MAGIC || version != VERSION || crc != expected || from.u64()? != index {
        return None;
    }
    let length = usize_of(from.u64()?);
    (from.len() == length).then(|| from.bytes(length))?
}

/// Writes and syncs a checkpoint (S1: the caller has checked that the log is synced up to it).
pub(super) fn write(fs: &dyn Fs, dir: &Path, index: u64, state: &[u8]) -> Result<(), Error> {
    let path = dir.join(name(index));
    write_atomically(fs, &path, &encode(index, state)).at("write", &path)
}

/// Reads a checkpoint; `None` when it is not whole. If there is a whole copy, it takes the place of the damaged file.
pub(super) fn read(fs: &dyn Fs, dir: &Path, index: u64) -> Result<Option<Bytes>, Error> {
    let path = dir.join(name(index));
    let found = read_file(fs, &path, index);
    if matches!(found, Ok(Some(_))) {
        return found;
    }
    let copy = dir.join(copy_name(index));
    let Ok(Some(state)) = read_file(fs, &copy, index) else {
        return found;
    };
    tracing::error!(path = %path.display(), "a checkpoint is damaged: its copy is used");
    if let Err(error) = write(fs, dir, index, &state) {
        tracing::warn!(path = %path.display(), %error, "a checkpoint was not written anew");
    }
    Ok(Some(state))
}

fn read_file(fs: &dyn Fs, path: &Path, index: u64) -> Result<Option<Bytes>, Error> {
    let bytes = read_all(fs, path, STATE_BYTES_MAX + HEADER).at("read", path)?;
    let is_whole = decode(index, &bytes).is_some();
    Ok(is_whole.then(|| Bytes::from(bytes).slice(HEADER..)))
}

/// Reads a checkpoint or its copy, and writes nothing. `None`: neither is whole.
pub(super) fn peek(fs: &dyn Fs, dir: &Path, index: u64) -> Option<Bytes> {
    let mut names = [name(index), copy_name(index)].into_iter();
    names.find_map(|name| read_file(fs, &dir.join(name), index).ok()?)
}

fn copy_name(index: u64) -> String {
    format!("{index:020}.copy")
}

/// Removes checkpoint files that nobody needs. One that stays only takes space.
pub(super) fn remove(fs: &dyn Fs, dir: &Path, indexes: &BTreeSet<u64>) {
    let copies = indexes.iter().map(|index| copy_name(*index));
    for name in indexes.iter().map(|index| name(*index)).chain(copies) {
        let path = dir.join(name);
        if let Err(error) = remove_if_there(fs, &path) {
            tracing::warn!(path = %path.display(), %error, "an old checkpoint is not removed");
        }
    }
}

/// Checkpoints of one log, at most.
const CHECKPOINTS_MAX: Threshold<usize> = Threshold::new("log.checkpoints_max", 64, &[4, 8]);

/// Which checkpoints a log has.
#[derive(Debug)]
pub(super) struct Checkpoints {
    indexes: BTreeSet<u64>,
    /// The Raft snapshot. A purge goes up to it, and may come long after it was chosen.
    snapshot: Option<u64>,
}

impl Checkpoints {
    pub(super) fn new(indexes: BTreeSet<u64>) -> Self {
        Self {
            indexes,
            snapshot: None,
        }
    }

    pub(super) fn newest(&self) -> Option<u64> {
        self.indexes.last().copied()
    }

    /// Leaves only `index`. Returns what was there.
    pub(super) fn replace(&mut self, index: u64) -> BTreeSet<u64> {
        self.snapshot = None;
        std::mem::replace(&mut self.indexes, BTreeSet::from([index]))
    }

    /// Takes out what is too many: one of those whose neighbours are closest together, so that a
    /// later log start finds one near it. The oldest, the snapshot and the newest two stay.
    fn take_surplus(&mut self) -> BTreeSet<u64> {
        let mut surplus = BTreeSet::new();
        while self.indexes.len() > CHECKPOINTS_MAX.get() {
            let indexes: Vec<u64> = self.indexes.iter().copied().collect();
            let but_newest = indexes.get(..indexes.len() - 1).unwrap_or_default();
            let closest = but_newest
                .windows(3)
                .filter_map(|three| match three {
                    [before, index, after] => Some((after - before, *index)),
                    _ => None,
                })
                .filter(|(_, index)| Some(*index) != self.snapshot)
                .min();
            let Some((_, index)) = closest else { break };
            self.indexes.remove(&index);
            qute_env::reached("log.checkpoints_thinned");
            surplus.insert(index);
        }
        surplus
    }
}

impl Log {
    /// Saves the state as of `index`, synced when this returns. Blocks on files.
    ///
    /// # Errors
    /// When `index` is not synced here (S1), and what the file system reports.
    pub fn save_checkpoint(&self, index: u64, state: &[u8]) -> Result<(), Error> {
        let core = &self.core;
        core.check()?;
        let synced_end = core.synced_end.load(Ordering::Acquire);
        if index >= synced_end {
            return Err(Error::OutOfOrder {
                replica: core.key,
                index,
                reason: format!("the log is synced up to {synced_end}"),
            });
        }
        if state.len() > STATE_BYTES_MAX {
            return Err(Error::TooLarge {
                replica: core.key,
                bytes: state.len(),
                bytes_max: STATE_BYTES_MAX,
            });
        }
        let fs = core.shared.fs.as_ref();
        let ballast = &core.shared.ballast;
        ballast.spend_on(|| write(fs, &core.dir, index, state))?;
        let surplus = {
            let mut checkpoints = self.checkpoints.lock();
            checkpoints.indexes.insert(index);
            checkpoints.take_surplus()
        };
        remove(fs, &core.dir, &surplus);
        Ok(())
    }

    /// The checkpoint as of `index`; `None` if it is damaged, cannot be read, or was removed. Blocks on
    /// files.
    #[must_use]
    pub fn checkpoint(&self, index: u64) -> Option<Bytes> {
        let core = &self.core;
        let read = || read(core.shared.fs.as_ref(), &core.dir, index);
        let found = read().or_else(|error| {
            if !error.can_wait() {
                return Err(error);
            }
            // There was no file handle for it.
            core.shared.files.close_all();
            read()
        });
        let reason = match found {
            Ok(Some(state)) => return Some(state),
            Ok(None) => "its content is not what was written".to_owned(),
            Err(error) if error.can_wait() => return None,
            Err(error) => error.to_string(),
        };
        // Unless it was removed while it was read. It counts as one no more: a purge must not rely
        // on it (S1).
        if self.checkpoints.lock().indexes.remove(&index) {
            tracing::error!(
                replica = %core.key, index, reason,
                "a checkpoint is damaged: an older one is used"
            );
        }
        None
    }

    /// The first `length` bytes of a checkpoint, not checked: enough to decide whether to read it.
    #[must_use]
    pub fn peek_checkpoint(&self, index: u64, length: usize) -> Option<Vec<u8>> {
        let core = &self.core;
        let file = core.shared.fs.open(&core.dir.join(name(index))).ok()?;
        let mut bytes = vec![0; length];
        read_exact_at(file.as_ref(), &mut bytes, HEADER as u64).ok()?;
        Some(bytes)
    }

    /// Keeps this checkpoint as the Raft snapshot, until another one is kept or the log is purged
    /// beyond it.
    pub fn keep_checkpoint(&self, index: u64) {
        self.checkpoints.lock().snapshot = Some(index);
    }

    /// Writes a second copy of a checkpoint, synced when this returns. A log that was purged up to it cannot be opened without
    /// it. Blocks on files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn copy_checkpoint(&self, index: u64) -> Result<(), Error> {
        let core = &self.core;
        let fs = core.shared.fs.as_ref();
        if let Some(state) = self.checkpoint(index) {
            let path = core.dir.join(copy_name(index));
            write_atomically(fs, &path, &encode(index, &state)).at("write", &path)?;
        }
        Ok(())
    }

    /// Indexes of the checkpoints, in rising order.
    #[must_use]
    pub fn checkpoint_indexes(&self) -> Vec<u64> {
        self.checkpoints.lock().indexes.iter().copied().collect()
    }

    /// Removes checkpoints below `index`; the newest always stays. Blocks on files.
    pub fn drop_checkpoints_below(&self, index: u64) {
        let removed = {
            let mut checkpoints = self.checkpoints.lock();
            let kept_from = index.min(checkpoints.newest().unwrap_or(0));
            let kept = checkpoints.indexes.split_off(&kept_from);
            std::mem::replace(&mut checkpoints.indexes, kept)
        };
        remove(self.core.shared.fs.as_ref(), &self.core.dir, &removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_that_are_too_many_thin_out_evenly() {
        let mut checkpoints = Checkpoints::new(BTreeSet::new());
        for index in (0..100_000).step_by(100) {
            checkpoints.indexes.insert(index);
            if index == 5000 {
                checkpoints.snapshot = Some(4000);
            }
            checkpoints.take_surplus();
        }
        let left: Vec<u64> = checkpoints.indexes.iter().copied().collect();
        assert_eq!(left.len(), CHECKPOINTS_MAX.get());
        assert_eq!(left.first(), Some(&0));
        assert!(left.contains(&4000), "the snapshot: {left:?}");
        assert!(
            left.ends_with(&[99_800, 99_900]),
            "the newest two: {left:?}"
        );
        let widest = left.windows(2).map(|pair| pair[1] - pair[0]).max();
        assert!(widest <= Some(100_000 / 16), "{left:?}");
    }

    #[test]
    fn checkpoint_encoded_has_golden_bytes() {
        let bytes = encode(7, b"state");
        assert_eq!(&bytes[..12], b"QUTECKPT\x01\0\0\0");
        assert_eq!(bytes[12..16], 0xf981_fe1b_u32.to_le_bytes());
        assert_eq!(&bytes[16..], b"\x07\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0state");
        assert_eq!(decode(7, &bytes), Some(&b"state"[..]));
        assert_eq!(decode(8, &bytes), None, "under another name");
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(7, &flipped), None, "bit {bit}");
        }
        assert_eq!(decode(7, &bytes[..20]), None);
    }
}
