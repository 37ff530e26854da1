//! How an empty broker founds a cluster or joins one (S21).
//!
//! | module | holds |
//! | --- | --- |
//! | this one | [`ClusterBootstrap`]: makes rounds, stores decisions, joins |
//! | [`machine`] | the decisions, without I/O |
//! | [`record`] | what is stored about the broker's cluster |
//! | `store` | where it is stored |
//! | `probe` | asks the seeds |
//! | `founding` | collects and gives promises |
//!
//! One task ([`ClusterBootstrap::run`]) makes rounds until the broker belongs to a cluster. Meanwhile the
//! peer service answers other brokers ([`ClusterBootstrap::promise`], [`ClusterBootstrap::found`]). Both hold the
//! lock of the state machine until a decision is stored, so that nothing is answered or takes effect
//! before it is durable.
//!
//! No answer of another broker ends the bootstrap: it waits, shows the reason and asks again.

mod founding;
pub mod machine;
mod probe;
pub mod record;
mod store;

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use qute_proto::ids::{BrokerId, ClusterId, ReplicaId};
use qute_proto::internal::{
    BootstrapRecord, BootstrapState, BrokerAddress, FoundingSet, JoinRequest, PeerHello,
};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use self::machine::{BootstrapMachine, NextStep};
use self::record::{BootstrapPhase, ClusterMembership};
use self::store::RecordStore;
use super::calls::Calls;
use crate::directory::addresses::Addresses;

/// The name under which the record is stored.
const RECORD_NAME: &str = "cluster";
const JOIN_DEADLINE: Duration = Duration::from_secs(10);
/// The time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How often the same reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Members that are asked in one round to admit this broker, at most.
const JOIN_ATTEMPTS_MAX: usize = 8;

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

    /// This broker as it announces itself.
    #[must_use]
    pub fn me(&self) -> &BrokerAddress {
        &self.me
    }

    /// Stores the id of this broker's next replica of `__cluster`, which is the tombstone of the older ones (S22).
    ///
    /// # Errors
    /// The record cannot be stored.
    pub async fn replace_replica(&self, replica: ReplicaId) -> Result<(), Error> {
        let mut machine = self.machine.lock().await;
        let BootstrapPhase::Member(before) = machine.record().clone() else {
            return Err(Error("it names no cluster".to_owned()));
        };
        let record = BootstrapPhase::Member(ClusterMembership { replica, ..before });
        self.store(&mut machine, record).await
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
