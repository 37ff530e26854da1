//! The scrubber: reads every closed segment now and then, so that damage is found while other replicas are whole (S7).
//!
//! One round takes the configured interval, at an even pace of 8 MiB/s at most. The scrubber rests while the flusher has
//! to wait for the disk, and leaves nothing of what it reads in the page cache. It holds no log, so that logs can be closed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use qute_env::time::monotonic;

use crate::error::{At as _, Error};
use crate::format::index::SegmentEnd;
use crate::fs::{File, Fs};
use crate::log::core::LogCore;
use crate::log::open_logs::OpenLogs;
use crate::segment::file::Segment;
use crate::segment::scan;
use crate::worker::{Next, Worker};
use crate::write::progress::Progress;

/// Bytes that one step reads.
const STEP_BYTES: u32 = 1 << 20;
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const BYTES_PER_SECOND_MAX: u64 = 8 << 20;
/// A pass of the flusher that takes longer has to wait for the disk.
const BUSY_PASS: Duration = Duration::from_millis(20);
/// The logs are opened after the start, and their replicas have to catch up.
const FIRST_ROUND_AFTER: Duration = Duration::from_hours(1);
const PAUSE: Duration = Duration::from_millis(100);

/// A segment that nobody writes to any more, and its log.
struct Closed {
    log: Weak<LogCore>,
    // Held only while it is read: the file of a purged segment is used again.
    segment: Weak<Segment>,
    bytes: u64,
}

/// A segment that is being read.
struct Reading {
    log: Weak<LogCore>,
    segment: Arc<Segment>,
    file: Arc<dyn File>,
    verified: SegmentEnd,
    end: SegmentEnd,
}

pub(crate) struct Scrubber {
    fs: Arc<dyn Fs>,
    logs: Arc<OpenLogs>,
    progress: Arc<Progress>,
    is_stopped: Arc<AtomicBool>,
    /// The time of one round.
    interval: Duration,
    first_round: Instant,
    round_began: Option<Instant>,
    bytes_per_second: u64,
    waiting: VecDeque<Closed>,
    reading: Option<Reading>,
}

impl Worker for Scrubber {
    fn step(&mut self) -> Next {
        if self.is_stopped.load(Ordering::Acquire) {
            return Next::Done;
        }
        if monotonic() < self.first_round {
            return Next::Idle(Some(self.first_round));
        }
        let began = self.round_began.unwrap_or_else(|| self.begin_round());
        let pause = match self.reading.take().or_else(|| self.open_next()) {
            Some(reading) if self.progress.age() > BUSY_PASS => {
                self.reading = Some(reading);
                PAUSE
            }
            Some(reading) => self.read(reading),
            None => {
                qute_metrics::broker::STORAGE_SCRUBS.increment(1);
                self.round_began = None;
                self.interval.saturating_sub(monotonic() - began).max(PAUSE)
            }
        };
        Next::Idle(monotonic().checked_add(pause))
    }
}

impl Scrubber {
    pub(crate) fn new(
        fs: Arc<dyn Fs>,
        logs: Arc<OpenLogs>,
        progress: Arc<Progress>,
        interval: Duration,
        is_stopped: Arc<AtomicBool>,
    ) -> Self {
        Self {
            fs,
            logs,
            progress,
            is_stopped,
            interval,
            first_round: monotonic() + interval.min(FIRST_ROUND_AFTER),
            round_began: None,
            bytes_per_second: BYTES_PER_SECOND_MIN,
            waiting: VecDeque::new(),
            reading: None,
        }
    }

    fn begin_round(&mut self) -> Instant {
        let logs = self.logs.all();
        self.waiting = logs.iter().flat_map(closed_segments).collect();
        let bytes: u64 = self.waiting.iter().map(|it| it.bytes).sum();
        let pace = bytes / self.interval.as_secs().max(1);
        self.bytes_per_second = pace.clamp(BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX);
        *self.round_began.insert(monotonic())
    }

    fn open_next(&mut self) -> Option<Reading> {
        loop {
            let Closed { log, segment, .. } = self.waiting.pop_front()?;
            let Some(segment) = segment.upgrade() else {
                continue;
            };
            match self.fs.open(&segment.path).at("open", &segment.path) {
                Ok(file) => {
                    // What is read shall come from the disk. Without that, it may come from memory.
                    let _ = file.drop_cache();
                    return Some(Reading {
                        log,
                        file,
                        verified: SegmentEnd::empty(&segment.header, segment.header_crc),
                        end: segment.end(),
                        segment,
                    });
                }
                Err(error) => report_error(&log, &segment, &error),
            }
        }
    }

    /// Reads the next part of a segment. Returns the pause that keeps the pace.
    fn read(&mut self, mut reading: Reading) -> Duration {
        let Reading {
            log,
            segment,
            file,
            verified,
            end,
        } = &mut reading;
        let from = verified.pos;
        let until = end.pos.min(from + STEP_BYTES);
        let is_whole = scan::verify(file.as_ref(), segment.header.nonce, verified, until);
        let micros = u64::from(verified.pos - from) * 1_000_000 / self.bytes_per_second;
        let pause = Duration::from_micros(micros);
        match is_whole.at("read", &segment.path) {
            // A truncation has made it active again: what was read may have been written over.
            _ if segment.end() != *end => {}
            Ok(true) if verified.pos < end.pos => {
                self.reading = Some(reading);
                return pause;
            }
            Ok(true) => {}
            Ok(false) => {
                let (path, pos) = (segment.path.display(), verified.pos);
                let damage = format!("{path} at position {pos}: the scrubber found no whole frame");
                report_damage(log, segment, damage);
            }
            Err(error) => report_error(log, segment, &error),
        }
        let _ = file.drop_cache();
        pause
    }
}

fn report_error(log: &Weak<LogCore>, segment: &Segment, error: &Error) {
    match error.is_damage() {
        true => report_damage(log, segment, error.to_string()),
        // It was purged, or there is no file handle for it.
        false => tracing::debug!(%error, "a segment was not checked"),
    }
}

fn report_damage(log: &Weak<LogCore>, segment: &Segment, damage: String) {
    if let Some(log) = log.upgrade() {
        qute_env::reached("log.scrubber_found_damage");
        log.found_damage(segment, damage);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::SimFs;

    #[test]
    fn start_without_open_logs_does_not_count_as_a_round() {
        let (fs, progress) = (
            Arc::new(SimFs::new(1)),
            Arc::new(Progress::new("/data".into())),
        );
        let week = Duration::from_hours(7 * 24);
        let mut scrubber = Scrubber::new(fs, Arc::default(), progress, week, Arc::default());
        let next = scrubber.step();
        assert!(
            matches!(next, Next::Idle(Some(at)) if at <= monotonic() + Duration::from_hours(1))
        );
    }
}
