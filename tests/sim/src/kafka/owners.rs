//! Checks that no partition has two owners.
//!
//! Kafka's members do not notice their removal. So an owner counts only while no coordinator can have removed it: until its session or
//! rebalance timeout has passed since a request that confirmed it, and unless another process can have taken over its instance.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};

/// A gateway notices within this time that a client has closed its connection.
const CLOSE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Owner {
    instance: Option<String>,
    partitions: BTreeSet<i32>,
    confirmed_at: Duration,
    timeout: Duration,
    ended_at: Option<Duration>,
}

/// A member is one process, and has its index here as its number.
#[derive(Default)]
pub(super) struct Owners(Vec<Owner>);

impl Owners {
    pub(super) fn add(&mut self, instance: Option<String>, timeout: Duration) -> usize {
        self.0.push(Owner {
            instance,
            timeout,
            ..Owner::default()
        });
        self.0.len() - 1
    }

    pub(super) fn end(&mut self, member: usize, now: Duration) {
        self.0[member].partitions.clear();
        self.0[member].ended_at = Some(now);
    }

    pub(super) fn set(&mut self, member: usize, partitions: &BTreeSet<i32>) {
        self.0[member].partitions.clone_from(partitions);
    }

    /// A request that was sent at `asked` has confirmed the member's partitions. Returns false if a second owner is excused.
    pub(super) fn confirm(
        &mut self,
        member: usize,
        asked: Duration,
        now: Duration,
    ) -> Result<bool> {
        self.0[member].confirmed_at = asked;
        let own = &self.0[member];
        let mut is_alone = true;
        for (number, other) in self.others(member) {
            if let Some(partition) = own.partitions.intersection(&other.partitions).next() {
                ensure!(
                    !self.counts(member, now) || !self.counts(number, now),
                    "partition {partition} has two owners: member {member}, {own:?}, and member {number}, {other:?}"
                );
                is_alone = false;
            }
        }
        Ok(is_alone)
    }

    /// The first of so many partitions that has no owner.
    pub(super) fn unowned(&self, partitions: i32, now: Duration) -> Option<i32> {
        (0..partitions).find(|partition| {
            !(0..self.0.len())
                .any(|it| self.0[it].partitions.contains(partition) && self.counts(it, now))
        })
    }

    fn others(&self, member: usize) -> impl Iterator<Item = (usize, &Owner)> {
        self.0.iter().enumerate().filter(move |it| it.0 != member)
    }

    fn counts(&self, member: usize, now: Duration) -> bool {
        let own = &self.0[member];
        let may_be_replaced = own.instance.is_some()
            && self.others(member).any(|(_, other)| {
                other.instance == own.instance
                    && other
                        .ended_at
                        .is_none_or(|at| own.confirmed_at < at + CLOSE_TIME)
            });
        now < own.confirmed_at + own.timeout && !may_be_replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_owner_needs_a_timeout_or_a_shared_instance() {
        let at = Duration::from_secs;
        for (instance, second, is_excused) in [("b", 5, false), ("b", 6, true), ("a", 5, true)] {
            let mut owners = Owners::default();
            let old = owners.add(Some("a".to_owned()), at(6));
            owners.set(old, &[0].into());
            assert!(owners.confirm(old, at(0), at(0)).unwrap());
            assert_eq!(owners.unowned(2, at(0)), Some(1));
            let new = owners.add(Some(instance.to_owned()), at(6));
            owners.set(new, &[0, 1].into());
            assert_eq!(
                owners.confirm(new, at(second), at(second)).is_ok(),
                is_excused
            );
            owners.end(old, at(7));
            assert!(owners.confirm(new, at(9), at(9)).unwrap());
            assert_eq!(owners.unowned(2, at(9)), None);
        }
    }
}
