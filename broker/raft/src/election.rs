//! Who may lead a group: standing for election, and transferring leadership.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use qute_env::Threshold;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::internal::GroupLeader;
use tokio::time::Instant;

use super::driver::Alive;
use super::quorum::{is_alive, is_quorum};
use super::refused::Refused;
use super::replica::RaftReplica;
use super::types::{Metrics, ReplicaNode, StoredMembership};

/// A group that has a majority has a new leader by then.
const ELECTION_MAX: Duration = Duration::from_secs(2);
/// A preferred leader that did not take over is asked again after this time.
const PREFERRED_RETRY: Threshold<Duration> = Threshold::new(
    "raft.preferred_retry",
    Duration::from_secs(120),
    &[Duration::from_secs(10), Duration::from_secs(30)],
);
/// A replica that lacks more entries does not take over leadership by preference.
const LAG_MAX: Threshold<u64> = Threshold::new("raft.transfer_lag_max", 64, &[16]);

/// Which replica shall lead while all are well.
#[derive(Default)]
pub(super) struct PreferredLeader {
    /// `None`: the voter with the lowest id.
    replica: Option<u64>,
    /// When it was asked last to take over.
    asked: Option<Instant>,
}

impl PreferredLeader {
    fn of(&self, members: &StoredMembership) -> Option<u64> {
        let is_voter = |replica: &u64| members.voter_ids().any(|voter| voter == *replica);
        let chosen = self.replica.filter(is_voter);
        chosen.or_else(|| members.voter_ids().min())
    }
}

/// How many log entries a voter lacks. `None`: this replica does not lead, or has not heard of it yet.
fn missing_entries(metrics: &Metrics, voter: u64) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&voter).copied()??;
    let end = metrics.last_log_index.unwrap_or(0);
    Some(end.saturating_sub(matched.index))
}

/// The voters that can take over leadership, the one with most of the log first.
pub(super) fn successors(metrics: &Metrics, alive: &Alive) -> Vec<u64> {
    let Some(matched) = &metrics.replication else {
        return Vec::new();
    };
    let members = &metrics.membership_config;
    let voters = members.voter_ids().filter(|voter| *voter != metrics.id);
    let mut successors: Vec<u64> = voters
        .filter(|voter| is_alive(members, *voter, alive))
        .collect();
    successors.sort_by_key(|voter| std::cmp::Reverse(matched.get(voter).copied().flatten()));
    successors
}

impl RaftReplica {
    /// Asks this replica to stand for election now, with pre-vote.
    ///
    /// # Errors
    /// [`Refused::Stopped`].
    pub async fn elect(&self) -> Result<(), Refused> {
        // S24
        if !self.inner.survey.permits_election(self).await {
            return Ok(());
        }
        let elected = self.raft().trigger().elect(true).await;
        elected.map_err(|_| Refused::Stopped)
    }

    /// Does so if the group has no leader, and this replica may lead.
    pub(super) async fn elect_if_needed(&self) {
        if self.stands() && self.needs_leader(&self.inner.peers.alive()) {
            // If Raft has stopped, there is nothing to elect.
            let _ = self.elect().await;
        }
    }

    /// Whether this replica stands for election when it hears no leader, and takes over leadership
    /// that is transferred to it. It goes on voting for others either way.
    pub fn stand_for_election(&self, stands: bool) {
        let stood = self
            .inner
            .stands_for_election
            .swap(stands, Ordering::Relaxed);
        if stands && !stood && self.needs_leader(&self.peers().alive()) {
            self.peers().request_review();
        }
    }

    pub(super) fn stands(&self) -> bool {
        self.inner.stands_for_election.load(Ordering::Relaxed) && !self.abstains()
    }

