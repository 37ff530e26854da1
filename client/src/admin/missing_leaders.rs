//! Asks the controller for the leaders that a broker's metadata lacks: a broker that has just started knows few.

use std::time::Duration;

use qute_env::collections::HashMap;
use qute_proto::v1;
use tokio::time::Instant;

use super::Admin;
use crate::env;
use crate::error::Result;

const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(500);

impl Admin {
    /// As [`Self::metadata`]. A silent controller takes half of the time that is left at most.
    pub(super) async fn metadata_with_leaders(
        &self,
        topics: Vec<String>,
        deadline: Instant,
    ) -> Result<v1::MetadataResponse> {
        let mut metadata = self.metadata(topics.clone(), deadline).await?;
        let is_led = |topic: &v1::TopicInfo| topic.partitions.iter().all(|it| it.leader != 0);
        if metadata.topics.iter().all(is_led) {
            return Ok(metadata);
        }
        let request = v1::MetadataRequest {
            authoritative: true,
            topics,
            ..Default::default()
        };
        let left = deadline.saturating_duration_since(env::now());
        let limit = env::deadline(CONTROLLER_TIMEOUT.min(left / 2));
        let routing = &self.shared.routing;
        if let Ok(of_controller) = routing.ask_controller_once(limit, &request).await {
            fill_in(&mut metadata, &of_controller);
        }
        Ok(metadata)
    }
}

fn fill_in(metadata: &mut v1::MetadataResponse, of_controller: &v1::MetadataResponse) {
    let controller = of_controller
        .controller
        .as_ref()
        .map_or(0, |it| it.broker_id);
    let mut known = HashMap::default();
    for topic in &of_controller.topics {
        known.extend(
            topic
                .partitions
                .iter()
                .map(|it| ((&topic.topic_id, it.partition), it)),
        );
    }
    for topic in &mut metadata.topics {
        for missing in topic.partitions.iter_mut().filter(|it| it.leader == 0) {
            let Some(known) = known.get(&(&topic.topic_id, missing.partition)) else {
                continue;
            };
            // A leader that steps down keeps its epoch, and only brokers with a replica notice.
            let is_current = known.leader_epoch > missing.leader_epoch
                || (known.leader_epoch == missing.leader_epoch && has_replica(known, controller));
            if is_current && has_replica(missing, known.leader) {
                (missing.leader, missing.leader_epoch) = (known.leader, known.leader_epoch);
            }
        }
    }
}

fn has_replica(partition: &v1::PartitionInfo, broker: u64) -> bool {
    partition.replicas.iter().any(|it| it.broker_id == broker)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One partition with replicas on the brokers 1 and 2.
    fn metadata((leader, leader_epoch): (u64, u64), controller: u64) -> v1::MetadataResponse {
        let replica = |broker_id| v1::ReplicaInfo {
            broker_id,
            ..Default::default()
        };
        let partition = v1::PartitionInfo {
            leader,
            leader_epoch,
            replicas: vec![replica(1), replica(2)],
            ..Default::default()
        };
        v1::MetadataResponse {
            topics: vec![v1::TopicInfo {
                partitions: vec![partition],
                ..Default::default()
            }],
            controller: Some(v1::LeaderHint {
                broker_id: controller,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn controller_fills_in_a_leader_only_if_it_knows_better() {
        for (case, first, second, controller, shown) in [
            ("not heard of", (0, 0), (1, 5), 3, (1, 5)),
            ("restarted follower", (0, 5), (1, 5), 1, (1, 5)),
            ("stepped down", (0, 5), (1, 5), 3, (0, 5)),
            ("election", (0, 6), (1, 5), 2, (0, 6)),
            ("controller knows less", (1, 5), (0, 0), 3, (1, 5)),
            ("moved meanwhile", (0, 5), (4, 6), 3, (0, 5)),
        ] {
            let mut filled = metadata(first, 0);
            fill_in(&mut filled, &metadata(second, controller));
            assert_eq!(filled, metadata(shown, 0), "{case}");
        }
    }
}
