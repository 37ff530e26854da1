//! Writes journaled frames into their segments before these are synced to free a file of the journal (S6).
//!
//! It also does so after a while, and at once when space is short: the journal's ballast does not help where freed blocks do not
//! come back to the broker.
//!
//! Each pass of the flusher does a part, so that no append waits for all of it.

use std::time::{Duration, Instant};

use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_env::time::monotonic;

use super::journal::writer::Journal;
use super::open_log::OpenLog;
use super::pause::Pause;
use super::write_buffers::WriteBuffers;

/// Frames wait for so long.
const DELAY: Threshold<Duration> = Threshold::new(
    "log.write_back_delay",
    Duration::from_secs(2),
    &[Duration::from_millis(20), Duration::from_secs(60)],
);
/// Bytes that one pass writes, besides a multiple of what it has journaled: the journal must not fill up first.
const PASS_BYTES_MIN: u64 = 256 << 10;
const JOURNALED_FACTOR: u64 = 8;
/// A write takes about as long as copying so many bytes.
const CALL_BYTES: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct WriteBack {
    /// The logs that are left.
    slots: Vec<u64>,
    /// When frames that were journaled since `slots` was made have to be written.
    next_at: Option<Instant>,
    /// The last write has found no space.
    pause: Option<Pause>,
}

impl WriteBack {
    /// When [`Self::step`] has something to do.
    pub fn due(&self, now: Instant) -> Option<Instant> {
        let until = self.pause.map_or(now, |pause| pause.until);
        (!self.slots.is_empty()).then_some(until).or(self.next_at)
    }

    /// Writes some of what the journal waits for. After the last of it, the segments are synced.
    pub fn step(
        &mut self,
        journal: &mut Journal,
        logs: &mut HashMap<u64, OpenLog>,
        buffers: &mut WriteBuffers,
        journaled_bytes: u64,
    ) {
        let now = monotonic();
        if journaled_bytes > 0 {
            let next_at = self.next_at.unwrap_or(now + DELAY.get());
            self.next_at = Some(if journal.is_space_short() {
                now
            } else {
                next_at
            });
        }
        let is_due = self.slots.is_empty() && self.next_at.is_some_and(|at| at <= now);
        if journal.take_write_back_request() || is_due {
            self.next_at = None;
            let unwritten = logs
                .iter()
                .filter(|(_, log)| log.writer.unwritten_bytes() > 0);
            self.slots = unwritten.map(|(slot, _)| *slot).collect();
        }
        if !self.slots.is_empty() && self.pause.is_some_and(|pause| pause.until > now) {
            return;
        }
        let mut bytes_left = PASS_BYTES_MIN + JOURNALED_FACTOR * journaled_bytes;
        while let Some(slot) = self.slots.last() {
            if bytes_left == 0 {
                return;
            }
            if let Some(log) = logs.get_mut(slot) {
                bytes_left = bytes_left.saturating_sub(CALL_BYTES + log.writer.unwritten_bytes());
                if !log.write_back(buffers) {
                    qute_env::reached("log.write_back_paused");
                    self.pause = Some(Pause::after(self.pause));
                    return;
                }
            }
            self.slots.pop();
        }
        self.pause = None;
        journal.written_back();
    }
}
