//! Checks stored positions against the logs, without a subscription (S38).

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::ids::ProducerId;
use qute_proto::v1::{self, offset_query::Position};

use super::Admin;
use super::offsets::{LeaderQuery, list};
use crate::client::Shared;
use crate::env;
use crate::error::Result;
use crate::routing::Topic;

/// A broker takes 10,000 in one call.
const QUERIES_AT_ONCE: usize = 5000;

type StoredPosition = (Arc<str>, u32, u64, Option<v1::Fingerprint>);

impl Admin {
    /// Takes topics, partitions, offsets and what was seen there. Each answer has the nearest offset within the bounds, the
    /// fingerprint before that, and a fork if the log has lost what was seen. Brokers of earlier releases give only the offset.
    ///
    /// The errors are those of [`Admin::list_offsets`].
    #[doc(hidden)]
    pub async fn check_positions(
        &self,
        positions: &[(&str, u32, u64, Option<v1::Fingerprint>)],
    ) -> Vec<Result<v1::OffsetAnswer>> {
        let mut owned = Vec::with_capacity(positions.len());
        for &(topic, partition, offset, seen) in positions {
            owned.push((Arc::from(topic), partition, offset, seen));
        }
        check_positions(&self.shared, owned, self.shared.config.call_timeout).await
    }

    /// The ends of partitions, each with a fork if its log has lost what was seen.
    #[cfg(feature = "raw")]
    pub(crate) async fn check_ends(
        &self,
        logs: &[(Arc<Topic>, u32, Option<v1::Fingerprint>)],
        deadline: tokio::time::Instant,
    ) -> Vec<Result<v1::OffsetAnswer>> {
        let mut calls = Vec::new();
        for some in logs.chunks(QUERIES_AT_ONCE) {
            let mut queries = Vec::with_capacity(some.len());
            for (topic, partition, seen) in some {
                let query = LeaderQuery::new(topic, *partition, Position::End(true));
                queries.push(query.map(|it| it.with_history(*seen)));
            }
            calls.push(list(&self.shared.routing, queries.into_iter(), deadline));
        }
        let answers = futures::future::join_all(calls).await;
        answers.into_iter().flatten().collect()
    }
}

/// As [`Admin::check_positions`], with a limit for each call.
pub(crate) fn check_positions(
    shared: &Arc<Shared>,
    positions: Vec<StoredPosition>,
    limit: Duration,
) -> BoxFuture<'static, Vec<Result<v1::OffsetAnswer>>> {
    let admin = Admin {
        shared: Arc::clone(shared),
    };
    Box::pin(async move {
        let mut answers = Vec::with_capacity(positions.len());
        for some in positions.chunks(QUERIES_AT_ONCE) {
            let deadline = env::deadline(limit);
            let (mut offsets, mut queries) = (Vec::new(), Vec::new());
            for (topic, partition, offset, _) in some {
                offsets.push((&**topic, *partition, Position::AgeOf(*offset)));
            }
            let located = admin.leader_queries(&offsets, deadline).await;
            for (query, (.., seen)) in located.into_iter().zip(some) {
                queries.push(query.map(|it| it.with_history(*seen)));
            }
            answers.extend(list(&admin.shared.routing, queries.into_iter(), deadline).await);
        }
        answers
    })
}

/// The highest mark of a transform's writer in any partition of a topic. Brokers of earlier releases name none.
pub(crate) fn highest_mark<'a>(
    shared: &'a Shared,
    topic: &'a Arc<Topic>,
    writer: ProducerId,
) -> BoxFuture<'a, Result<u64>> {
    Box::pin(async move {
        let mut queries = Vec::new();
        for partition in 0..topic.partitions() {
            let mut query = LeaderQuery::new(topic, partition, Position::End(true))?;
            query.mark_of = Some(writer.0);
            queries.push(Ok(query));
        }
        let deadline = env::deadline(shared.config.call_timeout);
        let mut highest = 0_u64;
        for answer in list(&shared.routing, queries.into_iter(), deadline).await {
            highest = highest.max(answer?.mark);
        }
        Ok(highest)
    })
}
