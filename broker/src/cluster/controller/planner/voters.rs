//! Which brokers vote in `__cluster`: one, three or five. All others are learners, and can take the place of a lost one.
//!
//! No rack has a majority of the voters if healthy brokers allow that, if need be with three voters in place of five. A broker
//! without a rack counts as a rack of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::v1::Drain;
use qute_raft::{RaftReplica, Refused};

use super::plan::BrokerCondition;
use crate::cluster::metadata::limits::cluster_voters;
use crate::cluster::metadata::placement::PlacedReplica;
use crate::cluster::metadata::view::{ClusterView, RegisteredBroker};
use crate::cluster::reconfiguration::{MembershipStep, change_members, next_step};

/// A learner may lack so many entries when it becomes a voter.
const MISSING_MAX: Threshold<u64> = Threshold::new("cluster.new_voter_lag_max", 100, &[2]);
const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// How long future voters may take to store an entry, and how often that is looked up.
const STORE_DEADLINE: Duration = Duration::from_secs(1);
const STORE_POLL: Duration = Duration::from_millis(10);

/// The brokers that vote, with their replicas.
fn voting(raft: &RaftReplica) -> BTreeMap<BrokerId, ReplicaId> {
    let voters = raft.members().voters;
    let members = raft.member_brokers().into_iter();
    let voting = members.filter(|(replica, _)| voters.contains(replica));
    voting.map(|(replica, broker)| (broker, replica)).collect()
}

/// Whether `__cluster` keeps a majority of its voters if this broker ends.
pub fn can_spare(
    raft: &RaftReplica,
    view: &ClusterView,
    broker: BrokerId,
    is_alive: impl Fn(BrokerId) -> bool,
) -> bool {
    let voting = voting(raft);
    let listed = voting.keys().filter(|id| view.brokers.contains_key(id));
    if listed.clone().all(|id| *id != broker) {
        return true;
    }
    let staying = listed.filter(|id| **id != broker && is_alive(**id));
    staying.count() * 2 > voting.len()
}

/// Drained and empty: its operator may stop it at any time.
fn is_leaving(view: &ClusterView, broker: BrokerId) -> bool {
    view.drain(broker) == Drain::Replicas && view.replicas_on(broker) == 0
}

