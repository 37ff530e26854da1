//! The meta log: one append-only file for all replicas of a broker (S6).
//!
//! It is the authority on which replicas exist, on votes, and on marks. Votes exist nowhere else, so there are two copies,
//! `meta/<number, 20 digits>.log` and `.copy`, both synced before a vote is answered. The highest number counts, and of its
//! copies the longer whole one. Each opening and each compaction writes the state into new files: written beside, synced,
//! renamed, directory synced.
//!
//! ```text
//! file:   0 magic "QUTEMETA", version u32, crc u32 (over the other 36 bytes)
//!        16 broker_id u64
//!        24 nonce u64
//!        32 state_end u64    everything before this position was synced before the file got its name
//! record: 0 length u32       bytes of the body
//!         4 crc u32          CRC32C over bytes 8..32, the body and the file's nonce
//!         8 prev_link u32    crc of the record before; of the first: CRC32C of the nonce
//!        12 flush_batch_start u32  file position where its flush batch began
//!        16 flush_batch u64        flush batches are separated by syncs (S2)
//!        24 zeros u64
//!        32 body: kind u8, fields; then zeros up to a multiple of 8
//! ```
//!
//! The flusher is the only writer. The state is in memory as well: after a failed write or sync, when
//! nothing is known about the end of the file (S4), a new file with the whole state takes its place.
//!
//! A broken record with a whole one of a later flush batch behind it is damage. If both copies are damaged, nothing of
//! the data directory is served (S6). Otherwise a broken record is a torn tail.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_env::random::random;

use super::error::{At as _, Error};
use super::format::codec::{Put, Reader, align_up, usize_of};
use super::meta_record::{MetaRecord, MetaState};
use crate::fs::{File, Fs, read_all, remove_if_there};

const MAGIC: [u8; 8] = *b"QUTEMETA";
const VERSION: u32 = 1;
const FILE_HEADER: usize = 40;
const RECORD_HEADER: usize = 32;
const ALIGN: u64 = 8;
/// A file is compacted when it has outgrown this and four times its state.
const COMPACT_BYTES_MIN: Threshold<u64> =
    Threshold::new("log.meta_compaction_bytes", 1 << 20, &[2 << 10, 16 << 10]);
/// New files that may fail in a row before the broker gives up.
const NEW_FILES_MAX: usize = 3;
const FILE_BYTES_MAX: usize = 1 << 30;

/// The open file, in two copies.
pub(super) struct MetaFile {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    broker_id: u64,
    number: u64,
    nonce: u64,
    copies: [(PathBuf, Arc<dyn File>); 2],
    pos: u64,
    link: u32,
    flush_batch: u64,
    flush_batch_start: u64,
    has_open_flush_batch: bool,
    /// Compaction is due at this position.
    compact_at: u64,
    /// A write or sync has failed, or a newer file may have its name already: nothing is written
    /// here any more.
    is_spent: bool,
}

fn record_crc(nonce: u64, fields: &[u8], body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&nonce.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, fields), body)
}

fn file_header(broker_id: u64, nonce: u64, state_end: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FILE_HEADER);
    bytes.extend_from_slice(&MAGIC);
    bytes.put_u32_le(VERSION);
    let mut rest = Vec::new();
    rest.put_u64_le(broker_id);
    rest.put_u64_le(nonce);
    rest.put_u64_le(state_end);
    bytes.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&bytes), &rest));
    bytes.extend_from_slice(&rest);
    bytes
}

/// The paths of both copies.
fn paths(dir: &Path, number: u64) -> [PathBuf; 2] {
    ["log", "copy"].map(|kind| dir.join(format!("{number:020}.{kind}")))
}

/// Where a file is written before it gets its name.
fn beside(path: &Path) -> PathBuf {
    path.with_added_extension("tmp")
}

fn damaged(path: &Path, reason: impl Into<String>) -> Error {
    Error::DataDirDamaged {
        path: path.to_path_buf(),
        reason: format!("the meta log {}", reason.into()),
    }
}

