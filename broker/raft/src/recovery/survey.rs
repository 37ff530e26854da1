//! Which survivor may lead after a forced recovery (S24).
//!
//! The members that a replica has stored can be as old as its log, so they do not say who has more. Before each election with
//! forced members, the candidate therefore asks every surviving broker that can have a replica where its log ends. It stands
//! only if all have answered, and no log is longer than its own. Equal logs have equal members, so Raft decides between them.
//!
//! Nothing of this is stored: after a restart, the candidate asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use qute_log::Store;
use qute_proto::ids::{BrokerId, PartitionId, ReplicaId};
use qute_proto::internal::{FrameKind, LogEndResponse};

use super::passed_over::surviving_replica;
use super::{Recovery, has_quorum, is_forced, is_left, survivors_min};
use crate::codec;
use crate::groups::{GroupSpec, RaftGroups};
use crate::log_store::log_id_at;
use crate::peer::Peers;
use crate::replica::RaftReplica;
use crate::types::{GroupId, LogId, Membership};

/// In place of a replica id: all replicas of the group on that broker are passed over.
const PASSED_OVER: u64 = u64::MAX;

/// Where the cluster has replicas of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownReplicas {
    /// All brokers that can have one.
    pub brokers: BTreeSet<BrokerId>,
    /// All replicas that exist or will be created. `None`: only the brokers know.
    pub replicas: Option<BTreeSet<ReplicaId>>,
}

type Locate = Box<dyn Fn(PartitionId) -> Option<KnownReplicas> + Send + Sync>;

/// What the surveys of all replicas of a broker share.
pub(crate) struct Surveys {
    store: Store,
    locate: OnceLock<Locate>,
    /// Members whose brokers have answered that they do not have them.
    deleted: Mutex<BTreeMap<GroupId, BTreeSet<u64>>>,
}

impl Surveys {
    pub(crate) fn new(store: &Store) -> Arc<Self> {
        Arc::new(Self {
            store: store.clone(),
            locate: OnceLock::new(),
            deleted: Mutex::default(),
        })
    }

    /// What this broker answers about a group. A log that is not open can be the longest one.
    fn log_end(&self, group: GroupId, open: Option<&RaftReplica>) -> Result<LogEnd, String> {
        let surviving = surviving_replica(&self.store, group.partition).map(|key| key.replica);
        if let Some(replica) = surviving
            && open.map(RaftReplica::replica) != surviving
        {
            return Err(format!(
                "its replica {replica} is not open; if it is damaged, see `qute-broker truncate`"
            ));
        }
        Ok(open.map(LogEnd::of).unwrap_or_else(|| {
            let stored = self.store.replicas();
            let has_one = stored.iter().any(|key| key.partition == group.partition);
            LogEnd {
                replica: if has_one { PASSED_OVER } else { 0 },
                ..LogEnd::default()
            }
        }))
    }

    /// What a replica needs that opens.
    pub(crate) fn open(self: &Arc<Self>, spec: GroupSpec, peers: &Peers) -> (Recovery, Survey) {
        let deleted = self.deleted.lock().get(&spec.id).cloned();
        let recovery = Recovery {
            own: Some((spec.replica.0, peers.identity().broker)),
            deleted: deleted.unwrap_or_default(),
            ..Recovery::new(peers.lost_brokers(), spec.log_use)
        };
        let survey = Survey {
            shared: Arc::clone(self),
            logged: Mutex::default(),
            stopped: OnceLock::new(),
        };
        (recovery, survey)
    }
}

/// The survey of one open replica.
pub(crate) struct Survey {
    shared: Arc<Surveys>,
    /// The last reason for waiting.
    logged: Mutex<String>,
    stopped: OnceLock<String>,
}

