//! A partition with a healthy quorum takes writes, whatever is wrong with its other replicas.

use std::collections::BTreeMap;

use super::observation::{Condition, Observation, Partition};
use crate::history::is_foreign;
use crate::report::Violation;

/// The outcome of the last write, by the name of the partition.
pub(crate) type Probes = BTreeMap<String, Result<(), String>>;

/// The partitions that still have to take a write.
pub(crate) fn unproven<'a>(seen: &'a Observation, probes: &Probes) -> Vec<&'a Partition> {
    let expected = seen
        .partitions
        .iter()
        .filter(|it| !is_internal(it) && seen.has_quorum(it));
    expected
        .filter(|it| probes.get(&it.name()) != Some(&Ok(())))
        .collect()
}

pub(crate) fn check(seen: &Observation, probes: &Probes) -> Result<(), Violation> {
    if let Some(partition) = unproven(seen, probes).first() {
        let what = format!(
            "has a quorum and takes no write: {:?}",
            probes.get(&partition.name())
        );
        return Err(seen.violation("writes", partition, what));
    }
    // The metadata may come from an impaired broker, which need not know the leaders.
    if seen
        .brokers
        .iter()
        .any(|it| it.condition == Condition::Impaired)
    {
        return Ok(());
    }
    for partition in seen.partitions.iter().filter(|it| is_internal(it)) {
        if seen.has_quorum(partition) && !partition.leader.is_some_and(|it| seen.is_healthy(it)) {
            return Err(seen.violation("writes", partition, "has a quorum and no leader"));
        }
    }
    Ok(())
}

/// No probe may be written to it.
fn is_internal(partition: &Partition) -> bool {
    qute_proto::topic::is_reserved(&partition.topic) || is_foreign(&partition.topic)
}

#[cfg(test)]
mod tests {
    use super::super::observation::assert_found;
    use super::*;

    #[test]
    fn failed_write_is_a_violation_only_with_a_quorum() {
        let probes = |result| Probes::from([("t/0".to_owned(), result)]);
        let failed = probes(Err("timed out".to_owned()));
        let seen = Observation::example(5).with_dead(0);
        check(&seen, &probes(Ok(()))).unwrap();
        assert_found(check(&seen, &failed), "timed out");
        check(&seen.with_dead(1), &failed).unwrap();
    }

    #[test]
    fn dead_replica_of_an_abandoned_target_counts_against_the_quorum() {
        let mut seen = Observation::example(3).with_dead(2);
        seen.partitions[0].voters.truncate(1);
        assert_found(check(&seen, &Probes::new()), "takes no write");
        seen.partitions[0].abandoned.push(seen.listed[2].id);
        check(&seen, &Probes::new()).unwrap();
    }

    #[test]
    fn internal_partition_with_a_dead_leader_is_found() {
        let mut seen = Observation::example(3);
        seen.partitions[0].topic = "__groups".to_owned();
        check(&seen, &Probes::new()).unwrap();
        assert_found(check(&seen.with_dead(0), &Probes::new()), "no leader");
    }
}
