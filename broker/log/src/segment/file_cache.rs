//! The open files of sealed segments. Their number is limited: the least recently used are closed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use qute_env::collections::HashMap;

use crate::error::{At as _, Error};
use crate::format::index::SparseIndex;
use crate::fs::{File, Fs};

/// An open sealed segment. The file stays open as long as a reader holds this.
pub(crate) struct OpenSegment {
    pub file: Arc<dyn File>,
    pub index: OnceLock<Arc<SparseIndex>>,
}

pub(crate) struct FileCache {
    open_max: usize,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    open: HashMap<u64, (Arc<OpenSegment>, u64)>,
    by_use: BTreeMap<u64, u64>,
    tick: u64,
}

impl FileCache {
    pub(crate) fn new(open_max: usize) -> Self {
        Self {
            open_max: open_max.max(1),
            inner: Mutex::new(Inner::default()),
        }
    }

    /// Opens a file for reading. If the process has no handle left, the cached files are closed.
    pub(crate) fn open(&self, fs: &dyn Fs, path: &Path) -> Result<Arc<dyn File>, Error> {
        match fs.open(path).at("open", path) {
            Err(error) if error.can_wait() => {
                self.close_all();
                fs.open(path).at("open", path)
            }
            opened => opened,
        }
    }

    /// Closes all files that nobody reads at the moment.
    pub(crate) fn close_all(&self) {
        let unused = std::mem::take(&mut *self.inner.lock());
        // Outside the lock.
        drop(unused);
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<OpenSegment>> {
        let mut inner = self.inner.lock();
        inner.tick += 1;
        let tick = inner.tick;
        let (open, used) = inner.open.get_mut(&id)?;
        let open = Arc::clone(open);
        let before = std::mem::replace(used, tick);
        inner.by_use.remove(&before);
        inner.by_use.insert(tick, id);
        Some(open)
    }

    /// Adds an opened segment, and returns the one to use: another thread may have been faster.
    pub(crate) fn put(&self, id: u64, opened: Arc<OpenSegment>) -> Arc<OpenSegment> {
        if let Some(open) = self.get(id) {
            return open;
        }
        let mut closed = Vec::new();
        let mut inner = self.inner.lock();
        inner.tick += 1;
        let tick = inner.tick;
        inner.open.insert(id, (Arc::clone(&opened), tick));
        inner.by_use.insert(tick, id);
        while inner.open.len() > self.open_max {
            let Some((_, oldest)) = inner.by_use.pop_first() else {
                break;
            };
            closed.extend(inner.open.remove(&oldest));
        }
        drop(inner);
        // Files are closed outside the lock.
        drop(closed);
        opened
    }

    pub(crate) fn forget(&self, id: u64) {
        let mut inner = self.inner.lock();
        let gone = inner.open.remove(&id);
        if let Some((_, used)) = &gone {
            inner.by_use.remove(used);
        }
        drop(inner);
        drop(gone);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.inner.lock().open.len()
    }
}
