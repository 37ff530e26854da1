//! The most that a disk takes of synced appends, without any server.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rustix::fs::{Advice, fadvise};

const FILES: usize = 6;
const WRITE_BYTES: usize = 256 << 10;
const WRITES_PER_SYNC: usize = 2;
/// A quick disk would be full before a long run ends.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// MB/s of six growing files in `dir`, each with a thread that syncs it every 512 KiB. Synced pages are given back, so that the page
/// cache is not what is measured. It ends early after 6 GiB.
///
/// # Errors
/// When the disk refuses.
pub fn measure(dir: &Path, duration: Duration) -> Result<f64> {
    let files: Vec<File> = (0..FILES)
        .map(|_| tempfile::tempfile_in(dir))
        .collect::<std::io::Result<_>>()?;
    let start = Instant::now();
    let bytes = std::thread::scope(|scope| {
        let threads: Vec<_> = files
            .iter()
            .map(|file| scope.spawn(move || append_until(file, start + duration)))
            .collect();
        let bytes = threads.into_iter().map(|thread| {
            thread
                .join()
                .map_err(|_| anyhow!("a writer has panicked"))?
        });
        bytes.sum::<Result<u64>>()
    })?;
    #[allow(clippy::cast_precision_loss)]
    Ok(bytes as f64 / 1e6 / start.elapsed().as_secs_f64())
}

fn append_until(file: &File, end: Instant) -> Result<u64> {
    let block = qute_load::schedule::filler(WRITE_BYTES);
    let mut written = 0;
    while Instant::now() < end && written < FILE_BYTES_MAX {
        for _ in 0..WRITES_PER_SYNC {
            file.write_all_at(&block, written)?;
            written += WRITE_BYTES as u64;
        }
        file.sync_data()?;
        fadvise(file, 0, None, Advice::DontNeed)?;
    }
    Ok(written)
}
