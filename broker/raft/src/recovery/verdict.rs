//! Decides from the answers of a survey whether a survivor may stand for election (S24). Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::internal::LogEndResponse;

use crate::storage::{has_quorum, is_forced, is_left};
use crate::types::{
    LogId, Membership, StoredMembership, log_id_from_wire, log_id_to_wire,
    stored_membership_from_wire, stored_membership_to_wire,
};

/// Where the cluster has replicas of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownReplicas {
    /// All brokers that can have one.
    pub brokers: BTreeSet<BrokerId>,
    /// All replicas that exist or will be created. `None`: only the brokers know.
    pub replicas: Option<BTreeSet<ReplicaId>>,
}

/// The answer of one broker.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogEnd {
    /// 0: it has no replica.
    pub(crate) replica: u64,
    pub(crate) last: Option<LogId>,
    pub(crate) members: Membership,
}

impl LogEnd {
    pub(crate) fn encode(self) -> Bytes {
        let has_members = self.members.voter_ids().next().is_some();
        let members = StoredMembership::new(None, self.members);
        let response = LogEndResponse {
            replica_id: self.replica,
            last_log_id: self.last.map(log_id_to_wire),
            membership: has_members.then(|| stored_membership_to_wire(&members)),
        };
        response.encode_to_vec().into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, String> {
        let wire = LogEndResponse::decode(bytes).map_err(|error| error.to_string())?;
        let members = stored_membership_from_wire(&wire.membership.unwrap_or_default());
        let members = members.map_err(|error| error.to_string())?;
        Ok(Self {
            replica: wire.replica_id,
            last: wire.last_log_id.map(log_id_from_wire),
            members: members.membership().clone(),
        })
    }

    pub(super) fn has_voter(&self, replica: u64) -> bool {
        self.members.voter_ids().any(|voter| voter == replica)
    }
}

pub(super) type LogEnds = BTreeMap<BrokerId, Result<LogEnd, String>>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SurveyResult {
    Stand,
    Wait(String),
    /// It has the longest log, but needs the votes of replicas that do not exist.
    ReopenWithout(BTreeSet<u64>),
}

/// The decisions, without I/O.
pub(super) struct Survivor {
    pub(crate) own: LogEnd,
    pub(crate) lost: Arc<BTreeSet<BrokerId>>,
    pub(crate) known: KnownReplicas,
    pub(super) survivors_min: usize,
}

impl Survivor {
    /// `None`: only its broker knows.
    fn is_listed(&self, replica: u64) -> Option<bool> {
        let replicas = self.known.replicas.as_ref()?;
        Some(replicas.contains(&ReplicaId(replica)))
    }

    pub(super) fn needs_survey(&self) -> bool {
        let members = &self.own.members;
        let may_vote = |id| is_left(members, id, &self.lost) && self.is_listed(id) != Some(false);
        is_forced(members) || !members.voter_ids().all(may_vote)
    }

    pub(super) fn verdict(&self, answers: &LogEnds) -> SurveyResult {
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

#[cfg(test)]
mod tests;
