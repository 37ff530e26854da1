//! The state of the cluster: every endpoint is asked once, the newest view wins, and a leader of
//! `__cluster` counts only if it says so itself: others repeat for a while what they last heard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, FuturesUnordered, SelectAll};
use futures::{FutureExt, StreamExt};
use qute_env::net::unpin;
use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::{Admin, BrokerDescription, BrokerState, ClusterInfo, CopyProgress, UnsettledPartition};
#[cfg(doc)]
use crate::ErrorKind;
use crate::client::Shared;
use crate::env;
use crate::error::{Code, EndpointFailure, Error, Result};
use crate::net::{Address, Lane, cluster_client};

/// One round takes this long at most.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// After a complete answer the others get this much time to give a newer one.
const AFTER_COMPLETE: Duration = Duration::from_millis(200);

impl Admin {
    /// Describes the cluster by asking each known endpoint once, with a timeout of 3 s. Also works
    /// while the cluster is forming.
    ///
    /// # Errors
    /// [`ErrorKind::Unreachable`] if no broker answered, with the cause for each endpoint.
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn cluster_info(&self) -> Result<ClusterInfo> {
        self.shared.connections.check_open()?;
        let round_ends = env::deadline(ROUND_TIMEOUT.min(self.shared.config.call_timeout));
        let mut deadline = round_ends;
        let mut endpoints: BTreeSet<_> = self.shared.routing.endpoints().into_iter().collect();
        let ask = |endpoint: Address| ask_each(&self.shared, endpoint, round_ends);
        let mut asked: SelectAll<_> = endpoints.iter().cloned().map(ask).collect();
        let mut answers: Vec<(BrokerId, ClusterInfo)> = Vec::new();
        let mut failures = Vec::new();
        let mut denial = None;
        while let Ok(Some((address, answer))) = timeout_at(deadline, asked.next()).await {
            match answer {
                Ok(answer) => {
                    if let Some(controller) = answer.1.controller_address()
                        && endpoints.insert(Arc::clone(&controller))
                    {
                        asked.push(ask(controller));
                    }
                    answers.push(answer);
                    if best(&answers).is_some_and(|info| info.is_complete()) {
                        deadline = deadline.min(env::deadline(AFTER_COMPLETE));
                    }
                }
                Err(error) if error.is_denial() => {
                    deadline = deadline.min(env::deadline(AFTER_COMPLETE));
                    denial = Some(error);
                }
                Err(error) => failures.push(EndpointFailure {
                    endpoint: address.to_string(),
                    cause: error.message().to_owned(),
                }),
            }
        }
        let silent = endpoints.iter().filter(|endpoint| {
            let mut failed = failures.iter().map(|it| unpin(&it.endpoint).0);
            failed.all(|name| name != &***endpoint)
        });
        let silent = silent.count();
        best(&answers).ok_or_else(|| {
            if let Some(denial) = denial {
                return denial;
            }
            let message = match silent {
                0 => "no broker could be reached".to_owned(),
                silent => format!("no broker could be reached, {silent} did not answer in time"),
            };
            Error::new(Code::Unreachable, message).with_endpoints(failures)
        })
    }

    /// Whether the controller confirms that `__cluster` keeps a majority without this broker and all other drained ones. Ask once
    /// [`Admin::drain_broker`] has left it without replicas, and stop it only after `true`. A controller of 0.1.0 always agrees.
    ///
    /// # Errors
    /// As [`Admin::cluster_info`].
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn can_spare_drained(&self, broker: BrokerId) -> Result<bool> {
        let Some(controller) = self.cluster_info().await?.controller_address() else {
            return Ok(false);
        };
        let answer = describe(&self.shared, &controller, env::deadline(ROUND_TIMEOUT)).await;
        Ok(answer.is_ok_and(|it| {
            let still_leads = it
                .controller
                .is_some_and(|hint| hint.broker_id == it.broker_id);
            still_leads && !it.needed_broker_ids.contains(&broker.0)
        }))
    }

    /// Lists the registered brokers by id, with a timeout of 3 s.
    ///
    /// # Errors
    /// As [`Admin::cluster_info`].
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn brokers(&self) -> Result<Vec<BrokerDescription>> {
        self.cluster_info().await.map(|info| info.brokers)
    }
}

/// The answers of all brokers behind an endpoint, as they arrive.
fn ask_each(
    shared: &Shared,
    endpoint: Address,
    deadline: Instant,
) -> BoxStream<'_, (Address, Result<(BrokerId, ClusterInfo)>)> {
    let answers = async move {
        match shared.routing.addresses_of(&endpoint).await {
            Ok(addresses) => {
                let asked = addresses.into_iter().map(|it| ask(shared, it, deadline));
                asked.collect::<FuturesUnordered<_>>().left_stream()
            }
            Err(error) => stream::iter([(endpoint, Err(error))]).right_stream(),
        }
    };
    answers.flatten_stream().boxed()
}