    /// Has another voter elected: asks those that answer one after the other, and gives each of them
    /// `wait_max`. `false`: this replica does not lead, or still does.
    ///
    /// # Cancel safety
    /// A dropped call may have begun a transfer. The leader then accepts no writes until another
    /// replica is elected.
    pub async fn transfer_leadership(&self, wait_max: Duration) -> bool {
        // The metrics can lag behind.
        if !self.leadership().is_local {
            return false;
        }
        let successors = successors(&self.metrics(), &self.inner.peers.alive());
        for successor in &successors {
            if self.ask_to_lead(*successor, wait_max).await {
                return true;
            }
        }
        if let Some(successor) = successors.last() {
            self.end_transfer(*successor).await;
        }
        false
    }

    /// Has the voter on this broker elected, if it lacks only the last entries. Nothing happens if it leads already.
    ///
    /// # Errors
    /// [`Refused::NotLeader`], [`Refused::NotTransferred`].
    ///
    /// # Cancel safety
    /// As [`Self::transfer_leadership`].
    pub async fn transfer_leadership_to(
        &self,
        broker: BrokerId,
        wait_max: Duration,
    ) -> Result<(), Refused> {
        let leadership = self.leadership();
        if !leadership.is_local {
            return Err(Refused::NotLeader(leadership.leader));
        }
        let metrics = self.metrics();
        let members = &metrics.membership_config;
        let is_meant = |voter: &u64| {
            let node = members.get_node(voter);
            node.is_some_and(|node| node.broker == broker)
        };
        let successor = members.voter_ids().find(is_meant);
        let successor = successor.ok_or(Refused::NotTransferred)?;
        let is_alive = self.inner.peers.alive().contains_key(&broker);
        let is_ready = || {
            is_alive && missing_entries(&metrics, successor).is_some_and(|it| it <= LAG_MAX.get())
        };
        if successor == metrics.id || (is_ready() && self.transfer_to(successor, wait_max).await) {
            Ok(())
        } else {
            Err(Refused::NotTransferred)
        }
    }

    /// Has this voter elected. `false`: this replica does not lead, or still does.
    pub(super) async fn transfer_to(&self, successor: u64, wait_max: Duration) -> bool {
        let is_transferred = self.ask_to_lead(successor, wait_max).await;
        if !is_transferred {
            self.end_transfer(successor).await;
        }
        is_transferred
    }

    async fn ask_to_lead(&self, successor: u64, wait_max: Duration) -> bool {
        let mut leadership = self.watch_leadership();
        let trigger = self.raft().trigger();
        if trigger.transfer_leader(successor).await.is_err() {
            return false;
        }
        let transferred = async {
            while leadership.current().is_local && leadership.changed().await.is_some() {}
        };
        let transferred = tokio::time::timeout(wait_max, transferred).await;
        transferred.is_ok()
    }