impl MetaFile {
    /// Writes `state` as file `number` and makes it the one that counts.
    pub(super) fn create(
        fs: Arc<dyn Fs>,
        dir: &Path,
        broker_id: u64,
        number: u64,
        state: &MetaState,
    ) -> Result<Self, Error> {
        let file = Self::prepare(fs, dir, broker_id, number, state)?;
        file.publish()?;
        Ok(file)
    }

    /// Writes and syncs a file that has no name of its own yet.
    fn prepare(
        fs: Arc<dyn Fs>,
        dir: &Path,
        broker_id: u64,
        number: u64,
        state: &MetaState,
    ) -> Result<Self, Error> {
        let nonce: u64 = random();
        let create = |path: PathBuf| {
            let beside = beside(&path);
            remove_if_there(fs.as_ref(), &beside).at("remove", &beside)?;
            let file = fs.create_new(&beside).at("create", &beside)?;
            Ok::<_, Error>((path, file))
        };
        let [log, copy] = paths(dir, number);
        let copies = [create(log)?, create(copy)?];
        let mut out = Self {
            fs,
            dir: dir.to_path_buf(),
            broker_id,
            number,
            nonce,
            copies,
            pos: FILE_HEADER as u64,
            link: crc32c::crc32c(&nonce.to_le_bytes()),
            flush_batch: 1,
            flush_batch_start: FILE_HEADER as u64,
            has_open_flush_batch: true,
            compact_at: 0,
            is_spent: false,
        };
        out.write(&state.records())?;
        let header = file_header(broker_id, nonce, out.pos);
        out.write_at(&header, 0)?;
        out.sync()?;
        out.compact_at = COMPACT_BYTES_MIN.get().max(4 * out.pos);
        Ok(out)
    }

