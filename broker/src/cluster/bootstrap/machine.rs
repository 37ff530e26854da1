//! Decides how an empty broker founds or joins a cluster (S21). Nothing here does I/O.
//!
//! ```text
//!            Propose (lowest id)           all N promises are stored
//!   Empty -------------------------> Promised(S) -----------------> Member
//!     |  <-------------------------    ^    |  <- Found(S), or a broker of S is a member in S
//!     |     the founder gave S up      |    |
//!     |  on_promise(S) ----------------'    |
//!     '-------------------------------------'--> Join: a seed belongs to a cluster
//! ```
//!
//! The founder of a set is its broker with the lowest id. These rules lead to one cluster, whatever
//! crashes:
//!
//! - Every transition is stored before it has an effect or is answered.
//! - A broker promises itself to one set at a time, and only to a set that its own last round over
//!   *all* its seeds shows as well. A seed that cannot be reached blocks the promise.
//! - The founder becomes a member only with all N promises. It stores that it gave a set up before
//!   it proposes another one, and never proposes a cluster id twice.
//! - A broker takes its promise back only if the founder, asked after the promise was given, answers
//!   that it has given the set up.
//! - Only the own seeds count. A broker that calls this one cannot draw it into another cluster.

use std::collections::BTreeMap;

use qute_proto::ids::{BrokerId, ClusterId, ReplicaId, TopicId};
use qute_proto::internal::{BrokerAddress, FoundingSet};

use super::record::{BootstrapPhase, ClusterMembership, cluster_of};

/// What another broker answered about itself.
#[derive(Clone, Debug, PartialEq)]
pub struct ProbeAnswer {
    /// Its id and addresses.
    pub broker: BrokerAddress,
    /// How many brokers it expects.
    pub expect: u32,
    /// What it has stored.
    pub state: PeerState,
    /// It answered at the address of a seed.
    pub is_seed: bool,
}

/// The stored state of another broker, as far as it matters here.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerState {
    /// It belongs to no cluster.
    Empty,
    /// It has promised itself to this set.
    Promised(FoundingSet),
    /// It belongs to this cluster.
    Member(ClusterId),
}

/// The result of asking every seed, and every broker that was heard of.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProbeRound {
    /// [`Machine::promises_given`] at the beginning of the round.
    pub promises_given: u64,
    /// Seeds that did not answer. Each of them prevents the founding.
    pub unreachable_seeds: Vec<String>,
    /// Where another process answers with the id of this broker (S23). It prevents everything.
    pub same_id_at: Option<String>,
    /// One answer for each other broker, even if several addresses lead to it.
    pub answers: BTreeMap<BrokerId, ProbeAnswer>,
}

/// What the driver has to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum NextStep {
    /// Wait, for this reason.
    Wait(String),
    /// Store the promise to this set, then collect the others.
    Propose(FoundingSet),
    /// Ask the other brokers of the set for their promises; with all of them, call
    /// [`Machine::complete`].
    Collect(FoundingSet),
    /// Store that the promise is withdrawn, for this reason.
    Withdraw(String),
    /// Ask one of these members of the cluster to admit this broker.
    Join(ClusterId, Vec<BrokerAddress>),
    /// Store that this broker belongs to a cluster.
    BecomeMember(ClusterMembership),
}

/// The answer to a request for a promise.
#[derive(Clone, Debug, PartialEq)]
pub enum PromiseAnswer {
    /// The promise was given before.
    Given,
    /// Store the promise, call [`Machine::stored`], then answer that it is given.
    Store(FoundingSet),
    /// The promise is refused.
    Refused {
        /// The reason, for people.
        reason: String,
        /// The refusal is permanent, so the founder should give the set up.
        is_conflict: bool,
    },
}

/// The bootstrap of one broker.
#[derive(Clone, Debug)]
pub struct BootstrapMachine {
    me: BrokerAddress,
    expect: u32,
    record: BootstrapPhase,
    promises_given: u64,
    pub(super) last_round: Option<ProbeRound>,
    conflict: Option<String>,
}

