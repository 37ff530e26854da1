//! The journal: one file that is synced in place of many segments.
//!
//! A sync takes about as long for a hundred bytes as for a hundred kilobytes. Where a pass of the flusher has a little to sync in
//! many segments, it writes all of that into the journal, too, and syncs only the journal. The segments are synced later, when each
//! of them has more. There are two files: while one is written, the segments of the other are synced, and then it is used again.
//!
//! | file | holds |
//! | --- | --- |
//! | this one | writing, on the flusher's thread |
//! | `format` | files, records and pieces as bytes |
//! | `contents` | reading: which pieces there are, and where some are lost |
//! | `replay` | writing them into their segments, and which logs may lack entries |
//!
//! A file whose segments are synced gets the header of an empty file, with an fsync of its own. Only then is it written over, so
//! a power cut cannot leave broken records under a header that vouches for them.
//!
//! After the failure of a log, the journal stays as it is until the next opening, because nobody knows what the disk has of that log's
//! segment (S4). If the log is opened again before that, it gets back what it lacks.
//!
//! Earlier releases do not know the journal. `VERSION` keeps them away as long as there is one, which is until a clean stop.

mod contents;
mod format;
mod replay;

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use qute_env::Threshold;

use self::format::{
    ALIGN, FILE_BYTES, FILE_HEADER, FileHeader, NAMES, RECORD_HEADER, fits_record, record_crc,
};
use super::data_dir;
use super::error::{At as _, Error};
use super::flusher::Writer;
use super::format::codec::{Put, usize_of};
use super::log_core::LogCore;
use super::meta_record;
use super::segment::Segment;
use super::shared::Shared;
use super::types::ReplicaKey;
use crate::fs::{File, Fs, read_exact_at, remove_if_there};

pub(super) use replay::Replay;

/// Larger pieces are limited by the disk's bandwidth, and writing them twice would take half of it.
pub(super) const JOURNALED_BYTES_MAX: Threshold<u32> =
    Threshold::new("log.journaled_bytes_max", 64 << 10, &[1 << 10]);

/// Belongs to the flusher's thread.
pub(super) struct Journal {
    shared: Arc<Shared>,
    /// Passes that sync fewer segments do without the journal.
    segments_min: usize,
    current: Option<JournalFile>,
    previous: Option<JournalFile>,
    /// The segments of the previous file are synced, so that it can be written over.
    is_previous_free: bool,
    sequence: u64,
    record: Vec<u8>,
    segments: JournaledSegments,
    /// The journal could not be written or removed.
    has_failed: bool,
}

struct JournalFile {
    path: PathBuf,
    file: Arc<dyn File>,
    nonce: u64,
    pos: u64,
    /// Its header on disk says that it is empty.
    is_emptied: bool,
    /// They have to be synced before the file is used again.
    segments: Arc<Mutex<JournaledSegments>>,
}

/// Segments with entries that were synced only with the journal, by their ids.
pub(super) type JournaledSegments = BTreeMap<u64, (ReplicaKey, Weak<LogCore>, Weak<Segment>)>;

fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("journal")
}

impl Journal {
    /// `is_kept`: the journal of the last run is still there, so this run does without one.
    pub(super) fn new(shared: Arc<Shared>, segments_min: usize, is_kept: bool) -> Self {
        Self {
            shared,
            segments_min,
            current: None,
            previous: None,
            is_previous_free: true,
            sequence: 0,
            record: Vec::new(),
            segments: JournaledSegments::new(),
            has_failed: is_kept,
        }
    }

    /// Looks whether the previous file is free. Only between two passes is the outcome of every sync known: while the flusher learns
    /// that one has failed, the background thread could sync the same segment without an error (S4).
    pub(super) fn begin_pass(&mut self) {
        let previous = self.previous.as_ref();
        self.is_previous_free = previous.is_none_or(|it| it.segments.lock().is_empty());
    }

    /// Whether to write so many unsynced bytes of so many segments into the journal.
    pub(super) fn is_useful(&self, segments: usize, bytes: u64) -> bool {
        segments >= self.segments_min && fits_record(segments, bytes) && !self.is_kept()
    }

    /// The segment was synced, with all that it has.
    pub(super) fn segment_synced(&self, id: u64) {
        for file in [&self.previous, &self.current].into_iter().flatten() {
            file.segments.lock().remove(&id);
        }
    }