    /// Gives the copies their names: they are the ones that count.
    fn publish(&self) -> Result<(), Error> {
        for (path, _) in &self.copies {
            let beside = beside(path);
            self.fs.rename(&beside, path).at("rename", &beside)?;
        }
        self.fs.sync_dir(&self.dir).at("sync", &self.dir)
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> Result<(), Error> {
        for (path, file) in &self.copies {
            file.write_all_at(&mut [IoSlice::new(bytes)], at)
                .at("write", path)?;
        }
        Ok(())
    }

    /// Writes and syncs records, and applies them to `state`.
    ///
    /// # Errors
    /// One that [can wait](Error::can_wait), or that of the last of several new files: then the
    /// broker cannot go on. The records may be found at the next start all the same.
    pub(super) fn commit(
        &mut self,
        state: &Mutex<MetaState>,
        records: &[MetaRecord],
    ) -> Result<(), Error> {
        if !self.is_spent {
            match self.write(records).and_then(|()| self.sync()) {
                Ok(()) => {
                    metrics::counter!("qute_storage_meta_syncs_total").increment(1);
                    state.lock().apply_all(records);
                    self.compact_if_due(state);
                    return Ok(());
                }
                Err(error) => self.give_up(&error),
            }
        }
        let mut next = state.lock().clone();
        next.apply_all(records);
        let mut failures = 0;
        while let Err(error) = self.replace(&next) {
            failures += 1;
            if error.can_wait() || failures == NEW_FILES_MAX {
                return Err(error);
            }
            tracing::warn!(%error, "a new meta log cannot be written, trying again");
        }
        *state.lock() = next;
        Ok(())
    }

    /// Writes records that may be lost, without a sync, and applies them to `state`.
    pub(super) fn note(&mut self, state: &Mutex<MetaState>, records: &[MetaRecord]) {
        if self.is_spent {
            // Later marks replace them.
            return;
        }
        match self.write(records) {
            Ok(()) => {
                state.lock().apply_all(records);
                self.compact_if_due(state);
            }
            Err(error) => self.give_up(&error),
        }
    }

    fn give_up(&mut self, error: &Error) {
        tracing::warn!(%error, "the meta log cannot be written: a new file will take its place");
        metrics::counter!("qute_storage_meta_failures_total").increment(1);
        self.is_spent = true;
    }

    /// Appends without a sync.
    fn write(&mut self, records: &[MetaRecord]) -> Result<(), Error> {
        if records.is_empty() {
            return Ok(());
        }
        if !self.has_open_flush_batch {
            self.has_open_flush_batch = true;
            self.flush_batch_start = self.pos;
        }
        let mut out = Vec::new();
        let mut link = self.link;
        for record in records {
            let mut body = Vec::new();
            record.encode_into(&mut body);
            let mut fields = Vec::with_capacity(RECORD_HEADER - 8);
            fields.put_u32_le(link);
            fields.put_u32_le(u32::try_from(self.flush_batch_start).unwrap_or(u32::MAX));
            fields.put_u64_le(self.flush_batch);
            fields.put_u64_le(0);
            link = record_crc(self.nonce, &fields, &body);
            out.put_u32_le(u32::try_from(body.len()).unwrap_or(u32::MAX));
            out.put_u32_le(link);
            out.extend_from_slice(&fields);
            out.extend_from_slice(&body);
            out.resize(usize_of(align_up(out.len() as u64, ALIGN)), 0);
        }
        self.write_at(&out, self.pos)?;
        self.pos += out.len() as u64;
        self.link = link;
        Ok(())
    }

    /// Makes everything appended durable.
    fn sync(&mut self) -> Result<(), Error> {
        if self.has_open_flush_batch {
            for (path, file) in &self.copies {
                file.sync_data().at("sync", path)?;
            }
            self.has_open_flush_batch = false;
            self.flush_batch += 1;
        }
        Ok(())
    }

    /// Starts the next file with `state`, and removes this one.
    fn replace(&mut self, state: &MetaState) -> Result<(), Error> {
        let fs = Arc::clone(&self.fs);
        let next = Self::prepare(fs, &self.dir, self.broker_id, self.number + 1, state)?;
        // From here on, a start may find the next file.
        self.is_spent = true;
        next.publish()?;
        let old = std::mem::replace(self, next);
        for (path, _) in &old.copies {
            if let Err(error) = self.fs.remove_file(path) {
                tracing::warn!(path = %path.display(), %error, "an old meta log is removed at the next start");
            }
        }
        Ok(())
    }

    /// Compaction saves space only: if it fails, it is tried again later.
    fn compact_if_due(&mut self, state: &Mutex<MetaState>) {
        if self.pos < self.compact_at {
            return;
        }
        qute_env::reached("log.meta_compaction");
        let state = state.lock().clone();
        if let Err(error) = self.replace(&state) {
            tracing::warn!(%error, "the meta log is not compacted");
            self.compact_at = self.pos + COMPACT_BYTES_MIN.get();
            self.is_spent |= self.pos > FILE_BYTES_MAX as u64 / 2;
        }
    }
}

/// What was found of earlier runs.
pub(super) struct RecoveredMeta {
    pub state: MetaState,
    /// The file that counts; `None` when there is none yet.
    pub number: Option<u64>,
    /// Files to remove once a newer one is in place.
    pub stale: Vec<PathBuf>,
}

/// Reads the meta log.
pub(super) fn recover(fs: &dyn Fs, dir: &Path, broker_id: u64) -> Result<RecoveredMeta, Error> {
    let mut numbers = Vec::new();
    let mut stale = Vec::new();
    for entry in fs.read_dir(dir).at("list", dir)? {
        match entry.name.split_once('.') {
            Some((digits, "log" | "copy")) => numbers.extend(digits.parse::<u64>().ok()),
            Some((digits, "log.tmp" | "copy.tmp")) if digits.parse::<u64>().is_ok() => {
                stale.push(dir.join(&entry.name));
            }
            _ => tracing::warn!(
                path = %dir.join(&entry.name).display(),
                "unknown file in the meta directory, left alone"
            ),
        }
    }
    let Some(number) = numbers.iter().max().copied() else {
        return Ok(RecoveredMeta {
            state: MetaState::default(),
            number: None,
            stale,
        });
    };
    // The newest file was complete and synced before it got its name.
    stale.extend(numbers.iter().flat_map(|number| paths(dir, *number)));
    let copies = paths(dir, number).map(|path| {
        let bytes = read_all(fs, &path, FILE_BYTES_MAX).at("read", &path)?;
        let replayed = replay(&bytes, broker_id);
        replayed.map_err(|reason| damaged(&path, reason))
    });
    for error in copies.iter().filter_map(|copy| copy.as_ref().err()) {
        tracing::error!(%error, "a copy of the meta log is damaged: the other one counts");
    }
    let state = match copies {
        [Ok((state, end)), Ok((_, end_of_copy))] if end >= end_of_copy => state,
        [_, Ok((state, _))] | [Ok((state, _)), _] => state,
        [Err(error), Err(_)] => return Err(error),
    };
    Ok(RecoveredMeta {
        state,
        number: Some(number),
        stale,
    })
}

struct RecordHeader {
    crc: u32,
    prev_link: u32,
    flush_batch_start: u32,
    flush_batch: u64,
    end: usize,
}

/// The record at `pos` and its body, when whole.
fn record_at(bytes: &[u8], pos: usize, nonce: u64) -> Option<(RecordHeader, &[u8])> {
    let mut from = Reader::new(bytes.get(pos..)?);
    let (length, crc) = (from.u32()?, from.u32()?);
    let fields = from.bytes(RECORD_HEADER - 8)?;
    let length = usize_of(u64::from(length));
    let body = from.bytes(length)?;
    if length == 0 || record_crc(nonce, fields, body) != crc {
        return None;
    }
    let mut fields = Reader::new(fields);
    let header = RecordHeader {
        crc,
        prev_link: fields.u32()?,
        flush_batch_start: fields.u32()?,
        flush_batch: fields.u64()?,
        end: usize_of(align_up((pos + RECORD_HEADER + length) as u64, ALIGN)),
    };
    Some((header, body))
}

/// The state, and where the whole records end.
fn replay(bytes: &[u8], broker_id: u64) -> Result<(MetaState, usize), String> {
    let mut from = Reader::new(bytes);
    let header = (|| {
        let (magic, version, crc) = (from.array::<8>()?, from.u32()?, from.u32()?);
        Some((magic, version, crc, from.u64()?, from.u64()?, from.u64()?))
    })();
    let Some((magic, version, crc, found_broker, nonce, state_end)) = header else {
        return Err("is cut short".into());
    };
    let expected = bytes
        .get(..12)
        .zip(bytes.get(16..FILE_HEADER))
        .map(|(front, rest)| crc32c::crc32c_append(crc32c::crc32c(front), rest));
    if magic != MAGIC || Some(crc) != expected {
        return Err("has a broken header".into());
    }
    if version != VERSION {
        return Err(format!("has format version {version}, {VERSION} is known"));
    }
    if found_broker != broker_id {
        return Err(format!(
            "belongs to broker {found_broker:016x}, IDENTITY says {broker_id:016x}: \
             files of two data directories were mixed"
        ));
    }
    let mut state = MetaState::default();
    let link = crc32c::crc32c(&nonce.to_le_bytes());
    let (mut pos, mut link, mut flush_batch) = (FILE_HEADER, link, 0);
    while let Some((header, body)) = record_at(bytes, pos, nonce) {
        if header.prev_link != link || header.flush_batch < flush_batch {
            break;
        }
        let record = MetaRecord::decode(body)
            .ok_or_else(|| format!("has an unknown record at position {pos}"))?;
        state.apply(&record);
        (pos, link, flush_batch) = (header.end, header.crc, header.flush_batch);
    }
    if (pos as u64) < state_end {
        return Err(format!("is broken at position {pos}"));
    }
    // S2, S6: a whole record of a later flush batch proves that what is broken here had been synced.
    let broken = pos;
    let mut probe = pos;
    while probe + RECORD_HEADER <= bytes.len() {
        if let Some((header, _)) = record_at(bytes, probe, nonce)
            && header.flush_batch > flush_batch
            && usize_of(u64::from(header.flush_batch_start)) > broken
        {
            return Err(format!(
                "is broken at position {broken} (a later record stands at {probe})"
            ));
        }
        probe += usize_of(ALIGN);
    }
    Ok((state, broken))
}