    /// openraft never ends a transfer that nobody accepts, and the leader accepts no writes
    /// meanwhile. A vote in the next term makes it a follower, which can stand for election (S14).
    async fn end_transfer(&self, successor: u64) {
        let leadership = self.leadership();
        if !leadership.is_local {
            return;
        }
        if self.step_down(leadership.term, successor).await.is_err() || self.elect().await.is_err()
        {
            tracing::debug!(group = %self.id(), "the replica has stopped");
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        let metrics = self.raft().server_metrics();
        metrics.borrow_watched().state.is_leader()
    }

    /// The group, if its newest known leader is this replica. What the others have to hear when it leads no more.
    pub(super) fn led_group(&self) -> Option<GroupLeader> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_leader == Some(metrics.id)).then(|| GroupLeader {
            group: Some(self.id().to_wire()),
            broker_id: self.inner.peers.identity().broker.0,
            term: metrics.vote.leader_id.term,
        })
    }

    pub(super) async fn send_heartbeat(&self) {
        // If Raft has stopped, nobody follows.
        let _ = self.raft().trigger().heartbeat().await;
    }

    /// Whether this replica has to get a new leader elected.
    pub(super) fn needs_leader(&self, alive: &Alive) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        // A voter whose removal is not committed can be the only one with the entry that removes it. The others then need
        // its vote, and do not get it.
        let committed = metrics.committed_membership_config.voter_ids();
        let is_voter = members
            .voter_ids()
            .chain(committed)
            .any(|voter| voter == metrics.id);
        if !is_voter || metrics.state.is_leader() || self.log().failure().is_some() {
            return false;
        }
        let leader = metrics
            .current_leader
            .filter(|leader| *leader != metrics.id);
        !leader.is_some_and(|leader| self.follows(members.get_node(&leader), alive))
    }

    /// Whether the leader on this broker is still there.
    fn follows(&self, leader: Option<&ReplicaNode>, alive: &Alive) -> bool {
        let is_alive = leader.is_some_and(|node| alive.contains_key(&node.broker));
        is_alive && self.inner.contact.has_leader()
    }

    /// Whether this follower belongs to a leader: to one whose broker is alive, or to one that it has heard just now, because
    /// an election takes a moment. Otherwise, what it has applied is out of date.
    #[must_use]
    pub fn hears_leader(&self) -> bool {
        let Some(silence) = self.inner.contact.silence() else {
            return false;
        };
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader;
        let leader = leader.and_then(|leader| metrics.membership_config.get_node(&leader));
        silence < ELECTION_MAX || self.follows(leader, &self.inner.peers.alive())
    }

    /// S14: whether a candidate must not get a pre-vote, because the group has a leader that works. Leases do not suffice:
    /// they run out in quiet groups. Without this, one broken connection would depose healthy leaders.
    pub(super) fn refuses_candidate(&self, candidate: u64) -> bool {
        let alive = self.inner.peers.alive();
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let Some(leader) = metrics.current_leader.filter(|leader| *leader != candidate) else {
            return false;
        };
        if leader != metrics.id {
            return self.follows(members.get_node(&leader), &alive);
        }
        let is_reached = |node: &ReplicaNode| {
            alive.contains_key(&node.broker) && self.peers().is_connected(node.broker)
        };
        let counts =
            |voter| voter == metrics.id || members.get_node(&voter).is_some_and(is_reached);
        metrics.state.is_leader() && is_quorum(members, counts)
    }

    /// The voters that stand for election before this one. The order is that of the placement, whose first replica is the
    /// preferred leader.
    pub(super) fn live_voters_in_front(&self, alive: &Alive) -> u32 {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let preferred = self.inner.preferred.lock().of(members);
        let rank = |voter: u64| (Some(voter) != preferred, voter);
        let in_front = members
            .voter_ids()
            .filter(|voter| rank(*voter) < rank(metrics.id));
        let nodes = in_front.filter_map(|voter| members.get_node(&voter));
        let live = nodes.filter(|node| alive.contains_key(&node.broker));
        u32::try_from(live.count()).unwrap_or(u32::MAX)
    }

    /// Sets which replica shall lead while all are well.
    pub fn prefer_leader(&self, replica: ReplicaId) {
        let mut preferred = self.inner.preferred.lock();
        if preferred.replica != Some(replica.0) {
            *preferred = PreferredLeader {
                replica: Some(replica.0),
                asked: None,
            };
        }
    }

    /// The replica that should lead in place of this one, if its broker `is_stable`, it has all but the last entries, and it
    /// was not asked lately.
    pub(super) fn preferred_leader(&self, is_stable: impl Fn(BrokerId) -> bool) -> Option<u64> {
        let metrics = self.raft().server_metrics();
        let found = {
            let metrics = metrics.borrow_watched();
            let members = &metrics.membership_config;
            let found = self.inner.preferred.lock().of(members)?;
            let broker = members.get_node(&found)?.broker;
            (found != metrics.id && is_stable(broker)).then_some(found)?
        };
        if missing_entries(&self.metrics(), found)? > LAG_MAX.get() {
            return None;
        }
        let mut preferred = self.inner.preferred.lock();
        if preferred
            .asked
            .is_some_and(|at| at.elapsed() < PREFERRED_RETRY.get())
        {
            return None;
        }
        preferred.asked = Some(Instant::now());
        Some(found)
    }
}