    /// Whether the journal has to stay as it is until the next opening.
    fn is_kept(&self) -> bool {
        self.has_failed || self.shared.has_failed_log.load(Ordering::Acquire)
    }

    /// Adds what the log has written and not synced to the next record.
    pub(super) fn add(&mut self, log: &Arc<LogCore>, writer: &Writer) -> Result<(), Error> {
        let (pos, length) = writer.unsynced();
        let record = &mut self.record;
        record.resize(record.len().max(RECORD_HEADER), 0);
        meta_record::put_key(record, &log.key);
        record.put_u64_le(writer.segment.base_index());
        record.put_u64_le(writer.segment.header.nonce);
        record.put_u64_le(writer.flush_batch);
        record.put_u32_le(pos);
        record.put_u32_le(length);
        let start = record.len();
        record.resize(start + usize_of(u64::from(length)), 0);
        let bytes = record.get_mut(start..).unwrap_or_default();
        // Written a moment ago: the page cache has it.
        read_exact_at(writer.file.as_ref(), bytes, u64::from(pos))
            .at("read", &writer.segment.path)?;
        let segment = (
            log.key,
            Arc::downgrade(log),
            Arc::downgrade(&writer.segment),
        );
        self.segments.insert(writer.segment.id, segment);
        Ok(())
    }

    /// Writes and syncs the record. Returns false if there is no space before more segments are synced.
    pub(super) fn commit(&mut self) -> Result<bool, Error> {
        let committed = self.write_record();
        self.has_failed |= committed.is_err();
        self.record.clear();
        self.segments.clear();
        committed
    }

    /// Forgets what was added. The journal is not used any more.
    pub(super) fn abandon(&mut self) {
        self.has_failed = true;
        // The failed write may have hit the page in which the record before ends.
        if let Some(current) = &self.current {
            self.sync_later(&current.segments);
        }
        self.record.clear();
        self.segments.clear();
    }

    fn write_record(&mut self) -> Result<bool, Error> {
        let length = self.record.len() - RECORD_HEADER;
        self.record
            .resize(self.record.len().next_multiple_of(ALIGN), 0);
        let record_bytes = self.record.len() as u64;
        if self.is_previous_free
            && let Some(previous) = &mut self.previous
        {
            previous.empty()?;
        }
        if !self.has_space(record_bytes)? {
            return Ok(false);
        }
        let Some(current) = &mut self.current else {
            return Ok(false);
        };
        self.sequence += 1;
        let (header, body) = self.record.split_at_mut(RECORD_HEADER);
        let crc = record_crc(
            current.nonce,
            self.sequence,
            body.get(..length).unwrap_or_default(),
        );
        let mut fields = Vec::with_capacity(RECORD_HEADER);
        fields.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
        fields.put_u32_le(crc);
        fields.put_u64_le(self.sequence);
        header.copy_from_slice(&fields);
        let written = current
            .file
            .write_all_at(&mut [IoSlice::new(&self.record)], current.pos);
        written.at("write", &current.path)?;
        current.file.sync_data().at("sync", &current.path)?;
        metrics::counter!("qute_storage_journal_syncs_total").increment(1);
        current.pos += record_bytes;
        current.segments.lock().append(&mut self.segments);
        Ok(true)
    }

    /// Makes sure that the current file has space, if necessary by going on in the other one.
    fn has_space(&mut self, bytes: u64) -> Result<bool, Error> {
        if let Some(current) = &self.current
            && current.pos + bytes <= FILE_BYTES.get()
        {
            return Ok(true);
        }
        if !self.is_previous_free {
            // The background thread holds the segments until all are synced, or one cannot be opened now.
            if let Some(previous) = &self.previous
                && Arc::strong_count(&previous.segments) == 1
            {
                self.sync_later(&previous.segments);
            }
            return Ok(false);
        }
        let (path, file) = match self.previous.take() {
            Some(free) => {
                qute_env::reached("log.journal_reuse");
                (free.path, free.file)
            }
            None if !self.shared.space.is_ample(FILE_BYTES.get()) => return Ok(false),
            None => self.create()?,
        };
        let next = JournalFile::begin(path, file, self.sequence + 1)?;
        self.previous = self.current.replace(next);
        if let Some(previous) = &self.previous {
            self.is_previous_free = false;
            self.sync_later(&previous.segments);
        }
        Ok(true)
    }

