//! Replicas of lost brokers are replaced, and failed or damaged ones are repaired or replaced.

use super::observation::{DAMAGED, FAILED, Observation};
use crate::report::Violation;

pub(crate) fn check(seen: &Observation) -> Result<(), Violation> {
    let is_due = seen.replaces_dead_brokers || seen.is_healed();
    for partition in &seen.partitions {
        if is_due && seen.missing(partition) > 0 && seen.can_place(partition) {
            return Err(seen.violation(
                "replacement",
                partition,
                "still has a replica on a lost broker",
            ));
        }
    }
    for broker in seen.brokers.iter().filter(|_| seen.is_healed()) {
        let mut waits = broker.waits().iter();
        if let Some(wait) = waits.find(|it| it.contains(DAMAGED) || it.contains(FAILED)) {
            let message = format!(
                "a replica is neither repaired nor replaced on machine {}: {wait}\n  the controller waits for {:?}",
                broker.machine, seen.waits
            );
            return Err(Violation::new("replacement", message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use qute_proto::ids::BrokerId;

    use super::super::observation::assert_found;
    use super::*;

    #[test]
    fn replica_of_a_dead_broker_stays_only_where_the_manual_says_so() {
        let with_dead = |machines| Observation::example(machines).with_dead(0);
        assert_found(check(&with_dead(4)), "lost broker");
        // No spare broker; more than a third are missing; a whole rack is missing.
        check(&with_dead(3)).unwrap();
        check(&with_dead(5).with_dead(4)).unwrap();
        let mut seen = with_dead(6).with_dead(4);
        assert_found(check(&seen), "lost broker");
        seen.brokers[0].rack = "a".to_owned();
        seen.brokers[4].rack = "a".to_owned();
        check(&seen).unwrap();
    }

    #[test]
    fn replica_on_a_replaced_disk_is_found() {
        let mut seen = Observation::example(3);
        seen.replaces_dead_brokers = false;
        seen.brokers[2].id = Some(BrokerId(9));
        assert_found(check(&seen), "lost broker");
    }

    #[test]
    fn lasting_damage_is_found() {
        let seen = Observation::example(3).with_wait(1, "t/0: replica 4 is damaged: EIO");
        assert_found(check(&seen), "neither repaired nor replaced");
    }
}
