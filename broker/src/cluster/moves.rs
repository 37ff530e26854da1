//! Gives partitions the replicas that they shall have.
//!
//! The controller says which ones ([`Placement::wanted`]). The leader of the partition changes the members of its Raft group
//! step by step. It finds out the next step from the members, from the progress of the learners, and from what is wanted, and
//! remembers nothing. So the next leader goes on wherever the last one stopped. The first rule that applies is the next step:
//!
//! 1. The voters are being changed: complete that.
//! 2. A wanted replica is not a member: add all missing ones as learners.
//! 3. A wanted learner lacks entries that were committed a second ago: wait.
//! 4. This leader is not wanted, but another voter is: transfer leadership to that one.
//! 5. No voter is wanted: make the wanted replicas voters beside the present ones. Rule 4 follows.
//! 6. The voters are not those that are wanted: change them, all at once.
//! 7. A learner is not wanted: remove it. Otherwise, the target is reached.
//!
//! Before rules 5 and 6, the leader asks the controller whether the target is still the same (S16). Before it reports the
//! target as reached, a quorum confirms the members (`finish.rs`).

mod finish;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_env::Threshold;
use qute_proto::ids::{BrokerId, PartitionId, ReplicaId};
use qute_proto::internal::{
    CheckTargetCommand, PartitionTarget, SetTargetsCommand, TargetVersion, cluster_command::Command,
};
use qute_proto::v1::{self, ErrorCode};
use qute_raft::{GroupMembers, RaftReplica, Refused};
use tokio::sync::watch;
use tokio::time::Instant;

use self::finish::ConfirmedTarget;
use super::admission::Admission;
use super::facade::Inner;
use super::features;
use super::placement::is_valid_placement;
use super::proposer::Proposer;
use super::reconciler::{gather, placements};
use super::topics::{decide, encode};
use super::view::{ClusterView, PlacedReplica, Placement};
use crate::replicas::Replicas;

/// How often the partitions are looked at that do not have the replicas that they shall have.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// A learner is in step if it has all entries that were committed so long ago.
const IN_STEP_WITHIN: Duration = Duration::from_secs(1);
const STEP_DEADLINE: Duration = Duration::from_secs(5);
const TRANSFER_WAIT: Duration = Duration::from_millis(500);
/// Partitions whose members this broker changes at the same time.
const STEPS_MAX: Threshold<usize> = Threshold::new("cluster.membership_changes_max", 16, &[1, 2]);

/// Says on which brokers the replicas of partitions shall be. This runs on the controller. Returns the `__cluster` index of the
/// decision.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// The decision may have been made although the call was dropped.
pub(super) async fn request(
    request: v1::MoveReplicasRequest,
    inner: &Inner,
) -> Result<u64, v1::Error> {
    let mut admission = inner.admit().await?;
    let (mut view, alive) = (inner.view.clone(), |id| inner.is_alive(id));
    features::check_moves(&admission.view)?;
    let targets = request
        .moves
        .iter()
        .map(|it| target(&mut admission, it, alive));
    let targets: Vec<(PartitionId, PartitionTarget)> = targets.collect::<Result<_, _>>()?;
    let versions: Vec<_> = targets.iter().map(|(id, it)| (*id, it.version)).collect();
    let targets = targets.into_iter().map(|(_, target)| target).collect();
    let command = encode(Command::SetTargets(SetTargetsCommand { targets }));
    let decided = decide(&inner.proposer, command, &mut view).await?;
    let decided_view = view.borrow();
    let is_set = |(partition, version): &(PartitionId, u64)| {
        let placement = decided_view.placement(*partition);
        placement.is_some_and(|it| it.version > *version)
    };
    if !versions.iter().all(is_set) {
        let text = "the replicas of a partition changed at the same time: try again";
        return Err(v1::Error::new(ErrorCode::NotReady, text));
    }
    tracing::info!(partitions = versions.len(), "replicas will be moved");
    Ok(decided.index)
}

fn target(
    admission: &mut Admission<'_>,
    wanted: &v1::ReplicaMove,
    alive: impl Fn(BrokerId) -> bool,
) -> Result<(PartitionId, PartitionTarget), v1::Error> {
    let view = Arc::clone(&admission.view);
    let (partition, placement) = view.find_partition(&wanted.topic_id, wanted.partition)?;
    let name = view.name_of(partition);
    if !placement.initialized {
        let text = format!("{name} has had no leader so far: try again");
        return Err(v1::Error::new(ErrorCode::NotReady, text));
    }
    let brokers: Vec<BrokerId> = wanted.broker_ids.iter().copied().map(BrokerId).collect();
    if !is_valid_placement(&brokers) {
        let text = format!(
            "{name} can have 1, 3, 5 or 7 replicas, each on a broker of its own, but {} brokers were named",
            brokers.len()
        );
        return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
    }
    for broker in brokers
        .into_iter()
        .filter(|it| placement.replica_on(*it).is_none())
    {
        if !view.is_registered(broker) || !alive(broker) {
            let text =
                format!("broker {broker} is not alive, so it cannot get a replica of {name}");
            return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
        }
        admission.take(partition, broker)?;
    }
    let target = PartitionTarget {
        topic_id: wanted.topic_id.clone(),
        partition: wanted.partition,
        version: placement.version,
        broker_ids: wanted.broker_ids.clone(),
        renewed_broker_ids: Vec::new(),
    };
    Ok((partition, target))
}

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

/// A partition that is led here and does not have the wanted replicas.
struct Move {
    raft: RaftReplica,
    /// Of the placement that wants them.
    version: u64,
    wanted: Vec<PlacedReplica>,
    step: MembershipStep,
}

impl Move {
    fn partition(&self) -> PartitionId {
        self.raft.id().partition
    }