/// The best of the answers; without a controller that does not say so itself.
fn best(answers: &[(BrokerId, ClusterInfo)]) -> Option<ClusterInfo> {
    let leads = |broker: BrokerId| {
        answers
            .iter()
            .any(|(id, info)| *id == broker && info.controller == Some(broker))
    };
    let confirmed = answers.iter().map(|(_, info)| ClusterInfo {
        controller: info.controller.filter(|broker| leads(*broker)),
        ..info.clone()
    });
    // Each broker speaks for itself; one that was reached by two addresses once.
    let mut faults: Vec<&(BrokerId, ClusterInfo)> = answers.iter().collect();
    faults.sort_by_key(|(id, _)| *id);
    faults.dedup_by_key(|(id, _)| *id);
    let faults = faults.into_iter().flat_map(|(_, info)| info.faults.clone());
    let best = confirmed.max_by_key(rank)?;
    let mut answers = answers.iter();
    let controller = answers.find(|(id, _)| Some(*id) == best.controller);
    let (unsettled, waits) = controller
        .map(|(_, info)| (info.unsettled.clone(), info.waits.clone()))
        .unwrap_or_default();
    Some(ClusterInfo {
        unsettled,
        waits,
        faults: faults.collect(),
        ..best
    })
}

/// Formed before unformed, with a leader before without, newer before older.
fn rank(info: &ClusterInfo) -> (bool, bool, u64) {
    (info.formed, info.controller.is_some(), info.cluster_index)
}

async fn ask(
    shared: &Shared,
    address: Address,
    deadline: Instant,
) -> (Address, Result<(BrokerId, ClusterInfo)>) {
    let answer = describe(shared, &address, deadline).await;
    let answer = answer.map(|response| {
        (
            BrokerId(response.broker_id),
            read(unpin(&address).0, response),
        )
    });
    (address, answer)
}

pub(super) async fn describe(
    shared: &Shared,
    address: &Address,
    deadline: Instant,
) -> Result<v1::DescribeClusterResponse> {
    let describe = async |channel| {
        let request = v1::DescribeClusterRequest {};
        cluster_client(channel).describe_cluster(request).await
    };
    let answer = shared
        .connections
        .call(address, Lane::Control, deadline, describe);
    Ok(answer.await?)
}

impl ClusterInfo {
    /// Where the broker that it names as the leader of `__cluster` is.
    fn controller_address(&self) -> Option<Address> {
        let controller = self.controller?;
        let named = self.brokers.iter().find(|broker| broker.id == controller)?;
        (!named.address.is_empty()).then(|| Address::from(named.address.as_str()))
    }
}

pub(super) fn read(address: &str, response: v1::DescribeClusterResponse) -> ClusterInfo {
    let mut brokers: Vec<_> = response
        .brokers
        .iter()
        .map(|broker| BrokerDescription {
            id: BrokerId(broker.broker_id),
            name: broker.name.clone(),
            address: broker.address.clone(),
            rack: broker.rack.clone(),
            state: BrokerState::told(broker.state()),
        })
        .collect();
    brokers.sort_by_key(|broker| broker.id);
    let controller = response.controller.map(|hint| hint.broker_id);
    ClusterInfo {
        cluster_id: ClusterId::from_wire(&response.cluster_id),
        formed: response.formed,
        controller: controller.filter(|&id| id != 0).map(BrokerId),
        brokers,
        founding_brokers: response.founding_brokers,
        cluster_index: response.cluster_index,
        topics: response.topics,
        partitions: response.partitions,
        answered_by: address.to_string(),
        faults: response
            .faults
            .iter()
            .map(|fault| format!("{address}: {fault}"))
            .collect(),
        topic_defaults: response.topic_defaults.into_iter().collect(),
        feature_level: response.feature_level,
        feature_level_max: response.feature_level_max,
        unsettled: response
            .partition_status
            .into_iter()
            .map(unsettled)
            .collect(),
        waits: response.waits,
    }
}

fn unsettled(status: v1::PartitionStatus) -> UnsettledPartition {
    let copies = status.copies.iter().map(|copy| CopyProgress {
        broker: BrokerId(copy.broker_id),
        copied_bytes: copy.copied_bytes,
        total_bytes: copy.total_bytes,
    });
    UnsettledPartition {
        topic: status.topic,
        partition: status.partition,
        since_ms: status.since_ms,
        is_led: !status.leaderless,
        behind: status.behind.into_iter().map(BrokerId).collect(),
        copies: copies.collect(),
    }
}
