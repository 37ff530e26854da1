//! Rebuilds a segment with entries of another replica (S7).
//!
//! ```text
//!  damaged file:  header | entries | ??? | entries        other replica:  entries for ???
//!                     \______ copied ______/                                /
//!  new file:      header | entries | entries | entries  --sync, rename-->  the segment
//! ```
//!
//! A missing range lies between two entries that both logs have, or ends with an entry that is known to be committed. By
//! Raft's log matching property, the entries between them are the same in both logs.
//!
//! Entries keep their positions in the file, because frames follow each other without gaps. So the index of a segment
//! stays valid, and a closed segment can be exchanged while its log is open. Links between frames are computed anew.
//! Recovery does not compare links across segments.

use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use qute_env::Threshold;

use crate::disk::Disk;
use crate::entry::LogEntry;
use crate::error::{At as _, Error};
use crate::format::frame::{FrameHeader, padded};
use crate::format::header::{FIRST_FRAME, SegmentHeader};
use crate::fs::{File, remove_if_there};
use crate::segment::scan::{Frames, Salvage, read_entry};
use crate::types::{LogPosition, ReplicaKey};

/// Bytes that are written at once.
const WRITE_BYTES: Threshold<usize> = Threshold::new("log.repair_write_bytes", 1 << 20, &[1 << 10]);
/// A segment that outgrows this cannot be rebuilt: positions have 32 bits.
const FILE_BYTES_MAX: u64 = 3 << 30;

/// Entries that a log has lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingRange {
    /// The entry in front of them. `None`: they begin the log.
    pub before: Option<LogPosition>,
    /// Their indexes.
    pub indexes: Range<u64>,
    /// An entry behind them that this log has, or the last of them, if it is known. Otherwise they are committed.
    pub after: Option<LogPosition>,
}

/// What is to be rebuilt.
#[derive(Debug, Clone)]
pub(crate) struct RepairPlan {
    pub path: PathBuf,
    pub header: SegmentHeader,
    /// Index after its last entry.
    pub end_index: u64,
    /// The entry in front of the segment.
    pub before: Option<LogPosition>,
    /// The last entry of the segment, if its term is known.
    pub last: Option<LogPosition>,
    /// Frames of the new file belong to this flush batch, so that no truncation mark voids them (S3).
    pub flush_batch: u64,
}

/// A segment that is being rebuilt.
pub struct Repair {
    disk: Arc<Disk>,
    key: ReplicaKey,
    pub(crate) plan: RepairPlan,
    /// The damaged file, and where its whole frames begin.
    old: Option<Arc<dyn File>>,
    whole: Frames,
    new: Arc<dyn File>,
    /// The name of the new file until it is published.
    beside: PathBuf,
    /// Frames that are not written yet.
    buffer: Vec<u8>,
    written: u64,
    next_index: u64,
    next_offset: u64,
    link: u32,
    last: Option<LogPosition>,
}

impl std::fmt::Debug for Repair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Repair({} of {})", self.plan.path.display(), self.key)
    }
}

impl Repair {
    /// Begins a new file beside the damaged one.
    pub(crate) fn begin(
        disk: &Arc<Disk>,
        key: ReplicaKey,
        plan: RepairPlan,
        is_void: &dyn Fn(u64, u64) -> bool,
    ) -> Result<Self, Error> {
        let fs = disk.fs.as_ref();
        let old = fs.open(&plan.path).ok();
        let whole = match &old {
            Some(file) => {
                let salvage = Salvage::of(file.as_ref(), plan.header.nonce, is_void);
                salvage.at("read", &plan.path)?.frames
            }
            None => Frames::new(),
        };
        let beside = beside(&plan.path);
        remove_if_there(fs, &beside).at("remove", &beside)?;
        let new = fs.create_new(&beside).at("create", &beside)?;
        let (buffer, link) = plan.header.encode();
        Ok(Self {
            disk: Arc::clone(disk),
            key,
            old,
            whole,
            new,
            beside,
            buffer,
            written: 0,
            next_index: plan.header.base_index,
            next_offset: plan.header.base_offset,
            link,
            last: plan.before,
            plan,
        })
    }

