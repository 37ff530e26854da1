//! Produce and InitProducerId. A batch has succeeded only if a leader has given its offset.
//!
//! ```text
//! request -> convert -> lane (a task for each partition and producer) -> raw::Pipeline -> the caller's stream to the leader
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `convert.rs` | the memory and the thread for the conversion of a batch |
//! | `job.rs` | a converted batch that waits for its offset, and its errors |
//! | `lanes.rs`, `writer.rs` | the lanes of one caller, and their loop |
//! | `anonymous.rs` | the lane for all batches without a producer id |
//! | `idempotent.rs` | the lane of an idempotent producer |
//! | `sequences.rs` | what that lane sends, and what each refusal means (pure) |
//! | `stamps.rs` | Kafka's epochs and sequences as Qute's, and the search for them (pure) |

mod anonymous;
mod convert;
mod idempotent;
mod job;
mod lanes;
#[cfg(test)]
mod model;
mod sequences;
mod stamps;
mod writer;

use std::ops::RangeInclusive;
use std::time::Duration;

use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use qute_client::raw::Topic;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use crate::context::Context;
use crate::error::ResponseError;
use crate::records::Incoming;
use job::{Job, NO_TRANSACTIONS, Refusal, Terms, Ticket, new_producer_id};
use lanes::{LANE_BYTES, Lanes};
use stamps::Numbers;
use writer::Message;

/// A request's timeout is brought within these bounds. Its batches hold memory until then.
const TIMEOUT_MS: RangeInclusive<i32> = 1_000..=120_000;

/// Gives a new random id, also to a producer that asks for its next epoch. So gateways need no common counter.
pub(crate) async fn init_producer_id(
    cx: &Context,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    if is_transactional(request.transactional_id.as_ref()) {
        warn!(peer = %cx.peer, client = &*cx.client_id, "{NO_TRANSACTIONS}");
        return response
            .with_error_code(Refusal::of_transaction().code.code())
            .with_producer_epoch(-1);
    }
    if cx.version == 1 && !cx.names_software {
        warn!(peer = %cx.peer, client = &*cx.client_id, "an idempotent producer looks like kafkajs, which reuses sequences after an error and can then lose records: turn its `idempotent` off");
    }
    response.with_producer_id(new_producer_id().0.cast_signed().into())
}

fn is_transactional(id: Option<&TransactionalId>) -> bool {
    id.is_some_and(|id| !id.is_empty())
}

/// Queues the batches behind those of earlier calls, and returns the wait for the answer. They go on if that is dropped.
pub(crate) async fn submit(
    cx: &Context,
    request: ProduceRequest,
) -> impl Future<Output = ProduceResponse> + Send + use<> {
    let timeout_ms = request
        .timeout_ms
        .clamp(*TIMEOUT_MS.start(), *TIMEOUT_MS.end());
    // Most clients wait no longer than the timeout that they send, and would miss the cause.
    let deadline =
        Instant::now() + Duration::from_millis(timeout_ms.unsigned_abs().into()) * 9 / 10;
    let terms = Terms {
        origin: &cx.origin,
        deadline,
        is_retried: request.acks != 0,
    };
    let refusal = match request.acks {
        _ if is_transactional(request.transactional_id.as_ref()) => Some(Refusal::of_transaction()),
        -1..=1 => None,
        _ => Some(Refusal::new(
            ResponseError::InvalidRequiredAcks,
            "acks must be 0, 1 or all",
        )),
    };
    let mut topics = Vec::with_capacity(request.topic_data.len());
    for data in request.topic_data {
        let topic = match &refusal {
            Some(refusal) => Err(refusal.clone()),
            None => find_topic(cx, &data.name, &data.partition_data, deadline).await,
        };
        let mut tickets = Vec::with_capacity(data.partition_data.len());
        for partition in data.partition_data {
            let index = partition.index;
            let ticket = match &topic {
                Ok(topic) => submit_batch(cx, topic, partition, terms).await,
                Err(refusal) => Err(refusal.clone()),
            };
            tickets.push((index, ticket));
        }
        // The copy lets go of the frame.
        let name = StrBytes::from_string(data.name.as_str().to_owned());
        topics.push((
            TopicProduceResponse::default().with_name(name.into()),
            tickets,
        ));
    }
    let cx = cx.clone();
    async move {
        let mut responses = Vec::with_capacity(topics.len());
        for (mut topic, tickets) in topics {
            for (index, ticket) in tickets {
                let response = match async { ticket?.offset(&cx.shared.metrics).await }.await {
                    Ok(offset) => {
                        PartitionProduceResponse::default().with_base_offset(offset.cast_signed())
                    }
                    Err(refusal) => refused(&cx, &topic.name, index, refusal),
                };
                topic.partition_responses.push(response.with_index(index));
            }
            responses.push(topic);
        }
        ProduceResponse::default().with_responses(responses)
    }
}

