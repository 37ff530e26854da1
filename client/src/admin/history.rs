//! Checks stored positions against the logs, without a subscription (S38).

use qute_proto::v1::{self, offset_query::Position};

use super::offsets::list;
use crate::client::Client;
use crate::env;
use crate::error::Result;

impl Client {
    /// Takes topics, partitions, offsets and what was seen there. Each answer has the nearest offset within the bounds, the
    /// fingerprint before that, and a fork if the log has lost what was seen. Brokers of earlier releases give only the offset.
    ///
    /// The errors are those of [`Client::list_offsets`].
    #[doc(hidden)]
    pub async fn check_positions(
        &self,
        positions: &[(&str, u32, u64, Option<v1::Fingerprint>)],
    ) -> Vec<Result<v1::OffsetAnswer>> {
        let deadline = env::deadline(self.shared.config.call_timeout);
        let offsets = Vec::from_iter(
            positions
                .iter()
                .map(|&(topic, partition, offset, _)| (topic, partition, Position::AgeOf(offset))),
        );
        let queries = self.leader_queries(&offsets, deadline).await;
        let queries = Vec::from_iter(
            queries
                .into_iter()
                .zip(positions)
                .map(|(query, &(.., seen))| Ok(query?.with_history(seen))),
        );
        list(&self.shared.routing, queries.into_iter(), deadline).await
    }
}