/// The running brokers that are about to leave, unless `__cluster` keeps a majority without all of them.
pub fn needed_leavers(
    raft: &RaftReplica,
    view: &ClusterView,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Vec<BrokerId> {
    let (members, voting) = (raft.members(), raft.voting_brokers());
    let running = voting
        .iter()
        .filter(|id| view.brokers.contains_key(id) && is_alive(**id));
    let (leaving, staying): (Vec<BrokerId>, _) = running.partition(|id| is_leaving(view, **id));
    let is_settled = members.is_committed && !members.is_joint;
    if is_settled && staying.len() * 2 > voting.len() {
        return Vec::new();
    }
    leaving
}

/// Changes the members of `__cluster` by one step, if they are not those that they shall be. Returns a sentence for people while
/// one rack has a majority of the voters and need not.
pub(super) async fn change(
    raft: &RaftReplica,
    view: &ClusterView,
    brokers: &BTreeMap<BrokerId, BrokerCondition>,
) -> Option<String> {
    if !carry_out(raft, removal(raft, view)).await {
        carry_out(raft, step_to_wanted(raft, view, brokers)).await;
    }
    rack_warning(view, brokers, &voting(raft).into_keys().collect())
}

/// The newest replica of each broker.
fn newest(raft: &RaftReplica) -> BTreeMap<BrokerId, ReplicaId> {
    let members = raft.member_brokers().into_iter();
    members.map(|(replica, broker)| (broker, replica)).collect()
}

/// Takes out the learners of former brokers, and replicas for which their brokers have asked for a replacement (S9). That can
/// open only afterwards, so a voter goes without another one in its place.
fn removal(raft: &RaftReplica, view: &ClusterView) -> MembershipStep {
    let (members, newest) = (raft.members(), newest(raft));
    let is_replaced = |replica: &ReplicaId, broker: &BrokerId| newest.get(broker) > Some(replica);
    let mut needless = raft.member_brokers();
    needless.retain(|replica, broker| {
        let is_former = view.removed_brokers.contains(broker);
        members.learners.contains(replica) && (is_former || is_replaced(replica, broker))
    });
    if !needless.is_empty() && !members.is_joint {
        return MembershipStep::RemoveLearners(needless.into_keys().collect());
    }
    let voters = voting(raft).into_iter();
    let staying = voters.filter(|(broker, replica)| !is_replaced(replica, broker));
    let staying: Vec<_> = staying
        .map(|(broker, replica)| PlacedReplica { replica, broker })
        .collect();
    if staying.is_empty() || staying.len() == members.voters.len() {
        return MembershipStep::Finish;
    }
    next_step(raft.replica(), &staying, &members, |_| true)
}

fn step_to_wanted(
    raft: &RaftReplica,
    view: &ClusterView,
    brokers: &BTreeMap<BrokerId, BrokerCondition>,
) -> MembershipStep {
    let (voting, newest) = (voting(raft), newest(raft));
    let wanted = wanted(view, brokers, &voting.keys().copied().collect());
    let wanted = wanted.iter().map(|it| {
        let broker = it.broker.id;
        let member = voting.get(&broker).or(newest.get(&broker));
        let replica = member.copied().unwrap_or(it.broker.cluster_replica);
        PlacedReplica { replica, broker }
    });
    let wanted: Vec<_> = wanted.collect();
    let end = raft.applied().next_index;
    let is_in_step = |learner| {
        let has = raft.replicated_to(learner);
        has.is_some_and(|has| has + MISSING_MAX.get() >= end)
    };
    match next_step(raft.replica(), &wanted, &raft.members(), is_in_step) {
        // Every broker has a replica.
        MembershipStep::RemoveLearners(_) => MembershipStep::Finish,
        step => step,
    }
}

/// Returns whether something has changed.
async fn carry_out(raft: &RaftReplica, step: MembershipStep) -> bool {
    if matches!(step, MembershipStep::Finish | MembershipStep::Wait) {
        return false;
    }
    let text = format!("{step:?}");
    let changed = async {
        if let MembershipStep::SetVoters(voters) = &step {
            check_quorum(raft, voters).await?;
            qute_env::reached("cluster.metadata_voters_changed");
        }
        change_members(raft, step, STEP_DEADLINE).await
    };
    let changed = changed.await;
    match &changed {
        Ok(()) => tracing::info!(step = text, "the members of `__cluster` have changed"),
        Err(error) => {
            tracing::debug!(step = text, %error, "the members of `__cluster` have not changed; trying again");
        }
    }
    changed.is_ok()
}

/// Has a majority of future voters store a new entry. In a quiet group, a failed replica on a live broker seems in sync, and a
/// change that needs it would stop `__cluster`.
async fn check_quorum(raft: &RaftReplica, voters: &BTreeSet<ReplicaId>) -> Result<(), Refused> {
    // First without an entry, so that repeated attempts do not fill the log.
    wait_stored(raft, voters).await?;
    // With no change under way, this writes the same members again.
    raft.complete_change(STEP_DEADLINE).await?;
    wait_stored(raft, voters).await
}

async fn wait_stored(raft: &RaftReplica, voters: &BTreeSet<ReplicaId>) -> Result<(), Refused> {
    let end = Some(raft.applied().next_index);
    let has_all = |id: &&ReplicaId| **id == raft.replica() || raft.replicated_to(**id) >= end;
    let stored = async {
        while voters.iter().filter(has_all).count() * 2 <= voters.len() {
            tokio::time::sleep(STORE_POLL).await;
        }
    };
    let stored = tokio::time::timeout(STORE_DEADLINE, stored).await;
    stored.map_err(|_| Refused::NotReady)
}

/// The order in which brokers are taken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum VoterRank {
    Voter,
    AbsentVoter,
    Learner,
    DrainedVoter,
    LostVoter,
    DrainedLearner,
}

#[derive(Clone, Copy)]
struct VoterCandidate<'a> {
    rank: VoterRank,
    broker: &'a RegisteredBroker,
}

