//! Tells a group of the same name in another cluster from the late commits of a cluster that has failed over. Pure.

/// Writes that are closer together can be the last ones of workers that have lost their cluster.
const SPREAD_MIN_MS: i64 = 60_000;
/// Writes that are further apart are separate events.
const SPREAD_MAX_MS: i64 = 600_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Alone,
    Suspected,
    Proven,
}

/// All times are those of the database.
#[derive(Debug, Default)]
pub(super) struct Rival {
    /// Writes up to this time are known, or are older than the run.
    known_ms: Option<i64>,
    suspected_ms: Option<i64>,
}

impl Rival {
    /// Takes the time of the other clusters' last write.
    pub(super) fn judge(&mut self, now_ms: i64, written_ms: Option<i64>) -> Finding {
        let known_ms = *self.known_ms.get_or_insert(now_ms);
        let Some(written_ms) = written_ms.filter(|it| *it > known_ms) else {
            return Finding::Alone;
        };
        self.known_ms = Some(written_ms);
        match self.suspected_ms.map(|first_ms| written_ms - first_ms) {
            Some(..SPREAD_MIN_MS) => {}
            Some(SPREAD_MIN_MS..SPREAD_MAX_MS) => return Finding::Proven,
            _ => self.suspected_ms = Some(written_ms),
        }
        Finding::Suspected
    }
}

#[cfg(test)]
mod tests {
    use super::Finding::{Alone, Proven, Suspected};
    use super::*;

    #[test]
    fn only_writes_that_go_on_for_a_minute_prove_another_cluster() {
        let mut rival = Rival::default();
        let mut judge =
            |now_s: i64, written_s: i64| rival.judge(now_s * 1000, Some(written_s * 1000));
        assert_eq!(judge(100, 90), Alone);
        assert_eq!(judge(160, 110), Suspected);
        assert_eq!(judge(170, 165), Suspected);
        assert_eq!(judge(180, 165), Alone);
        // A frozen worker wakes.
        assert_eq!(judge(5000, 4990), Suspected);
        assert_eq!(judge(5060, 5055), Proven);
    }
}
