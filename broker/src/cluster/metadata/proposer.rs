//! Proposes commands to `__cluster`, here or on the broker that leads it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use qute_proto::ids::BrokerId;
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{ClusterCommand, CommandReply, ProposeRequest, ReplicasDeleted};
use qute_proto::v1::{self, ErrorCode};
use qute_raft::{Leader, Peers, RaftReplica, Refused};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::cluster::calls::Calls;
use crate::directory::addresses::Addresses;

/// The longest wait for the answer of one broker.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// The longest wait for a ReadIndex round.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// A command that has been committed and applied.
#[derive(Clone, Debug, PartialEq)]
pub struct AppliedCommand {
    /// The answer of the state machine.
    pub reply: CommandReply,
    /// The Raft index of the command in `__cluster`.
    pub index: u64,
}

impl AppliedCommand {
    /// The error of the state machine, if it has refused the command.
    #[must_use]
    pub fn refusal(&self) -> Option<v1::Error> {
        let code = ErrorCode::try_from(self.reply.code).unwrap_or(ErrorCode::Internal);
        (!self.reply.refused.is_empty()).then(|| v1::Error::new(code, self.reply.refused.clone()))
    }
}

/// See the module.
pub struct Proposer {
    own: BrokerId,
    peers: Peers,
    calls: Arc<Calls>,
    addresses: Arc<Addresses>,
    clock: Arc<dyn Clock>,
    cluster: watch::Receiver<Option<RaftReplica>>,
}

impl Proposer {
    /// `cluster` contains this broker's replica of `__cluster` as soon as that is open.
    pub fn new(
        own: BrokerId,
        peers: Peers,
        calls: Arc<Calls>,
        addresses: Arc<Addresses>,
        clock: Arc<dyn Clock>,
        cluster: watch::Receiver<Option<RaftReplica>>,
    ) -> Self {
        Self {
            own,
            peers,
            calls,
            addresses,
            clock,
            cluster,
        }
    }

    /// This broker's replica of `__cluster`.
    ///
    /// # Errors
    /// `NOT_READY` until it is open.
    pub fn handle(&self) -> Result<RaftReplica, v1::Error> {
        let handle = self.cluster.borrow().clone();
        handle.ok_or_else(|| {
            v1::Error::new(
                ErrorCode::NotReady,
                "this broker is not part of a cluster yet; try again",
            )
        })
    }

    /// The leader of `__cluster`, if this broker knows one.
    #[must_use]
    pub fn controller(&self) -> Option<v1::LeaderHint> {
        let handle = self.cluster.borrow().clone()?;
        let leadership = handle.leadership();
        leadership
            .leader
            .map(|leader| self.hint(leader.broker, leadership.term))
    }

    fn hint(&self, broker: BrokerId, term: u64) -> v1::LeaderHint {
        let known = self.addresses.get(broker);
        v1::LeaderHint {
            broker_id: broker.0,
            leader_epoch: term,
            address: known.map(|known| known.client_address).unwrap_or_default(),
        }
    }

    /// The error `NOT_LEADER` with the present leader, if this broker knows one.
    #[must_use]
    pub fn not_leader(&self, leader: Option<Leader>) -> v1::Error {
        let handle = self.cluster.borrow().clone();
        let leadership = handle.map(|handle| handle.leadership()).unwrap_or_default();
        let leader = leader
            .or(leadership.leader)
            .filter(|l| l.broker != self.own);
        v1::Error {
            leader_hint: leader.map(|leader| self.hint(leader.broker, leadership.term)),
            ..v1::Error::new(
                ErrorCode::NotLeader,
                "this broker does not lead the controller (`__cluster`); ask the one that does",
            )
        }
    }

    /// A ReadIndex round of `__cluster`: this broker leads it, and its view contains everything that
    /// was committed before the call.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NOT_READY`.
    pub async fn confirm(&self) -> Result<(), v1::Error> {
        let handle = self.handle()?;
        if !handle.leadership().is_local {
            return Err(self.not_leader(None));
        }
        let confirmed = handle.confirm(CONFIRM_DEADLINE).await;
        confirmed
            .map(|_| ())
            .map_err(|refused| self.refusal(refused))
    }

