//! The journal: one file that is synced in place of many segments.
//!
//! A sync takes about as long for a hundred bytes as for a hundred kilobytes. Where a pass of the flusher has a little to sync in
//! many segments, it writes all of that into the journal, too, and syncs only the journal. The segments are synced later, when each
//! of them has more. There are two files: while one is written, the segments of the other are synced, and then it is used again.
//!
//! ```text
//! file:    0 magic "QUTEJRNL", version u32, crc u32 (over the other 16 bytes)
//!         16 sequence u64   of its first record; the file with the higher one is newer
//!         24 nonce u64
//! record:  0 length u32     bytes of the body
//!          4 crc u32        CRC32C over the file's nonce, the sequence and the body
//!          8 sequence u64   rises by one, across files
//!         16 body: pieces; then zeros up to a multiple of 8
//! piece:     replica (28 bytes); base index u64, nonce u64 of its segment; flush batch u64; position u32; length u32; bytes
//! ```
//!
//! The next opening of the data directory writes the pieces into their segments, and removes the journal, before it opens a log. A
//! piece counts only where nothing has taken its place:
//! - its segment is the newest of the replica: closed ones were synced to their ends;
//! - no truncation in that flush batch or a later one is on record: the segment was synced before (S3);
//! - no other frame of that flush batch or a later one stands at its position: the segment was rebuilt (S7).
//!
//! After the failure of a log, the journal stays as it is until the next opening, because nobody knows what the disk has of that log's
//! segment (S4). If the log is opened again before that, it gets back what it lacks.
//!
//! Earlier releases do not know the journal. `VERSION` keeps them away as long as there is one, which is until a clean stop.

use std::collections::{BTreeMap, HashMap};
use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::data_dir::{self, DataDir};
use super::error::{At as _, Error};
use super::flusher::Writer;
use super::format::codec::{Put, Reader, usize_of};
use super::format::frame::{FRAME_HEADER, FrameHeader};
use super::format::header::{SEGMENT_HEADER, SegmentHeader};
use super::log_core::LogCore;
use super::meta_record::{self, MetaState, ReplicaMeta};
use super::recovery;
use super::replica_dir;
use super::segment::{Segment, segment_name};
use super::shared::Shared;
use super::types::ReplicaKey;
use crate::fs::{File, Fs, read_all, read_exact_at, remove_if_there};

const MAGIC: [u8; 8] = *b"QUTEJRNL";
const VERSION: u32 = 1;
const FILE_HEADER: usize = 32;
const RECORD_HEADER: usize = 16;
const ALIGN: usize = 8;
/// Of each of the two files. Tests go from one to the other all the time.
const FILE_BYTES: u64 = if cfg!(test) { 100 << 10 } else { 32 << 20 };
const RECORD_BYTES_MAX: u64 = FILE_BYTES / 4;
/// Larger pieces are limited by the disk's bandwidth, and writing them twice would take half of it.
pub(super) const JOURNALED_BYTES_MAX: u32 = 64 << 10;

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
    /// The journal could not be written.
    has_failed: bool,
}

struct JournalFile {
    path: PathBuf,
    file: Arc<dyn File>,
    nonce: u64,
    pos: u64,
    /// They have to be synced before the file is used again.
    segments: Arc<Mutex<JournaledSegments>>,
}

/// Segments with entries that were synced only with the journal, by their ids.
pub(super) type JournaledSegments = BTreeMap<u64, (Weak<LogCore>, Weak<Segment>)>;

fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("journal")
}

fn record_crc(nonce: u64, sequence: u64, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&nonce.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &sequence.to_le_bytes()), body)
}

