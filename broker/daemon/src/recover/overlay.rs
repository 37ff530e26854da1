//! A file system that reads the real one, and keeps all changes in memory.
//!
//! A dry run executes the real command on it. So it finds what the command would, and it writes not even the journal into the
//! segments, as opening a data directory otherwise does.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use qute_log::fs::{DirEntry, File, Fs, LockGuard, RealFs, Space, read_exact_at};

const PAGE_BYTES: usize = 4096;
const PAGE: u64 = PAGE_BYTES as u64;

#[derive(Default)]
pub(super) struct OverlayFs {
    /// The names that were opened or changed. The real file system answers for all others.
    names: Mutex<BTreeMap<PathBuf, Node>>,
}

#[derive(Clone)]
enum Node {
    File(Arc<OverlayFile>),
    Dir,
    Removed,
}

#[derive(Default)]
struct OverlayFile(Mutex<Content>);

/// A byte comes from its page in `pages`, else from the real file, and is zero beyond `real_len`.
#[derive(Default)]
struct Content {
    /// It is opened for each read, because a directory can have more files than a process may keep open.
    real: PathBuf,
    /// How much of the real file no truncation has cut off.
    real_len: u64,
    len: u64,
    /// The pages that were written, by their first position.
    pages: BTreeMap<u64, Vec<u8>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The smaller one of a length in a file and a length in memory.
fn at_most(len: u64, max: usize) -> usize {
    usize::try_from(len).map_or(max, |len| len.min(max))
}

impl Content {
    /// Fills `buf` as if no page had been written.
    fn read_real(&self, buf: &mut [u8], at: u64) -> io::Result<()> {
        let (real, zeros) = buf.split_at_mut(at_most(self.real_len.saturating_sub(at), buf.len()));
        zeros.fill(0);
        if !real.is_empty() {
            read_exact_at(RealFs.open(&self.real)?.as_ref(), real, at)?;
        }
        Ok(())
    }

    fn write(&mut self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let (first, skipped) = (at - at % PAGE, at_most(at % PAGE, PAGE_BYTES));
            let (part, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - skipped));
            let mut page = match self.pages.get(&first) {
                Some(page) => page.clone(),
                None => {
                    let mut page = vec![0; PAGE_BYTES];
                    self.read_real(&mut page, first)?;
                    page
                }
            };
            page[skipped..skipped + part.len()].copy_from_slice(part);
            self.pages.insert(first, page);
            (bytes, at) = (rest, at + part.len() as u64);
            self.len = self.len.max(at);
        }
        Ok(())
    }
}

impl File for OverlayFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        let content = locked(&self.0);
        let len = at_most(content.len.saturating_sub(at), buf.len());
        let buf = &mut buf[..len];
        content.read_real(buf, at)?;
        for (first, page) in content.pages.range(at - at % PAGE..at + len as u64) {
            let from = &page[at_most(at.saturating_sub(*first), PAGE_BYTES)..];
            let to = &mut buf[at_most(first.saturating_sub(at), len)..];
            let shared = from.len().min(to.len());
            to[..shared].copy_from_slice(&from[..shared]);
        }
        Ok(len)
    }

    fn write_all_at(&self, bufs: &mut [IoSlice<'_>], mut at: u64) -> io::Result<()> {
        let mut content = locked(&self.0);
        for buf in bufs {
            content.write(buf, at)?;
            at += buf.len() as u64;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut content = locked(&self.0);
        (content.len, content.real_len) = (len, content.real_len.min(len));
        content.pages.retain(|first, _| *first < len);
        if let Some(page) = content.pages.get_mut(&(len - len % PAGE)) {
            page[at_most(len % PAGE, PAGE_BYTES)..].fill(0);
        }
        Ok(())
    }

    /// The default would fill the memory with random bytes.
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.set_len(len.max(self.len()?))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(locked(&self.0).len)
    }
}

impl OverlayFs {
    fn file(&self, path: &Path) -> io::Result<Arc<OverlayFile>> {
        match locked(&self.names).entry(path.to_owned()) {
            Entry::Occupied(known) => match known.get() {
                Node::File(file) => Ok(Arc::clone(file)),
                Node::Dir => Err(ErrorKind::IsADirectory.into()),
                Node::Removed => Err(ErrorKind::NotFound.into()),
            },
            Entry::Vacant(unknown) => {
                let len = RealFs.open(path)?.len()?;
                let file = Arc::new(OverlayFile(Mutex::new(Content {
                    real: path.to_owned(),
                    real_len: len,
                    len,
                    pages: BTreeMap::new(),
                })));
                unknown.insert(Node::File(Arc::clone(&file)));
                Ok(file)
            }
        }
    }

    fn set(&self, path: &Path, node: Node) {
        locked(&self.names).insert(path.to_owned(), node);
    }

    fn create(&self, path: &Path, node: Node) -> io::Result<()> {
        if self.exists(path)? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.set(path, node);
        Ok(())
    }
}

/// Stands for the lock of a directory without a lock file, which no broker can be using.
struct Unlocked;

impl LockGuard for Unlocked {}

impl Fs for OverlayFs {
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = Arc::new(OverlayFile::default());
        self.create(path, Node::File(Arc::clone(&file)))?;
        Ok(file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.file(path)?)
    }

    /// The store renames only files.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.file(from)?;
        self.set(from, Node::Removed);
        self.set(to, Node::File(file));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if !self.exists(path)? {
            return Err(ErrorKind::NotFound.into());
        }
        self.set(path, Node::Removed);
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        if !self.read_dir(path)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.set(path, Node::Removed);
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.create(path, Node::Dir)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let names = locked(&self.names);
        let mut entries = match names.get(path) {
            None => RealFs.read_dir(path)?,
            Some(Node::Dir) => Vec::new(),
            Some(Node::File(_)) => return Err(ErrorKind::NotADirectory.into()),
            Some(Node::Removed) => return Err(ErrorKind::NotFound.into()),
        };
        entries.retain(|entry| !names.contains_key(&path.join(&entry.name)));
        let below = names
            .range(path.to_owned()..)
            .take_while(|(name, _)| name.starts_with(path));
        for (name, node) in below {
            if name.parent() == Some(path) && !matches!(node, Node::Removed) {
                entries.push(DirEntry {
                    name: name
                        .file_name()
                        .unwrap_or_default()
                        .to_string_lossy()
                        .into_owned(),
                    is_dir: matches!(node, Node::Dir),
                });
            }
        }
        entries.sort();
        Ok(entries)
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match locked(&self.names).get(path) {
            Some(node) => Ok(!matches!(node, Node::Removed)),
            None => RealFs.exists(path),
        }
    }

    /// The lock is real, so that the directory of a running broker is refused.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        match RealFs.exists(path)? {
            true => RealFs.lock(path),
            false => Ok(Box::new(Unlocked)),
        }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        RealFs.space(path)
    }
}
