//! Which brokers lead partitions and have their replicas, the feature level of the cluster, and its key for gossip.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use qute_proto::ids::BrokerId;
use qute_proto::v1;
use tokio::time::Instant;

use super::Admin;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::Backoff;
use crate::record::Name;
use crate::routing::Destination;

impl Admin {
    /// Makes this broker the preferred leader of a partition. Returns once it leads.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`]; [`ErrorKind::Invalid`] if the broker has no replica of the partition;
    /// [`ErrorKind::Timeout`] if it does not lead in time, for instance because it is not in sync, and
    /// [`crate::ErrorKind::Unavailable`] if it is dead or drained. It will lead once it can.
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::NotFound`]: crate::ErrorKind::NotFound
    /// [`ErrorKind::Invalid`]: crate::ErrorKind::Invalid
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn prefer_leader(
        &self,
        topic: impl Name,
        partition: u32,
        broker: BrokerId,
    ) -> Result<()> {
        let topic = &*topic.into_name();
        let deadline = env::deadline(self.shared.config.call_timeout);
        let topic = self.topic_with(topic, partition, deadline).await?;
        let id = topic.id.to_wire();
        let leader = v1::PreferredLeader {
            topic_id: id.clone(),
            partition,
            broker_id: broker.0,
        };
        let cluster_index = self.prefer_leaders(vec![leader], deadline).await;
        let cluster_index = cluster_index.map_err(|error| error.at(&topic.name, partition))?;
        let is_meant = |one: &v1::PreferredLeader| one.topic_id == id && one.partition == partition;
        let (_, view) = self
            .transfer_leaders(is_meant, cluster_index, deadline)
            .await?;
        let of_topic = view.topics.iter().filter(|it| it.topic_id == id);
        let mut partitions = of_topic.flat_map(|it| &it.partitions);
        if partitions.any(|it| it.partition == partition && it.leader == broker.0) {
            return Ok(());
        }
        let message = format!(
            "broker {broker} does not lead: it is not alive or is drained, or another leader was chosen meanwhile"
        );
        Err(Error::new(Code::NoLeader, message).at(&topic.name, partition))
    }

    /// Balances partition leaders across the live brokers. Returns the number of partitions whose leader changed.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`] if not all leaders moved in time. They still will.
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn balance_leaders(&self) -> Result<usize> {
        let deadline = env::deadline(self.shared.config.call_timeout);
        self.shared.routing.first_view(deadline).await?;
        let cluster_index = self.prefer_leaders(Vec::new(), deadline).await?;
        Ok(self
            .transfer_leaders(|_| true, cluster_index, deadline)
            .await?
            .0)
    }

    /// Reassigns the replicas of a partition to these brokers; the first becomes the preferred leader. Returns once the change
    /// is committed. The cluster then copies the log and replaces replicas while reads and writes continue;
    /// [`Admin::describe_topic`] shows new replicas as learners until they have caught up.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`]; [`ErrorKind::Invalid`] if these brokers cannot have the replicas; [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::NotFound`]: crate::ErrorKind::NotFound
    /// [`ErrorKind::Invalid`]: crate::ErrorKind::Invalid
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn move_replicas(
        &self,
        topic: impl Name,
        partition: u32,
        brokers: &[BrokerId],
    ) -> Result<()> {
        let topic = &*topic.into_name();
        let deadline = env::deadline(self.shared.config.call_timeout);
        let topic = self.topic_with(topic, partition, deadline).await?;
        let wanted = v1::ReplicaMove {
            topic_id: topic.id.to_wire(),
            partition,
            broker_ids: brokers.iter().map(|broker| broker.0).collect(),
        };
        let request = v1::MoveReplicasRequest {
            moves: vec![wanted],
        };
        let routing = &self.shared.routing;
        let asked = routing.ask(&Destination::Controller, deadline, request);
        let moved = asked.await.map_err(Error::from);
        moved.map_err(|error| error.at(&topic.name, partition))?;
        Ok(())
    }

    /// Begins a partition anew, empty, whose replicas are all lost; the topic can be `__groups`. Its offsets continue far above
    /// the lost ones, so consumers see a gap, as after retention. Returns once the change is committed.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`]; [`ErrorKind::Invalid`] if a replica still exists, or its broker is neither drained nor
    /// replaced; [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. A repeated one is then refused.
    ///
    /// [`ErrorKind::NotFound`]: crate::ErrorKind::NotFound
    /// [`ErrorKind::Invalid`]: crate::ErrorKind::Invalid
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn recreate_partition(&self, topic: impl Name, partition: u32) -> Result<()> {
        let topic = &*topic.into_name();
        let deadline = env::deadline(self.shared.config.call_timeout);
        let topic = self.topic_with(topic, partition, deadline).await?;
        let request = v1::RecreatePartitionRequest {
            topic_id: topic.id.to_wire(),
            partition,
        };
        let routing = &self.shared.routing;
        let asked = routing.ask(&Destination::Controller, deadline, request);
        routing
            .refresh_to(asked.await?.cluster_index, deadline)
            .await?;
        Ok(())
    }

    /// Switches on the features of the newest release that all brokers run, and returns their level. From then on, brokers
    /// of older releases are refused.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn finalize_features(&self) -> Result<u32> {
        let finalized = self.ask_controller(v1::FinalizeRequest {}).await?;
        Ok(finalized.feature_level)
    }

    /// Rotates the key that encrypts gossip between brokers.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn rotate_gossip_key(&self) -> Result<()> {
        self.ask_controller(v1::RotateGossipKeyRequest {}).await?;
        Ok(())
    }

    /// Returns the `__cluster` index at which the preferred leaders are known.
    async fn prefer_leaders(
        &self,
        leaders: Vec<v1::PreferredLeader>,
        deadline: Instant,
    ) -> Result<u64> {
        let request = v1::PreferLeadersRequest { leaders };
        let routing = &self.shared.routing;
        let asked = routing.ask(&Destination::Controller, deadline, request);
        Ok(asked.await?.cluster_index)
    }

    /// Has leadership of these partitions transferred to their preferred leaders, where others lead. Returns how many did,
    /// and the metadata afterwards.
    async fn transfer_leaders(
        &self,
        is_meant: impl Fn(&v1::PreferredLeader) -> bool,
        cluster_index: u64,
        deadline: Instant,
    ) -> Result<(usize, v1::MetadataResponse)> {
        let routing = &self.shared.routing;
        let mut backoff = Backoff::new(&self.shared.config);
        let mut moved = None;
        loop {
            let request = v1::MetadataRequest {
                min_cluster_index: cluster_index,
                ..v1::MetadataRequest::default()
            };
            let view = routing.ask(&Destination::Any, deadline, request).await?;
            let mut waiting = led_by_others(&view);
            for leaders in waiting.values_mut() {
                leaders.retain(&is_meant);
            }
            let count = waiting.values().map(Vec::len).sum();
            let moved = *moved.get_or_insert(count);
            if count == 0 {
                return Ok((moved, view));
            }
            let transfers = waiting.into_iter().map(async |(leader, leaders)| {
                let address = routing.view().address(leader).cloned()?;
                let request = v1::TransferLeadersRequest { leaders };
                let asked = routing.ask_broker(&address, deadline, request);
                asked.await.err()
            });
            let failure = join_all(transfers).await.into_iter().flatten().next();
            let until = env::now() + backoff.step();
            if until >= deadline {
                let why = failure.map(|error| format!(": {error}"));
                let message = format!(
                    "the change is made, but {count} partitions have not moved to their new leader yet{}",
                    why.unwrap_or_default()
                );
                return Err(Error::new(Code::Timeout, message));
            }
            tokio::time::sleep_until(until).await;
        }
    }
}

/// The partitions whose preferred leader is alive and does not lead, by their present leader. Those without a leader have
/// an id of 0 there.
fn led_by_others(view: &v1::MetadataResponse) -> BTreeMap<BrokerId, Vec<v1::PreferredLeader>> {
    let is_alive = |broker: &&v1::BrokerInfo| broker.state() == v1::BrokerState::Alive;
    let alive = view.brokers.iter().filter(is_alive);
    let alive: BTreeSet<u64> = alive.map(|broker| broker.broker_id).collect();
    let mut found: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
    for topic in &view.topics {
        for partition in &topic.partitions {
            let preferred = partition.replicas.first().map(|replica| replica.broker_id);
            let Some(preferred) = preferred.filter(|broker| alive.contains(broker)) else {
                continue;
            };
            if preferred != partition.leader {
                let leaders = found.entry(BrokerId(partition.leader)).or_default();
                leaders.push(v1::PreferredLeader {
                    topic_id: topic.topic_id.clone(),
                    partition: partition.partition,
                    broker_id: preferred,
                });
            }
        }
    }
    found
}