impl Journal {
    pub(super) fn new(shared: Arc<Shared>, segments_min: usize) -> Self {
        Self {
            shared,
            segments_min,
            current: None,
            previous: None,
            is_previous_free: true,
            sequence: 0,
            record: Vec::new(),
            segments: JournaledSegments::new(),
            has_failed: false,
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
        segments >= self.segments_min && bytes <= RECORD_BYTES_MAX && !self.is_kept()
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
        let segment = (Arc::downgrade(log), Arc::downgrade(&writer.segment));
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
            && current.pos + bytes <= FILE_BYTES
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
            Some(free) => (free.path, free.file),
            None if !self.shared.space.is_ample(FILE_BYTES) => return Ok(false),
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
        let path = dir.join(match self.current {
            None => "1.log",
            Some(_) => "2.log",
        });
        let file = fs.create_new(&path).at("create", &path)?;
        fs.sync_dir(&dir).at("sync", &dir)?;
        Ok((path, file))
    }

    /// Syncs all segments and removes the journal. It stays if something has failed.
    pub(super) fn close(self) {
        let mut files = [&self.previous, &self.current].into_iter().flatten();
        let are_synced = files.all(|file| sync_segments(&self.shared, &file.segments));
        if self.current.is_none() || !are_synced || self.is_kept() {
            return;
        }
        if let Err(error) = remove(self.shared.fs.as_ref(), &self.shared.dir) {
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
        let Some((id, (log, segment))) = next else {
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
                // The entries are in the journal, which is kept from now on.
                shared.has_failed_log.store(true, Ordering::Release);
                if let Some(log) = log.upgrade() {
                    log.fail(format!("sync of the active segment: {error}"));
                }
            }
        }
        segments.lock().remove(&id);
    }
}

impl JournalFile {
    /// The header is synced with the first record.
    fn begin(path: PathBuf, file: Arc<dyn File>, sequence: u64) -> Result<Self, Error> {
        let nonce = rand::random();
        let mut header = Vec::with_capacity(FILE_HEADER);
        header.extend_from_slice(&MAGIC);
        header.put_u32_le(VERSION);
        let mut rest = Vec::new();
        rest.put_u64_le(sequence);
        rest.put_u64_le(nonce);
        header.put_u32_le(crc32c::crc32c(&rest));
        header.append(&mut rest);
        file.write_all_at(&mut [IoSlice::new(&header)], 0)
            .at("write", &path)?;
        Ok(Self {
            path,
            file,
            nonce,
            pos: FILE_HEADER as u64,
            segments: Arc::default(),
        })
    }
}

fn remove(fs: &dyn Fs, data_dir: &Path) -> Result<(), Error> {
    let dir = dir(data_dir);
    if fs.exists(&dir).at("look for", &dir)? {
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

type Replicas = BTreeMap<ReplicaKey, ReplicaMeta>;

/// The newest segment of a replica.
struct NewestSegment {
    path: PathBuf,
    file: Arc<dyn File>,
    base_index: u64,
    nonce: u64,
}

/// Writes what the journal has into the segments, and removes it. No log is open yet.
pub(super) fn replay(fs: &dyn Fs, data_dir: &Path, meta: &MetaState) -> Result<(), Error> {
    if data_dir::version(fs, data_dir)? < data_dir::VERSION_WITH_JOURNAL {
        return Ok(());
    }
    restore(fs, data_dir, &meta.replicas)?;
    remove(fs, data_dir)
}

/// Writes what the journal has of these replicas into their segments. Their logs are not open.
pub(super) fn restore(fs: &dyn Fs, data_dir: &Path, replicas: &Replicas) -> Result<(), Error> {
    let dir = dir(data_dir);
    let mut files = BTreeMap::new();
    if fs.exists(&dir).at("look for", &dir)? {
        for entry in fs.read_dir(&dir).at("list", &dir)? {
            let path = dir.join(&entry.name);
            let bytes = read_all(fs, &path, usize_of(FILE_BYTES)).at("read", &path)?;
            // Without a whole header, no record of the file was ever synced.
            if let Some((sequence, nonce)) = file_header(&bytes) {
                files.insert(sequence, (path, nonce, bytes));
            }
        }
    }
    let mut newest = HashMap::new();
    for (sequence, (path, nonce, bytes)) in files {
        let records = records(&bytes, nonce, sequence).ok_or_else(|| Error::DataDirDamaged {
            path: path.clone(),
            reason: "a record of the journal is broken, and later ones are whole".to_owned(),
        })?;
        for mut body in records.into_iter().map(Reader::new) {
            while let Some(piece) = JournaledFrames::read(&mut body) {
                piece.write(fs, data_dir, replicas, &mut newest)?;
            }
        }
    }
    for segment in newest.into_values().flatten() {
        segment.file.sync_data().at("sync", &segment.path)?;
    }
    Ok(())
}

fn file_header(bytes: &[u8]) -> Option<(u64, u64)> {
    let mut from = Reader::new(bytes);
    let (magic, version, crc) = (from.array::<8>()?, from.u32()?, from.u32()?);
    let is_whole = crc32c::crc32c(bytes.get(16..FILE_HEADER)?) == crc;
    (magic == MAGIC && version == VERSION && is_whole).then_some((from.u64()?, from.u64()?))
}

/// The body of the record at `pos`, if it is whole and its sequence is one of these.
fn record_at(bytes: &[u8], pos: usize, nonce: u64, sequences: Range<u64>) -> Option<&[u8]> {
    let mut from = Reader::new(bytes.get(pos..)?);
    let (length, crc, sequence) = (from.u32()?, from.u32()?, from.u64()?);
    if length == 0 || !sequences.contains(&sequence) {
        return None;
    }
    let body = from.bytes(usize_of(u64::from(length)))?;
    (record_crc(nonce, sequence, body) == crc).then_some(body)
}

/// The bodies of the records, the first of which has this sequence. `None` if one is broken although a later one was synced.
fn records(bytes: &[u8], nonce: u64, mut sequence: u64) -> Option<Vec<&[u8]>> {
    let mut records = Vec::new();
    let mut pos = FILE_HEADER;
    while let Some(body) = record_at(bytes, pos, nonce, sequence..sequence + 1) {
        records.push(body);
        sequence += 1;
        pos += (RECORD_HEADER + body.len()).next_multiple_of(ALIGN);
    }
    let later = sequence + 1..sequence + FILE_BYTES;
    let mut behind = (pos..bytes.len()).step_by(ALIGN);
    let has_later = behind.any(|pos| record_at(bytes, pos, nonce, later.clone()).is_some());
    (!has_later).then_some(records)
}

/// What one segment had that was not synced.
struct JournaledFrames<'a> {
    replica: ReplicaKey,
    base_index: u64,
    nonce: u64,
    flush_batch: u64,
    pos: u32,
    bytes: &'a [u8],
}

impl<'a> JournaledFrames<'a> {
    fn read(from: &mut Reader<'a>) -> Option<Self> {
        Some(Self {
            replica: meta_record::key(from)?,
            base_index: from.u64()?,
            nonce: from.u64()?,
            flush_batch: from.u64()?,
            pos: from.u32()?,
            bytes: from.sized()?,
        })
    }

    fn write(
        &self,
        fs: &dyn Fs,
        data_dir: &Path,
        replicas: &Replicas,
        newest: &mut HashMap<ReplicaKey, Option<NewestSegment>>,
    ) -> Result<(), Error> {
        let Some(replica) = replicas.get(&self.replica) else {
            return Ok(());
        };
        if replica
            .marks
            .iter()
            .any(|mark| mark.flush_batch >= self.flush_batch)
        {
            return Ok(());
        }
        let segment = match newest.entry(self.replica) {
            std::collections::hash_map::Entry::Occupied(found) => found.into_mut(),
            std::collections::hash_map::Entry::Vacant(missing) => {
                let dir = replica_dir::path(&DataDir::topics(data_dir), &self.replica);
                missing.insert(NewestSegment::find(fs, &dir)?)
            }
        };
        let Some(segment) = segment else {
            return Ok(());
        };
        if (segment.base_index, segment.nonce) != (self.base_index, self.nonce) {
            return Ok(());
        }
        let pos = u64::from(self.pos);
        let newer = whole_frame(segment.file.as_ref(), pos, self.nonce);
        let newer = newer.filter(|(header, _)| !self.bytes.starts_with(header));
        if newer.is_some_and(|(_, frame)| frame.flush_batch >= self.flush_batch) {
            return Ok(());
        }
        let written = segment
            .file
            .write_all_at(&mut [IoSlice::new(self.bytes)], pos);
        written.at("write", &segment.path)
    }
}

/// The frame at `pos` with its header's bytes. One that a power cut has torn says nothing: its flush batch may be used again.
fn whole_frame(file: &dyn File, pos: u64, nonce: u64) -> Option<([u8; FRAME_HEADER], FrameHeader)> {
    let mut header = [0; FRAME_HEADER];
    read_exact_at(file, &mut header, pos).ok()?;
    let frame = FrameHeader::decode(&header).filter(|frame| frame.is_placed(nonce))?;
    let mut payload = vec![0; usize_of(u64::from(frame.length))];
    read_exact_at(file, &mut payload, pos + FRAME_HEADER as u64).ok()?;
    frame.holds(&payload).then_some((header, frame))
}

impl NewestSegment {
    fn find(fs: &dyn Fs, dir: &Path) -> Result<Option<Self>, Error> {
        if !fs.exists(dir).at("look for", dir)? {
            return Ok(None);
        }
        let Some(base_index) = recovery::list(fs, dir)?.bases.pop() else {
            return Ok(None);
        };
        let path = dir.join(segment_name(base_index));
        let file = fs.open(&path).at("open", &path)?;
        let mut bytes = [0; SEGMENT_HEADER];
        let header = read_exact_at(file.as_ref(), &mut bytes, 0).ok();
        // A broken header is found when the log is opened.
        let header = header.and_then(|()| SegmentHeader::decode(&bytes).ok());
        Ok(header.map(|(header, _)| Self {
            path,
            file,
            base_index,
            nonce: header.nonce,
        }))
    }
}
