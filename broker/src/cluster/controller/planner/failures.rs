//! Which replicas have been failed or damaged for so long that they are replaced (S7).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use qute_proto::ids::ReplicaId;
use qute_proto::internal::ReplicaReport;
use tokio::time::Instant;

/// A replica whose files are too damaged to open gets a second opening, because at the first one its broker may not have been
/// connected to those that can repair it.
const UNOPENED_FOR: Duration = Duration::from_secs(15);
/// A damaged replica that runs gets a second repair, which begins after a minute.
const UNREPAIRED_FOR: Duration = Duration::from_secs(90);
/// The same with a low `broker_lost_after_ms`. A repaired replica counts as damaged for 10 s more.
const UNREPAIRED_MIN: Duration = Duration::from_secs(20);

/// The replicas with which something is wrong.
#[derive(Clone, Debug, Default)]
pub struct ReplicaFaults {
    /// They are to be replaced.
    pub failed: BTreeSet<ReplicaId>,
    /// Some of their records cannot be read.
    pub damaged: BTreeSet<ReplicaId>,
    /// They neither vote nor follow.
    pub closed: BTreeSet<ReplicaId>,
    /// They have no entry.
    pub empty: BTreeSet<ReplicaId>,
}

/// Since when replicas have not run undamaged.
#[derive(Debug, Default)]
pub(super) struct Failures {
    since: BTreeMap<ReplicaId, Instant>,
    pub(super) faults: ReplicaFaults,
}

impl Failures {
    /// Takes new reports. A failed replica is opened again and again, and has not recovered before that succeeds.
    pub(super) fn note(
        &mut self,
        replicas: &BTreeMap<ReplicaId, ReplicaReport>,
        lost_after: Duration,
        now: Instant,
    ) {
        let known = std::mem::take(self).since;
        let empty = replicas.iter().filter(|(_, it)| it.empty);
        self.faults.empty = empty.map(|(id, _)| *id).collect();
        for (id, report) in replicas.iter().filter(|(_, it)| !it.open || it.damaged) {
            self.faults.closed.extend((!report.open).then_some(id));
            self.faults.damaged.extend(report.damaged.then_some(id));
            let begins = (report.failed || report.damaged).then_some(now);
            let Some(since) = known.get(id).copied().or(begins) else {
                continue;
            };
            self.since.insert(*id, since);
            let limit = match (report.damaged, report.open) {
                (true, true) => lost_after.clamp(UNREPAIRED_MIN, UNREPAIRED_FOR),
                (true, false) => lost_after.min(UNOPENED_FOR),
                (false, _) => lost_after,
            };
            if now.duration_since(since) >= limit {
                self.faults.failed.insert(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Whether a replica is to be replaced after it was in these states at these seconds.
    fn is_replaced(history: &[(u64, &str)]) -> bool {
        let (began, mut failures) = (Instant::now(), Failures::default());
        for (seconds, state) in history {
            let report = ReplicaReport {
                open: state.contains("running"),
                failed: state.contains("failed"),
                damaged: state.contains("damaged"),
                ..ReplicaReport::default()
            };
            let now = began + Duration::from_secs(*seconds);
            failures.note(
                &[(ReplicaId(1), report)].into(),
                Duration::from_secs(900),
                now,
            );
        }
        !failures.faults.failed.is_empty()
    }

    #[test]
    fn each_fault_is_tolerated_for_its_time_unless_it_ends() {
        for (state, limit) in [
            ("failed damaged", 15),
            ("running damaged", 90),
            ("failed", 900),
        ] {
            assert!(!is_replaced(&[(0, state), (limit - 1, state)]), "{state}");
            assert!(
                is_replaced(&[(0, state), (5, "opening"), (limit, state)]),
                "{state}"
            );
            assert!(
                !is_replaced(&[(0, state), (5, "running"), (limit, state)]),
                "{state}"
            );
        }
        assert!(!is_replaced(&[(0, "opening"), (9000, "opening")]));
    }
}