impl BootstrapMachine {
    /// Begins with the stored record. With `expect` 0 the broker only joins, unless it has no seeds.
    #[must_use]
    pub fn new(me: BrokerAddress, has_seeds: bool, expect: u32, record: BootstrapPhase) -> Self {
        Self {
            me,
            expect: if has_seeds { expect } else { expect.max(1) },
            record,
            promises_given: 0,
            last_round: None,
            conflict: None,
        }
    }

    /// What is stored.
    #[must_use]
    pub fn record(&self) -> &BootstrapPhase {
        &self.record
    }

    /// How many brokers found the cluster.
    #[must_use]
    pub fn expect(&self) -> u32 {
        self.expect
    }

    /// Rises with each promise. A round that began before the last promise proves nothing about it.
    #[must_use]
    pub fn promises_given(&self) -> u64 {
        self.promises_given
    }

    /// Notes that `record` has been stored.
    pub fn stored(&mut self, record: BootstrapPhase) {
        // A broker never leaves its cluster.
        if matches!(self.record, BootstrapPhase::Member(_)) {
            return;
        }
        if matches!(record, BootstrapPhase::Promised(_)) {
            self.promises_given += 1;
        }
        self.conflict = None;
        self.record = record;
    }

    /// Notes that a broker has refused the set permanently. The next round gives the set up.
    pub fn conflicted(&mut self, set: &FoundingSet, reason: String) {
        if matches!(&self.record, BootstrapPhase::Promised(mine) if is_same_set(mine, set)) {
            self.conflict = Some(reason);
        }
    }

    /// Decides after a round. `fresh` is a cluster id that was never used before.
    pub fn on_round(&mut self, round: ProbeRound, fresh: ClusterId) -> NextStep {
        let step = match (&self.record, self.same_id(&round)) {
            (BootstrapPhase::Member(membership), _) => NextStep::BecomeMember(membership.clone()),
            (_, Some(reason)) => NextStep::Wait(reason),
            (BootstrapPhase::Empty, None) => self.empty_round(&round, fresh),
            (BootstrapPhase::Promised(set), None) => self.promised_round(&round, set),
        };
        self.last_round = Some(round);
        step
    }

    /// S23: why nothing may happen while another process uses the id of this broker.
    fn same_id(&self, round: &ProbeRound) -> Option<String> {
        let address = round.same_id_at.as_ref()?;
        Some(same_id_text(&self.me, address))
    }

    fn empty_round(&self, round: &ProbeRound, fresh: ClusterId) -> NextStep {
        let mut clusters: BTreeMap<ClusterId, Vec<BrokerAddress>> = BTreeMap::new();
        for answer in round.answers.values().filter(|answer| answer.is_seed) {
            if let PeerState::Member(cluster) = answer.state {
                clusters
                    .entry(cluster)
                    .or_default()
                    .push(answer.broker.clone());
            }
        }
        if clusters.len() > 1 {
            let ids: Vec<_> = clusters.keys().map(ToString::to_string).collect();
            return NextStep::Wait(format!(
                "the seeds belong to different clusters ({}): name the brokers of one cluster only",
                ids.join(", ")
            ));
        }
        if let Some((cluster, members)) = clusters.pop_first() {
            return NextStep::Join(cluster, members);
        }
        if self.expect == 0 {
            return NextStep::Wait(format!(
                "no seed belongs to a cluster yet{}; without --expect this broker only joins",
                unreachable(round)
            ));
        }
        if !round.unreachable_seeds.is_empty() {
            return NextStep::Wait(format!(
                "a cluster is founded only when every seed answers{}",
                unreachable(round)
            ));
        }
        if let Some(answer) = self.candidates(round).find(|a| promised_set(a).is_some()) {
            return NextStep::Wait(format!(
                "broker {} at {} has promised itself to a founding set",
                answer.broker.broker_id, answer.broker.peer_address
            ));
        }
        match self.choose(round, None) {
            Err(reason) => NextStep::Wait(reason),
            Ok(set)
                if set
                    .first()
                    .is_some_and(|b| b.broker_id == self.me.broker_id) =>
            {
                NextStep::Propose(FoundingSet {
                    cluster_id: fresh.to_wire(),
                    brokers: set,
                })
            }
            Ok(set) => NextStep::Wait(format!(
                "broker {} will found the cluster",
                set.first().map_or(0, |b| b.broker_id)
            )),
        }
    }