    fn sync_later(&self, segments: &Arc<Mutex<JournaledSegments>>) {
        self.shared.background.sync_segments(Arc::clone(segments));
    }

    fn create(&self) -> Result<(PathBuf, Arc<dyn File>), Error> {
        let fs = self.shared.fs.as_ref();
        let dir = dir(&self.shared.dir);
        if self.current.is_none() {
            data_dir::write_version(fs, &self.shared.dir, data_dir::VERSION_WITH_JOURNAL)?;
            fs.create_dir(&dir).at("create", &dir)?;
            fs.sync_dir(&self.shared.dir).at("sync", &self.shared.dir)?;
        }
        let [first, second] = NAMES;
        let path = dir.join(self.current.as_ref().map_or(first, |_| second));
        let file = fs.create_new(&path).at("create", &path)?;
        fs.sync_dir(&dir).at("sync", &dir)?;
        Ok((path, file))
    }

    /// Syncs all segments and removes the journal. It stays if something has failed.
    pub(super) fn close(&self) {
        let mut files = [&self.previous, &self.current].into_iter().flatten();
        let are_synced = files.all(|file| sync_segments(&self.shared, &file.segments));
        if self.current.is_none() || !are_synced || self.is_kept() {
            return;
        }
        if let Err(error) = remove(self.shared.fs.as_ref(), &self.shared.dir, None) {
            tracing::warn!(%error, "the journal is not removed: the next start does that");
        }
    }
}

/// Syncs segments whose last entries were synced only with the journal. Returns whether it has finished.
pub(super) fn sync_segments(shared: &Shared, segments: &Mutex<JournaledSegments>) -> bool {
    loop {
        let next = segments
            .lock()
            .first_key_value()
            .map(|(id, segment)| (*id, segment.clone()));
        let Some((id, (key, log, segment))) = next else {
            return true;
        };
        if let Some(segment) = segment.upgrade() {
            let _syncing = shared.background_sync.lock();
            // A file of its own: an error of its sync must not be taken from the flusher's (S4).
            let synced = match shared.fs.open(&segment.path) {
                Ok(file) => file.sync_data(),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                Err(_) => return false,
            };
            if let Err(error) = synced {
                shared.keep_journal_for(key);
                if let Some(log) = log.upgrade() {
                    log.fail(format!("sync of the active segment: {error}"));
                }
            }
        }
        segments.lock().remove(&id);
    }
}

impl JournalFile {
    /// The file is new or emptied. The header is synced with the first record.
    fn begin(path: PathBuf, file: Arc<dyn File>, sequence: u64) -> Result<Self, Error> {
        let header = FileHeader::new(sequence);
        file.write_all_at(&mut [IoSlice::new(&header.encode())], 0)
            .at("write", &path)?;
        Ok(Self {
            path,
            file,
            nonce: header.nonce,
            pos: FILE_HEADER as u64,
            is_emptied: false,
            segments: Arc::default(),
        })
    }

    /// Voids all records durably. From then on, damage in them concerns nobody.
    fn empty(&mut self) -> Result<(), Error> {
        if !self.is_emptied {
            let header = FileHeader::new(FileHeader::EMPTY).encode();
            let written = self.file.write_all_at(&mut [IoSlice::new(&header)], 0);
            written.at("write", &self.path)?;
            self.file.sync_data().at("sync", &self.path)?;
            self.is_emptied = true;
        }
        Ok(())
    }
}

/// Removes the journal. The `older` file goes first: without the newer one, its gaps would concern more replicas.
fn remove(fs: &dyn Fs, data_dir: &Path, older: Option<&Path>) -> Result<(), Error> {
    let dir = dir(data_dir);
    if fs.exists(&dir).at("look for", &dir)? {
        if let Some(older) = older {
            remove_if_there(fs, older).at("remove", older)?;
            fs.sync_dir(&dir).at("sync", &dir)?;
        }
        for entry in fs.read_dir(&dir).at("list", &dir)? {
            let path = dir.join(&entry.name);
            remove_if_there(fs, &path).at("remove", &path)?;
        }
        fs.sync_dir(&dir).at("sync", &dir)?;
        fs.remove_dir(&dir).at("remove", &dir)?;
        fs.sync_dir(data_dir).at("sync", data_dir)?;
    }
    data_dir::write_version(fs, data_dir, data_dir::VERSION)
}