async fn find_topic(
    cx: &Context,
    name: &str,
    partitions: &[PartitionProduceData],
    deadline: Instant,
) -> Result<Topic, Refusal> {
    let has_all = |topic: &Topic| {
        partitions
            .iter()
            .all(|it| it.index.cast_unsigned() < topic.partitions())
    };
    if let Some(topic) = Topic::try_cached(cx.client(), name).filter(has_all) {
        return Ok(topic);
    }
    match timeout_at(deadline, Box::pin(Topic::current(cx.client(), name))).await {
        Ok(found) => found.map_err(|error| Refusal::from(&error)),
        Err(_) => Err(Refusal::retry("no broker has described the topic in time")),
    }
}

async fn submit_batch(
    cx: &Context,
    topic: &Topic,
    data: PartitionProduceData,
    terms: Terms<'_>,
) -> Result<Ticket, Refusal> {
    let partition = data.index.cast_unsigned();
    if partition >= topic.partitions() {
        return Err(Refusal::new(
            ResponseError::UnknownTopicOrPartition,
            "the topic has no such partition",
        ));
    }
    let incoming = Incoming::parse(&data.records.unwrap_or_default())?;
    let (producer, epoch) = incoming.producer.unzip();
    let numbers = Numbers {
        epoch: epoch.unwrap_or_default(),
        sequence: incoming.sequence,
        records: incoming.records,
    };
    let (converted, mut memory) = convert::convert(cx, topic, &incoming).await;
    let spare = memory.split(LANE_BYTES);
    let (message, ticket) = match converted {
        Ok(batch) => {
            let (job, ticket) = Job::new(batch, memory, !incoming.is_compressed(), terms);
            (
                Message {
                    numbers,
                    job: Some(Box::new(job)),
                },
                Ok(ticket),
            )
        }
        Err(refusal) => (Message { numbers, job: None }, Err(refusal)),
    };
    Lanes::of(cx).send(topic, partition, producer, message, spare);
    ticket
}

fn refused(
    cx: &Context,
    topic: &str,
    partition: i32,
    refusal: Refusal,
) -> PartitionProduceResponse {
    let Refusal {
        code,
        text,
        records,
    } = refusal;
    cx.shared.metrics.produce_errors.add(1);
    let (client, cause) = (&*cx.client_id, text.as_str());
    match !code.is_retriable() && cx.caller.state(Warnings::default).is_due(code) {
        true => warn!(peer = %cx.peer, client, topic, partition, ?code, cause, "refused a batch"),
        false => debug!(peer = %cx.peer, client, topic, partition, ?code, cause, "refused a batch"),
    }
    let blame = |index| {
        BatchIndexAndErrorMessage::default()
            .with_batch_index(index)
            .with_batch_index_error_message(Some(text.clone()))
    };
    PartitionProduceResponse::default()
        .with_error_code(code.code())
        .with_base_offset(-1)
        // Without a log start, Java repeats the batch of an unknown producer instead of raising its epoch.
        .with_log_start_offset(if code == ResponseError::UnknownProducerId {
            0
        } else {
            -1
        })
        .with_record_errors(records.into_iter().map(blame).collect())
        .with_error_message(Some(text))
}

/// When each code was last logged for a caller. Older clients get no text, so the log has to tell the cause.
#[derive(Default)]
struct Warnings(parking_lot::Mutex<Vec<(ResponseError, Instant)>>);

impl Warnings {
    const INTERVAL: Duration = Duration::from_secs(10);

    fn is_due(&self, code: ResponseError) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|(_, at)| at.elapsed() < Self::INTERVAL);
        let is_due = logged.iter().all(|(it, _)| *it != code);
        logged.extend(is_due.then(|| (code, Instant::now())));
        is_due
    }
}
