//! The journal: one file that is synced in place of many segments.
//!
//! A sync takes about as long for a hundred bytes as for a hundred kilobytes. Where a pass of the flusher has a little to sync in
//! many segments, it writes all of that into the journal, and syncs only the journal. The segments are written and synced later, when
//! each of them has more. There are two files: while one is written, the segments of the other are synced, and then it is used again.
//!
//! | file | holds |
//! | --- | --- |
//! | `writer` | writing, on the flusher's thread |
//! | `contents` | reading: which pieces there are, and where some are lost |
//! | `replay` | writing them into their segments, and which logs may lack entries |
//!
//! A file whose segments are synced gets the header of an empty file, with an fsync of its own. Only then is it written over, so
//! a power cut cannot leave broken records under a header that vouches for them.
//!
//! Without a file handle or space, segments are synced for a while, and then the journal is tried again. So every step before the
//! fsync of a record can be repeated.
//!
//! After the failure of a log, the journal stays as it is, because nobody knows what the disk has of that log's segment (S4). It goes
//! on once that log has got back what it lacks, by being opened again, or is removed.
//!
//! Earlier releases do not know the journal. `VERSION` keeps them away as long as there is one, which is until a clean stop.

mod contents;
pub(crate) mod replay;
pub(crate) mod writer;

use std::path::Path;

use crate::disk::data_dir::{self, DataDir};
use crate::error::{At as _, Error};
use crate::fs::{Fs, remove_if_there};

/// Removes the journal. The `older` file goes first: without the newer one, its gaps would concern more replicas.
fn remove(fs: &dyn Fs, data_dir: &Path, older: Option<&Path>) -> Result<(), Error> {
    let dir = DataDir::journal(data_dir);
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
