//! Reads the journal: its pieces in the order in which they were written, and where some are lost.
//!
//! | found | taken as |
//! | --- | --- |
//! | a broken record at the end of the newer file | a torn tail (S2): it was never acknowledged |
//! | one broken record, of whose pieces at most one is not intact | these pieces |
//! | any other break in the sequence; an unreadable page at the end | a gap: pieces of any replica may be lost |
//! | a broken file header | records are checked by their frames; without the first record, a gap behind everything |

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::error::{At as _, Error};
use crate::format::codec::Reader;
use crate::format::journal::{
    ALIGN, FILE_BYTES, FILE_HEADER, FileHeader, JournaledFrames, NAMES, RECORD_HEADER, Record,
    record_crc, record_len_max,
};
use crate::fs::{Fs, UnreadablePages, is_unreadable};

/// Sequences begin at 1 with each start.
const SEQUENCES: Range<u64> = 1..1 << 48;

/// What stands at one place of the journal.
pub(super) enum JournalItem<'a> {
    Whole(JournaledFrames<'a>),
    /// Only its header is of use.
    Broken(JournaledFrames<'a>),
    Gap,
}

/// The files of the journal, in memory.
#[derive(Default)]
pub(super) struct Contents {
    /// Those with records, the older one first.
    files: Vec<LoadedFile>,
    /// Records are lost, and nothing says when they were written.
    has_undated_gap: bool,
}

struct LoadedFile {
    path: PathBuf,
    bytes: Vec<u8>,
    unreadable: UnreadablePages,
    header: Option<FileHeader>,
    /// Of its first record.
    sequence: u64,
}

/// The items of one file.
#[derive(Default)]
struct FileItems<'a> {
    items: Vec<JournalItem<'a>>,
    /// Where the last run of broken records begins.
    last_break: Option<usize>,
    /// The position after the last whole record.
    end: usize,
}

impl Contents {
    pub fn load(fs: &dyn Fs, dir: &Path) -> Result<Self, Error> {
        let mut contents = Self::default();
        for path in NAMES.map(|name| dir.join(name)) {
            // As for a page, one error proves no damage: a lost file fails every replica.
            let mut loaded = LoadedFile::load(fs, &path);
            if loaded.as_ref().is_err_and(is_unreadable) {
                loaded = LoadedFile::load(fs, &path);
            }
            match loaded {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) if is_unreadable(&error) => contents.has_undated_gap = true,
                loaded => contents.add(loaded.at("read", &path)?),
            }
        }
        contents.files.sort_by_key(|file| file.sequence);
        Ok(contents)
    }

    fn add(&mut self, mut file: LoadedFile) {
        if file.header.is_none() {
            match file.next_record(FILE_HEADER, SEQUENCES) {
                Some((pos, first)) => {
                    self.has_undated_gap |= pos > FILE_HEADER;
                    file.sequence = first.sequence;
                }
                None => self.has_undated_gap |= !file.may_be_unsynced(),
            }
        }
        if SEQUENCES.contains(&file.sequence) {
            self.files.push(file);
        }
    }

    /// Tells this journal from any other.
    pub fn checksum(&self) -> u32 {
        let files = self.files.iter();
        files.fold(0, |crc, file| crc32c::crc32c_append(crc, &file.bytes))
    }

    pub fn older_file(&self) -> Option<PathBuf> {
        self.files.first().map(|file| file.path.clone())
    }

    /// All items in order, and whether the journal is damaged.
    pub fn items(&self) -> (Vec<JournalItem<'_>>, bool) {
        let mut newer = self
            .files
            .last()
            .map(|file| file.items(None))
            .unwrap_or_default();
        let older = match self.files.as_slice() {
            [file, next] => {
                let mut older = file.items(Some(next.sequence));
                if file.is_torn_by_reuse(&older, newer.end) {
                    older
                        .items
                        .retain(|item| matches!(item, JournalItem::Whole(_)));
                    older.last_break = None;
                }
                older
            }
            _ => FileItems::default(),
        };
        let is_damaged = self.has_undated_gap || older.last_break.or(newer.last_break).is_some();
        let mut items = older.items;
        items.append(&mut newer.items);
        items.extend(self.has_undated_gap.then_some(JournalItem::Gap));
        (items, is_damaged)
    }
}

impl LoadedFile {
    fn load(fs: &dyn Fs, path: &Path) -> io::Result<Self> {
        let file = fs.open(path)?;
        let len = usize::try_from(file.len()?.min(FILE_BYTES.get())).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        let mut unreadable = UnreadablePages::default();
        let read = unreadable.read_around(file.as_ref(), &mut bytes, 0)?;
        bytes.truncate(read);
        let header = FileHeader::decode(&bytes);
        Ok(Self {
            path: path.to_path_buf(),
            bytes,
            unreadable,
            header,
            sequence: header.map_or(FileHeader::EMPTY, |header| header.sequence),
        })
    }

