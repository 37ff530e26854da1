//! Checks that the steady group, whose members and topic never change, does not rebalance once it is stable.
//!
//! The only excuse is a member whose session can have ended. After a long outage, sessions begin anew.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};

pub(super) const MEMBERS: usize = 2;
/// So long after the start of an outage, no gateway has a lease any more.
const LEASE_MAX: Duration = Duration::from_secs(7);

/// What a heartbeat has left unchanged.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) epoch: i32,
    /// The topic has one partition.
    pub(super) is_owner: bool,
    pub(super) renewed_at: Duration,
    pub(super) timeout: Duration,
}

/// By member, since the last change.
#[derive(Default)]
pub(super) struct Rebalances(BTreeMap<usize, Session>);

impl Rebalances {
    pub(super) fn is_stable(&self) -> bool {
        self.0.len() == MEMBERS
            && self
                .0
                .values()
                .any(|owner| owner.is_owner && self.0.values().all(|it| it.epoch == owner.epoch))
    }

    pub(super) fn are_in_time(&self, now: Duration) -> bool {
        self.0.values().all(|it| now < it.renewed_at + it.timeout)
    }

    pub(super) fn renew(&mut self, member: usize, session: Session) {
        self.0.insert(member, session);
    }

    /// A member has to join, or has got another epoch or assignment.
    pub(super) fn change(&mut self, now: Duration) -> Result<()> {
        ensure!(
            !self.is_stable() || !self.are_in_time(now),
            "the group rebalances although all members were in time: {:?}",
            self.0
        );
        self.0.clear();
        Ok(())
    }

    /// No broker has run during `outage`.
    pub(super) fn note_outage(&mut self, outage: &Range<Duration>) {
        let unloaded_at = outage.start + LEASE_MAX;
        if unloaded_at < outage.end && self.are_in_time(unloaded_at) {
            for session in self.0.values_mut() {
                session.renewed_at = outage.end;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_group_changes_only_after_a_session_timeout_outside_of_outages() {
        let at = Duration::from_secs;
        let passes = |epochs: [i32; MEMBERS], outage_end, now| {
            let mut rebalances = Rebalances::default();
            for (member, epoch) in epochs.into_iter().enumerate() {
                rebalances.renew(
                    member,
                    Session {
                        epoch,
                        is_owner: member == 0,
                        renewed_at: at(0),
                        timeout: at(30),
                    },
                );
            }
            rebalances.note_outage(&(at(1)..at(outage_end)));
            rebalances.change(at(now)).is_ok()
        };
        assert!(passes([1, 2], 3, 29) && passes([2, 2], 3, 30) && passes([2, 2], 50, 80));
        assert!(!passes([2, 2], 3, 29) && !passes([2, 2], 50, 79));
    }
}
