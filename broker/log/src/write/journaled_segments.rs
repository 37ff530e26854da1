//! The segments that have to be synced before a file of the journal is used again (S6).

use std::collections::BTreeMap;
use std::sync::Weak;

use parking_lot::Mutex;

use crate::fs::{File, Fs};
use crate::log::core::LogCore;
use crate::log::failures::Failures;
use crate::segment::file::Segment;
use crate::types::ReplicaKey;

/// Segments with entries that were synced only with the journal, by their ids.
pub(crate) type JournaledSegments = BTreeMap<u64, (ReplicaKey, Weak<LogCore>, Weak<Segment>)>;

/// Syncs segments whose last entries were synced only with the journal. Returns whether it has finished.
pub(crate) fn sync_segments(
    fs: &dyn Fs,
    failures: &Failures,
    segments: &Mutex<JournaledSegments>,
    on_progress: impl Fn(),
) -> bool {
    loop {
        let next = segments
            .lock()
            .first_key_value()
            .map(|(id, segment)| (*id, segment.clone()));
        let Some((id, (key, log, segment))) = next else {
            return true;
        };
        if let Some(segment) = segment.upgrade() {
            let _syncing = failures.background_sync.lock();
            // A file of its own: an error of its sync must not be taken from the flusher's (S4).
            let synced = match fs.open(&segment.path) {
                Ok(file) => sync_and_release(&segment, file.as_ref()),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                Err(_) => return false,
            };
            if let Err(error) = synced {
                failures.record(key);
                if let Some(log) = log.upgrade() {
                    log.fail(format!("sync of the active segment: {error}"));
                }
            }
        }
        segments.lock().remove(&id);
        on_progress();
    }
}

fn sync_and_release(segment: &Segment, file: &dyn File) -> std::io::Result<()> {
    let written_end = segment.written_end();
    file.sync_data()?;
    segment.pages.synced(file, written_end);
    Ok(())
}