impl Survey {
    /// Why the replica has to be opened again: only then openraft can be shown other members.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.stopped.get().cloned()
    }

    /// Whether the replica may stand for election. Asks nobody unless its group lacks a voter after a forced recovery.
    pub(crate) async fn permits_election(&self, replica: &RaftReplica) -> bool {
        if replica.peers().lost_brokers().is_empty() {
            return true;
        }
        match self.run(replica).await {
            SurveyResult::Stand => return true,
            SurveyResult::Wait(reason) => {
                let mut logged = self.logged.lock();
                if *logged != reason {
                    tracing::info!(group = %replica.id(), reason, "after the forced recovery, this replica does not stand for election");
                    *logged = reason;
                }
            }
            SurveyResult::ReopenWithout(voters) => {
                let reason = format!(
                    "after the forced recovery, it has to go on without the deleted replicas {voters:?}"
                );
                let mut deleted = self.shared.deleted.lock();
                deleted.entry(replica.id()).or_default().extend(voters);
                self.stopped.get_or_init(|| reason);
            }
        }
        false
    }

    async fn run(&self, replica: &RaftReplica) -> SurveyResult {
        let (peers, group) = (replica.peers(), replica.id());
        let known = match self.shared.locate.get() {
            Some(locate) => locate(group.partition),
            None => Some(KnownReplicas::default()),
        };
        let is_current = known.is_some();
        let mut candidate = Survivor {
            own: LogEnd::of(replica),
            lost: peers.lost_brokers(),
            known: known.unwrap_or_default(),
            survivors_min: 0,
        };
        // openraft publishes its members a moment after it has started.
        if candidate.own.members.voter_ids().next().is_none() {
            return SurveyResult::Wait("it knows no members yet".to_owned());
        }
        if !candidate.needs_survey() || !(is_current || is_forced(&candidate.own.members)) {
            return SurveyResult::Stand;
        }
        if !is_current {
            return SurveyResult::Wait(
                "this broker's copy of `__cluster` is not current".to_owned(),
            );
        }
        candidate.known.brokers.insert(peers.identity().broker);
        // Nothing current lists the brokers of `__cluster` itself.
        if group.partition == PartitionId::CLUSTER {
            candidate.known.brokers.extend(peers.alive().keys());
            candidate.survivors_min = survivors_min(&self.shared.store);
        }
        let answers = peers.ask_all(group, FrameKind::LogEndRequest, Bytes::new());
        let answers = answers.await.into_iter();
        let mut answers: LogEnds = answers
            .map(|(broker, answer)| (broker, answer.and_then(LogEnd::decode)))
            .collect();
        answers.insert(
            peers.identity().broker,
            self.shared.log_end(group, Some(replica)),
        );
        candidate.verdict(&answers)
    }
}

/// The answer of one broker.
#[derive(Clone, Debug, Default)]
struct LogEnd {
    /// 0: it has no replica.
    replica: u64,
    last: Option<LogId>,
    members: Membership,
}

type LogEnds = BTreeMap<BrokerId, Result<LogEnd, String>>;

impl LogEnd {
    fn of(replica: &RaftReplica) -> Self {
        let log = replica.log();
        Self {
            replica: replica.replica().0,
            last: log.last().or(log.purged()).map(log_id_at),
            members: replica.metrics().membership_config.membership().clone(),
        }
    }

    fn encode(self) -> Bytes {
        let has_members = self.members.voter_ids().next().is_some();
        let members = crate::types::StoredMembership::new(None, self.members);
        let response = LogEndResponse {
            replica_id: self.replica,
            last_log_id: self.last.map(codec::log_id_to_wire),
            membership: has_members.then(|| codec::stored_membership_to_wire(&members)),
        };
        response.encode_to_vec().into()
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        let wire = LogEndResponse::decode(bytes).map_err(|error| error.to_string())?;
        let members = codec::stored_membership_from_wire(&wire.membership.unwrap_or_default());
        let members = members.map_err(|error| error.to_string())?;
        Ok(Self {
            replica: wire.replica_id,
            last: wire.last_log_id.map(codec::log_id_from_wire),
            members: members.membership().clone(),
        })
    }

