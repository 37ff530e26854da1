//! The watchdog: notices that the flusher is slow, or hangs.
//!
//! A sync can take for ever, so the flusher cannot report that itself. This thread looks at its
//! progress four times a second:
//!
//! | observed | reported |
//! | --- | --- |
//! | for 2 s, each pass has taken long | [`Condition::Slow`] for each log whose entries wait |
//! | one step of a pass has taken 30 s | the broker cannot go on |
//!
//! [`Condition::Slow`]: super::events::Condition::Slow

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::log_core::LogCore;
use super::shared::Shared;

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// A pass that takes longer is slow. On a busy disk that works, one takes up to some 100 ms.
const SLOW_PASS: Duration = Duration::from_millis(750);
/// Passes have to be slow for this long before it is reported.
const SLOW_AFTER: Duration = Duration::from_secs(2);
const HANGS_AFTER: Duration = Duration::from_secs(30);
/// How often the background thread is asked to grow a ballast that has shrunk.
const BALLAST_INTERVAL: Duration = Duration::from_secs(2);

/// The progress of the flusher, as others see it.
#[derive(Default)]
pub(super) struct Progress(Mutex<Passes>);

#[derive(Default)]
struct Passes {
    /// When the present pass began; `None` while the flusher waits for work.
    began: Option<Instant>,
    /// When its present step began: the work of one log, or the sync of one file.
    step_began: Option<Instant>,
    /// When the first of the last passes began that were all slow, and when the last one ended.
    slow: Option<(Instant, Instant)>,
}

impl Progress {
    pub(super) fn begin(&self) {
        let now = Some(Instant::now());
        let mut passes = self.0.lock();
        (passes.began, passes.step_began) = (now, now);
    }

    /// The present pass goes on with its next step.
    pub(super) fn step(&self) {
        self.0.lock().step_began = Some(Instant::now());
    }

    /// The present pass has ended. One without a sync says nothing about the disk.
    pub(super) fn end(&self, has_synced: bool) {
        self.0.lock().end(Instant::now(), has_synced);
    }

    /// How long the present pass has taken so far.
    pub(super) fn age(&self) -> Duration {
        self.0.lock().age(Instant::now())
    }

    /// Whether the flusher will probably never end its present pass.
    pub(super) fn hangs(&self) -> bool {
        self.0.lock().hangs(Instant::now())
    }
}

impl Passes {
    fn end(&mut self, now: Instant, has_synced: bool) {
        let Some(began) = self.began.take() else {
            return;
        };
        if now - began >= SLOW_PASS {
            self.slow = Some((self.slow_since(began).unwrap_or(began), now));
        } else if has_synced {
            self.slow = None;
        }
    }

    fn age(&self, now: Instant) -> Duration {
        self.began.map_or(Duration::ZERO, |began| now - began)
    }

    fn hangs(&self, now: Instant) -> bool {
        let is_working = self.began.is_some();
        let is_old = |began: Instant| now - began >= HANGS_AFTER;
        is_working && self.step_began.is_some_and(is_old)
    }

    /// When the slow passes began that lasted until `now`, but for short breaks.
    fn slow_since(&self, now: Instant) -> Option<Instant> {
        let (since, until) = self.slow?;
        (now - until < SLOW_PASS).then_some(since)
    }

    /// For how long the flusher has been slow, if this has to be reported.
    fn slow_for(&self, now: Instant) -> Option<Duration> {
        let since = match self.began {
            Some(began) if now - began >= SLOW_PASS => self.slow_since(began).unwrap_or(began),
            began => self.slow_since(began.unwrap_or(now))?,
        };
        Some(now - since).filter(|slow_for| *slow_for >= SLOW_AFTER)
    }
}

/// Ends a thread when the store is shut down.
#[derive(Default)]
pub(super) struct Stop(AtomicBool);

impl Stop {
    pub(super) fn stop(&self, thread: &std::thread::Thread) {
        self.0.store(true, Ordering::Release);
        thread.unpark();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Rests, until the end at most. Only the thread that is to be stopped calls it.
    pub(super) fn wait(&self, time: Duration) {
        let end = Instant::now() + time;
        while !self.is_stopped() && Instant::now() < end {
            std::thread::park_timeout(end.saturating_duration_since(Instant::now()));
        }
    }
}

/// Runs until it is stopped.
pub(super) fn run(shared: &Shared, stop: &Stop) {
    // Logs that were reported as slow.
    let mut slow: Vec<Weak<LogCore>> = Vec::new();
    let mut ballast_asked = Instant::now();
    while !stop.is_stopped() {
        stop.wait(LOOK_INTERVAL);
        let (age, slow_for) = {
            let passes = shared.progress.0.lock();
            let now = Instant::now();
            (passes.age(now), passes.slow_for(now))
        };
        metrics::gauge!("qute_storage_flush_age_seconds").set(age.as_secs_f64());
        if shared.progress.hangs() {
            shared.stop_for(format!(
                "a write or sync in {} has not ended for {} s",
                shared.dir.display(),
                HANGS_AFTER.as_secs()
            ));
        }
        if shared.ballast.missing_bytes() > 0 && ballast_asked.elapsed() > BALLAST_INTERVAL {
            ballast_asked = Instant::now();
            shared.background.fill_ballast();
        }
        match slow_for {
            Some(slow_for) => {
                for core in shared.open_logs() {
                    if core.has_waiting() && core.set_slow(Some(slow_for)) {
                        slow.push(Arc::downgrade(&core));
                    }
                }
            }
            None => {
                for core in slow.drain(..).filter_map(|core| core.upgrade()) {
                    core.set_slow(None);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Passes that take so long, one after the other. Returns when the last one ended.
    fn run_passes(passes: &mut Passes, mut now: Instant, lengths_ms: &[u32]) -> Instant {
        for length_ms in lengths_ms {
            passes.began = Some(now);
            now += MS * *length_ms;
            passes.end(now, true);
        }
        now
    }

    #[test]
    fn passes_that_all_take_a_second_are_slow_after_two() {
        let mut passes = Passes::default();
        let now = run_passes(&mut passes, Instant::now(), &[20, 1000]);
        assert_eq!(passes.slow_for(now), None);
        let now = run_passes(&mut passes, now + MS, &[1000]);
        assert_eq!(passes.slow_for(now), Some(MS * 2001));
        // The next one has begun, and is not slow yet.
        passes.began = Some(now);
        assert!(passes.slow_for(now + MS * 100).is_some());
        passes.end(now + MS * 100, true);
        assert_eq!(passes.slow_for(now + MS * 100), None);
    }

    #[test]
    fn pass_that_does_not_end_is_slow_after_two_seconds_and_hangs_after_thirty() {
        let now = Instant::now();
        let mut passes = Passes {
            began: Some(now),
            step_began: Some(now),
            slow: None,
        };
        assert_eq!(passes.slow_for(now + MS * 1999), None);
        assert_eq!(passes.slow_for(now + MS * 2000), Some(MS * 2000));
        assert!(!passes.hangs(now + HANGS_AFTER - MS));
        assert!(passes.hangs(now + HANGS_AFTER));
        // Many logs, each of which takes its time.
        passes.step_began = Some(now + MS);
        assert!(!passes.hangs(now + HANGS_AFTER));
    }

    #[test]
    fn slow_passes_with_long_breaks_are_not_reported() {
        let mut passes = Passes::default();
        let mut now = Instant::now();
        for _ in 0..5 {
            now = run_passes(&mut passes, now, &[1000]) + SLOW_PASS;
            assert_eq!(passes.slow_for(now), None);
        }
    }
}
