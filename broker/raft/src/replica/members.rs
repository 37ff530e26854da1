//! The members of a group, and how its leader changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::membership::RaftMembershipEdit;
use openraft::raft::Precondition;
use qute_log::LogEntry;
use qute_proto::ids::{BrokerId, ReplicaId};

use super::handle::RaftReplica;
use super::refused::Refused;
use crate::recovery::Origin;
use crate::types::{Entry, MEMBERS_MAX, Membership, ReplicaNode, is_alive, is_majority};

/// The members of a group, in the newest membership that a replica knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// Their votes count. While voters are being changed, majorities of both sets are needed.
    pub voters: BTreeSet<ReplicaId>,
    /// Those that only follow.
    pub learners: BTreeSet<ReplicaId>,
    /// The voters are being changed.
    pub is_joint: bool,
    /// A majority has this membership.
    pub is_committed: bool,
}

fn nodes(members: &BTreeMap<ReplicaId, BrokerId>) -> BTreeMap<u64, ReplicaNode> {
    let members = members.iter();
    members
        .map(|(replica, &broker)| (replica.0, ReplicaNode { broker }))
        .collect()
}

impl RaftReplica {
    /// Makes `members` the voters of an empty group. `false`: it already has a log or a vote. It waits while the
    /// broker holds many other elections.
    ///
    /// S10: only the replicas of a partition's first placement may call it, with exactly that set.
    ///
    /// # Errors
    /// [`Refused::NotReady`] if this replica is not among them, [`Refused::TooLarge`], [`Refused::Stopped`].
    pub async fn initialize(
        &self,
        members: BTreeMap<ReplicaId, BrokerId>,
    ) -> Result<bool, Refused> {
        check_membership(members.len())?;
        if self.log().next_index() > 0 {
            return Ok(false);
        }
        let permit = self.election_permit(Duration::ZERO).await;
        // S34: it stands for election at once.
        if self.log().next_index() == 0 && self.check_candidate(None).await.is_err() {
            return Err(Refused::NotReady);
        }
        match self.inner.raft.initialize(nodes(&members)).await {
            Ok(()) => {
                self.follow_first_election(permit);
                Ok(true)
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            Err(RaftError::APIError(error)) => {
                tracing::error!(group = %self.id(), %error, "a group cannot be initialized");
                Err(Refused::NotReady)
            }
            Err(RaftError::Fatal(_)) => Err(Refused::Stopped),
        }
    }

    /// As [`initialize`](Self::initialize), also after a vote, but the caller has to close the replica and open it again.
    /// `false`: it already has a log.
    #[must_use]
    pub fn initialize_on_reopen(&self, members: &BTreeMap<ReplicaId, BrokerId>) -> bool {
        let is_empty = self.log().next_index() == 0;
        if is_empty {
            self.inner.survey.set_first_members(nodes(members).into());
        }
        is_empty
    }

    /// Has an empty log begin there when it is opened again with its first members.
    pub fn set_origin(&self, origin: Origin) {
        self.inner.survey.origin.get_or_init(|| origin);
    }

    /// S24: if the log is empty, stops the replica. When it is opened again, its log begins with `first`, the partition's first
    /// placement.
    pub fn initialize_after_recovery(&self, first: &BTreeMap<ReplicaId, BrokerId>) {
        if self.log().next_index() == 0 {
            self.inner.survey.reopen_with(nodes(first).into());
        }
    }

    /// The voters in the newest membership that this replica knows, committed or not.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .voter_ids()
            .map(ReplicaId)
            .collect()
    }

    /// The broker of each member, in the newest membership that this replica knows.
    #[must_use]
    pub fn member_brokers(&self) -> BTreeMap<ReplicaId, BrokerId> {
        let members = self.metrics().membership_config;
        let nodes = members.nodes();
        nodes
            .map(|(id, node)| (ReplicaId(*id), node.broker))
            .collect()
    }

    /// The members in the newest membership that this replica knows.
    #[must_use]
    pub fn members(&self) -> GroupMembers {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        let voters: BTreeSet<ReplicaId> = stored.voter_ids().map(ReplicaId).collect();
        let nodes = stored.nodes().map(|(id, _)| ReplicaId(*id));
        GroupMembers {
            learners: nodes.filter(|id| !voters.contains(id)).collect(),
            voters,
            is_joint: stored.membership().get_joint_config().len() > 1,
            is_committed: stored.log_id() == metrics.committed_membership_config.log_id(),
        }
    }

    /// How many entries of the log a follower has. `None`: this replica does not lead, or has not heard of it yet.
    #[must_use]
    pub fn replicated_to(&self, follower: ReplicaId) -> Option<u64> {
        let metrics = self.metrics();
        let matched = metrics.replication.as_ref()?.get(&follower.0).copied()??;
        Some(matched.index + 1)
    }

    /// Adds learners, without waiting for them to catch up.
    ///
    /// # Errors
    /// [`Refused`]; after `deadline` the outcome is unknown.
    pub async fn add_learners(
        &self,
        learners: BTreeMap<ReplicaId, BrokerId>,
        deadline: Duration,
    ) -> Result<(), Refused> {
        let present = self.members();
        check_membership(present.voters.len() + present.learners.len() + learners.len())?;
        let nodes = learners.into_iter();
        let nodes = nodes.map(|(replica, broker)| (replica.0, ReplicaNode { broker }));
        self.change(ChangeMembers::AddNodes(nodes.collect()), deadline)
            .await
    }