    /// An index of `__cluster` that includes everything committed before the call, from whichever broker leads it.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn read_index(&self, deadline: Duration) -> Result<u64, v1::Error> {
        Ok(self.propose(barrier(), deadline).await?.index)
    }

    /// Proposes a command on this broker, which has to lead `__cluster`.
    ///
    /// # Errors
    /// The command was not applied, or its outcome is unknown. A refusal by the state machine is not
    /// an error here, see [`AppliedCommand::refusal`].
    ///
    /// # Cancel safety
    /// A dropped call may have submitted the command.
    pub async fn propose_here(
        &self,
        command: Bytes,
        deadline: Duration,
    ) -> Result<AppliedCommand, v1::Error> {
        let handle = self.handle()?;
        if !handle.leadership().is_local {
            return Err(self.not_leader(None));
        }
        if ClusterCommand::decode(command.clone()).is_ok_and(|it| it.command == Some(barrier())) {
            let confirmed = handle.confirm(deadline).await;
            return Ok(AppliedCommand {
                reply: CommandReply::default(),
                index: confirmed
                    .map_err(|refused| self.refusal(refused))?
                    .read_index,
            });
        }
        let now_ms = self.clock.now_ms();
        match handle.command(command, now_ms, None, deadline).await {
            Ok(applied) => Ok(AppliedCommand {
                reply: decode_reply(applied.reply)?,
                index: applied.index,
            }),
            Err(refused) => Err(self.refusal(refused)),
        }
    }

    fn refusal(&self, refused: Refused) -> v1::Error {
        match refused {
            Refused::NotLeader(leader) => self.not_leader(leader),
            Refused::Stopped => self.not_leader(None),
            _ => v1::Error::new(
                refused.code(),
                format!("the controller (`__cluster`): {refused}"),
            ),
        }
    }

    /// Proposes a command on the broker that leads `__cluster`, and tries again until `deadline`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` at once, any other error only after the last attempt.
    pub async fn propose(
        &self,
        command: Command,
        deadline: Duration,
    ) -> Result<AppliedCommand, v1::Error> {
        let command = encode(command);
        let end = Instant::now() + deadline;
        let mut hint = None;
        loop {
            let failure = match self.attempt(&command, &mut hint, end).await {
                Ok(decided) => return Ok(decided),
                Err(failure) => failure,
            };
            let is_final = failure.code() == ErrorCode::InvalidArgument;
            if is_final || Instant::now() + PAUSE >= end {
                return Err(failure);
            }
            if hint.is_none() {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Sends a command once to the broker that leads `__cluster`, after this broker has refused it with
    /// `refusal`.
    ///
    /// # Errors
    /// The error of the last broker that was asked.
    ///
    /// # Cancel safety
    /// A dropped call may have submitted the command.
    pub async fn forward(
        &self,
        command: Command,
        refusal: v1::Error,
        deadline: Duration,
    ) -> Result<AppliedCommand, v1::Error> {
        let bytes = encode(command);
        let end = Instant::now() + deadline;
        self.propose_elsewhere(&bytes, refusal, &mut None, end)
            .await
    }

    async fn attempt(
        &self,
        command: &Bytes,
        hint: &mut Option<BrokerId>,
        end: Instant,
    ) -> Result<AppliedCommand, v1::Error> {
        match self.propose_here(command.clone(), call_deadline(end)).await {
            Err(refusal)
                if matches!(refusal.code(), ErrorCode::NotLeader | ErrorCode::NotReady) =>
            {
                self.propose_elsewhere(command, refusal, hint, end).await
            }
            outcome => outcome,
        }
    }

    /// Asks the brokers that `hint` and `refusal` name as leader, or else all brokers. Stops at the
    /// first refusal that names another leader, and puts that one into `hint` for the next attempt.
    async fn propose_elsewhere(
        &self,
        command: &Bytes,
        mut refusal: v1::Error,
        hint: &mut Option<BrokerId>,
        end: Instant,
    ) -> Result<AppliedCommand, v1::Error> {
        let mut targets: Vec<BrokerId> = hint.take().into_iter().chain(leader(&refusal)).collect();
        if targets.is_empty() {
            let all = self.addresses.all();
            targets = all.iter().map(|known| BrokerId(known.broker_id)).collect();
        }
        let mut asked = BTreeSet::new();
        for target in targets {
            let Some(broker) = self.addresses.get(target).filter(|_| asked.insert(target)) else {
                continue;
            };
            if call_deadline(end).is_zero() {
                break;
            }
            refusal = match self.propose_at(&broker.peer_address, command, end).await {
                Ok(applied) => return Ok(applied),
                Err(refusal) => refusal,
            };
            *hint = leader(&refusal).filter(|id| !asked.contains(id));
            if hint.is_some() {
                break;
            }
        }
        Err(refusal)
    }

    async fn propose_at(
        &self,
        peer_address: &str,
        command: &Bytes,
        end: Instant,
    ) -> Result<AppliedCommand, v1::Error> {
        let request = ProposeRequest {
            hello: Some(self.peers.hello()),
            command: command.clone(),
        };
        let answer = self
            .calls
            .propose(peer_address, request, call_deadline(end))
            .await
            .map_err(|error| v1::Error::new(ErrorCode::NotReady, error.to_string()))?;
        match answer.error {
            Some(refusal) => Err(refusal),
            None => Ok(AppliedCommand {
                reply: decode_reply(answer.reply)?,
                index: answer.cluster_index,
            }),
        }
    }
}

/// A command without an effect, which the controllers of all releases accept. It needs no log entry: a ReadIndex round proves
/// as much.
fn barrier() -> Command {
    Command::ReplicasDeleted(ReplicasDeleted::default())
}

/// The time that a single call may take before `end`.
fn call_deadline(end: Instant) -> Duration {
    CALL_DEADLINE.min(end.saturating_duration_since(Instant::now()))
}

/// The leader that a refusal names.
fn leader(refusal: &v1::Error) -> Option<BrokerId> {
    let hint = refusal.leader_hint.as_ref()?;
    Some(BrokerId(hint.broker_id))
}

fn decode_reply(reply: Bytes) -> Result<CommandReply, v1::Error> {
    CommandReply::decode(reply)
        .map_err(|error| v1::Error::new(ErrorCode::Internal, error.to_string()))
}

/// A command as the log stores it.
pub fn encode(command: Command) -> Bytes {
    ClusterCommand {
        command: Some(command),
    }
    .encode_to_vec()
    .into()
}

#[cfg(test)]
mod tests {

    use qute_proto::internal::{BrokerAddress, PartitionsInitialized};
    use qute_raft::Identity;

    use super::*;
    use crate::clock::ManualClock;

    #[tokio::test]
    async fn silent_brokers_do_not_stretch_the_deadline() {
        let own = BrokerId(1);
        let addresses = Arc::new(Addresses::new(own));
        let mut silent = Vec::new();
        for broker_id in 2..6 {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            addresses.learn(&BrokerAddress {
                broker_id,
                peer_address: listener.local_addr().unwrap().to_string(),
                ..BrokerAddress::default()
            });
            silent.push(listener);
        }
        let peers = Peers::new(
            Identity {
                broker: own,
                boot: 1,
                process: 1,
            },
            &[],
            qute_raft::dial_unencrypted(),
        );
        let proposer = Proposer::new(
            own,
            peers.clone(),
            Arc::new(Calls::new(peers.dial())),
            addresses,
            Arc::new(ManualClock::new(1)),
            watch::channel(None).1,
        );
        let started = Instant::now();
        let command = Command::PartitionsInitialized(PartitionsInitialized::default());
        let refused = proposer.propose(command, Duration::from_millis(300)).await;
        assert_eq!(refused.unwrap_err().code(), ErrorCode::NotReady);
        let took = started.elapsed();
        assert!(took < CALL_DEADLINE, "{took:?}");
    }
}