    /// Whether a power cut before the first fsync of a new file can leave this.
    fn may_be_unsynced(&self) -> bool {
        self.bytes.len() as u64 <= record_len_max()
            && self.bytes.iter().take(FILE_HEADER).all(|byte| *byte == 0)
            && !self.unreadable.touch(0..FILE_HEADER as u64)
    }

    /// A writer that does not empty files can leave parts of a new first record under the old header. It reuses a file only
    /// when the other one is full and the segments are synced, so nothing is lost.
    fn is_torn_by_reuse(&self, found: &FileItems<'_>, newer_end: usize) -> bool {
        self.header.is_some_and(|it| !it.is_emptied_before_reuse())
            && newer_end as u64 + record_len_max() > FILE_BYTES.get()
            && found
                .last_break
                .is_some_and(|pos| (pos as u64) < record_len_max())
    }

    /// The first whole record at or behind `from` with one of these sequences, and its position.
    fn next_record(&self, from: usize, sequences: Range<u64>) -> Option<(usize, Record<'_>)> {
        let is_whole = |record: &Record<'_>| match self.header {
            Some(header) => record_crc(header.nonce, record.sequence, record.body) == record.crc,
            None => JournaledFrames::all(record.body)
                .is_some_and(|pieces| pieces.iter().all(JournaledFrames::is_intact)),
        };
        (from..self.bytes.len()).step_by(ALIGN).find_map(|pos| {
            let record = Record::at(&self.bytes, pos)?;
            (sequences.contains(&record.sequence) && is_whole(&record)).then_some((pos, record))
        })
    }

    /// `next_file`: the first sequence of the newer file, if this is the older one.
    fn items(&self, next_file: Option<u64>) -> FileItems<'_> {
        let mut found = FileItems {
            end: FILE_HEADER,
            ..FileItems::default()
        };
        let mut sequence = self.sequence;
        while let Some((pos, record)) =
            self.next_record(found.end, sequence..sequence + FILE_BYTES.get())
        {
            if record.sequence > sequence {
                let body = self.bytes.get(found.end + RECORD_HEADER..pos);
                found.add_broken(body.filter(|_| record.sequence == sequence + 1));
            }
            match JournaledFrames::all(record.body) {
                Some(pieces) => found
                    .items
                    .extend(pieces.into_iter().map(JournalItem::Whole)),
                None => found.add_broken(None),
            }
            (found.end, sequence) = (record.end, record.sequence + 1);
        }
        let last = Record::at(&self.bytes, found.end).filter(|it| it.sequence == sequence);
        let last_end = last.as_ref().map_or(found.end + RECORD_HEADER, |it| it.end);
        match next_file {
            Some(next) if next > sequence => {
                found.add_broken(last.filter(|_| next == sequence + 1).map(|it| it.body));
            }
            None if self.unreadable.touch(found.end as u64..last_end as u64) => {
                found.add_broken(None)
            }
            _ => {}
        }
        found
    }
}

impl<'a> FileItems<'a> {
    /// Notes broken records. If there is only one, `body` is what stands in its place.
    fn add_broken(&mut self, body: Option<&'a [u8]>) {
        self.last_break = Some(self.end);
        match body.and_then(salvage) {
            Some(items) => self.items.extend(items),
            None => self.items.push(JournalItem::Gap),
        }
    }
}

/// The pieces of a broken record, if the damage lies within one of them. Wider damage could hide others.
fn salvage(body: &[u8]) -> Option<Vec<JournalItem<'_>>> {
    let pieces = JournaledFrames::all(body)?.into_iter();
    let (whole, broken): (Vec<_>, Vec<_>) = pieces.partition(JournaledFrames::is_intact);
    // A damaged length can make a piece reach over the next ones.
    let covers_others = |piece: &JournaledFrames<'_>| {
        let starts = (0..piece.bytes.len()).step_by(ALIGN);
        starts
            .filter_map(|at| JournaledFrames::read(&mut Reader::new(piece.bytes.get(at..)?)))
            .any(|other| other.is_intact())
    };
    if broken.len() > 1 || broken.iter().any(covers_others) {
        return None;
    }
    let whole = whole.into_iter().map(JournalItem::Whole);
    Some(
        whole
            .chain(broken.into_iter().map(JournalItem::Broken))
            .collect(),
    )
}
