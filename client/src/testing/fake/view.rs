//! The metadata that brokers tell.

use super::*;

impl State {
    /// What this broker tells.
    pub fn view_of(&self, broker: u64) -> v1::MetadataResponse {
        let old = self.old_views.get(&broker).cloned();
        let mut view = old.unwrap_or_else(|| self.view());
        view.topics.retain(|it| !self.denied.contains(&it.name));
        view
    }

    pub(super) fn view(&self) -> v1::MetadataResponse {
        v1::MetadataResponse {
            cluster_id: self.cluster_id.to_wire(),
            cluster_index: self.cluster_index,
            brokers: self
                .addresses
                .iter()
                .map(|(&broker_id, address)| v1::BrokerInfo {
                    broker_id,
                    address: address.clone(),
                    rack: self.racks.get(&broker_id).cloned().unwrap_or_default(),
                    state: self
                        .states
                        .get(&broker_id)
                        .copied()
                        .unwrap_or(v1::BrokerState::Alive)
                        .into(),
                    ..Default::default()
                })
                .collect(),
            topics: self
                .topics
                .iter()
                .map(|(name, topic)| v1::TopicInfo {
                    config: self.configs.get(name).cloned().unwrap_or_default(),
                    ..topic_info(name, topic)
                })
                .collect(),
            controller: Some(v1::LeaderHint {
                broker_id: self.controller,
                leader_epoch: self.controller,
                address: String::new(),
            }),
            ..Default::default()
        }
    }
}

pub(super) fn topic_info(
    name: &str,
    (id, partitions): &(TopicId, Vec<Partition>),
) -> v1::TopicInfo {
    v1::TopicInfo {
        name: name.to_owned(),
        topic_id: id.to_wire(),
        partitions: (0..)
            .zip(partitions)
            .zip(key_ranges(partitions).first_hashes())
            .map(|((partition, state), first_key_hash)| v1::PartitionInfo {
                partition,
                first_key_hash,
                source: state.source.map(Into::into),
                leader: state.leader.0,
                leader_epoch: state.leader.1,
                replicas: std::iter::once(state.leader.0)
                    .chain(state.followers.iter().copied())
                    .map(|broker_id| v1::ReplicaInfo {
                        broker_id,
                        replica_id: broker_id,
                        role: v1::ReplicaRole::Voter.into(),
                    })
                    .collect(),
            })
            .collect(),
        internal: qute_proto::topic::is_reserved(name),
        ..Default::default()
    }
}
