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

use super::entry::LogEntry;
use super::error::{At as _, Error};
use super::format::codec::usize_of;
use super::format::frame::{FRAME_ALIGN, FRAME_HEADER, FrameHeader, position_after};
use super::format::header::{FIRST_FRAME, SegmentHeader};
use super::log::Log;
use super::recovery::damage;
use super::recovery::scan::{Frames, Salvage};
use super::shared::Shared;
use super::store::Store;
use super::types::{LogPosition, ReplicaKey};
use crate::fs::{File, read_exact_at, remove_if_there};

/// Bytes that are written at once.
const WRITE_BYTES: Threshold<usize> = Threshold::new("log.repair_write_bytes", 1 << 20, &[1 << 10]);
/// A segment that outgrows this cannot be rebuilt: positions have 32 bits.
const FILE_BYTES_MAX: u32 = 3 << 30;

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
pub(super) struct RepairPlan {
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
    shared: Arc<Shared>,
    key: ReplicaKey,
    plan: RepairPlan,
    /// The damaged file, and where its whole frames begin.
    old: Option<Arc<dyn File>>,
    whole: Frames,
    new: Arc<dyn File>,
    /// The name of the new file until it is published.
    beside: PathBuf,
    /// Frames that are not written yet.
    buffer: Vec<u8>,
    written: u32,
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

/// The entry whose frame begins at `pos`.
pub(super) fn read_entry(
    file: &dyn File,
    pos: u32,
    header: FrameHeader,
) -> std::io::Result<LogEntry> {
    let mut payload = vec![0; usize_of(u64::from(header.length))];
    read_exact_at(file, &mut payload, u64::from(pos) + FRAME_HEADER as u64)?;
    Ok(LogEntry {
        payload: payload.into(),
        ..header.entry
    })
}

impl Repair {
    /// Begins a new file beside the damaged one.
    pub(super) fn begin(
        shared: &Arc<Shared>,
        key: ReplicaKey,
        plan: RepairPlan,
        is_void: &dyn Fn(u64, u64) -> bool,
    ) -> Result<Self, Error> {
        let fs = shared.fs.as_ref();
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
            shared: Arc::clone(shared),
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
        );
        header.encode_into(&mut self.buffer);
        self.buffer.extend_from_slice(&entry.payload);
        let padded = self.buffer.len().next_multiple_of(usize_of(FRAME_ALIGN));
        self.buffer.resize(padded, 0);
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
            .write_all_at(&mut [IoSlice::new(&buffer)], u64::from(self.written))
            .at("write", &self.plan.path)?;
        self.written = position_after(self.written, buffer.len() as u64);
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

    fn sync(&mut self) -> Result<(), Error> {
        self.flush()?;
        self.new.sync_data().at("sync", &self.plan.path)
    }

    fn publish(&self) -> Result<(), Error> {
        let path = &self.plan.path;
        let fs = &self.shared.fs;
        fs.rename(&self.beside, path).at("rename", &self.beside)?;
        let dir = path.parent().unwrap_or(path);
        fs.sync_dir(dir).at("sync", dir)?;
        self.shared
            .repaired_segments
            .fetch_add(1, Ordering::Relaxed);
        qute_env::reached("log.repair");
        metrics::counter!("qute_storage_repaired_segments_total").increment(1);
        tracing::warn!(
            replica = %self.key, segment = %path.display(),
            "a damaged segment was rebuilt with entries of another replica"
        );
        Ok(())
    }
}

impl Store {
    /// Begins to rebuild the first damaged segment of a log that is closed. `None`: entries of other replicas would not
    /// help. Blocks on files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn begin_repair(&self, key: ReplicaKey) -> Result<Option<Repair>, Error> {
        let shared = self.shared();
        let meta = self.replica_meta(key)?;
        if meta.is_incomplete {
            return Ok(None);
        }
        let dir = self.replica_dir(&key);
        let plan = damage::first(shared.fs.as_ref(), key, &dir, &meta)?;
        let is_void = |index, flush_batch| meta.is_void(index, flush_batch);
        plan.map(|plan| Repair::begin(shared, key, plan, &is_void))
            .transpose()
    }
}

impl Log {
    /// Begins to rebuild a segment in which a read has found damage. `None`: there is none. Blocks on files.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the segment is in use: only a log that is closed can be repaired then.
    pub fn begin_repair(&self) -> Result<Option<Repair>, Error> {
        let core = &self.core;
        let Some(base) = core.damaged.lock().first().copied() else {
            return Ok(None);
        };
        let plan = {
            let state = core.state.lock();
            let mut segments = state
                .segments
                .iter()
                .skip_while(|it| it.base_index() < base);
            let (segment, successor) = (segments.next(), segments.next());
            match (segment, successor) {
                (Some(segment), _) if segment.base_index() > base => None,
                (Some(segment), Some(successor)) => {
                    let end = segment.end();
                    let before = segment.base_index().checked_sub(1);
                    let position = |index| {
                        Some(LogPosition {
                            term: state.term_at(index)?,
                            index,
                        })
                    };
                    Some(RepairPlan {
                        path: segment.path.clone(),
                        header: segment.header,
                        end_index: successor.base_index(),
                        before: before.and_then(position),
                        last: successor.base_index().checked_sub(1).and_then(position),
                        flush_batch: end.flush_batch,
                    })
                }
                _ => {
                    return Err(Error::Conflict {
                        replica: core.key,
                        reason: "its segment in use is damaged",
                    });
                }
            }
        };
        let Some(plan) = plan else {
            // It was purged.
            core.damaged.lock().remove(&base);
            return self.begin_repair();
        };
        Repair::begin(&core.shared, core.key, plan, &|_, _| false).map(Some)
    }

    /// Puts a rebuilt segment in place of the damaged one. Blocks on files.
    ///
    /// # Errors
    /// [`Error::Conflict`] if somebody may write to the segment, and what the file system reports.
    pub fn finish_repair(&self, mut repair: Repair) -> Result<(), Error> {
        repair.sync()?;
        let core = &self.core;
        let base = repair.plan.header.base_index;
        let segment = {
            let state = core.state.lock();
            let mut segments = state.segments.iter();
            segments.find(|it| it.base_index() == base).cloned()
        };
        // It may have been purged meanwhile.
        let is_exchanged = match segment {
            Some(segment) => segment.exchange(&core.shared.files, || repair.publish())?,
            None => true,
        };
        if !is_exchanged {
            return Err(Error::Conflict {
                replica: core.key,
                reason: "its segment is in use",
            });
        }
        core.damaged.lock().remove(&base);
        Ok(())
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        // If this fails, the next opening of the log removes the file.
        let _ = remove_if_there(self.shared.fs.as_ref(), &self.beside);
    }
}

/// A temporary name that nothing else uses. Spare files and new segments are named by log indexes, which count up from 0.
fn beside(path: &Path) -> PathBuf {
    static NEXT: AtomicU64 = AtomicU64::new(u64::MAX);
    path.with_file_name(format!("{}.tmp", NEXT.fetch_sub(1, Ordering::Relaxed)))
}
