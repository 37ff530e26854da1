//! Preallocation: zeros written behind the end of the active segment, before frames need the blocks.
//!
//! A sync of blocks that exist costs a third of a sync that must also allocate them and grow the
//! file (`docs/adr/0004-sync-strategy.md`). A background thread writes the zeros in pieces. The
//! flusher waits only for a piece that it runs into, and otherwise overtakes.

#![expect(
    clippy::disallowed_types,
    reason = "a piece is written within one step, so a simulation never waits for it"
)]

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use qute_env::Threshold;
use qute_env::time::monotonic;

/// Zeros that are written and synced at once.
pub(crate) const PIECE_BYTES: usize = 256 << 10;
const PAGE: u64 = 4096;
const STEP_BYTES_MIN: Threshold<u64> =
    Threshold::new("log.preallocation_bytes", 64 << 10, &[4 << 10, 16 << 10]);
const STEP_BYTES_MAX: u64 = 4 << 20;
/// The step doubles if the one before has lasted for less than this, and is halved otherwise.
const STEP_INTERVAL: Duration = Duration::from_secs(10);
/// Zeros are written only while flush batches are smaller than this on average. Larger ones are
/// limited by bandwidth, and zeros would take half of it.
const FLUSH_BATCH_BYTES_MAX: u64 = 64 << 10;
/// After a flush batch that was one of many in its pass, so many have to be synced without others before zeros are written.
const QUIET_FLUSHES: Threshold<u32> = Threshold::new("log.quiet_flushes", 64, &[1]);
/// How long nothing is preallocated after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The preallocated blocks of one log.
pub(crate) struct Preallocation {
    inner: Mutex<Inner>,
    piece_done: Condvar,
}

struct Inner {
    segment: u64,
    path: PathBuf,
    /// Where the flusher writes next.
    write_pos: u64,
    /// Blocks exist up to here.
    end: u64,
    /// The piece that is being written.
    piece: Option<Range<u64>>,
    /// The background thread knows that there is something to do.
    is_queued: bool,
    is_closed: bool,
    /// Flush batches that have to be synced alone before zeros are written again.
    quiet_flushes_left: u32,
    not_before: Option<Instant>,
    /// The average size of the last flush batches.
    flush_batch_bytes: u64,
    /// How much is preallocated at once. It follows the rate of writing, because an opening after a crash reads all these blocks.
    step_bytes: u64,
    stepped_at: Option<Instant>,
}

impl Preallocation {
    pub(crate) fn new(segment: u64, path: PathBuf, write_pos: u64, end: u64) -> Self {
        Self {
            inner: Mutex::new(Inner {
                segment,
                path,
                write_pos,
                end,
                piece: None,
                is_queued: false,
                is_closed: false,
                quiet_flushes_left: 0,
                not_before: None,
                flush_batch_bytes: 0,
                step_bytes: STEP_BYTES_MIN.get(),
                stepped_at: None,
            }),
            piece_done: Condvar::new(),
        }
    }

    /// The flusher goes on in another file, or elsewhere in this one, where blocks exist up to `end`.
    pub(crate) fn moved(&self, segment: u64, path: PathBuf, write_pos: u64, end: u64) {
        let mut inner = self.inner.lock();
        while inner.piece.is_some() {
            self.piece_done.wait(&mut inner);
        }
        inner.segment = segment;
        inner.path = path;
        inner.write_pos = write_pos;
        inner.end = end.max(write_pos);
    }

    /// The log closes. A job that is queued or running begins no further piece.
    pub(crate) fn close(&self) {
        self.inner.lock().is_closed = true;
    }

    /// The log has written in a pass with many others. The disk is busy, and the journal is for such passes.
    pub(crate) fn note_busy_pass(&self) {
        self.inner.lock().quiet_flushes_left = QUIET_FLUSHES.get();
    }

    /// Whether a flush batch that is alone in its pass would have no zeros, because of a recent busy pass. It counts as a quiet one.
    pub(crate) fn is_suspended(&self) -> bool {
        let mut inner = self.inner.lock();
        let is_suspended = inner.quiet_flushes_left > 0;
        inner.quiet_flushes_left = inner.quiet_flushes_left.saturating_sub(1);
        is_suspended
    }

    /// The flusher is about to write up to `end`. Returns how many of those bytes need new blocks,
    /// and whether the background thread should preallocate more.
    pub(crate) fn claim(&self, end: u64) -> (u64, bool) {
        let mut inner = self.inner.lock();
        while inner.piece.as_ref().is_some_and(|piece| piece.start < end) {
            self.piece_done.wait(&mut inner);
        }
        let bytes = end.saturating_sub(inner.write_pos);
        inner.flush_batch_bytes = (inner.flush_batch_bytes * 7 + bytes) / 8;
        let fresh = end.saturating_sub(inner.end.max(inner.write_pos));
        inner.write_pos = end;
        inner.end = inner.end.max(end);
        let left = inner.end - end;
        let wants_more = left < inner.step_bytes / 2
            && !inner.is_queued
            && inner.quiet_flushes_left == 0
            && inner.flush_batch_bytes < FLUSH_BATCH_BYTES_MAX
            && inner.not_before.is_none_or(|at| at <= monotonic());
        if wants_more {
            inner.is_queued = true;
            inner.adapt_step(monotonic());
        }
        inner.quiet_flushes_left = inner.quiet_flushes_left.saturating_sub(1);
        (fresh, wants_more)
    }

