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
use qute_log::Store;
use qute_proto::ids::PartitionId;
use qute_proto::internal::FrameKind;

use super::lost::survivors_min;
use super::passed_over::surviving_replica;
use super::verdict::{KnownReplicas, LogEnd, LogEnds, SurveyResult, Survivor};
use crate::peer::Peers;
use crate::storage::{GroupSpec, Recovery, is_forced};
use crate::types::{GroupId, Membership};

/// In place of a replica id: all replicas of the group on that broker are passed over.
const PASSED_OVER: u64 = u64::MAX;

type Locate = Box<dyn Fn(PartitionId) -> Option<KnownReplicas> + Send + Sync>;

/// What the surveys of all replicas of a broker share.
pub(crate) struct Surveys {
    store: Store,
    locate: OnceLock<Locate>,
    /// Members whose brokers have answered that they do not have them.
    deleted: Mutex<BTreeMap<GroupId, BTreeSet<u64>>>,
    /// What empty replicas begin with when they open again.
    first_members: Mutex<BTreeMap<GroupId, Membership>>,
}

impl Surveys {
    pub(crate) fn new(store: &Store) -> Arc<Self> {
        Arc::new(Self {
            store: store.clone(),
            locate: OnceLock::new(),
            deleted: Mutex::default(),
            first_members: Mutex::default(),
        })
    }

    /// Only the first call has an effect.
    pub(crate) fn set_locate(&self, locate: Locate) {
        self.locate.get_or_init(|| locate);
    }

    /// What this broker answers about a group. A log that is not open can be the longest one.
    pub(crate) fn log_end(&self, group: GroupId, open: Option<LogEnd>) -> Result<LogEnd, String> {
        let surviving = surviving_replica(&self.store, group.partition).map(|key| key.replica);
        if let Some(replica) = surviving
            && open.as_ref().is_none_or(|open| open.replica != replica.0)
        {
            return Err(format!(
                "its replica {replica} is not open; if it is damaged, see `qute-broker truncate`"
            ));
        }
        Ok(open.unwrap_or_else(|| {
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
        let recovery = Recovery::new(peers.lost_brokers(), spec.log_use).for_replica(
            spec.replica.0,
            peers.identity().broker,
            deleted.unwrap_or_default(),
        );
        let survey = Survey {
            shared: Arc::clone(self),
            group: spec.id,
            peers: peers.clone(),
            logged: Mutex::default(),
            stopped: OnceLock::new(),
        };
        (recovery, survey)
    }
}

/// The survey of one open replica.
pub(crate) struct Survey {
    shared: Arc<Surveys>,
    group: GroupId,
    peers: Peers,
    /// The last reason for waiting.
    logged: Mutex<String>,
    stopped: OnceLock<String>,
}

impl Survey {
    /// Stops an empty replica, so that it opens again with these members.
    pub(crate) fn reopen_with(&self, first: Membership) {
        self.set_first_members(first);
        let reason =
            "after the forced recovery, it is empty and needs the first members of its group";
        self.stopped.get_or_init(|| reason.to_owned());
    }

    /// Has the replica begin with these members if it is empty at its next opening.
    pub(crate) fn set_first_members(&self, first: Membership) {
        self.shared.first_members.lock().insert(self.group, first);
    }

    /// The members of [`set_first_members`](Self::set_first_members), once.
    pub(crate) fn take_first_members(&self) -> Option<Membership> {
        self.shared.first_members.lock().remove(&self.group)
    }

    /// Why the replica has to be opened again: only then openraft can be shown other members.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.stopped.get().cloned()
    }

    /// Whether the replica may stand for election. Asks nobody unless its group lacks a voter after a forced recovery.
    pub(crate) async fn permits_election(&self, own_end: impl Fn() -> LogEnd) -> bool {
        if self.peers.lost_brokers().is_empty() {
            return true;
        }
        match self.run(own_end).await {
            SurveyResult::Stand => return true,
            SurveyResult::Wait(reason) => {
                let mut logged = self.logged.lock();
                if *logged != reason {
                    tracing::info!(group = %self.group, reason, "after the forced recovery, this replica does not stand for election");
                    *logged = reason;
                }
            }
            SurveyResult::ReopenWithout(voters) => {
                let reason = format!(
                    "after the forced recovery, it has to go on without the deleted replicas {voters:?}"
                );
                let mut deleted = self.shared.deleted.lock();
                deleted.entry(self.group).or_default().extend(voters);
                self.stopped.get_or_init(|| reason);
            }
        }
        false
    }

    async fn run(&self, own_end: impl Fn() -> LogEnd) -> SurveyResult {
        let (peers, group) = (&self.peers, self.group);
        let known = match self.shared.locate.get() {
            Some(locate) => locate(group.partition),
            None => Some(KnownReplicas::default()),
        };
        let is_current = known.is_some();
        let mut candidate = Survivor {
            own: own_end(),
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
            self.shared.log_end(group, Some(own_end())),
        );
        candidate.verdict(&answers)
    }
}