    fn has_voter(&self, replica: u64) -> bool {
        self.members.voter_ids().any(|voter| voter == replica)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum SurveyResult {
    Stand,
    Wait(String),
    /// It has the longest log, but needs the votes of replicas that do not exist.
    ReopenWithout(BTreeSet<u64>),
}

/// The decisions, without I/O.
struct Survivor {
    own: LogEnd,
    lost: Arc<BTreeSet<BrokerId>>,
    known: KnownReplicas,
    survivors_min: usize,
}

impl Survivor {
    /// `None`: only its broker knows.
    fn is_listed(&self, replica: u64) -> Option<bool> {
        let replicas = self.known.replicas.as_ref()?;
        Some(replicas.contains(&ReplicaId(replica)))
    }

    fn needs_survey(&self) -> bool {
        let members = &self.own.members;
        let may_vote = |id| is_left(members, id, &self.lost) && self.is_listed(id) != Some(false);
        is_forced(members) || !members.voter_ids().all(may_vote)
    }

    fn verdict(&self, answers: &LogEnds) -> SurveyResult {
        let members = &self.own.members;
        let deleted = members
            .voter_ids()
            .filter(|id| self.is_deleted(*id, answers));
        let deleted: BTreeSet<u64> = deleted.collect();
        let exists = |id| is_left(members, id, &self.lost) && !deleted.contains(&id);
        let is_stuck = !deleted.is_empty() && !has_quorum(members, exists);
        // An ordinary election is always safe.
        if !is_stuck && !is_forced(members) {
            return SurveyResult::Stand;
        }
        match self.obstacle(answers) {
            Some(reason) => SurveyResult::Wait(reason),
            None if is_stuck => SurveyResult::ReopenWithout(deleted),
            None => SurveyResult::Stand,
        }
    }

    fn is_deleted(&self, member: u64, answers: &LogEnds) -> bool {
        let node = self.own.members.get_node(&member);
        let Some(Ok(answer)) = node.and_then(|node| answers.get(&node.broker)) else {
            return false;
        };
        // A broker without a replica can be about to create it.
        let is_awaited = answer.replica == 0 && self.is_listed(member) != Some(false);
        answer.replica != member && !is_awaited
    }

    /// Why this replica cannot be sure that it has everything.
    fn obstacle(&self, answers: &LogEnds) -> Option<String> {
        let ends = answers.iter();
        let ends = ends.filter_map(|(broker, answer)| Some((*broker, answer.as_ref().ok()?)));
        let is_there = |id| ends.clone().any(|(_, end)| end.replica == id);
        if let Some((broker, _)) = ends.clone().find(|(_, it)| self.yields_to(it, is_there)) {
            return Some(format!("the log of broker {broker} takes precedence"));
        }
        let newest = ends.clone().filter(|(_, end)| end.last >= self.own.last);
        let members = newest.flat_map(|(_, end)| end.members.nodes());
        let brokers = members.map(|(_, node)| &node.broker);
        let brokers = brokers.chain(&self.known.brokers);
        for broker in brokers.filter(|broker| !self.lost.contains(broker)) {
            let reason = match answers.get(broker) {
                Some(Ok(_)) => continue,
                Some(Err(reason)) => reason,
                None => "start it, or add it to `qute-broker recover --lost`",
            };
            return Some(format!("broker {broker} may have a longer log: {reason}"));
        }
        let (answered, all) = (ends.count(), self.survivors_min);
        (answered < all).then(|| format!("only {answered} of {all} survivors have answered (`qute-broker recover --survivors`)"))
    }

    fn yields_to(&self, other: &LogEnd, is_there: impl Fn(u64) -> bool) -> bool {
        if other.last == self.own.last {
            // Without a common voter, both could win.
            let is_apart = !other.members.voter_ids().any(|it| self.own.has_voter(it));
            return is_apart && other.replica < self.own.replica;
        }
        // This learner never stands, and one of its voters has all that was committed.
        let is_covered = !other.has_voter(other.replica)
            && other.members.voter_ids().next().is_some()
            && has_quorum(&other.members, is_there);
        other.last > self.own.last && !is_covered
    }
}

impl RaftGroups {
    /// S24: says whom a replica has to ask besides its own members. `locate` returns `None` while its knowledge can be older
    /// than the start of this broker. Only the first call has an effect.
    pub fn locate_replicas(
        &self,
        locate: impl Fn(PartitionId) -> Option<KnownReplicas> + Send + Sync + 'static,
    ) {
        self.surveys().locate.get_or_init(|| Box::new(locate));
    }

    /// LogEnds a survey.
    pub(crate) fn answer_log_end(&self, group: GroupId) -> Result<Bytes, String> {
        let end = self.surveys().log_end(group, self.get(group).as_ref())?;
        Ok(end.encode())
    }
}

#[cfg(test)]
#[path = "survey_tests.rs"]
mod tests;
