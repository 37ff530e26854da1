//! Why a leader may be missing, for errors.

use qute_proto::ids::TopicId;
use qute_proto::v1::BrokerState;

use super::{Topic, View};

impl View {
    /// The end of an error's message if no majority of the partition's voters is alive, as far as gossip knows. The voters of
    /// `__cluster` are not known, so all brokers count for it.
    pub(crate) fn lost_majority(&self, topic: &Topic, partition: u32) -> Option<String> {
        let voters = match topic.id {
            TopicId::CLUSTER => self.brokers.keys().copied().collect(),
            id => self
                .topic_by_id(&topic.name, id)?
                .voters
                .get(partition as usize)?
                .clone(),
        };
        let dead = voters.iter().filter_map(|id| self.brokers.get(id));
        let dead: Vec<&str> = dead
            .filter(|it| it.state == BrokerState::Dead)
            .map(|it| &*it.name)
            .collect();
        (!dead.is_empty() && dead.len() * 2 >= voters.len()).then(|| {
            format!(
                "; no majority of its {} brokers is alive, dead: {}",
                voters.len(),
                dead.join(", ")
            )
        })
    }
}
