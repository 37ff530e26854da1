//! How a broker gets another replica of `__cluster` from the leader (S9).
//!
//! The Raft membership is the only record of it, so the state machine needs no command. The low half of a replica id is the one
//! that the broker got when it joined; the high half counts its replacements.
//!
//! ```text
//!   broker                          leader
//!   asks for the next id  ------->  adds it as a learner
//!                                   (the controller removes the older replica of that broker)
//!   asks again            ------->  the committed members have one replica on that broker:
//!   may delete older ones <-------  answers with its id, after a ReadIndex round (S22)
//! ```

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use qute_proto::ids::{BrokerId, PartitionId, ReplicaId};
use qute_proto::internal::{FrameKind, OwnReplica};

use super::handle::RaftReplica;
use crate::peer::Peers;
use crate::types::{GroupId, Membership};

/// The difference between the id of a replica and that of its replacement.
const ID_STEP: u64 = 1 << 32;
const STEP_DEADLINE: Duration = Duration::from_secs(2);

fn encode(replica_id: u64) -> Bytes {
    OwnReplica { replica_id }.encode_to_vec().into()
}

fn decode(bytes: Bytes) -> Result<u64, String> {
    let message = OwnReplica::decode(bytes).map_err(|error| error.to_string())?;
    Ok(message.replica_id)
}

/// Asks the leader which replica this broker shall have.
pub(crate) async fn ask_for_replica(
    peers: &Peers,
    own: ReplicaId,
    has_failed: bool,
) -> Result<ReplicaId, String> {
    let oldest = own.0.checked_add(if has_failed { ID_STEP } else { 0 });
    let oldest = oldest.ok_or("its replica ids are used up")?;
    let (group, kind) = (
        GroupId::new(PartitionId::CLUSTER),
        FrameKind::OwnReplicaRequest,
    );
    let mut reasons = Vec::new();
    for (broker, answer) in peers.ask_all(group, kind, encode(oldest)).await {
        match answer.and_then(decode) {
            Ok(id) if id >= oldest && id % ID_STEP == oldest % ID_STEP => {
                return Ok(ReplicaId(id));
            }
            Ok(id) => reasons.push(format!("broker {broker} names the wrong replica {id}")),
            Err(reason) => reasons.push(format!("broker {broker}: {reason}")),
        }
    }
    if reasons.is_empty() {
        reasons.push("no other broker is connected".to_owned());
    }
    Err(reasons.join("; "))
}

impl RaftReplica {
    /// S25: lets this replica give out new ids while it leads. Older releases would take them out of the group.
    pub fn permit_replacements(&self) {
        self.inner
            .permits_replacements
            .store(true, Ordering::Relaxed);
    }
}

/// Answers the request of the broker `from`.
pub(super) async fn answer(
    leader: &RaftReplica,
    from: BrokerId,
    request: Bytes,
) -> Result<Bytes, String> {
    let oldest = decode(request)?;
    let confirmed = leader.confirm_serving(STEP_DEADLINE).await;
    confirmed.map_err(|refused| refused.to_string())?;
    let members = leader.metrics().membership_config;
    let index = members.log_id().map_or(0, |id| id.index);
    let is_committed = leader.applied().next_index > index && leader.serving().is_some();
    match next_step(members.membership(), from, oldest)? {
        ReplacementStep::Done(replica) if is_committed => return Ok(encode(replica)),
        ReplacementStep::Done(_) | ReplacementStep::Wait => {}
        ReplacementStep::AddLearner
            if !leader.inner.permits_replacements.load(Ordering::Relaxed) =>
        {
            return Err("upgrade all brokers and run `qute cluster finalize` first".to_owned());
        }
        ReplacementStep::AddLearner => {
            qute_env::reached("raft.cluster_replica_replaced");
            let added = leader.add_learners([(ReplicaId(oldest), from)].into(), STEP_DEADLINE);
            added.await.map_err(|refused| refused.to_string())?;
        }
    }
    Err("the older replica is still a member".to_owned())
}

#[derive(Debug, PartialEq, Eq)]
enum ReplacementStep {
    AddLearner,
    Wait,
    Done(u64),
}

/// `oldest` is the lowest id that `broker` accepts.
fn next_step(
    members: &Membership,
    broker: BrokerId,
    oldest: u64,
) -> Result<ReplacementStep, &'static str> {
    let there = members.nodes().filter(|(_, node)| node.broker == broker);
    let there: Vec<u64> = there.map(|(id, _)| *id).collect();
    match there[..] {
        [] => Err("this broker is not a member"),
        [first, ..] if first % ID_STEP != oldest % ID_STEP => {
            Err("that is no replica of this broker")
        }
        [.., newest] if newest < oldest => Ok(ReplacementStep::AddLearner),
        [only] => Ok(ReplacementStep::Done(only)),
        _ => Ok(ReplacementStep::Wait),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    use crate::types::ReplicaNode;

    const OLD: u64 = 2;
    const NEW: u64 = OLD + ID_STEP;

    /// Broker 2 asks, and has these members.
    fn step(there: &[u64], oldest: u64) -> Option<ReplacementStep> {
        let node = |id: &u64| {
            (
                *id,
                ReplicaNode {
                    broker: BrokerId(id % ID_STEP),
                },
            )
        };
        let nodes: BTreeMap<_, _> = there.iter().chain(&[1]).map(node).collect();
        let members = Membership::new(vec![[1].into()], nodes).unwrap();
        next_step(&members, BrokerId(2), oldest).ok()
    }

    #[test]
    fn s22_new_id_is_named_only_once_the_old_one_is_no_member() {
        assert_eq!(step(&[OLD], OLD), Some(ReplacementStep::Done(OLD)));
        assert_eq!(step(&[OLD], NEW), Some(ReplacementStep::AddLearner));
        // After a crash, the broker does not remember that it has asked.
        for oldest in [OLD, NEW] {
            assert_eq!(step(&[OLD, NEW], oldest), Some(ReplacementStep::Wait));
            assert_eq!(step(&[NEW], oldest), Some(ReplacementStep::Done(NEW)));
        }
    }

    #[test]
    fn s9_broker_gets_no_id_of_another_one() {
        assert_eq!(step(&[OLD], 1 + ID_STEP), None);
        assert_eq!(step(&[OLD], 3), None);
        assert_eq!(step(&[], NEW), None);
    }
}
