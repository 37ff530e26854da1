//! What a mirror needs of its commits beyond other members (S38).

use super::Partitions;
use super::partition::Partition;
use crate::record::TopicPartition;

impl Partitions {
    pub(crate) fn set_receipt(&self, place: &TopicPartition, receipt: &str) {
        self.change_at(place, |it| it.set_receipt(receipt));
    }

    /// The next commit counts even if a seek has made it lower than the stored one.
    pub(crate) fn lower_commit(&self, place: &TopicPartition) {
        self.change_at(place, Partition::replace_commit);
    }

    /// The partition is paused, and fetches again when it is resumed.
    pub(crate) fn read_again(&self, place: &TopicPartition) -> bool {
        let mut has_moved = false;
        self.change_at(place, |it| has_moved = it.read_again());
        has_moved
    }

    fn change_at(&self, place: &TopicPartition, change: impl FnOnce(&mut Partition)) {
        self.update(|state| {
            let found = state.partitions.values_mut().find(|it| {
                it.claim().id.partition == place.partition && it.claim().topic == place.topic
            });
            if let Some(partition) = found {
                change(partition);
            }
        });
    }
}
