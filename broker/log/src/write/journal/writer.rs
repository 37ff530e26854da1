//! Writes the journal, for the flusher.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::BufMut as _;
use parking_lot::Mutex;
use qute_env::Threshold;

use crate::disk::{Disk, data_dir};
use crate::error::{At as _, Error};
use crate::format::journal::{
    ALIGN, FILE_BYTES, FILE_HEADER, FileHeader, NAMES, RECORD_HEADER, fits_record, seal_record,
};
use crate::format::meta_record;
use crate::fs::{File, read_exact_at};
use crate::log::core::LogCore;
use crate::log::failures::Failures;
use crate::write::jobs::Jobs;
use crate::write::journaled_segments::{JournaledSegments, sync_segments};
use crate::write::writer::Writer;

/// Larger pieces are limited by the disk's bandwidth, and writing them twice would take half of it.
pub(crate) const JOURNALED_BYTES_MAX: Threshold<u32> =
    Threshold::new("log.journaled_bytes_max", 64 << 10, &[1 << 10]);

/// Belongs to the flusher's thread.
pub(crate) struct Journal {
    disk: Arc<Disk>,
    failures: Arc<Failures>,
    jobs: Arc<Jobs>,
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

impl Journal {
    /// `is_kept`: the journal of the last run is still there, so this run does without one.
    pub(crate) fn new(
        disk: Arc<Disk>,
        failures: Arc<Failures>,
        jobs: Arc<Jobs>,
        segments_min: usize,
        is_kept: bool,
    ) -> Self {
        Self {
            disk,
            failures,
            jobs,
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
    pub(crate) fn begin_pass(&mut self) {
        let previous = self.previous.as_ref();
        self.is_previous_free = previous.is_none_or(|it| it.segments.lock().is_empty());
    }

    /// Whether to write so many unsynced bytes of so many segments into the journal.
    pub(crate) fn is_useful(&self, segments: usize, bytes: u64) -> bool {
        segments >= self.segments_min && fits_record(segments, bytes) && !self.is_kept()
    }

    /// The segment was synced, with all that it has.
    pub(crate) fn segment_synced(&self, id: u64) {
        for file in [&self.previous, &self.current].into_iter().flatten() {
            file.segments.lock().remove(&id);
        }
    }

    /// Whether the journal has to stay as it is until the next opening.
    fn is_kept(&self) -> bool {
        self.has_failed || self.failures.has_any()
    }

    /// Adds what the log has written and not synced to the next record.
    pub(crate) fn add(&mut self, log: &Arc<LogCore>, writer: &Writer) -> Result<(), Error> {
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
        record.resize(start + length as usize, 0);
        let (_, bytes) = record.split_at_mut(start);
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
    pub(crate) fn commit(&mut self) -> Result<bool, Error> {
        let committed = self.write_record();
        self.has_failed |= committed.is_err();
        self.record.clear();
        self.segments.clear();
        committed
    }

    /// Forgets what was added. The journal is not used any more.
    pub(crate) fn abandon(&mut self) {
        self.has_failed = true;
        // The failed write may have hit the page in which the record before ends.
        if let Some(current) = &self.current {
            self.sync_later(&current.segments);
        }
        self.record.clear();
        self.segments.clear();
    }

    fn write_record(&mut self) -> Result<bool, Error> {
        let record_bytes = self.record.len().next_multiple_of(ALIGN) as u64;
        if self.is_previous_free
            && let Some(previous) = &mut self.previous
        {
            previous.empty()?;
        }
        if !self.has_space(record_bytes) && !self.rotate()? {
            return Ok(false);
        }
        let Some(current) = &mut self.current else {
            return Ok(false);
        };
        self.sequence += 1;
        seal_record(&mut self.record, current.nonce, self.sequence).at("write", &current.path)?;
        let written = current
            .file
            .write_all_at(&mut [IoSlice::new(&self.record)], current.pos);
        written.at("write", &current.path)?;
        current.file.sync_data().at("sync", &current.path)?;
        qute_metrics::broker::STORAGE_JOURNAL_SYNCS.increment(1);
        current.pos += record_bytes;
        current.segments.lock().append(&mut self.segments);
        Ok(true)
    }

    fn has_space(&self, bytes: u64) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|current| current.pos + bytes <= FILE_BYTES.get())
    }

    /// Goes on in the other file, which is created when absent. Returns false if it is not free, or the disk is too full for it.
    fn rotate(&mut self) -> Result<bool, Error> {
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
            None if !self.disk.space.is_ample(FILE_BYTES.get()) => return Ok(false),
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
        self.jobs.sync_segments(Arc::clone(segments));
    }

    fn create(&self) -> Result<(PathBuf, Arc<dyn File>), Error> {
        let fs = self.disk.fs.as_ref();
        let dir = super::dir(&self.disk.dir);
        if self.current.is_none() {
            data_dir::write_version(fs, &self.disk.dir, data_dir::VERSION_WITH_JOURNAL)?;
            fs.create_dir(&dir).at("create", &dir)?;
            fs.sync_dir(&self.disk.dir).at("sync", &self.disk.dir)?;
        }
        let [first, second] = NAMES;
        let path = dir.join(self.current.as_ref().map_or(first, |_| second));
        let file = fs.create_new(&path).at("create", &path)?;
        fs.sync_dir(&dir).at("sync", &dir)?;
        Ok((path, file))
    }

    /// Syncs all segments and removes the journal. It stays if something has failed.
    pub(crate) fn close(&self, on_progress: impl Fn()) {
        let mut files = [&self.previous, &self.current].into_iter().flatten();
        let are_synced = files.all(|file| {
            sync_segments(
                self.disk.fs.as_ref(),
                &self.failures,
                &file.segments,
                &on_progress,
            )
        });
        if self.current.is_none() || !are_synced || self.is_kept() {
            return;
        }
        if let Err(error) = super::remove(self.disk.fs.as_ref(), &self.disk.dir, None) {
            tracing::warn!(%error, "the journal is not removed: the next start does that");
        }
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