fn candidates<'a>(
    view: &'a ClusterView,
    brokers: &BTreeMap<BrokerId, BrokerCondition>,
    voters: &BTreeSet<BrokerId>,
) -> Vec<VoterCandidate<'a>> {
    let condition = |it: &RegisteredBroker| brokers.get(&it.id).copied().unwrap_or_default();
    let registered = view.brokers.values().filter(|it| it.registered);
    // A broker with a new disk gets the vote without any wait: if its predecessor returns after all, that is a learner.
    let mut voters = voters.clone();
    for old in registered.clone().filter(|it| !condition(it).is_alive) {
        let successor = registered.clone().find(|new| {
            let is_same = new.name == old.name && new.peer_address == old.peer_address;
            is_same && condition(new).is_alive && !voters.contains(&new.id)
        });
        if let Some(new) = successor
            && voters.remove(&old.id)
        {
            voters.insert(new.id);
        }
    }
    let candidates = view.brokers.values().filter_map(|broker| {
        let condition = condition(broker);
        let rank = match (voters.contains(&broker.id), broker.drain == Drain::Replicas) {
            // A founder votes before it has registered, and keeps the vote until another broker can take it.
            (true, _) if condition.is_lost || !broker.registered => VoterRank::LostVoter,
            (false, _) if !broker.registered => return None,
            (true, true) => VoterRank::DrainedVoter,
            (true, false) if condition.is_alive => VoterRank::Voter,
            (true, false) => VoterRank::AbsentVoter,
            (false, _) if !condition.is_alive || condition.is_new => return None,
            (false, true) => VoterRank::DrainedLearner,
            (false, false) => VoterRank::Learner,
        };
        Some(VoterCandidate { rank, broker })
    });
    candidates.collect()
}

/// Present voters stay if they can.
fn wanted<'a>(
    view: &'a ClusterView,
    brokers: &BTreeMap<BrokerId, BrokerCondition>,
    voters: &BTreeSet<BrokerId>,
) -> Vec<VoterCandidate<'a>> {
    let mut candidates = candidates(view, brokers, voters);
    let willing = candidates
        .iter()
        .filter(|it| it.rank != VoterRank::DrainedLearner);
    // While a replica is replaced, the number of voters is even. It goes up again, not down.
    let kept = cluster_voters(view.brokers.len()).min(voters.len() | 1);
    let width = cluster_voters(willing.count()).max(kept);
    // Those that stay have to be a majority by themselves.
    let staying = view.brokers.keys().filter(|id| !is_leaving(view, **id));
    let narrow = width.min((2 * staying.count()).saturating_sub(1));
    let chosen = choose(&candidates, narrow, narrow);
    let staying = chosen.iter().filter(|it| !is_leaving(view, it.broker.id));
    let width = if staying.count() * 2 > narrow {
        narrow
    } else {
        width
    };
    let by_rank = choose(&candidates, width, width);
    if majority_rack(by_rank.iter().map(|it| it.broker)).is_none() {
        return by_rank;
    }
    candidates.retain(|it| it.rank <= VoterRank::Learner);
    let widths = [5, 3].into_iter().filter(|it| *it <= width);
    let mut spread = widths.filter_map(|width| {
        let chosen = choose(&candidates, width, width / 2);
        let is_risky =
            width < voters.len() && chosen.iter().any(|it| it.rank == VoterRank::AbsentVoter);
        (chosen.len() == width && !is_risky).then_some(chosen)
    });
    spread.next().unwrap_or(by_rank)
}

/// Takes up to `width` brokers, and at most `rack_max` of one rack.
fn choose<'a>(
    candidates: &[VoterCandidate<'a>],
    width: usize,
    rack_max: usize,
) -> Vec<VoterCandidate<'a>> {
    let mut left = candidates.to_vec();
    let mut chosen: Vec<VoterCandidate<'_>> = Vec::new();
    while chosen.len() < width {
        let taken =
            |it: &VoterCandidate<'_>| in_rack(chosen.iter().map(|it| it.broker), &it.broker.rack);
        let fitting = left
            .iter()
            .enumerate()
            .filter(|(_, it)| taken(it) < rack_max);
        let Some((best, _)) = fitting.min_by_key(|(_, it)| (it.rank, taken(it), it.broker.id))
        else {
            break;
        };
        chosen.push(left.swap_remove(best));
    }
    chosen
}

fn in_rack<'a>(brokers: impl Iterator<Item = &'a RegisteredBroker>, rack: &str) -> usize {
    brokers
        .filter(|it| !rack.is_empty() && it.rack == rack)
        .count()
}

fn majority_rack<'a>(
    voters: impl Iterator<Item = &'a RegisteredBroker> + Clone,
) -> Option<&'a str> {
    let mut racks = voters.clone().map(|it| it.rack.as_str());
    racks.find(|rack| in_rack(voters.clone(), rack) * 2 > voters.clone().count())
}

