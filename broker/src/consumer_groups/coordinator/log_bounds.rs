//! Asks the leaders of partitions which records exist. They answer after a ReadIndex round (S18).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures::future::{join, join_all};
use qute_proto::ids::PartitionId;
use qute_proto::v1::{self, offset_query::Position};

use super::context::CoordinatorContext;
use crate::records::replica::{ListPosition, Replica};

const DEADLINE: Duration = Duration::from_secs(3);
/// Partitions that one broker is asked about at once.
const QUERIES_MAX: usize = 256;

type Answers = Vec<(PartitionId, Range<u64>)>;

/// The log start and the high watermark of each partition whose leader answers.
pub(super) async fn ask(
    context: &CoordinatorContext,
    partitions: BTreeSet<PartitionId>,
) -> BTreeMap<PartitionId, Range<u64>> {
    let directory = &context.directory;
    let mut local = Vec::new();
    let mut remote = BTreeMap::<_, Vec<PartitionId>>::new();
    for id in partitions {
        let replica = context.replicas.get::<Replica>(id);
        let leader = directory.leaders.get(id).and_then(|it| it.broker);
        if replica.is_ok_and(|it| it.serving().is_some()) {
            local.push(id);
        } else if let Some(leader) = leader.and_then(|it| directory.addresses.get(it)) {
            remote.entry(leader.peer_address).or_default().push(id);
        }
    }
    let mut calls = Vec::new();
    for (address, led) in &remote {
        calls.push(ask_broker(context, address, led));
    }
    let (here, elsewhere) = join(ask_here(context, &local), join_all(calls)).await;
    elsewhere.into_iter().flatten().chain(here).collect()
}

async fn ask_here(context: &CoordinatorContext, led: &[PartitionId]) -> Answers {
    let mut answers = Answers::new();
    for chunk in led.chunks(QUERIES_MAX) {
        let mut calls = Vec::new();
        for &id in chunk {
            calls.push(async move {
                let replica = context.replicas.get::<Replica>(id).ok()?;
                let found = replica.list_offset(ListPosition::End, DEADLINE).await;
                let bounds = found.ok()?.bounds;
                Some((id, bounds.log_start.0..bounds.high_watermark.0))
            });
        }
        let found = join_all(calls).await;
        answers.extend(found.into_iter().flatten());
    }
    answers
}

async fn ask_broker(context: &CoordinatorContext, address: &str, led: &[PartitionId]) -> Answers {
    let mut answers = Answers::new();
    for chunk in led.chunks(QUERIES_MAX) {
        let request = v1::ListOffsetsRequest {
            queries: chunk.iter().map(query).collect(),
        };
        let Ok(response) = context.calls.list_offsets(address, request, DEADLINE).await else {
            break;
        };
        for (id, answer) in chunk.iter().zip(response.answers) {
            if let (Some(bounds), None) = (answer.bounds, answer.error) {
                answers.push((*id, bounds.log_start_offset..bounds.high_watermark));
            }
        }
    }
    answers
}

fn query(id: &PartitionId) -> v1::OffsetQuery {
    v1::OffsetQuery {
        topic_id: id.topic.to_wire(),
        partition: id.partition,
        position: Some(Position::End(true)),
        ..Default::default()
    }
}