    fn promised_round(&self, round: &ProbeRound, set: &FoundingSet) -> NextStep {
        let cluster = cluster_of(set);
        let is_founded = |answer: &ProbeAnswer| match answer.state {
            PeerState::Member(theirs) => Some(theirs) == cluster,
            PeerState::Empty | PeerState::Promised(_) => false,
        };
        if round.answers.values().any(is_founded) {
            return self.complete(set);
        }
        let Some(founder) = set.brokers.first() else {
            return NextStep::Withdraw("the founding set is empty".to_owned());
        };
        if founder.broker_id == self.me.broker_id {
            return self.founder_round(round, set);
        }
        let founder_id = BrokerId(founder.broker_id);
        match round.answers.get(&founder_id) {
            None => NextStep::Wait(format!(
                "promised to the founding set of broker {founder_id} at {}, which does not \
                 answer; if that broker is gone for good, empty this data directory (it holds \
                 no records yet)",
                founder.peer_address
            )),
            Some(answer) if promised_set(answer).is_some_and(|theirs| is_same_set(theirs, set)) => {
                NextStep::Wait(format!("broker {founder_id} is collecting promises"))
            }
            // S21: the founder must have been asked after the promise was given.
            Some(_) if round.promises_given == self.promises_given => {
                NextStep::Withdraw(format!("broker {founder_id} has given its founding set up"))
            }
            Some(_) => NextStep::Wait("promised just now".to_owned()),
        }
    }

    fn founder_round(&self, round: &ProbeRound, set: &FoundingSet) -> NextStep {
        if let Some(reason) = &self.conflict {
            return NextStep::Withdraw(format!("the founding set was refused: {reason}"));
        }
        if self
            .candidates(round)
            .any(|answer| matches!(answer.state, PeerState::Member(_)))
        {
            return NextStep::Withdraw("a seed belongs to a cluster now".to_owned());
        }
        // The members of two founding sets can refuse each other's founders. The founder with the
        // higher id then gives up, so that one set is left.
        let rival = self
            .candidates(round)
            .filter_map(|answer| {
                promised_set(answer)
                    .filter(|theirs| !is_same_set(theirs, set))?
                    .brokers
                    .first()
            })
            .find(|founder| founder.broker_id < self.me.broker_id);
        if let Some(rival) = rival {
            return NextStep::Withdraw(format!("broker {} founds another set", rival.broker_id));
        }
        let missing = set.brokers.iter().find(|member| {
            member.broker_id != self.me.broker_id
                && !round.answers.contains_key(&BrokerId(member.broker_id))
        });
        match missing {
            // Every seed answers, and none of them is that broker, so it was replaced.
            Some(member) if round.unreachable_seeds.is_empty() => NextStep::Withdraw(format!(
                "broker {} of the founding set no longer exists",
                member.broker_id
            )),
            Some(_) => NextStep::Wait(format!(
                "waiting for the founding set{}",
                unreachable(round)
            )),
            // The seed lists were corrected, or a broker with a lower id has come. The others would
            // go on refusing this set, and only the founder may give it up (see above).
            None if self
                .choose(round, Some(set))
                .is_ok_and(|now| ids(&now) != ids(&set.brokers)) =>
            {
                NextStep::Withdraw("the seeds show another founding set now".to_owned())
            }
            None => NextStep::Collect(set.clone()),
        }
    }

