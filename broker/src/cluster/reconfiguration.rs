//! Changes the members of a Raft group one step at a time: those of a partition, or of `__cluster`.
//!
//! The first rule that applies is the next step:
//!
//! 1. The voters are being changed: complete that.
//! 2. A wanted replica is not a member: add all missing ones as learners.
//! 3. A wanted learner lacks entries that were committed a second ago: wait.
//! 4. This leader is not wanted, but another voter is: transfer leadership to that one.
//! 5. No voter is wanted: make the wanted replicas voters beside the present ones. Rule 4 follows.
//! 6. The voters are not those that are wanted: change them, all at once.
//! 7. A learner is not wanted: remove it. Otherwise, the target is reached.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use qute_proto::ids::{BrokerId, ReplicaId};
use qute_raft::{GroupMembers, RaftReplica, Refused};

use super::metadata::placement::PlacedReplica;

const TRANSFER_WAIT: Duration = Duration::from_millis(500);

/// What the leader of a partition does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MembershipStep {
    CompleteChange,
    AddLearners(BTreeMap<ReplicaId, BrokerId>),
    Wait,
    TransferLeadership(Vec<BrokerId>),
    SetVoters(BTreeSet<ReplicaId>),
    RemoveLearners(BTreeSet<ReplicaId>),
    /// The group has exactly the wanted members.
    Finish,
}

pub(super) fn next_step(
    own: ReplicaId,
    wanted: &[PlacedReplica],
    members: &GroupMembers,
    is_in_step: impl Fn(ReplicaId) -> bool,
) -> MembershipStep {
    let GroupMembers {
        voters, learners, ..
    } = members;
    if members.is_joint {
        return MembershipStep::CompleteChange;
    }
    let is_member =
        |it: &PlacedReplica| voters.contains(&it.replica) || learners.contains(&it.replica);
    let missing = wanted.iter().filter(|it| !is_member(it));
    let missing: BTreeMap<_, _> = missing.map(|it| (it.replica, it.broker)).collect();
    if !missing.is_empty() {
        return MembershipStep::AddLearners(missing);
    }
    let target: BTreeSet<ReplicaId> = wanted.iter().map(|it| it.replica).collect();
    if target.intersection(learners).any(|it| !is_in_step(*it)) {
        return MembershipStep::Wait;
    }
    if !target.contains(&own) {
        let staying = wanted.iter().filter(|it| voters.contains(&it.replica));
        let staying: Vec<BrokerId> = staying.map(|it| it.broker).collect();
        return match staying.is_empty() {
            true => MembershipStep::SetVoters(voters.union(&target).copied().collect()),
            false => MembershipStep::TransferLeadership(staying),
        };
    }
    if *voters != target {
        return MembershipStep::SetVoters(target);
    }
    match (learners.is_empty(), members.is_committed) {
        (false, _) => MembershipStep::RemoveLearners(learners.clone()),
        (true, false) => MembershipStep::Wait,
        (true, true) => MembershipStep::Finish,
    }
}

