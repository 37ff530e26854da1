//! Why a leader may be missing, for errors and warnings.

use std::time::Duration;

use qute_proto::ids::TopicId;
use qute_proto::partition::partition_of;
use qute_proto::v1::BrokerState;
use tracing::warn;

use super::{GROUPS_TOPIC, Routing, Topic, View};
use crate::trace::{self, WarningLimit};

/// A coordinator that has a quorum answers sooner.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(2);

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
        describe_loss(voters.len(), &dead)
    }
}

/// `None` while a majority is alive.
fn describe_loss(voters: usize, dead: &[&str]) -> Option<String> {
    let names = dead.join(", ");
    (!dead.is_empty() && dead.len() * 2 >= voters).then(|| match voters {
        1 => format!("; its only broker, {names}, is dead"),
        _ => format!("; no majority of its {voters} brokers is alive, dead: {names}"),
    })
}

/// The warnings of one who waits for a group's coordinator. Each has its own limit, because dead brokers are known only later.
#[derive(Default)]
pub(crate) struct CoordinatorWarnings {
    no_answer: WarningLimit,
    no_quorum: WarningLimit,
}

impl CoordinatorWarnings {
    pub(crate) fn warn(&mut self, routing: &Routing, group: &str) {
        let view = routing.view();
        let (topic, partition) = match view.topic(GROUPS_TOPIC) {
            Some(topic) => (&**topic, partition_of(group.as_bytes(), topic.partitions())),
            // The first group of a cluster waits for the controller to create it.
            None => (&Topic::cluster(), 0),
        };
        match view.lost_majority(topic, partition) {
            Some(lost) if self.no_quorum.is_due() => {
                warn!(target: trace::GROUP, group, "the group's coordinator has no quorum{lost}");
            }
            None if self.no_answer.is_due() => {
                let leader = view.leader_of(topic, partition);
                let cause = leader.and_then(|(_, at)| routing.connections.last_failure(at));
                warn!(target: trace::GROUP, group, cause = cause.as_deref(), "waiting for the group's coordinator: it is unreachable, or has no quorum");
            }
            _ => {}
        }
    }
}

impl Routing {
    /// Awaits a call to a group's coordinator, and says why if that takes long.
    pub(crate) async fn with_coordinator_warnings<T>(
        &self,
        group: &str,
        call: impl Future<Output = T>,
    ) -> T {
        let mut call = std::pin::pin!(call);
        let mut warnings = CoordinatorWarnings::default();
        loop {
            match tokio::time::timeout(COORDINATOR_PATIENCE, &mut call).await {
                Ok(answer) => return answer,
                Err(_) => warnings.warn(self, group),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_broker_is_not_called_a_majority() {
        let expected = "; its only broker, b2, is dead";
        assert_eq!(describe_loss(1, &["b2"]).as_deref(), Some(expected));
        assert_eq!(describe_loss(3, &["b2"]), None);
    }
}
