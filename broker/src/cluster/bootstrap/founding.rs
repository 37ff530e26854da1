//! The two phases of founding, on the founder and on the others: promises, then the announcement (S21).

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_proto::internal::{
    FoundRequest, FoundResponse, FoundingSet, PromiseRequest, PromiseResponse,
};

use super::machine::{NextStep, PromiseAnswer};
use super::record::BootstrapPhase;
use super::{ClusterBootstrap, Error};

const PROMISE_DEADLINE: Duration = Duration::from_secs(5);
const FOUND_DEADLINE: Duration = Duration::from_secs(2);

impl ClusterBootstrap {
    /// S21: the cluster is founded only with the promise of every broker of the set.
    pub(super) async fn collect(&self, set: FoundingSet) -> Result<(), Error> {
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
