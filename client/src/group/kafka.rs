//! What shows that Kafka's clients use a group through a gateway.

use super::{CommittedOffset, GroupDescription};

/// The assignor of the gateway, which is one member for all of them.
pub const ASSIGNOR: &str = "kafka-classic";
/// The metadata of their commits begin with this field.
pub const FIELD: &str = "kafka=";

impl CommittedOffset {
    /// Whether one of Kafka's clients has committed it.
    #[must_use]
    pub fn is_kafka(&self) -> bool {
        self.metadata.starts_with(FIELD)
    }
}

impl GroupDescription {
    /// Whether Kafka's clients use the group, or, if it has no members, have made all of its commits.
    #[must_use]
    pub fn is_kafka(&self) -> bool {
        match &self.listing.assignor {
            Some(assignor) => assignor.name == ASSIGNOR,
            None if self.listing.queue.is_some() || self.offsets.is_empty() => false,
            None => self.offsets.iter().all(CommittedOffset::is_kafka),
        }
    }
}
