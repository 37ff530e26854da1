//! The scrubber: reads every closed segment now and then, so that damage is found while other replicas are whole (S7).
//!
//! One round takes the configured interval, at an even pace of 8 MiB/s at most. The scrubber rests while the flusher has
//! to wait for the disk, and leaves nothing of what it reads in the page cache. It holds no log, so that logs can be closed.

use std::io::{self, IoSlice};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::error::{At as _, Error};
use super::log_core::LogCore;
use super::recovery::scan;
use super::segment::Segment;
use super::shared::Shared;
use super::watchdog::Stop;
use crate::fs::File;

const BYTES_PER_SECOND_MAX: u64 = 8 << 20;
/// A pass of the flusher that takes longer has to wait for the disk.
const BUSY_PASS: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_millis(100);

/// A segment that nobody writes to any more, and its log.
struct Closed {
    log: Weak<LogCore>,
    // Held only while it is read: the file of a purged segment is used again.
    segment: Weak<Segment>,
    bytes: u64,
}

/// Runs until it is stopped. One round takes `interval`.
pub(super) fn run(shared: &Arc<Shared>, interval: Duration, stop: &Arc<Stop>) {
    while !stop.is_stopped() {
        let began = Instant::now();
        let closed: Vec<Closed> = shared
            .open_logs()
            .iter()
            .flat_map(closed_segments)
            .collect();
        let sizes = closed.iter().map(|it| it.bytes);
        let pace = sizes.sum::<u64>() / interval.as_secs().max(1);
        let pacer = Arc::new(Pacer {
            shared: Arc::clone(shared),
            stop: Arc::clone(stop),
            bytes_per_second: pace.clamp(1 << 20, BYTES_PER_SECOND_MAX),
        });
        for Closed { log, segment, .. } in closed {
            let Some(segment) = segment.upgrade() else {
                continue;
            };
            let checked = check(&pacer, &segment).or_else(|error| match error.is_damage() {
                true => Ok(Some(error.to_string())),
                false => Err(error),
            });
            match checked {
                _ if stop.is_stopped() => return,
                Ok(None) => {}
                Ok(Some(damage)) => {
                    if let Some(log) = log.upgrade() {
                        log.found_damage(&segment, damage);
                    }
                }
                // It was purged, or there is no file handle for it.
                Err(error) => tracing::debug!(%error, "a segment was not checked"),
            }
        }
        metrics::counter!("qute_storage_scrubs_total").increment(1);
        stop.wait(interval.saturating_sub(began.elapsed()).max(PAUSE));
    }
}

/// All segments but the one in use.
fn closed_segments(log: &Arc<LogCore>) -> Vec<Closed> {
    let mut segments = log.state.lock().segments.clone();
    segments.pop_back();
    let closed = segments.into_iter().map(|segment| Closed {
        log: Arc::downgrade(log),
        bytes: u64::from(segment.end().pos),
        segment: Arc::downgrade(&segment),
    });
    closed.collect()
}

/// Reads a segment, and says what is wrong with it.
fn check(pacer: &Arc<Pacer>, segment: &Segment) -> Result<Option<String>, Error> {
    let fs = &pacer.shared.fs;
    let file = fs.open(&segment.path).at("open", &segment.path)?;
    // What is read shall come from the disk. Without that, it may come from memory.
    let _ = file.drop_cache();
    let end = segment.end();
    let paced = PacedFile {
        file: Arc::clone(&file),
        pacer: Arc::clone(pacer),
    };
    let (header, crc) = (&segment.header, segment.header_crc);
    let scanned = scan::scan(&paced, header, crc, Some(end.index), &|_, _| false);
    let _ = file.drop_cache();
    let scanned = scanned.at("read", &segment.path)?;
    let is_whole = scanned.end.index >= end.index;
    Ok((!is_whole).then(|| {
        format!(
            "{} at position {}: the scrubber found no whole frame",
            segment.path.display(),
            scanned.end.pos
        )
    }))
}

/// Spreads reads over time.
struct Pacer {
    shared: Arc<Shared>,
    stop: Arc<Stop>,
    bytes_per_second: u64,
}

impl Pacer {
    fn pause_after(&self, bytes: usize) -> io::Result<()> {
        let micros = (bytes as u64).saturating_mul(1_000_000) / self.bytes_per_second;
        self.stop.wait(Duration::from_micros(micros));
        while !self.stop.is_stopped() && self.shared.progress.age() > BUSY_PASS {
            self.stop.wait(PAUSE);
        }
        match self.stop.is_stopped() {
            true => Err(io::ErrorKind::Interrupted.into()),
            false => Ok(()),
        }
    }
}

struct PacedFile {
    file: Arc<dyn File>,
    pacer: Arc<Pacer>,
}

impl File for PacedFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        let read = self.file.read_at(buf, at)?;
        self.pacer.pause_after(read)?;
        Ok(read)
    }

    fn write_all_at(&self, bufs: &mut [IoSlice<'_>], at: u64) -> io::Result<()> {
        self.file.write_all_at(bufs, at)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}
