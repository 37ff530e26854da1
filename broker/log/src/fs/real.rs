//! The operating system's files.

use std::fs;
use std::io::{self, IoSlice};
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::sync::Arc;

use rustix::buffer::spare_capacity;
use rustix::fs::{FlockOperation, flock, statvfs};
use rustix::io::{pread, pwritev};

use super::interface::{DirEntry, File, Fs, LockGuard, Space, append_noise};
use super::platform;

/// The Finder of macOS puts this file into each folder that it shows, also into one that a container has mounted.
const FINDER_FILE: &str = ".DS_Store";

/// The real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealFs;

struct RealFile(fs::File);

struct RealLock(fs::File);

impl Drop for RealLock {
    /// Closing is not enough while a child process of an embedding program has a copy of the file, until its `exec`.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl LockGuard for RealLock {}

impl File for RealFile {
    fn read_at(&self, mut buf: &mut [u8], mut at: u64) -> io::Result<usize> {
        let mut total = 0;
        while !buf.is_empty() {
            match self.0.read_at(buf, at) {
                Ok(0) => break,
                Ok(read) => {
                    total += read;
                    at += read as u64;
                    buf = buf.split_at_mut(read).1;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }

    fn read_to_vec(&self, len: usize, at: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let next = at + bytes.len() as u64;
            match pread(&self.0, spare_capacity(&mut bytes), next) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_all_at(&self, mut bufs: &mut [IoSlice<'_>], mut at: u64) -> io::Result<()> {
        IoSlice::advance_slices(&mut bufs, 0);
        while !bufs.is_empty() {
            match pwritev(&self.0, bufs, at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    qute_metrics::broker::STORAGE_FILE_WRITTEN_BYTES.increment(written as u64);
                    at += written as u64;
                    IoSlice::advance_slices(&mut bufs, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::sync_data(&self.0)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if platform::allocate(&self.0, len)? {
            return Ok(());
        }
        append_noise(self, len)
    }

    fn drop_cache(&self) -> io::Result<()> {
        platform::forget_pages(&self.0, 0, None)
    }

    fn release_pages(&self, range: Range<u64>) -> io::Result<()> {
        match NonZero::new(range.end.saturating_sub(range.start)) {
            Some(len) => platform::forget_pages(&self.0, range.start, Some(len)),
            None => Ok(()),
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

impl Fs for RealFs {
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        // If it stays, the next call fails.
        let _ = fs::remove_file(path.join(FINDER_FILE));
        fs::remove_dir(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        // Other users of the host must not read records.
        fs::DirBuilder::new().mode(0o700).create(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = fs::read_dir(path)?
            .map(|entry| {
                let entry = entry?;
                Ok(DirEntry {
                    name: entry.file_name().to_string_lossy().into_owned(),
                    is_dir: entry.file_type()?.is_dir(),
                })
            })
            .collect::<io::Result<Vec<_>>>()?;
        entries.retain(|entry| entry.name != FINDER_FILE);
        entries.sort();
        Ok(entries)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        platform::sync_all(&fs::File::open(path)?)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock(file)))
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let stat = statvfs(path)?;
        Ok(Space {
            available_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_to_vec_stops_at_its_length_or_the_end_of_the_file() {
        let file = RealFile(tempfile::tempfile().unwrap());
        file.0.write_all_at(b"abcdef", 0).unwrap();
        for (len, at, expected) in [(3, 1, "bcd"), (9, 4, "ef"), (0, 1, ""), (2, 7, "")] {
            assert_eq!(file.read_to_vec(len, at).unwrap(), expected.as_bytes());
        }
    }

    #[test]
    fn allocate_extends_a_file_to_the_length_and_never_cuts_it() {
        let file = RealFile(tempfile::tempfile().unwrap());
        file.0.write_all_at(b"abc", 0).unwrap();
        for (len, expected) in [(8192, 8192), (12288, 12288), (4096, 12288)] {
            file.allocate(len).unwrap();
            assert_eq!(file.len().unwrap(), expected);
        }
        assert_eq!(file.read_to_vec(3, 0).unwrap(), b"abc");
    }

    #[test]
    fn directory_that_the_finder_has_shown_is_still_empty() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(".DS_Store"), [1; 6148]).unwrap();
        assert_eq!(RealFs.read_dir(dir.path()).unwrap(), []);
        RealFs.remove_dir(dir.path()).unwrap();
        assert!(!dir.path().exists());
    }

    #[test]
    fn lock_ends_although_its_file_has_a_copy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        flock(&file, FlockOperation::LockExclusive).unwrap();
        let lock = RealLock(file.as_file().try_clone().unwrap());
        assert!(RealFs.lock(file.path()).is_err());
        drop(lock);
        assert!(RealFs.lock(file.path()).is_ok());
    }
}
