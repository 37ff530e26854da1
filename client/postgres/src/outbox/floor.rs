//! The id below which no new row can appear any more. Pure.
//!
//! While any transaction of the database stays open, deleted rows stay in the index, and a scan from its start takes longer and
//! longer. So a scan begins at the floor. A writer locks the table before it draws an id, and until it has ended. Once all
//! who held that lock at some moment have ended, every id that was seen before that moment has only finished rows below it.
//!
//! Someone can also set the sequence back, or give an id of their own. So a small share of the time goes to whole scans.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A whole scan is followed by a pause of so many times its length.
const WHOLE_SCAN_PAUSES: u32 = 100;
const WHOLE_SCAN_PAUSE_MAX: Duration = Duration::from_secs(60);

/// How to scan for new rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scan {
    /// The lowest id.
    pub(super) from: i64,
    /// The writers are to be listed before it.
    pub(super) lists_writers: bool,
    began: Instant,
}

#[derive(Debug)]
pub(super) struct Floor {
    floor: i64,
    /// Behind the last id that a scan has found.
    end: i64,
    /// The next floor, and the transactions that have to end first.
    candidate: Option<(i64, BTreeSet<String>)>,
    sample_at: Instant,
    whole_scan_at: Instant,
}

impl Floor {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            floor: i64::MIN,
            end: i64::MIN,
            candidate: None,
            sample_at: now,
            whole_scan_at: now,
        }
    }

    pub(super) fn begin(&self, now: Instant) -> Scan {
        Scan {
            from: match now >= self.whole_scan_at {
                true => i64::MIN,
                false => self.floor,
            },
            lists_writers: now >= self.sample_at,
            began: now,
        }
    }

    /// Takes the first and the last id that the scan has found, and the listed writers. A writer without a name is a prepared
    /// transaction, which may be any of the earlier ones.
    pub(super) fn finish(
        &mut self,
        scan: Scan,
        found: Option<(i64, i64)>,
        writers: Vec<Option<String>>,
        now: Instant,
    ) {
        if scan.from == i64::MIN {
            let pause = (now - scan.began) * WHOLE_SCAN_PAUSES;
            self.whole_scan_at = now + pause.min(WHOLE_SCAN_PAUSE_MAX);
        }
        if found.is_some_and(|(first, _)| first < self.floor) {
            *self = Self::new(now);
        } else if scan.lists_writers {
            self.sample_at = now + SAMPLE_INTERVAL;
            if let Some(writers) = writers.into_iter().collect() {
                self.advance(writers, found.map_or(i64::MAX, |(first, _)| first));
            }
        }
        if let Some((_, last)) = found {
            self.end = self.end.max(last.saturating_add(1));
        }
    }

    fn advance(&mut self, writers: BTreeSet<String>, first_found: i64) {
        match &self.candidate {
            Some((_, awaited)) if !awaited.is_disjoint(&writers) => return,
            Some((floor, _)) => self.floor = first_found.min(*floor),
            None => {}
        }
        self.candidate = Some((self.end, writers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The floor after a scan.
    fn scan(floor: &mut Floor, found: Option<(i64, i64)>, writers: &[Option<&str>]) -> i64 {
        let now = floor.sample_at;
        let writers = writers.iter().map(|it| it.map(str::to_owned)).collect();
        floor.finish(floor.begin(now), found, writers, now);
        floor.floor
    }

    #[test]
    fn s41_floor_passes_an_id_only_after_those_who_may_hold_a_lower_one_have_ended() {
        let floor = &mut Floor::new(Instant::now());
        scan(floor, Some((5, 9)), &[]);
        assert_eq!(scan(floor, None, &[Some("a")]), i64::MIN);
        assert_eq!(scan(floor, Some((10, 12)), &[Some("a")]), i64::MIN);
        assert_eq!(scan(floor, None, &[None]), i64::MIN, "prepared");
        assert_eq!(scan(floor, Some((3, 3)), &[Some("b")]), 3);
        assert_eq!(scan(floor, None, &[Some("c")]), 13);
        assert_eq!(scan(floor, Some((1, 1)), &[]), i64::MIN, "set back");
    }
}
