//! Adds partitions while keys keep their order (S36).

use std::sync::Arc;
use std::time::Duration;

use qute_proto::partition::{FENCE_DELAY_MAX, PARTITIONS_MAX};
use qute_proto::topic::check_name;
use tokio::time::{Instant, sleep};

use super::Admin;
use super::TopicDescription;
#[cfg(doc)]
use crate::ErrorKind;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::record::Name;
use crate::routing::Topic;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Admin {
    /// As [`Admin::add_partitions`], and the keys that move keep their order: consumers read a new partition only once
    /// they are done with the older records in its [source](crate::KeySource).
    ///
    /// Writes of moved keys pause for 2 to 30 s. The call returns once they go on, and takes at most 30 s more than the
    /// call timeout. Order is not kept for records whose partition a program or a transform chooses, nor by clients of
    /// releases below feature level 4.
    ///
    /// A change of the source's leader begins the pause again. While a source has no leader, its moved keys wait, and the topic
    /// cannot grow in order again. A producer whose delivery timeout is shorter than the pause gets `NotWritten` for moved keys.
    ///
    /// # Errors
    /// Those of [`Admin::add_partitions`]; [`ErrorKind::Invalid`] below feature level 4, and if the topic names another
    /// `partitioner` than `ranges`. After a [`ErrorKind::Timeout`] the cluster goes on by itself.
    ///
    /// # Cancel safety
    /// A dropped call may have added the partitions; calling it again is safe, and waits for them.
    pub async fn grow_topic(&self, name: impl Name, partitions: u32) -> Result<TopicDescription> {
        let name = &*name.into_name();
        check_name(name).map_err(|error| Error::topic_name(&error))?;
        let end = env::deadline(self.shared.config.call_timeout) + FENCE_DELAY_MAX;
        let step = || end.min(env::deadline(self.shared.config.call_timeout));
        let topic = self.incarnation(name, step()).await?;
        let is_possible = (topic.partitions()..=PARTITIONS_MAX).contains(&partitions)
            && !topic.is_compacted
            && topic.partitioner.unwrap_or_default().can_grow_in_order();
        if is_possible {
            self.until_barriers(&topic, end).await?;
        }
        let added = self.enlarge(&topic, partitions, true, step()).await;
        let mut grown = added.map_err(|error| match error.exact() {
            // An older controller sees a count of 0, and says no more than that.
            Code::InvalidArgument if is_possible => {
                let text = format!(
                    "growing in order, which needs feature level 4, was refused: {}",
                    error.message()
                );
                Error::new(Code::InvalidArgument, text).with_topic(&topic.name)
            }
            _ => error,
        })?;
        let settled = self.until_barriers(&topic, end).await?;
        grown.key_ranges = grown.key_ranges.with_sources(settled.key_ranges.sources());
        Ok(grown)
    }

    /// Waits until this client's view of the topic has all barriers.
    async fn until_barriers(&self, topic: &Topic, deadline: Instant) -> Result<Arc<Topic>> {
        let (routing, name) = (&self.shared.routing, &topic.name);
        loop {
            let now = routing.topic(name, deadline).await?;
            if now.id != topic.id {
                let text = "the topic has been deleted and created again";
                return Err(Error::new(Code::UnknownTopic, text).with_topic(name));
            }
            let Some((added, source)) = now.key_ranges.first_pending() else {
                return Ok(now);
            };
            if env::deadline(POLL_INTERVAL) >= deadline {
                let text = format!(
                    "partition {added} is added, but still waits for its barrier from partition {source}, which needs a leader that can write; the cluster goes on by itself"
                );
                return Err(Error::new(Code::Timeout, text).with_topic(name));
            }
            sleep(POLL_INTERVAL).await;
            match routing.topic_by_controller(name, deadline).await {
                Err(error) if !error.is_retriable() => return Err(error),
                _ => {}
            }
        }
    }
}
