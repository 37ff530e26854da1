//! Draining and removing brokers, and moves that spread replicas evenly.

use qute_env::collections::HashMap;
use qute_proto::ids::BrokerId;
use qute_proto::v1;

use super::{Admin, Drained, ProposedMove};
use crate::error::Result;

impl Admin {
    /// Drains a broker. Returns once the change is committed; the cluster then moves its leaders or replicas to other brokers,
    /// one at a time, while reads and writes continue.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if there is no such broker; [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::Invalid`]: crate::ErrorKind::Invalid
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn drain_broker(&self, broker: BrokerId, drained: Drained) -> Result<()> {
        let drain = match drained {
            Drained::Nothing => v1::Drain::Unspecified,
            Drained::Leaders => v1::Drain::Leaders,
            Drained::Replicas => v1::Drain::Replicas,
        };
        let request = v1::DrainBrokerRequest {
            broker_id: broker.0,
            drain: drain.into(),
        };
        self.ask_controller(request).await?;
        Ok(())
    }

    /// Permanently removes a broker that has no replicas.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if it has replicas, or if there is no such broker; [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    ///
    /// [`ErrorKind::Invalid`]: crate::ErrorKind::Invalid
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn remove_broker(&self, broker: BrokerId) -> Result<()> {
        let request = v1::RemoveBrokerRequest {
            broker_id: broker.0,
        };
        self.ask_controller(request).await?;
        Ok(())
    }

    /// Plans the moves that would balance replicas across brokers. [`Admin::move_replicas`] executes them.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    ///
    /// [`ErrorKind::Timeout`]: crate::ErrorKind::Timeout
    pub async fn plan_moves(&self) -> Result<Vec<ProposedMove>> {
        let planned = self.ask_controller(v1::PlanMovesRequest {}).await?;
        let moves = planned.moves;
        let view = self.ask_controller(v1::MetadataRequest::default()).await?;
        let topics: HashMap<_, _> = view
            .topics
            .into_iter()
            .map(|topic| (topic.topic_id.clone(), topic))
            .collect();
        let ids = |ids: Vec<u64>| ids.into_iter().map(BrokerId).collect();
        // A topic that has been deleted meanwhile needs no move.
        let proposed = moves.into_iter().filter_map(|it| {
            let topic = topics.get(&it.topic_id)?;
            let partition = topic.partitions.get(usize::try_from(it.partition).ok()?)?;
            let present = partition.replicas.iter().map(|it| it.broker_id);
            Some(ProposedMove {
                topic: topic.name.clone(),
                partition: it.partition,
                from: ids(present.collect()),
                to: ids(it.broker_ids),
            })
        });
        Ok(proposed.collect())
    }
}