fn rack_warning(
    view: &ClusterView,
    brokers: &BTreeMap<BrokerId, BrokerCondition>,
    voters: &BTreeSet<BrokerId>,
) -> Option<String> {
    let present = voters.iter().filter_map(|id| view.brokers.get(id));
    let rack = majority_rack(present.map(AsRef::as_ref))?;
    let mut soon = brokers.clone();
    soon.values_mut().for_each(|it| it.is_new = false);
    let wanted = wanted(view, &soon, voters);
    let is_avoidable = majority_rack(wanted.iter().map(|it| it.broker)).is_none();
    is_avoidable.then(|| format!("rack {rack} has a majority of the voters of `__cluster`, until brokers of other racks have taken over"))
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use super::*;

    struct Example {
        view: ClusterView,
        brokers: BTreeMap<BrokerId, BrokerCondition>,
        voters: BTreeSet<BrokerId>,
    }

    impl Example {
        /// The first ones vote.
        fn new(brokers: u64, voters: u64) -> Self {
            let mut example = Self {
                view: ClusterView::default(),
                brokers: BTreeMap::new(),
                voters: (1..=voters).map(BrokerId).collect(),
            };
            for id in 1..=brokers {
                let broker = RegisteredBroker {
                    id: BrokerId(id),
                    cluster_replica: ReplicaId(id),
                    name: format!("b{id}"),
                    registered: true,
                    ..RegisteredBroker::default()
                };
                example.view.brokers.insert(BrokerId(id), Arc::new(broker));
                let condition = BrokerCondition {
                    is_alive: true,
                    ..BrokerCondition::default()
                };
                example.brokers.insert(BrokerId(id), condition);
            }
            example
        }

        fn condition(&mut self, broker: u64) -> &mut BrokerCondition {
            self.brokers.get_mut(&BrokerId(broker)).unwrap()
        }

        /// One broker for each letter, which is its rack.
        fn in_racks(racks: &str, voters: u64) -> Self {
            let mut example = Self::new(racks.len() as u64, voters);
            for (id, rack) in (1..).zip(racks.chars()) {
                example.broker(id).rack = rack.to_string();
            }
            example
        }

        fn broker(&mut self, broker: u64) -> &mut RegisteredBroker {
            Arc::make_mut(self.view.brokers.get_mut(&BrokerId(broker)).unwrap())
        }

        fn drain(&mut self, broker: u64) {
            self.broker(broker).drain = Drain::Replicas;
        }

        fn lose(&mut self, broker: u64) {
            self.condition(broker).is_alive = false;
            self.condition(broker).is_lost = true;
        }

        fn voters(&self) -> Vec<u64> {
            let wanted = wanted(&self.view, &self.brokers, &self.voters);
            let mut voters: Vec<u64> = wanted.iter().map(|it| it.broker.id.0).collect();
            voters.sort_unstable();
            voters
        }
    }

    #[test]
    fn voters_grow_from_one_to_three_to_five() {
        assert_eq!(Example::new(2, 1).voters(), [1]);
        assert_eq!(Example::new(3, 1).voters(), [1, 2, 3]);
        assert_eq!(Example::new(4, 3).voters(), [1, 2, 3]);
        assert_eq!(Example::new(7, 3).voters(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn lost_voter_is_replaced_by_a_learner() {
        let mut example = Example::new(4, 3);
        example.condition(2).is_alive = false;
        assert_eq!(example.voters(), [1, 2, 3], "it may return");
        example.condition(2).is_lost = true;
        assert_eq!(example.voters(), [1, 3, 4]);
        example.condition(4).is_new = true;
        assert_eq!(example.voters(), [1, 2, 3], "nobody can take its place yet");
    }

    #[test]
    fn founder_that_registers_late_keeps_its_vote() {
        for (brokers, voters) in [(3, [1, 2, 3]), (4, [1, 3, 4])] {
            let mut example = Example::new(brokers, 3);
            example.broker(2).registered = false;
            assert_eq!(example.voters(), voters);
        }
    }

    #[test]
    fn drained_voter_stays_only_while_it_is_needed() {
        let mut example = Example::new(3, 3);
        example.drain(3);
        assert_eq!(example.voters(), [1, 2, 3]);
        let mut example = Example::new(4, 3);
        example.drain(3);
        assert_eq!(example.voters(), [1, 2, 4]);
    }

    #[test]
    fn drained_brokers_are_no_majority_while_another_one_stays() {
        let mut example = Example::new(5, 5);
        let after: [&[u64]; 5] = [&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[1, 4, 5], &[5], &[5]];
        for (drained, voters) in (1..).zip(after) {
            example.drain(drained);
            assert_eq!(example.voters(), voters);
            example.voters = voters.iter().copied().map(BrokerId).collect();
            assert_eq!(example.voters(), voters, "they stay");
        }
    }

    #[test]
    fn dead_brokers_do_not_become_voters() {
        let mut example = Example::new(3, 1);
        example.condition(3).is_alive = false;
        assert_eq!(example.voters(), [1]);
    }

    #[test]
    fn no_rack_keeps_a_majority_after_growth_or_new_labels() {
        assert_eq!(Example::in_racks("aaabc", 3).voters(), [1, 4, 5]);
        assert_eq!(Example::in_racks("aaabc", 5).voters(), [1, 4, 5]);
        assert_eq!(Example::in_racks("aabc", 3).voters(), [1, 3, 4]);
        assert_eq!(Example::in_racks("aaabbc", 5).voters(), [1, 2, 4, 5, 6]);
        // One of two racks always has a majority.
        assert_eq!(Example::in_racks("aaabb", 5).voters(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn no_rack_gets_a_majority_by_healing_or_a_drain() {
        for leave in [Example::lose, Example::drain] {
            let mut example = Example::in_racks("aabbca", 5);
            leave(&mut example, 4);
            assert_eq!(example.voters(), [1, 3, 5]);
            // Three voters in two racks are better than two voters.
            let mut example = Example::in_racks("abca", 3);
            leave(&mut example, 3);
            assert_eq!(example.voters(), [1, 2, 4]);
        }
    }

    #[test]
    fn restart_of_a_voter_changes_nothing_for_the_sake_of_racks() {
        let mut example = Example::in_racks("abcaa", 3);
        example.condition(2).is_alive = false;
        assert_eq!(example.voters(), [1, 2, 3]);
        let mut example = Example::in_racks("abcaa", 5);
        example.condition(2).is_alive = false;
        assert_eq!(example.voters(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn broker_with_a_new_disk_takes_the_vote_of_its_predecessor_at_once() {
        let mut example = Example::new(5, 3);
        example.broker(5).name = "b2".to_owned();
        example.condition(5).is_new = true;
        assert_eq!(example.voters(), [1, 2, 3], "both run");
        example.condition(2).is_alive = false;
        assert_eq!(example.voters(), [1, 3, 5]);
    }

    #[test]
    fn avoidable_majority_of_a_rack_is_reported_until_it_is_gone() {
        let warning = |it: &Example| rack_warning(&it.view, &it.brokers, &it.voters);
        assert_eq!(warning(&Example::in_racks("aaab", 3)), None);
        let mut example = Example::in_racks("aaabc", 3);
        example.condition(5).is_new = true;
        assert!(warning(&example).unwrap().starts_with("rack a "));
        example.voters = [1, 4, 5].map(BrokerId).into();
        assert_eq!(warning(&example), None);
    }

    proptest::proptest! {
        #[test]
        fn voters_are_spread_whenever_there_are_three_racks_and_then_stay(
            racks in "[a-d]{5,9}",
            voters in 1..=5_u64,
        ) {
            let mut example = Example::in_racks(&racks, voters);
            let chosen = example.voters();
            example.voters = chosen.iter().copied().map(BrokerId).collect();
            proptest::prop_assert_eq!(example.voters(), chosen);
            let voters = example.voters.iter().map(|id| example.view.brokers[id].as_ref());
            let is_possible = racks.chars().collect::<BTreeSet<_>>().len() >= 3;
            proptest::prop_assert_eq!(majority_rack(voters).is_none(), is_possible);
        }
    }

    #[test]
    fn drained_broker_votes_again_after_its_replica_was_replaced() {
        let mut example = Example::new(3, 2);
        example.drain(3);
        assert_eq!(example.voters(), [1, 2, 3]);
    }

    #[test]
    fn two_voters_stay_while_the_third_one_is_away() {
        let mut example = Example::new(3, 2);
        example.condition(3).is_alive = false;
        assert_eq!(example.voters(), [1, 2]);
    }
}