    /// The brokers that may found a cluster with this one: its seeds. Other brokers that were heard of
    /// count only if the seeds name fewer brokers than expected, as when every broker is started with
    /// the address of the same one.
    fn candidates<'a>(&self, round: &'a ProbeRound) -> impl Iterator<Item = &'a ProbeAnswer> {
        let seeds = round.answers.values().filter(|answer| answer.is_seed);
        let are_seeds_enough = seeds.count() + 1 >= self.wanted();
        round.answers.values().filter(move |answer| {
            answer.is_seed || !are_seeds_enough && !matches!(answer.state, PeerState::Member(_))
        })
    }

    fn wanted(&self) -> usize {
        self.expect as usize
    }

    /// The founding set that this round shows, lowest ids first.
    fn choose(
        &self,
        round: &ProbeRound,
        offered: Option<&FoundingSet>,
    ) -> Result<Vec<BrokerAddress>, String> {
        let mut free = BTreeMap::from([(self.me.broker_id, self.me.clone())]);
        for answer in self.candidates(round) {
            let is_free = match &answer.state {
                PeerState::Empty => true,
                PeerState::Promised(theirs) => offered.is_some_and(|set| is_same_set(theirs, set)),
                PeerState::Member(_) => false,
            };
            if is_free && answer.expect == self.expect {
                free.insert(answer.broker.broker_id, answer.broker.clone());
            }
        }
        let wanted = self.wanted();
        if free.len() < wanted {
            return Err(format!(
                "{} of {wanted} expected brokers are here (each must be started with --expect \
                 {wanted}){}",
                free.len(),
                other_cluster(round)
            ));
        }
        let chosen: Vec<_> = free.into_values().take(wanted).collect();
        if chosen.iter().any(|b| b.broker_id == self.me.broker_id) {
            Ok(chosen)
        } else {
            Err(format!("{wanted} other brokers will found the cluster"))
        }
    }

    /// Decides whether this broker promises itself to `set`.
    #[must_use]
    pub fn on_promise(&self, set: &FoundingSet) -> PromiseAnswer {
        let refused = |is_conflict: bool, reason: String| PromiseAnswer::Refused {
            reason,
            is_conflict,
        };
        match &self.record {
            BootstrapPhase::Member(mine) if Some(mine.cluster) == cluster_of(set) => {
                PromiseAnswer::Given
            }
            BootstrapPhase::Member(mine) => {
                refused(true, format!("it belongs to cluster {}", mine.cluster))
            }
            BootstrapPhase::Promised(mine) if is_same_set(mine, set) => PromiseAnswer::Given,
            BootstrapPhase::Promised(_) => {
                refused(true, "it is promised to another set".to_owned())
            }
            BootstrapPhase::Empty => match self.check_set(set) {
                Ok(()) => PromiseAnswer::Store(set.clone()),
                Err(reason) => refused(false, reason),
            },
        }
    }

    /// S21: a broker accepts only a set that its own seeds show too.
    fn check_set(&self, set: &FoundingSet) -> Result<(), String> {
        if cluster_of(set).is_none_or(|id| id.0 == TopicId::CLUSTER.0) {
            return Err("the set has no cluster id".to_owned());
        }
        if self.expect == 0 {
            return Err("it was started without --expect and only joins".to_owned());
        }
        if self.wanted() != set.brokers.len() {
            return Err(format!(
                "it expects {} brokers, the set has {}",
                self.expect,
                set.brokers.len()
            ));
        }
        let Some(round) = &self.last_round else {
            return Err("it has not asked its seeds yet".to_owned());
        };
        if let Some(reason) = self.same_id(round) {
            return Err(reason);
        }
        if !round.unreachable_seeds.is_empty() {
            return Err(format!("not every seed answers it{}", unreachable(round)));
        }
        if let Some(other) = self.candidates(round).find(|answer| match &answer.state {
            PeerState::Empty => false,
            PeerState::Promised(theirs) => !is_same_set(theirs, set),
            PeerState::Member(_) => true,
        }) {
            return Err(format!(
                "broker {} belongs to another set or cluster",
                other.broker.broker_id
            ));
        }
        let chosen = self.choose(round, Some(set))?;
        if ids(&chosen) == ids(&set.brokers) {
            Ok(())
        } else {
            Err(format!("its seeds show the set {:?}", ids(&chosen)))
        }
    }

    /// Handles the founder's message that the set is complete.
    ///
    /// # Errors
    /// This broker has not promised itself to the set.
    pub fn on_found(&self, set: &FoundingSet) -> Result<ClusterMembership, String> {
        match &self.record {
            BootstrapPhase::Member(mine) if Some(mine.cluster) == cluster_of(set) => {
                Ok(mine.clone())
            }
            BootstrapPhase::Promised(mine) if is_same_set(mine, set) => match self.complete(mine) {
                NextStep::BecomeMember(membership) => Ok(membership),
                _ => Err("it is not in that set".to_owned()),
            },
            BootstrapPhase::Member(mine) => Err(format!("it belongs to cluster {}", mine.cluster)),
            _ => Err("it has not promised itself to that set".to_owned()),
        }
    }

    /// The step after every broker of the set has promised, or one is known to be a member.
    #[must_use]
    pub fn complete(&self, set: &FoundingSet) -> NextStep {
        let rank = (1..)
            .zip(&set.brokers)
            .find(|(_, b)| b.broker_id == self.me.broker_id);
        match (cluster_of(set), rank) {
            (Some(cluster), Some((rank, _))) => NextStep::BecomeMember(ClusterMembership {
                cluster,
                replica: ReplicaId(rank),
                founding: Some(set.clone()),
            }),
            _ => {
                NextStep::Withdraw("this broker is not in the set it promised itself to".to_owned())
            }
        }
    }
}