    /// Removes learners from the group.
    ///
    /// # Errors
    /// [`Refused`]; after `deadline` the outcome is unknown.
    pub async fn remove_learners(
        &self,
        learners: BTreeSet<ReplicaId>,
        deadline: Duration,
    ) -> Result<(), Refused> {
        let learners = learners.into_iter().map(|replica| replica.0).collect();
        self.change(ChangeMembers::RemoveNodes(learners), deadline)
            .await
    }

    /// Makes exactly `voters` the voters, in one joint change. They have to be members. Former voters stay as learners.
    ///
    /// # Errors
    /// [`Refused::NotReady`] if the brokers of most of them are not alive: nothing could be written then. Other [`Refused`]; after `deadline` the outcome is unknown.
    pub async fn set_voters(
        &self,
        voters: BTreeSet<ReplicaId>,
        deadline: Duration,
    ) -> Result<(), Refused> {
        let voters: BTreeSet<u64> = voters.into_iter().map(|replica| replica.0).collect();
        if !self.is_majority_alive(&voters) {
            return Err(Refused::NotReady);
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters), deadline)
            .await
    }

    /// Completes a change of the voters whose leader has died in the middle of it.
    ///
    /// # Errors
    /// [`Refused`]; after `deadline` the outcome is unknown.
    pub async fn complete_change(&self, deadline: Duration) -> Result<(), Refused> {
        qute_env::reached("raft.joint_membership_resumed");
        // Every change ends a joint membership.
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), deadline)
            .await
    }

    fn is_majority_alive(&self, voters: &BTreeSet<u64>) -> bool {
        let metrics = self.metrics();
        let alive = self.peers().alive();
        is_majority(voters, |voter| {
            is_alive(&metrics.membership_config, voter, &alive)
        })
    }

    async fn change(
        &self,
        change: ChangeMembers<u64, ReplicaNode>,
        deadline: Duration,
    ) -> Result<(), Refused> {
        // S15: a change of the members is a write.
        self.confirm(deadline).await?;
        let changed = tokio::time::timeout(deadline, self.write_change(change));
        changed.await.unwrap_or(Err(Refused::OutcomeUnknown))
    }

    /// openraft refuses each step before a commit in the leader's term, and if the members have changed since the last one.
    pub(crate) async fn write_change(
        &self,
        change: ChangeMembers<u64, ReplicaNode>,
    ) -> Result<(), Refused> {
        let raft = self.raft();
        let present = raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
        let present = present.await.map_err(|_| Refused::Stopped)?;
        // Otherwise, the members are not those that the caller knew.
        let steps = steps(present.membership(), change).ok_or(Refused::NotReady)?;
        let mut last_membership_log_id = *present.log_id();
        for members in steps {
            let unchanged = Precondition::LastMembershipLogId {
                last_membership_log_id,
            };
            let written = raft.append_membership(members, Entry(LogEntry::blank()), [unchanged]);
            last_membership_log_id = Some(written.await?.log_id);
        }
        if !self.members().voters.contains(&self.replica()) {
            // A leader that is no voter any more steps down.
            let trigger = self.raft().trigger();
            let stepped_down = trigger.refresh_server_state(None, None).await;
            stepped_down.map_err(|_| Refused::Stopped)?;
        }
        Ok(())
    }
}

/// The memberships that carry out a change. `None`: a voter would be no member.
///
/// They have only the last of the present sets of voters. openraft's own change would keep all of them, and so store the
/// members that a forced recovery only shows (S24).
fn steps(present: &Membership, change: ChangeMembers<u64, ReplicaNode>) -> Option<Vec<Membership>> {
    let goal = RaftMembershipEdit::apply(change, present, true).ok()?;
    let nodes: BTreeMap<u64, ReplicaNode> = goal.nodes().map(|(id, node)| (*id, *node)).collect();
    let voters = goal.get_joint_config().last()?;
    let sets = present.get_joint_config();
    let mut steps = Vec::new();
    if !sets.contains(voters) {
        let joint = vec![sets.last()?.clone(), voters.clone()];
        steps.push(Membership::new(joint, nodes.clone()).ok()?);
    }
    steps.push(Membership::new(vec![voters.clone()], nodes).ok()?);
    Some(steps)
}

/// No replica could read a larger membership back.
fn check_membership(members: usize) -> Result<(), Refused> {
    if members > MEMBERS_MAX {
        return Err(Refused::TooLarge);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::members;

    #[test]
    fn s24_no_change_stores_the_forced_members() {
        let forced = members(&[&[1], &[2], &[1, 2]], &[3]);
        let learner = nodes(&BTreeMap::from([(ReplicaId(4), BrokerId(4))]));
        let added = steps(&forced, ChangeMembers::AddNodes(learner));
        assert_eq!(added.unwrap(), [members(&[&[1, 2]], &[3, 4])]);
        let removed = steps(&forced, ChangeMembers::RemoveNodes([3].into()));
        assert_eq!(removed.unwrap(), [members(&[&[1, 2]], &[])]);
        let replaced = steps(&forced, ChangeMembers::ReplaceAllVoters([3].into()));
        assert_eq!(
            replaced.unwrap(),
            [members(&[&[1, 2], &[3]], &[]), members(&[&[3]], &[1, 2])]
        );
    }

    #[test]
    fn voter_is_added_through_a_joint_membership_and_has_to_be_a_member() {
        let present = members(&[&[1, 2]], &[3]);
        let add = |voter: u64| steps(&present, ChangeMembers::AddVoterIds([voter].into()));
        assert_eq!(
            add(3).unwrap(),
            [
                members(&[&[1, 2], &[1, 2, 3]], &[]),
                members(&[&[1, 2, 3]], &[])
            ]
        );
        assert_eq!(add(4), None);
    }
}
