//! The flusher's side of the meta log. Everybody else reads its state only.

use std::sync::Arc;

use parking_lot::Mutex;

use super::progress::Progress;
use crate::disk::Disk;
use crate::disk::meta::MetaFile;
use crate::error::Error;
use crate::format::meta_record::{MetaRecord, MetaState};

pub(crate) struct MetaWriter {
    pub file: MetaFile,
    /// The sum of the records in the file.
    pub state: Arc<Mutex<MetaState>>,
    pub disk: Arc<Disk>,
    pub progress: Arc<Progress>,
}

impl MetaWriter {
    /// Writes and syncs records. If that is impossible, the broker cannot go on.
    ///
    /// # Errors
    /// As [`MetaFile::commit`].
    pub(super) fn commit(&mut self, records: &[MetaRecord]) -> Result<(), Error> {
        let commit = || self.file.commit(&self.state, records);
        self.disk.ballast.spend_on(commit).inspect_err(|error| {
            if !error.can_wait() {
                self.progress
                    .stop_for(format!("the meta log cannot be written: {error}"));
            }
        })
    }

    /// Writes records that may be lost.
    pub(super) fn note(&mut self, records: &[MetaRecord]) {
        self.file.note(&self.state, records);
    }
}
