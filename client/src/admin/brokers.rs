//! Draining and removing brokers, and moves that spread replicas evenly.

use qute_env::collections::HashMap;
use qute_proto::ids::BrokerId;
use qute_proto::v1;

use super::{Drained, ProposedMove};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Says what a broker shall not have any more. Returns when the cluster has decided so; it then moves leaders or replicas to
    /// other brokers, one after the other, while records are written and read.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if there is no such broker; [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have had its effect; calling it again is safe.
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

    /// Removes a broker that has no replicas from the cluster, for good.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if it has replicas, or if there is no such broker; [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have had its effect; calling it again is safe.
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

    /// Moves that would spread the replicas evenly over the brokers. [`Client::move_replicas`] carries them out.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// Nothing is lost: it only reads.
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
