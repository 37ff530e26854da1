//! How an empty broker founds a cluster or joins one (S21).
//!
//! | module | holds |
//! | --- | --- |
//! | this one | [`Bootstrap`]: probes the seeds, stores decisions, calls other brokers |
//! | [`machine`] | the decisions, without I/O |
//! | [`record`] | what is stored about the broker's cluster |
//! | `replacement` | gives a member another replica of `__cluster` |
//!
//! One task ([`Bootstrap::run`]) makes rounds until the broker belongs to a cluster. Meanwhile the
//! peer service answers other brokers ([`Bootstrap::promise`], [`Bootstrap::found`]). Both hold the
//! lock of the state machine until a decision is stored, so that nothing is answered or takes effect
//! before it is durable.
//!
//! No answer of another broker ends the bootstrap: it waits, shows the reason and asks again.

pub mod machine;
pub mod record;
pub(super) mod replacement;

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use prost::Message as _;
use qute_proto::ids::{BrokerId, ClusterId, ReplicaId};
use qute_proto::internal::{
    BootstrapRecord, BootstrapState, BrokerAddress, FoundRequest, FoundResponse, FoundingSet,
    JoinRequest, PeerHello, ProbeRequest, ProbeResponse, PromiseRequest, PromiseResponse,
};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use self::machine::{
    BootstrapMachine, NextStep, PeerState, ProbeAnswer, ProbeRound, PromiseAnswer,
};
use self::record::{BootstrapPhase, ClusterMembership};
use super::calls::{CallError, Calls};
use crate::directory::addresses::Addresses;

/// The name under which the record is stored.
const RECORD_NAME: &str = "cluster";
const PROBE_DEADLINE: Duration = Duration::from_secs(2);
const PROMISE_DEADLINE: Duration = Duration::from_secs(5);
const JOIN_DEADLINE: Duration = Duration::from_secs(10);
const FOUND_DEADLINE: Duration = Duration::from_secs(2);
/// The time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How often the same reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Members that are asked in one round to admit this broker, at most.
const JOIN_ATTEMPTS_MAX: usize = 8;

/// Stores the record: the meta log of the broker, or a test double.
pub trait RecordStore: Send + Sync + 'static {
    /// The bytes that were stored last under `name`.
    ///
    /// # Errors
    /// The error of the store.
    fn get(&self, name: &str) -> Result<Option<Bytes>, String>;
    /// Stores and syncs bytes.
    fn put(&self, name: &'static str, bytes: Bytes) -> BoxFuture<'_, Result<(), String>>;
}

/// The record of the broker's cluster cannot be stored or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the record of this broker's cluster cannot be stored or read: {0}")]
pub struct Error(String);

/// Brings a broker into a cluster.
pub struct ClusterBootstrap {
    me: BrokerAddress,
    hello: PeerHello,
    seeds: Vec<String>,
    machine: Mutex<BootstrapMachine>,
    membership: watch::Sender<Option<ClusterMembership>>,
    waiting_for: watch::Sender<String>,
    records: Arc<dyn RecordStore>,
    calls: Arc<Calls>,
    addresses: Arc<Addresses>,
}