/// Carries out a step that only concerns the Raft group.
///
/// # Errors
/// [`Refused`]; after `deadline` the outcome is unknown.
pub(super) async fn change_members(
    raft: &RaftReplica,
    step: MembershipStep,
    deadline: Duration,
) -> Result<(), Refused> {
    match step {
        MembershipStep::Wait | MembershipStep::Finish => Ok(()),
        MembershipStep::CompleteChange => raft.complete_change(deadline).await,
        MembershipStep::AddLearners(learners) => raft.add_learners(learners, deadline).await,
        MembershipStep::RemoveLearners(learners) => raft.remove_learners(learners, deadline).await,
        MembershipStep::SetVoters(voters) => raft.set_voters(voters, deadline).await,
        MembershipStep::TransferLeadership(brokers) => {
            let mut transferred = Ok(());
            for broker in brokers {
                transferred = raft.transfer_leadership_to(broker, TRANSFER_WAIT).await;
                if transferred.is_ok() {
                    break;
                }
            }
            transferred
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const IDS_MAX: u64 = 6;

    fn replicas(ids: &[u64]) -> Vec<PlacedReplica> {
        let replica = |id: &u64| PlacedReplica {
            replica: ReplicaId(*id),
            broker: BrokerId(*id),
        };
        ids.iter().map(replica).collect()
    }

    fn set(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    fn members(voters: &[u64], learners: &[u64]) -> GroupMembers {
        GroupMembers {
            voters: set(voters),
            learners: set(learners),
            is_joint: false,
            is_committed: true,
        }
    }

    fn step(own: u64, wanted: &[u64], members: &GroupMembers) -> MembershipStep {
        next_step(ReplicaId(own), &replicas(wanted), members, |_| true)
    }

    #[test]
    fn each_rule_gives_its_step() {
        let joint = GroupMembers {
            is_joint: true,
            ..members(&[1, 2, 3, 4], &[])
        };
        assert_eq!(step(1, &[5], &joint), MembershipStep::CompleteChange);
        let added = BTreeMap::from([(ReplicaId(4), BrokerId(4))]);
        assert_eq!(
            step(1, &[2, 3, 4], &members(&[1, 2, 3], &[])),
            MembershipStep::AddLearners(added)
        );
        let copying = members(&[1, 2, 3], &[4]);
        let waits = next_step(ReplicaId(1), &replicas(&[2, 3, 4]), &copying, |_| false);
        assert_eq!(waits, MembershipStep::Wait);
        let staying = vec![BrokerId(2), BrokerId(3)];
        assert_eq!(
            step(1, &[2, 3, 4], &copying),
            MembershipStep::TransferLeadership(staying)
        );
        assert_eq!(
            step(1, &[2], &members(&[1], &[2])),
            MembershipStep::SetVoters(set(&[1, 2]))
        );
        assert_eq!(
            step(2, &[2, 3, 4], &copying),
            MembershipStep::SetVoters(set(&[2, 3, 4]))
        );
        let moved = members(&[2, 3, 4], &[1]);
        assert_eq!(
            step(2, &[2, 3, 4], &moved),
            MembershipStep::RemoveLearners(set(&[1]))
        );
        assert_eq!(
            step(2, &[2, 3, 4], &members(&[2, 3, 4], &[])),
            MembershipStep::Finish
        );
        let uncommitted = GroupMembers {
            is_committed: false,
            ..members(&[2, 3, 4], &[])
        };
        assert_eq!(step(2, &[2, 3, 4], &uncommitted), MembershipStep::Wait);
    }

    proptest::proptest! {
        /// Leaders die after any step, a change of voters stops half-way, and the target changes meanwhile.
        #[test]
        fn every_target_is_reached(
            first in proptest::sample::subsequence((1..=IDS_MAX).collect::<Vec<_>>(), 1..6),
            targets in proptest::collection::vec(
                proptest::sample::subsequence((1..=IDS_MAX).collect::<Vec<_>>(), 1..6), 1..4),
            faults in proptest::collection::vec((0..4_u8, 0..6_usize), 0..40),
        ) {
            let mut now = members(&first, &[]);
            let mut leader = ReplicaId(first[0]);
            let mut joint = None;
            let mut faults = faults.into_iter();
            let last = targets.len() - 1;
            for (number, target) in targets.iter().enumerate() {
                let wanted = replicas(target);
                let mut steps = 0;
                loop {
                    let (fault, place) = faults.next().unwrap_or((0, 0));
                    if fault == 1 && number < last {
                        break; // The controller wants something else.
                    }
                    if fault == 2 {
                        let voters: Vec<_> = now.voters.iter().copied().collect();
                        leader = voters[place % voters.len()];
                    }
                    steps += 1;
                    proptest::prop_assert!(steps < 60, "{now:?} does not become {target:?}");
                    match next_step(leader, &wanted, &now, |_| true) {
                        MembershipStep::CompleteChange => {
                            let voters: BTreeSet<_> = joint.take().unwrap();
                            now.learners.extend(now.voters.difference(&voters).copied());
                            now.voters = voters;
                            now.is_joint = false;
                        }
                        MembershipStep::AddLearners(added) => now.learners.extend(added.into_keys()),
                        MembershipStep::Wait => proptest::prop_assert!(false, "nothing to wait for"),
                        MembershipStep::TransferLeadership(brokers) => {
                            leader = ReplicaId(brokers[0].0);
                            proptest::prop_assert!(now.voters.contains(&leader));
                        }
                        MembershipStep::SetVoters(voters) => {
                            proptest::prop_assert!(voters.contains(&leader), "a leader removes itself");
                            now.learners.retain(|it| !voters.contains(it));
                            if fault == 3 {
                                now.voters.extend(&voters);
                                now.is_joint = true;
                                joint = Some(voters);
                            } else {
                                now.learners.extend(now.voters.difference(&voters).copied());
                                now.voters = voters;
                            }
                        }
                        MembershipStep::RemoveLearners(learners) => {
                            now.learners.retain(|it| !learners.contains(it));
                        }
                        MembershipStep::Finish => {
                            proptest::prop_assert_eq!(&now, &members(target, &[]));
                            break;
                        }
                    }
                    if !now.voters.contains(&leader) {
                        leader = *now.voters.first().unwrap();
                    }
                }
            }
        }
    }
}
