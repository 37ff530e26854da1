//! The changes of a view's topics and tombstones, which keep its index of what each broker hosts.
//!
//! A view shares all that has not changed with the one before it. So a change copies one topic at most, and a broker sees by a
//! pointer whether it is concerned.

use std::sync::Arc;

use qute_proto::ids::{BrokerId, PartitionId, ReplicaId, TopicId};
use qute_proto::topic::auto_compact;
use rpds::RedBlackTreeSetSync;

use super::{ClusterView, Tombstone, Topic};
use crate::cluster::metadata::placement::Placement;
use crate::cluster::metadata::settings::TopicSettings;

/// What one broker has. A view has a new one after any change of these partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosted {
    partitions: RedBlackTreeSetSync<PartitionId>,
    tombstones: RedBlackTreeSetSync<ReplicaId>,
}

impl ClusterView {
    /// Adds or replaces a topic.
    pub fn put_topic(&mut self, topic: Topic) {
        let topic = Arc::new(topic);
        let before = self.topics_by_id.get(&topic.id).cloned();
        let is_alike = |it: &&Arc<Topic>| {
            it.settings == topic.settings
                && it.key_ranges == topic.key_ranges
                && it.key_ranges.sources().eq(topic.key_ranges.sources())
        };
        let is_alike = before.as_ref().filter(is_alike).is_some();
        let old = before.as_ref().map_or(&[][..], |it| &it.partitions);
        let naming = |it: &Arc<Topic>| (it.table_id, auto_compact(&it.config));
        if old.len() != topic.partitions.len()
            || before.as_ref().map(naming) != Some(naming(&topic))
        {
            self.catalog = Arc::default();
        }
        let mut old = old.iter();
        for (partition, new) in (0..).zip(&topic.partitions) {
            let (topic, old) = (topic.id, old.next());
            if !is_alike || old != Some(new) {
                self.rehost(PartitionId { topic, partition }, old, Some(new));
            }
        }
        self.topics_by_id.insert_mut(topic.id, Arc::clone(&topic));
        self.topics.insert_mut(topic.name.clone(), topic);
    }

    /// Removes a topic, and leaves no tombstones.
    pub fn remove_topic(&mut self, topic: TopicId) {
        let Some(removed) = self.topics_by_id.get(&topic).cloned() else {
            return;
        };
        self.catalog = Arc::default();
        self.topics_by_id.remove_mut(&topic);
        self.topics.remove_mut(&removed.name);
        for (partition, old) in (0..).zip(&removed.partitions) {
            self.rehost(PartitionId { topic, partition }, Some(old), None);
        }
    }

    /// S22: permits the deletion of a replica.
    pub fn put_tombstone(&mut self, tombstone: Tombstone) {
        let replica = tombstone.replica;
        self.remove_tombstone(replica);
        self.tombstones.insert_mut(replica, tombstone);
        self.edit_hosted(tombstone.broker, |it| it.tombstones.insert_mut(replica));
    }

    /// Removes the tombstone of a replica, if it has one.
    pub fn remove_tombstone(&mut self, replica: ReplicaId) {
        if let Some(&Tombstone { broker, .. }) = self.tombstones.get(&replica) {
            self.tombstones.remove_mut(&replica);
            self.edit_hosted(broker, |it| _ = it.tombstones.remove_mut(&replica));
        }
    }

    fn rehost(&mut self, id: PartitionId, old: Option<&Placement>, new: Option<&Placement>) {
        for replica in old.into_iter().chain(new).flat_map(Placement::all) {
            self.edit_hosted(replica.broker, |hosted| {
                match new.is_some_and(|it| it.includes(replica.broker)) {
                    true => hosted.partitions.insert_mut(id),
                    false => _ = hosted.partitions.remove_mut(&id),
                }
            });
        }
    }

    fn edit_hosted(&mut self, broker: BrokerId, edit: impl FnOnce(&mut Hosted)) {
        let hosted = Arc::make_mut(self.hosted.entry(broker).or_default());
        edit(hosted);
        if hosted.partitions.is_empty() && hosted.tombstones.is_empty() {
            self.hosted.remove(&broker);
        }
    }

    /// Those of [`Self::placements`] that include this broker.
    pub fn placements_on(
        &self,
        broker: BrokerId,
    ) -> impl Iterator<Item = (PartitionId, &TopicSettings, &Placement)> {
        let hosted = self.hosted.get(&broker).into_iter();
        hosted.flat_map(|it| &it.partitions).filter_map(|id| {
            let topic = self.topics_by_id.get(&id.topic)?;
            Some((
                *id,
                &topic.settings,
                topic.partitions.get(id.partition as usize)?,
            ))
        })
    }

    /// The replicas that this broker may delete.
    pub fn tombstones_on(&self, broker: BrokerId) -> Vec<Tombstone> {
        let hosted = self.hosted.get(&broker).into_iter();
        let ids = hosted.flat_map(|it| &it.tombstones);
        ids.filter_map(|id| self.tombstones.get(id).copied())
            .collect()
    }

    /// How many replicas of topics a broker has, or shall get.
    #[must_use]
    pub fn replicas_on(&self, broker: BrokerId) -> usize {
        self.hosted
            .get(&broker)
            .map_or(0, |it| it.partitions.size())
    }

    /// Whether the changes since `before` can matter to the replicas of this broker.
    #[must_use]
    pub fn concerns(&self, broker: BrokerId, before: &Self) -> bool {
        let topic = |view: &Self, of: &Tombstone| {
            view.topics_by_id.get(&of.partition.topic).map(Arc::as_ptr)
        };
        let (now, then) = (self.hosted.get(&broker), before.hosted.get(&broker));
        now.map(Arc::as_ptr) != then.map(Arc::as_ptr)
            // S24, S35: what becomes of a former replica depends on a placement without it.
            || self.tombstones_on(broker).iter().any(|it| topic(self, it) != topic(before, it))
            || !self.has_members_of(before)
            || self.feature_level != before.feature_level
    }

    /// Whether the cluster and its brokers are the same in both views.
    #[must_use]
    pub fn has_members_of(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id
            && self.brokers == other.brokers
            && self.removed_brokers == other.removed_brokers
    }
}