    /// Copies what is whole. Returns the next entries that another replica has to give, or `None` once the segment is
    /// complete. Blocks on files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn missing(&mut self) -> Result<Option<MissingRange>, Error> {
        while self.next_index < self.plan.end_index {
            let frame = self.whole.remove(&self.next_index);
            let Some((old, (pos, header))) = self.old.as_ref().zip(frame) else {
                let mut behind = self.whole.range(self.next_index..self.plan.end_index);
                let after = behind.next().map(|(index, (_, header))| LogPosition {
                    term: header.entry.term,
                    index: *index,
                });
                let end = after.map_or(self.plan.end_index, |after| after.index);
                return Ok(Some(MissingRange {
                    before: self.last,
                    indexes: self.next_index..end,
                    after: after.or(self.plan.last),
                }));
            };
            let entry = read_entry(old.as_ref(), pos, header).at("read", &self.plan.path)?;
            self.push(entry)?;
        }
        Ok(None)
    }

    /// Adds entries that another replica has given, the first of the missing ones first. Blocks on files.
    ///
    /// # Errors
    /// [`Error::Damaged`] if they do not continue this log, and what the file system reports.
    pub fn add(&mut self, entries: Vec<LogEntry>) -> Result<(), Error> {
        for entry in entries {
            if entry.index >= self.plan.end_index {
                break;
            }
            self.whole.remove(&entry.index);
            self.push(entry)?;
        }
        Ok(())
    }

    fn push(&mut self, entry: LogEntry) -> Result<(), Error> {
        let continues = entry.index == self.next_index
            && entry.base_offset == self.next_offset
            && self.last.is_none_or(|last| last.term <= entry.term)
            && entry.is_intact();
        if !continues || self.written > FILE_BYTES_MAX {
            let reason = format!(
                "{entry} cannot take the place of index {} at offset {}",
                self.next_index, self.next_offset
            );
            return Err(Error::Damaged {
                replica: self.key,
                reason,
            });
        }
        let header = FrameHeader::new(
            &entry,
            self.link,
            self.plan.flush_batch,
            FIRST_FRAME,
            self.plan.header.nonce,
        )
        .ok_or_else(|| Error::frame_too_far(self.key, entry.index))?;
        header.encode_into(&mut self.buffer);
        self.buffer.extend_from_slice(&entry.payload);
        self.buffer.resize(padded(self.buffer.len()), 0);
        self.link = header.local_crc;
        self.next_index = entry.index + 1;
        self.next_offset = entry.end_offset();
        self.last = Some(LogPosition {
            term: entry.term,
            index: entry.index,
        });
        if self.buffer.len() >= WRITE_BYTES.get() {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        let buffer = std::mem::take(&mut self.buffer);
        self.new
            .write_all_at(&mut [IoSlice::new(&buffer)], self.written)
            .at("write", &self.plan.path)?;
        self.written += buffer.len() as u64;
        Ok(())
    }

    /// Makes the new file the segment of a log that is closed. Blocks on files.
    ///
    /// # Errors
    /// What the file system reports. The damaged file is then still there.
    pub fn finish(mut self) -> Result<(), Error> {
        self.sync()?;
        self.publish()
    }

    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.flush()?;
        self.new.sync_data().at("sync", &self.plan.path)
    }

    pub(crate) fn publish(&self) -> Result<(), Error> {
        let path = &self.plan.path;
        let fs = &self.disk.fs;
        fs.rename(&self.beside, path).at("rename", &self.beside)?;
        let dir = path.parent().unwrap_or(path);
        fs.sync_dir(dir).at("sync", dir)?;
        self.disk.repaired_segments.fetch_add(1, Ordering::Relaxed);
        qute_env::reached("log.repair");
        qute_metrics::broker::STORAGE_REPAIRED_SEGMENTS.increment(1);
        tracing::warn!(
            replica = %self.key, segment = %path.display(),
            "a damaged segment was rebuilt with entries of another replica"
        );
        Ok(())
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        // If this fails, the next opening of the log removes the file.
        let _ = remove_if_there(self.disk.fs.as_ref(), &self.beside);
    }
}

/// A temporary name that nothing else uses. Spare files and new segments are named by log indexes, which count up from 0.
fn beside(path: &Path) -> PathBuf {
    static NEXT: AtomicU64 = AtomicU64::new(u64::MAX);
    path.with_file_name(format!("{}.tmp", NEXT.fetch_sub(1, Ordering::Relaxed)))
}
