//! Moves between healthy brokers end, a drained broker loses its replicas, and each partition gets the number of
//! replicas that its topic asks for.

use super::observation::{Observation, Partition};
use crate::report::Violation;

pub(crate) fn check(seen: &Observation) -> Result<(), Violation> {
    let is_drained = |id| seen.broker(id).is_some_and(|it| it.is_drained);
    let can_move = |it: &&Partition| seen.missing(it) == 0 && seen.has_quorum(it);
    for partition in seen.partitions.iter().filter(can_move) {
        let voters = partition.voters.len();
        let has_its_number = match partition.replicas_wanted {
            Some(wanted) => voters == wanted,
            None => voters >= 3 || seen.brokers.len() < 3,
        };
        let what = if !partition.learners.is_empty() {
            "is still moving"
        } else if !seen.can_place(partition) {
            continue;
        } else if partition.members().any(is_drained) {
            "is still on a drained broker"
        } else if !has_its_number {
            "has the wrong number of replicas"
        } else {
            continue;
        };
        return Err(seen.violation("moves", partition, what));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use qute_proto::ids::BrokerId;

    use super::super::observation::assert_found;
    use super::*;

    #[test]
    fn move_may_wait_only_for_its_own_brokers() {
        let mut seen = Observation::example(5).with_dead(4);
        check(&seen).unwrap();
        seen.partitions[0].learners.push(BrokerId(3));
        assert_found(check(&seen), "still moving");
        check(&seen.with_dead(3)).unwrap();
    }

    #[test]
    fn drain_and_resize_may_wait_only_for_a_spare_broker() {
        let mut seen = Observation::example(4);
        seen.brokers[0].is_drained = true;
        assert_found(check(&seen), "drained broker");
        check(&seen.with_dead(3)).unwrap();

        let mut seen = Observation::example(5);
        seen.partitions[0].replicas_wanted = Some(5);
        assert_found(check(&seen), "wrong number");
        check(&seen.with_dead(4)).unwrap();
    }
}
