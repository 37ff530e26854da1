//! Checkpoint files: the state of a partition at an index, as `<index, 20 digits>.ckpt`.
//!
//! Each one can have megabytes, and a log without retention would keep more and more of them. So a
//! log has at most [`CHECKPOINTS_MAX`]; where they are closest together, one is removed.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use qute_env::Threshold;

use crate::error::{At as _, Error};
use crate::format::checkpoint::{HEADER, decode, encode};
use crate::fs::{Fs, read_all, remove_if_there, write_atomically};

/// Largest state.
pub(crate) const STATE_BYTES_MAX: usize = 256 << 20;

pub(crate) fn name(index: u64) -> String {
    format!("{index:020}.ckpt")
}

/// Writes and syncs a checkpoint (S1: the caller has checked that the log is synced up to it).
pub(crate) fn write(fs: &dyn Fs, dir: &Path, index: u64, state: &[u8]) -> Result<(), Error> {
    let path = dir.join(name(index));
    write_atomically(fs, &path, &encode(index, state)).at("write", &path)
}

/// Reads a checkpoint; `None` when it is not whole. If there is a whole copy, it takes the place of the damaged file.
pub(crate) fn read(fs: &dyn Fs, dir: &Path, index: u64) -> Result<Option<Bytes>, Error> {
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
        tracing::warn!(path = %path.display(), %error, "a checkpoint was not rewritten");
    }
    Ok(Some(state))
}

fn read_file(fs: &dyn Fs, path: &Path, index: u64) -> Result<Option<Bytes>, Error> {
    let bytes = read_all(fs, path, STATE_BYTES_MAX + HEADER).at("read", path)?;
    let is_whole = decode(index, &bytes).is_some();
    Ok(is_whole.then(|| Bytes::from(bytes).slice(HEADER..)))
}

/// Reads a checkpoint or its copy, and writes nothing. `None`: neither is whole.
pub(crate) fn peek(fs: &dyn Fs, dir: &Path, index: u64) -> Option<Bytes> {
    let mut names = [name(index), copy_name(index)].into_iter();
    names.find_map(|name| read_file(fs, &dir.join(name), index).ok()?)
}

pub(crate) fn copy_name(index: u64) -> String {
    format!("{index:020}.copy")
}

/// Removes checkpoint files that nobody needs. One that stays only takes space.
pub(crate) fn remove(fs: &dyn Fs, dir: &Path, indexes: &BTreeSet<u64>) {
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
pub(crate) struct Checkpoints {
    pub indexes: BTreeSet<u64>,
    /// The Raft snapshot. A purge goes up to it, and may come long after it was chosen.
    pub snapshot: Option<u64>,
    /// Where the log is purged, and the snapshots since. After a crash it may be purged up to any of them, and cannot be opened
    /// without that checkpoint.
    purge_points: BTreeSet<u64>,
}

impl Checkpoints {
    pub(crate) fn new(indexes: BTreeSet<u64>, purged: Option<u64>) -> Self {
        Self {
            indexes,
            snapshot: None,
            purge_points: purged.into_iter().collect(),
        }
    }

    /// Makes `index` the snapshot, unless a newer one is.
    pub(crate) fn keep(&mut self, index: u64) {
        self.snapshot = self.snapshot.max(Some(index));
        self.purge_points.insert(index);
    }

    /// Takes out those below `index`; the newest stays.
    pub(crate) fn take_below(&mut self, index: u64) -> BTreeSet<u64> {
        let kept_from = index.min(self.newest().unwrap_or(0));
        self.purge_points = self.purge_points.split_off(&kept_from);
        let kept = self.indexes.split_off(&kept_from);
        std::mem::replace(&mut self.indexes, kept)
    }

    pub(crate) fn newest(&self) -> Option<u64> {
        self.indexes.last().copied()
    }

    /// Leaves only `index`, as the snapshot. Returns what was there.
    pub(crate) fn replace(&mut self, index: u64) -> BTreeSet<u64> {
        self.snapshot = Some(index);
        self.purge_points = BTreeSet::from([index]);
        std::mem::replace(&mut self.indexes, BTreeSet::from([index]))
    }

    /// Takes out what is too many: one of those whose neighbours are closest together, so that a
    /// later log start finds one near it. The oldest, the purge points and the newest two stay.
    pub(crate) fn take_surplus(&mut self) -> BTreeSet<u64> {
        let mut surplus = BTreeSet::new();
        while self.indexes.len() > CHECKPOINTS_MAX.get() {
            let mut but_newest = Vec::from_iter(self.indexes.iter().copied());
            but_newest.pop();
            let closest = but_newest
                .windows(3)
                .filter_map(|three| match three {
                    [before, index, after] => Some((after - before, *index)),
                    _ => None,
                })
                .filter(|(_, index)| !self.purge_points.contains(index))
                .min();
            let Some((_, index)) = closest else { break };
            self.indexes.remove(&index);
            qute_env::reached("log.checkpoints_thinned");
            surplus.insert(index);
        }
        surplus
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_that_are_too_many_thin_out_evenly() {
        let mut checkpoints = Checkpoints::new(BTreeSet::new(), None);
        for index in (0..100_000).step_by(100) {
            checkpoints.indexes.insert(index);
            if index == 5000 {
                checkpoints.keep(4000);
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
}
