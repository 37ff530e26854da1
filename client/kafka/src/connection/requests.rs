//! Reads the requests of one connection, reserves their memory, and starts them in order.
//!
//! Kafka's clients rely on a request seeing the effects of all earlier ones on its connection: they send two commits and a LeaveGroup
//! without waiting. So Produce requests, which are submitted in order, overlap each other, and every other request runs alone.
//!
//! A small request that runs alone needs no budget. Heartbeats and commits therefore go on while producers wait for memory.

use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, ProduceResponse};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::answers::{Answer, Held, Pending};
use super::socket::{Reader, SMALL_BYTES};
use crate::budget::{Budget, Reservation};
use crate::context::{Context, Shared};
use crate::dispatch::{Dispatch, Outcome};
use crate::error::{Close, Reason, ResponseError};
use crate::wire::{Checked, Header, Request, Response};

/// Unanswered Produce requests of a connection. librdkafka sends one for each partition.
pub(super) const IN_FLIGHT_MAX: usize = 1024;
/// Large ones count several times, so that a connection has about one of so many shares of the budget.
const SHARES: usize = 6;
/// The same once half of the memory is used. The backlog of stalled producers then stays in their sockets.
const CROWDED_SHARES: usize = 96;
/// The memory of one element of a request, decoded and with its part of the answer.
const ELEMENT_BYTES: usize = 512;
/// So many elements are reserved together with the bytes of a Produce request.
const PRODUCE_ELEMENTS: usize = 8;
/// So many elements of a request that runs alone need no budget.
const SMALL_ELEMENTS: usize = 64;
/// Reserved in advance for an answer whose size the request does not show.
const LISTING_BYTES: usize = 64 << 10;
/// How long a large request may wait for records or members while its memory is needed.
const HOLD_TIME: Duration = Duration::from_secs(30);

pub(super) struct Requests<'a> {
    pub(super) reader: &'a mut Reader,
    pub(super) context: Context,
    pub(super) dispatch: Dispatch,
    pub(super) closing: &'a CancellationToken,
}

impl Requests<'_> {
    /// Returns why no further request is read.
    pub(super) async fn run(mut self, answers: Sender<Pending>) -> Close {
        let turns = Budget::new(IN_FLIGHT_MAX);
        let origin = Arc::clone(&self.context.origin);
        let mut ended = pin!(origin.ended());
        loop {
            let read = tokio::select! {
                biased;
                () = &mut ended => return Reason::Slow.because(
                    "its batches wait for a leader or a quota, and their memory is needed",
                ),
                read = self.closing.run_until_cancelled(self.read(&turns)) => read,
            };
            let started = match read {
                Some(Ok((request, held))) => self.start(request, held).await,
                Some(Err(close)) => Err(close),
                None => Err(Reason::Ended.because("the gateway stops")),
            };
            match started {
                Ok(answer) => drop(answers.send(answer).await),
                Err(close) => return close,
            }
        }
    }

    async fn read(&mut self, turns: &Budget) -> Result<(Checked, Held), Close> {
        let shared = &self.context.shared;
        let (limits, memory) = (&shared.config.limits, &shared.memory);
        let next = timeout(
            limits.idle_timeout,
            self.reader.peek(limits.request_bytes_max),
        )
        .await;
        let (size, start) = next.map_err(|_| Reason::Idle.because("it is idle"))??;
        let (turn, bytes, free_elements) =
            if start.starts_with(&(ApiKey::Produce as i16).to_be_bytes()) {
                let shares = match memory.writes_exceed(2) {
                    true => CROWDED_SHARES,
                    false => SHARES,
                };
                let turn_bytes = memory.requests.capacity().div_ceil(shares * IN_FLIGHT_MAX);
                (
                    size.div_ceil(turn_bytes),
                    size + PRODUCE_ELEMENTS * ELEMENT_BYTES,
                    PRODUCE_ELEMENTS,
                )
            } else {
                (
                    IN_FLIGHT_MAX,
                    size.saturating_sub(SMALL_BYTES),
                    SMALL_ELEMENTS,
                )
            };
        let mut held = Held {
            _turn: turns.reserve(turn).await,
            request: memory.requests.reserve(bytes).await,
            ..Held::default()
        };
        let request = Checked::new(self.reader.frame(size).await?, limits.request_elements_max)?;
        let decoded = request.elements.saturating_sub(free_elements) * ELEMENT_BYTES
            + listing_bytes(request.header.key);
        held.decoded = memory.decoded.reserve(decoded).await;
        Ok((request, held))
    }

    /// Returns once the next request may start.
    async fn start(&mut self, request: Checked, mut held: Held) -> Result<Pending, Close> {
        let (header, began) = (request.header, Instant::now());
        let shared = Arc::clone(&self.context.shared);
        self.context.version = header.version;
        if *self.context.client_id != *request.client_id {
            self.context.client_id = request.client_id.as_str().into();
        }
        let mut answer_bytes = request.elements.min(PRODUCE_ELEMENTS) * ELEMENT_BYTES;
        let request = request.decode()?;
        if let Request::Produce(it) = &request {
            answer_bytes += it.topic_data.iter().map(|it| it.name.len()).sum::<usize>();
        }
        if let Request::ApiVersions(it) = &request {
            self.context.names_software |= !it.client_software_name.is_empty();
        }
        let is_long_poll = matches!(
            header.key,
            ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup
        );
        let outcome = tokio::select! {
            biased;
            outcome = self.dispatch.call(&self.context, request) => outcome?,
            close = abandoned(self.reader, self.closing, &shared, &held), if is_long_poll => {
                return Ok(Box::pin(ready(Err(close))));
            }
        };
        if matches!(outcome, Outcome::Submitted { .. }) {
            // The frame is gone, and the converted batches have memory of their own.
            held.request.shrink_to(answer_bytes);
        }
        match outcome {
            Outcome::Submitted {
                response,
                is_answered,
            } => Ok(Box::pin(async move {
                let response = response.await;
                shared.metrics.completed(header.key, began.elapsed());
                let frame = if is_answered {
                    header.answer(&response, answer_bytes_max(&shared))?
                } else {
                    unanswered(&response)?
                };
                Ok(Answer {
                    frame: vec![frame],
                    held,
                })
            })),
            // A fetch has limited and reserved its answer itself.
            Outcome::Fetched(response, fetched) => {
                shared.metrics.completed(header.key, began.elapsed());
                let frame = header.answer_fetch(response)?;
                let bytes = frame.iter().map(Bytes::len).sum::<usize>();
                held.fetched = fetched;
                held.fetched.shrink_to(bytes);
                held.request.shrink_to(0);
                held.decoded
                    .shrink_to(bytes.saturating_sub(SMALL_BYTES + held.fetched.bytes()));
                Ok(Box::pin(ready(Ok(Answer { frame, held }))))
            }
            Outcome::Done(response) => {
                shared.metrics.completed(header.key, began.elapsed());
                let answer = encode(&shared, header, response, held).await?;
                Ok(Box::pin(ready(Ok(answer))))
            }
        }
    }
}