    /// The next piece: its segment, file and range. `None` when there are enough blocks.
    pub(crate) fn next_piece(&self, segment_bytes: u64) -> Option<(u64, PathBuf, Range<u64>)> {
        let mut inner = self.inner.lock();
        let limit = segment_bytes.next_multiple_of(PAGE);
        let target = (inner.write_pos + inner.step_bytes).min(limit);
        let start = inner.end.max(inner.write_pos).next_multiple_of(PAGE);
        if inner.is_closed || start >= target {
            inner.is_queued = false;
            return None;
        }
        let piece = start..(start + PIECE_BYTES as u64).min(target.next_multiple_of(PAGE));
        inner.piece = Some(piece.clone());
        Some((inner.segment, inner.path.clone(), piece))
    }

    /// The piece is written, or has failed.
    pub(crate) fn piece_done(&self, is_written: bool) {
        let mut inner = self.inner.lock();
        if let Some(piece) = inner.piece.take()
            && is_written
        {
            inner.end = inner.end.max(piece.end);
        }
        inner.not_before = None;
        if !is_written {
            inner.is_queued = false;
            inner.not_before = Some(monotonic() + RETRY_AFTER);
        }
        self.piece_done.notify_all();
    }

    /// Preallocated bytes that no frame uses yet.
    pub(crate) fn bytes(&self) -> u64 {
        let inner = self.inner.lock();
        inner.end.saturating_sub(inner.write_pos)
    }

    /// Whether a whole block lies behind the last frame, or is being written there.
    pub(crate) fn has_unused_blocks(&self) -> bool {
        let inner = self.inner.lock();
        inner.piece.is_some() || inner.end >= inner.write_pos + PAGE
    }
}

impl Inner {
    fn adapt_step(&mut self, now: Instant) {
        let before = self.stepped_at.replace(now);
        let wanted = match before.is_some_and(|before| now - before < STEP_INTERVAL) {
            true => self.step_bytes * 2,
            false => self.step_bytes / 2,
        };
        // Small partitions stay small.
        self.step_bytes = wanted
            .min(self.write_pos)
            .clamp(STEP_BYTES_MIN.get(), STEP_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_job_writes_nothing_into_a_log_that_has_closed() {
        let blocks = Preallocation::new(1, PathBuf::from("a"), 0, 0);
        assert_eq!(blocks.claim(100), (100, true));
        blocks.close();
        assert!(blocks.next_piece(1 << 20).is_none());
    }

    #[test]
    fn piece_counts_as_unused_blocks_while_it_is_written() {
        let blocks = Preallocation::new(1, PathBuf::from("a"), 0, 0);
        blocks.claim(100);
        assert!(!blocks.has_unused_blocks());
        assert!(blocks.next_piece(1 << 20).is_some());
        assert!(blocks.has_unused_blocks());
        blocks.piece_done(true);
        assert!(blocks.has_unused_blocks());
    }

    #[test]
    fn failed_piece_is_tried_again_later_not_with_the_next_flush_batch() {
        let blocks = Preallocation::new(1, PathBuf::from("a"), 0, 0);
        assert_eq!(blocks.claim(100), (100, true));
        assert!(blocks.next_piece(1 << 20).is_some());
        blocks.piece_done(false);
        for end in 1..100 {
            assert_eq!(blocks.claim(100 + end), (1, false), "{end}");
        }
        blocks.inner.lock().not_before = Some(monotonic());
        assert_eq!(blocks.claim(300), (101, true));
        assert!(blocks.next_piece(1 << 20).is_some());
        blocks.piece_done(true);
        assert!(blocks.next_piece(1 << 20).is_none());
        assert_eq!(blocks.claim(60_000), (0, true));
    }

    #[test]
    fn step_of_a_large_segment_is_large_only_while_it_is_written_quickly() {
        let blocks = Preallocation::new(1, PathBuf::from("a"), 100 << 20, 0);
        let (mut inner, mut now) = (blocks.inner.lock(), monotonic());
        for (seconds, expected) in [(1, STEP_BYTES_MAX), (60, STEP_BYTES_MIN.get())] {
            for _ in 0..10 {
                now += Duration::from_secs(seconds);
                inner.adapt_step(now);
            }
            assert_eq!(inner.step_bytes, expected);
        }
    }

    #[test]
    fn no_blocks_are_preallocated_between_busy_passes() {
        let blocks = Preallocation::new(1, PathBuf::from("a"), 0, 0);
        let mut ends = (1..).map(|flush_batch| flush_batch * 100);
        for _ in 0..3 {
            blocks.note_busy_pass();
            assert!(ends.by_ref().take(64).all(|end| !blocks.claim(end).1));
        }
        assert!(blocks.claim(ends.next().unwrap()).1);
    }

    #[test]
    fn blocks_are_preallocated_for_small_flush_batches_only() {
        let wants_more = |flush_batch_bytes: u64| {
            let blocks = Preallocation::new(1, PathBuf::from("a"), 0, 0);
            for flush_batch in 1..=100_u64 {
                blocks.claim(flush_batch * flush_batch_bytes);
                blocks.inner.lock().is_queued = false;
            }
            blocks.claim(101 * flush_batch_bytes).1
        };
        assert!(wants_more(48 << 10));
        assert!(!wants_more(80 << 10));
    }
}