/// A cluster id is proposed only once, so it identifies the set.
fn is_same_set(a: &FoundingSet, b: &FoundingSet) -> bool {
    a.cluster_id == b.cluster_id
}

/// Identifies the brokers of a set. Their addresses may have changed.
fn ids(brokers: &[BrokerAddress]) -> Vec<u64> {
    brokers.iter().map(|broker| broker.broker_id).collect()
}

fn promised_set(answer: &ProbeAnswer) -> Option<&FoundingSet> {
    match &answer.state {
        PeerState::Promised(set) => Some(set),
        PeerState::Empty | PeerState::Member(_) => None,
    }
}

fn unreachable(round: &ProbeRound) -> String {
    if round.unreachable_seeds.is_empty() {
        String::new()
    } else {
        format!(" (no answer from {})", round.unreachable_seeds.join(", "))
    }
}

/// Tells an operator who forgot a seed how to join the cluster that was heard of.
fn other_cluster(round: &ProbeRound) -> String {
    let heard_of = round
        .answers
        .values()
        .find_map(|answer| match answer.state {
            PeerState::Member(cluster) if !answer.is_seed => Some((cluster, &answer.broker)),
            _ => None,
        });
    heard_of.map_or_else(String::new, |(cluster, broker)| {
        format!(
            "; to join cluster {cluster} instead, add its broker {} to the seeds",
            broker.peer_address
        )
    })
}

/// S23: tells the operator that two processes use the id of `me`.
#[must_use]
pub fn same_id_text(me: &BrokerAddress, address: &str) -> String {
    format!(
        "another process, at {address}, has the same broker id as this one ({}): one of the two data \
         directories is a copy of the other. Stop the process that runs on the copy; a new broker \
         needs an empty directory of its own",
        me.broker_id
    )
}

#[cfg(test)]
#[path = "machine_tests.rs"]
mod tests;
