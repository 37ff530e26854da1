//! One round of probes: what the seeds and the other known brokers say about themselves.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::{BootstrapState, ProbeRequest, ProbeResponse};

use super::ClusterBootstrap;
use super::machine::{PeerState, ProbeAnswer, ProbeRound};
use super::record::BootstrapPhase;
use crate::cluster::calls::CallError;

const PROBE_DEADLINE: Duration = Duration::from_secs(2);

impl ClusterBootstrap {
    /// Asks every seed, and every broker that was heard of.
    pub(super) async fn probe_all(&self) -> ProbeRound {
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
}