impl ClusterBootstrap {
    /// Reads the stored record. `hello` is the one of a broker outside any cluster.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn open(
        me: BrokerAddress,
        hello: PeerHello,
        seeds: Vec<String>,
        expect: u32,
        records: Arc<dyn RecordStore>,
        calls: Arc<Calls>,
        addresses: Arc<Addresses>,
    ) -> Result<Self, Error> {
        let record = match records.get(RECORD_NAME).map_err(Error)? {
            None => BootstrapPhase::Empty,
            Some(bytes) => BootstrapRecord::decode(bytes)
                .map_err(|error| error.to_string())
                .and_then(|record| {
                    BootstrapPhase::from_wire(record).map_err(|error| error.to_string())
                })
                .map_err(Error)?,
        };
        let membership = match &record {
            BootstrapPhase::Member(membership) => Some(membership.clone()),
            BootstrapPhase::Empty | BootstrapPhase::Promised(_) => None,
        };
        Ok(Self {
            machine: Mutex::new(BootstrapMachine::new(
                me.clone(),
                !seeds.is_empty(),
                expect,
                record,
            )),
            me,
            hello,
            seeds,
            membership: watch::Sender::new(membership),
            waiting_for: watch::Sender::new(String::from("starting")),
            records,
            calls,
            addresses,
        })
    }

    /// Follows the cluster of this broker; `None` until it belongs to one.
    #[must_use]
    pub fn membership(&self) -> watch::Receiver<Option<ClusterMembership>> {
        self.membership.subscribe()
    }

    /// Why this broker does not belong to a cluster yet, for people.
    #[must_use]
    pub fn waiting_for(&self) -> String {
        self.waiting_for.borrow().clone()
    }

    /// What other brokers are told: the state, the promise and the number of expected brokers.
    pub async fn state(&self) -> (BootstrapState, Option<FoundingSet>, u32) {
        let machine = self.machine.lock().await;
        let promised = match machine.record() {
            BootstrapPhase::Promised(set) => Some(set.clone()),
            BootstrapPhase::Empty | BootstrapPhase::Member(_) => None,
        };
        (machine.record().state(), promised, machine.expect())
    }

    /// Makes rounds until this broker belongs to a cluster.
    ///
    /// # Errors
    /// The record cannot be stored.
    ///
    /// # Cancel safety
    /// Like a crash: what was stored remains.
    pub async fn run(&self) -> Result<ClusterMembership, Error> {
        let mut membership = self.membership.subscribe();
        let mut log = WaitLog::default();
        loop {
            if let Some(membership) = self.membership.borrow().clone() {
                return Ok(membership);
            }
            self.round(&mut log).await?;
            tokio::select! {
                _ = membership.wait_for(Option::is_some) => {}
                () = tokio::time::sleep(ROUND_INTERVAL) => {}
            }
        }
    }

    async fn round(&self, log: &mut WaitLog) -> Result<(), Error> {
        let round = self.probe_all().await;
        let mut machine = self.machine.lock().await;
        match machine.on_round(round, ClusterId::random()) {
            NextStep::Wait(reason) => self.wait(reason, log),
            NextStep::Propose(set) => {
                tracing::info!(brokers = set.brokers.len(), "proposing to found a cluster");
                self.store(&mut machine, BootstrapPhase::Promised(set.clone()))
                    .await?;
                drop(machine);
                self.collect(set).await?;
            }
            NextStep::Collect(set) => {
                drop(machine);
                self.collect(set).await?;
            }
            NextStep::Withdraw(reason) => {
                tracing::info!(%reason, "withdrawing the promise to found a cluster");
                self.store(&mut machine, BootstrapPhase::Empty).await?;
            }
            NextStep::Join(cluster, members) => {
                // No promise is given meanwhile, because the last round shows a cluster.
                drop(machine);
                self.join(cluster, members, log).await?;
            }
            NextStep::BecomeMember(membership) => {
                self.become_member(&mut machine, membership).await?
            }
        }
        Ok(())
    }

    fn wait(&self, reason: String, log: &mut WaitLog) {
        log.note(&reason);
        self.waiting_for.send_replace(reason);
    }

    async fn store(
        &self,
        machine: &mut BootstrapMachine,
        record: BootstrapPhase,
    ) -> Result<(), Error> {
        let bytes = record.to_wire().encode_to_vec().into();
        self.records.put(RECORD_NAME, bytes).await.map_err(Error)?;
        if let BootstrapPhase::Member(membership) = &record {
            tracing::info!(
                cluster = %membership.cluster, replica = %membership.replica, "part of a cluster"
            );
            self.membership.send_replace(Some(membership.clone()));
        }
        machine.stored(record);
        Ok(())
    }

    async fn become_member(
        &self,
        machine: &mut BootstrapMachine,
        membership: ClusterMembership,
    ) -> Result<(), Error> {
        if matches!(machine.record(), BootstrapPhase::Member(_)) {
            return Ok(());
        }
        self.store(machine, BootstrapPhase::Member(membership))
            .await
    }

    /// Asks every seed, and every broker that was heard of.
    async fn probe_all(&self) -> ProbeRound {
        let (promises_given, expect, promised) = {
            let machine = self.machine.lock().await;
            let promised = match machine.record() {
                BootstrapPhase::Promised(set) => set.brokers.clone(),
                BootstrapPhase::Empty | BootstrapPhase::Member(_) => Vec::new(),
            };
            (machine.promises_given(), machine.expect(), promised)
        };
        let others = promised.into_iter().chain(self.addresses.all());
        let mut targets: BTreeSet<String> = others.map(|broker| broker.peer_address).collect();
        targets.extend(self.seeds.iter().cloned());
        targets.remove(&self.me.peer_address);
        let request = ProbeRequest {
            hello: Some(self.hello.clone()),
            caller: Some(self.me.clone()),
            expect,
        };
        let mut probes: FuturesUnordered<_> = targets
            .into_iter()
            .map(|address| {
                let request = request.clone();
                async move {
                    let outcome = self.calls.probe(&address, request, PROBE_DEADLINE).await;
                    (address, outcome)
                }
            })
            .collect();
        let mut round = ProbeRound {
            promises_given,
            ..ProbeRound::default()
        };
        while let Some((address, outcome)) = probes.next().await {
            let added = match outcome {
                Ok(response) => self.add_answer(&mut round, &address, response),
                Err(error) => {
                    tracing::debug!(%error, "a broker does not answer a probe");
                    Err(match error {
                        CallError::Failed { address, message } => format!("{address}: {message}"),
                        CallError::Address(_) | CallError::Deadline { .. } => address.clone(),
                    })
                }
            };
            if let Err(seed) = added
                && self.seeds.contains(&address)
            {
                round.unreachable_seeds.push(seed);
            }
        }
        round.unreachable_seeds.sort();
        round
    }

    /// Returns the address, with the reason, if the answer is of no use.
    fn add_answer(
        &self,
        round: &mut ProbeRound,
        address: &str,
        response: ProbeResponse,
    ) -> Result<(), String> {
        let hello = response.hello.clone().unwrap_or_default();
        let is_seed = self.seeds.iter().any(|seed| seed == address);
        if hello.broker_id == self.me.broker_id {
            // With the same process, the address is another name of this broker.
            if hello.process_id != self.me.process_id && is_seed {
                round.same_id_at = Some(address.to_owned());
            }
            return Ok(());
        }
        if let Some(refusal) = response.error {
            return Err(format!("{address}, which says: {}", refusal.message));
        }
        let state = match response.state() {
            BootstrapState::Empty => Some(PeerState::Empty),
            BootstrapState::Promised => response.promised.clone().map(PeerState::Promised),
            BootstrapState::Member => {
                ClusterId::from_wire(&hello.cluster_id).map(PeerState::Member)
            }
            BootstrapState::Unspecified => None,
        };
        let (Some(state), Some(broker)) = (state, response.broker) else {
            return Err(address.to_owned());
        };
        for known in response.known.iter().chain([&broker]) {
            self.addresses.learn(known);
        }
        let answer = ProbeAnswer {
            broker,
            expect: response.expect,
            state,
            is_seed,
        };
        match round.answers.entry(BrokerId(answer.broker.broker_id)) {
            Entry::Vacant(vacant) => {
                vacant.insert(answer);
            }
            Entry::Occupied(mut known) => known.get_mut().is_seed |= is_seed,
        }
        Ok(())
    }

    /// S21: the cluster is founded only with the promise of every broker of the set.
    async fn collect(&self, set: FoundingSet) -> Result<(), Error> {
        let others = set
            .brokers
            .iter()
            .filter(|b| b.broker_id != self.me.broker_id);
        let mut asked: FuturesUnordered<_> = others
            .map(|member| {
                let request = PromiseRequest {
                    hello: Some(self.hello.clone()),
                    set: Some(set.clone()),
                };
                let address = &member.peer_address;
                async move {
                    (
                        address,
                        self.calls.promise(address, request, PROMISE_DEADLINE).await,
                    )
                }
            })
            .collect();
        let mut refusal = None;
        let mut conflict = None;
        while let Some((address, outcome)) = asked.next().await {
            match outcome {
                Ok(answer) if answer.promised => {}
                Ok(answer) => {
                    let reason = format!("{address}: {}", answer.reason);
                    if answer.conflict {
                        conflict = Some(reason.clone());
                    }
                    refusal = Some(reason);
                }
                Err(error) => refusal = Some(error.to_string()),
            }
        }
        drop(asked);
        let mut machine = self.machine.lock().await;
        if let Some(reason) = conflict {
            machine.conflicted(&set, reason);
        }
        if let Some(reason) = refusal {
            tracing::debug!(%reason, "not every promise was given");
            self.waiting_for
                .send_replace(format!("waiting for promises: {reason}"));
            return Ok(());
        }
        let NextStep::BecomeMember(membership) = machine.complete(&set) else {
            return Ok(());
        };
        self.become_member(&mut machine, membership).await?;
        drop(machine);
        self.announce(&set).await;
        Ok(())
    }

    /// Tells the others that the set is complete. Those that do not hear it find out by probing.
    async fn announce(&self, set: &FoundingSet) {
        let others = set
            .brokers
            .iter()
            .filter(|b| b.broker_id != self.me.broker_id);
        let calls = others.map(|member| {
            let request = FoundRequest {
                hello: Some(self.hello.clone()),
                set: Some(set.clone()),
            };
            self.calls
                .found(&member.peer_address, request, FOUND_DEADLINE)
        });
        futures::future::join_all(calls).await;
    }

    async fn join(
        &self,
        cluster: ClusterId,
        members: Vec<BrokerAddress>,
        log: &mut WaitLog,
    ) -> Result<(), Error> {
        let mut next: Vec<String> = members.into_iter().map(|b| b.peer_address).collect();
        let mut reason = String::from("no member of the cluster answers");
        for _ in 0..JOIN_ATTEMPTS_MAX {
            let Some(address) = next.pop() else { break };
            let request = JoinRequest {
                hello: Some(self.hello.clone()),
                broker: Some(self.me.clone()),
            };
            let response = match self.calls.join(&address, request, JOIN_DEADLINE).await {
                Ok(response) => response,
                Err(error) => {
                    reason = error.to_string();
                    continue;
                }
            };
            for broker in &response.brokers {
                self.addresses.learn(broker);
            }
            if let Some(error) = response.error {
                let leader = error.leader_hint.map(|hint| BrokerId(hint.broker_id));
                next.extend(
                    leader
                        .and_then(|id| self.addresses.get(id))
                        .map(|b| b.peer_address),
                );
                reason = format!("{address}: {}", error.message);
                continue;
            }
            // The answer is stored for good, so it has to fit what the seed has said.
            let is_valid = ClusterId::from_wire(&response.cluster_id) == Some(cluster)
                && response.cluster_replica_id != 0;
            if !is_valid {
                reason = format!("{address}: the answer does not fit cluster {cluster}");
                continue;
            }
            let mut machine = self.machine.lock().await;
            let joined = BootstrapPhase::Member(ClusterMembership {
                cluster,
                replica: ReplicaId(response.cluster_replica_id),
                founding: None,
            });
            if matches!(machine.record(), BootstrapPhase::Empty) {
                qute_env::reached("cluster.broker_joined");
                self.store(&mut machine, joined).await?;
            }
            return Ok(());
        }
        self.wait(
            format!("the cluster does not admit this broker: {reason}"),
            log,
        );
        Ok(())
    }

    /// Answers another broker that asks for a promise.
    ///
    /// # Errors
    /// The promise cannot be stored.
    pub async fn promise(&self, set: &FoundingSet) -> Result<PromiseResponse, Error> {
        let mut machine = self.machine.lock().await;
        match machine.on_promise(set) {
            PromiseAnswer::Given => {}
            PromiseAnswer::Store(set) => {
                tracing::info!(
                    founder = set.brokers.first().map_or(0, |b| b.broker_id),
                    brokers = set.brokers.len(),
                    "promised to found a cluster"
                );
                self.store(&mut machine, BootstrapPhase::Promised(set))
                    .await?;
            }
            PromiseAnswer::Refused {
                reason,
                is_conflict,
            } => {
                return Ok(PromiseResponse {
                    promised: false,
                    reason,
                    conflict: is_conflict,
                });
            }
        }
        Ok(PromiseResponse {
            promised: true,
            ..PromiseResponse::default()
        })
    }

    /// Answers the founder's message that the set is complete.
    ///
    /// # Errors
    /// The membership cannot be stored.
    pub async fn found(&self, set: &FoundingSet) -> Result<FoundResponse, Error> {
        let mut machine = self.machine.lock().await;
        match machine.on_found(set) {
            Ok(membership) => {
                self.become_member(&mut machine, membership).await?;
                Ok(FoundResponse {
                    accepted: true,
                    reason: String::new(),
                })
            }
            Err(reason) => Ok(FoundResponse {
                accepted: false,
                reason,
            }),
        }
    }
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

/// Logs why the bootstrap waits: when the reason changes, and once a minute.
#[derive(Debug, Default)]
struct WaitLog {
    last: Option<(String, Instant)>,
}

impl WaitLog {
    fn note(&mut self, reason: &str) {
        let is_due = self
            .last
            .as_ref()
            .is_none_or(|(logged, at)| logged != reason || at.elapsed() >= LOG_INTERVAL);
        if is_due {
            tracing::info!(%reason, "not part of a cluster yet");
            self.last = Some((reason.to_owned(), Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests;