/// Such requests wait while unread answers fill the budget, instead of adding to them.
fn listing_bytes(key: ApiKey) -> usize {
    match key {
        ApiKey::Metadata
        | ApiKey::OffsetFetch
        | ApiKey::ListGroups
        | ApiKey::DescribeGroups
        | ApiKey::DescribeConfigs => LISTING_BYTES,
        _ => 0,
    }
}

fn answer_bytes_max(shared: &Shared) -> usize {
    shared
        .memory
        .decoded
        .capacity()
        .max(shared.config.limits.request_bytes_max)
}

/// Returns when a request that waits for records or for other members should wait no longer.
async fn abandoned(
    reader: &mut Reader,
    closing: &CancellationToken,
    shared: &Shared,
    held: &Held,
) -> Close {
    tokio::select! {
        biased;
        () = reader.closed() => Reason::Ended.because("the client has closed it"),
        () = closing.cancelled() => Reason::Ended.because("the gateway stops"),
        close = reclaimed(&held.request, &shared.memory.requests) => close,
        close = reclaimed(&held.decoded, &shared.memory.decoded) => close,
    }
}

async fn reclaimed(reservation: &Reservation, budget: &Budget) -> Close {
    if reservation.bytes() == 0 {
        pending::<()>().await;
    }
    sleep(HOLD_TIME).await;
    budget.contended().await;
    Reason::Slow.because("a large request has waited for long, and its memory is needed")
}

/// Exchanges the memory of a request for that of its answer.
async fn encode(
    shared: &Shared,
    header: Header,
    response: Box<dyn Response>,
    mut held: Held,
) -> Result<Answer, Close> {
    let frame = header.answer(&*response, answer_bytes_max(shared))?;
    drop(response);
    held.request.shrink_to(0);
    let needed = frame.len().saturating_sub(SMALL_BYTES);
    held.decoded.shrink_to(needed);
    if held.decoded.bytes() < needed {
        held.decoded.shrink_to(0);
        held.decoded = shared.memory.decoded.reserve(needed).await;
    }
    Ok(Answer {
        frame: vec![frame],
        held,
    })
}

/// With `acks=0`, a closed connection is the only way to tell the producer of a failure.
fn unanswered(response: &ProduceResponse) -> Result<Bytes, Close> {
    for topic in &response.responses {
        let mut partitions = topic.partition_responses.iter();
        if let Some(error) = partitions.find_map(|it| ResponseError::try_from_code(it.error_code)) {
            let name = topic.name.as_str();
            return Err(Reason::Failed.because(format!(
                "a write with acks=0 to topic `{name:.249}` has failed: {error}"
            )));
        }
    }
    Ok(Bytes::new())
}