    fn target(&self) -> TargetVersion {
        TargetVersion {
            topic_id: self.partition().topic.to_wire(),
            partition: self.partition().partition,
            version: self.version,
        }
    }
}

/// See the module.
pub(super) struct Moves {
    replicas: Replicas,
    proposer: Arc<Proposer>,
    /// How much was committed in partitions with learners, and when that was looked up.
    committed: BTreeMap<PartitionId, (Instant, u64)>,
}

impl Moves {
    pub(super) fn new(replicas: Replicas, proposer: Arc<Proposer>) -> Self {
        Self {
            replicas,
            proposer,
            committed: BTreeMap::new(),
        }
    }

    /// Runs until `view` closes. `leaders` wakes it up when a leader has changed.
    pub(super) async fn run(
        mut self,
        mut view: watch::Receiver<Arc<ClusterView>>,
        mut leaders: watch::Receiver<u64>,
    ) {
        let mut working = FuturesUnordered::new();
        let mut busy: BTreeSet<PartitionId> = BTreeSet::new();
        let mut failed_at: BTreeMap<PartitionId, Instant> = BTreeMap::new();
        loop {
            leaders.borrow_and_update();
            let now = Arc::clone(&view.borrow_and_update());
            let mut moves = self.moves(&now);
            let is_moving = !moves.is_empty();
            if !is_moving {
                failed_at.clear();
            }
            // Steps that fail again and again come last and take turns, so that they hold up no others.
            moves.sort_by_key(|it| failed_at.get(&it.partition()).copied());
            for it in moves
                .into_iter()
                .filter(|it| it.step != MembershipStep::Wait)
            {
                let partition = it.partition();
                let is_due = failed_at
                    .get(&partition)
                    .is_none_or(|at| at.elapsed() >= LOOK_INTERVAL);
                if is_due && busy.len() < STEPS_MAX.get() && busy.insert(partition) {
                    let (proposer, replicas) = (Arc::clone(&self.proposer), self.replicas.clone());
                    working.push(
                        async move { (partition, carry_out(it, &proposer, &replicas).await) },
                    );
                }
            }
            let pause = is_moving.then(|| tokio::time::sleep(LOOK_INTERVAL));
            tokio::select! {
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                Ok(()) = leaders.changed() => gather(&mut view).await,
                Some((partition, outcome)) = working.next() => {
                    busy.remove(&partition);
                    failed_at.remove(&partition);
                    if let Err(reason) = outcome {
                        tracing::debug!(%partition, reason, "the replicas are not moved yet; trying again");
                        failed_at.insert(partition, Instant::now());
                    }
                }
                Some(()) = OptionFuture::from(pause) => {}
            }
        }
    }

    /// The next step of each partition that is led here and does not have the wanted replicas.
    fn moves(&mut self, view: &ClusterView) -> Vec<Move> {
        let mut steps = Vec::new();
        if view.feature_level < features::MOVES {
            return steps;
        }
        let known = std::mem::take(&mut self.committed);
        for (partition, _, placement) in placements(view) {
            let raft = self.replicas.raft(partition);
            let Some(raft) = raft.filter(|it| placement.initialized && it.leadership().is_local)
            else {
                continue;
            };
            let committed = known.get(&partition).copied();
            let step = match raft.serving() {
                Some(_) => self.step_of(partition, placement, &raft, committed),
                // It has not applied all that was committed before.
                None => MembershipStep::Wait,
            };
            if step != MembershipStep::Finish || !placement.target.is_empty() {
                steps.push(Move {
                    raft,
                    version: placement.version,
                    wanted: placement.wanted().to_vec(),
                    step,
                });
            }
        }
        steps
    }

    fn step_of(
        &mut self,
        partition: PartitionId,
        placement: &Placement,
        raft: &RaftReplica,
        committed: Option<(Instant, u64)>,
    ) -> MembershipStep {
        let members = raft.members();
        if !members.learners.is_empty() {
            let is_recent = |(at, _): &(Instant, u64)| at.elapsed() < IN_STEP_WITHIN;
            let now = || (Instant::now(), raft.applied().next_index);
            let committed = committed.filter(is_recent).unwrap_or_else(now);
            self.committed.insert(partition, committed);
        }
        let end = self.committed.get(&partition).map(|(_, end)| *end);
        next_step(raft.replica(), placement.wanted(), &members, |learner| {
            raft.replicated_to(learner) >= end
        })
    }
}

/// Of partitions of topics.
async fn carry_out(it: Move, proposer: &Proposer, replicas: &Replicas) -> Result<(), String> {
    let (raft, step) = (&it.raft, it.step.clone());
    let propose = async |command| {
        let applied = proposer.propose(command, STEP_DEADLINE).await;
        let refusal = applied.map(|applied| applied.refusal());
        match refusal {
            Ok(None) => Ok(()),
            Ok(Some(error)) | Err(error) => Err(error.message),
        }
    };
    tracing::debug!(group = %raft.id(), ?step, "changing the replicas of a partition");
    if step == MembershipStep::Finish {
        let confirmed = ConfirmedTarget::confirm(&it, replicas).await?;
        qute_env::reached("cluster.move_finished");
        return propose(confirmed.into_report()).await;
    }
    if matches!(step, MembershipStep::SetVoters(_)) {
        let (term, target) = (raft.serving(), Some(it.target()));
        propose(Command::CheckTarget(CheckTargetCommand { target })).await?;
        // Another leader may have reached a newer target in between.
        if term.is_none() || raft.serving() != term {
            return Err("the leader has changed".to_owned());
        }
    }
    let changed = change_members(raft, step, STEP_DEADLINE).await;
    changed.map_err(|refused| refused.to_string())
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
