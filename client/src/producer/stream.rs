//! One produce stream to one broker. Requests go in through a bounded channel, in order; a task passes each response to
//! the partition that asked, and says "broken" to all that still wait when the stream ends.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_env::{Threshold, seldom};
use qute_proto::v1::{self, produce_response::Result as ProduceResult};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::queue::PartitionQueue;
use super::turns::{Turns, Waiter};
use super::window::Key;
use crate::env;
use crate::error::Result;
use crate::net::{Address, Connections, Lane, never_sent, open_produce};
use crate::trace;

/// Requests between the partitions and the connection.
const QUEUED_REQUESTS: Threshold<usize> = Threshold::new("client.queued_requests", 32, &[1, 4]);
/// How long a broker may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The first offset of a batch is no higher: its records are counted in 32 bits.
const BASE_OFFSET_MAX: u64 = u64::MAX - u32::MAX as u64;

/// What a partition's writer hears.
#[derive(Debug)]
pub(crate) enum ProduceEvent {
    Acknowledged {
        key: Key,
        base_offset: u64,
        /// It was written before, by another attempt.
        duplicate: bool,
        /// Partitions were added since it was routed.
        is_stale: bool,
    },
    Refused {
        key: Key,
        error: v1::Error,
    },
    /// The stream ended without an answer. With `unsent`, the request never left.
    Broken {
        key: Key,
        unsent: bool,
        cause: Arc<str>,
    },
    /// Whether the topic still exists, as the leader of `__cluster` says, or its denial.
    TopicConfirmed(Result<bool>),
}

/// Who waits for a response.
#[derive(Debug)]
struct WaitingBatch {
    key: Key,
    events: mpsc::UnboundedSender<ProduceEvent>,
    sent_at: Instant,
}

impl Waiter for Arc<PartitionQueue> {
    fn begin_turn(&self) -> bool {
        self.give_turn()
    }
}

#[derive(Debug, Default)]
struct Pending {
    next_id: u64,
    waiting: HashMap<u64, WaitingBatch>,
    /// Calls the queues, which never call a stream.
    turns: Turns<Arc<PartitionQueue>>,
    /// Notified when the first partition waits for its turn, and when batches are withdrawn.
    changed: Arc<Notify>,
    /// Requests may have left.
    begun: bool,
    /// The broker has accepted the stream.
    accepted: bool,
    broken: bool,
    /// The broker has refused the caller, and has read no request.
    denied: bool,
}

/// Tells everybody who waits that the stream has ended, however that happens.
struct Ending {
    pending: Arc<Mutex<Pending>>,
    cause: String,
}

impl Drop for Ending {
    fn drop(&mut self) {
        let (waiting, unsent, denied) = {
            let mut pending = self.pending.lock();
            pending.broken = true;
            pending.turns.close();
            (
                std::mem::take(&mut pending.waiting),
                !pending.begun,
                pending.denied,
            )
        };
        let cause: Arc<str> = self.cause.as_str().into();
        for WaitingBatch { key, events, .. } in waiting.into_values() {
            let event = match denied {
                true => ProduceEvent::Refused {
                    key,
                    error: v1::Error::new(v1::ErrorCode::Denied, &*cause),
                },
                false => ProduceEvent::Broken {
                    key,
                    unsent,
                    cause: Arc::clone(&cause),
                },
            };
            // The writer may be gone: then so are its tickets.
            let _ = events.send(event);
        }
    }
}

/// A produce stream.
#[derive(Debug)]
pub(crate) struct ProduceStream {
    address: Address,
    /// Several producers use it, each with too few batches to take turns.
    is_shared: bool,
    requests: mpsc::Sender<v1::ProduceRequest>,
    pending: Arc<Mutex<Pending>>,
    /// The stream ends once no batch waits for its answer.
    retired: CancellationToken,
}

/// Space for one request in the stream.
pub(crate) type Permit = mpsc::OwnedPermit<v1::ProduceRequest>;

impl ProduceStream {
    pub(super) fn open(
        connections: Arc<Connections>,
        address: Address,
        is_shared: bool,
        stop: CancellationToken,
    ) -> Self {
        let (requests, outbound) = mpsc::channel(QUEUED_REQUESTS.get());
        let pending = Arc::new(Mutex::new(Pending::default()));
        let retired = CancellationToken::new();
        let stream = Self {
            address: Arc::clone(&address),
            is_shared,
            requests,
            pending: Arc::clone(&pending),
            retired: retired.clone(),
        };
        let runtime = connections.runtime.clone();
        runtime.spawn(async move {
            let mut ending = Ending {
                pending,
                cause: "the task of the stream has ended".to_owned(),
            };
            let running = run(&connections, &address, outbound, &ending.pending, &retired);
            let ended = stop.run_until_cancelled(running).await;
            ending.cause = ended.unwrap_or_else(|| "the producer was closed".to_owned());
            debug!(target: trace::PRODUCE, %address, cause = ending.cause, "produce stream ended");
        });
        stream
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.pending.lock().broken || self.requests.is_closed()
    }

    /// The broker has accepted the stream, and it has not ended.
    pub(super) fn is_alive(&self) -> bool {
        self.pending.lock().accepted && !self.is_broken()
    }

    /// Whether the broker is busy. If so, the queue is told when its turn has come.
    pub(super) fn wait_for_turn(&self, queue: &Arc<PartitionQueue>) -> bool {
        let mut pending = self.pending.lock();
        let is_busy = !self.is_shared && pending.turns.is_busy();
        if is_busy && queue.begin_turn_wait() && pending.turns.wait(Arc::clone(queue)) {
            pending.changed.notify_one();
        }
        is_busy
    }

    /// Waits for space; `None` once the stream has ended.
    ///
    /// # Cancel safety
    /// Nothing is sent by this alone.
    pub(crate) async fn reserve(&self) -> Option<Permit> {
        self.requests.clone().reserve_owned().await.ok()
    }

    /// Sends a batch, without waiting. The answer, or the end of the stream, comes as an event.
    /// False (and no event) if the stream had ended.
    pub(crate) fn send(
        &self,
        permit: Permit,
        key: Key,
        events: &mpsc::UnboundedSender<ProduceEvent>,
        mut request: v1::ProduceRequest,
    ) -> bool {
        let mut pending = self.pending.lock();
        if pending.broken {
            return false;
        }
        pending.next_id += 1;
        request.correlation_id = pending.next_id;
        let sent_at = env::now();
        let waiting = WaitingBatch {
            key,
            events: events.clone(),
            sent_at,
        };
        pending.turns.sent(request.correlation_id, sent_at);
        pending.waiting.insert(request.correlation_id, waiting);
        permit.send(request);
        true
    }

    /// Takes back the batches of one writer, which get no event, and says whether they may have left. Those that are still queued
    /// never do. The others would take the broker's room for this stream, so it retires.
    pub(crate) fn withdraw(
        &self,
        events: &mpsc::UnboundedSender<ProduceEvent>,
    ) -> (Vec<Key>, bool) {
        let mut pending = self.pending.lock();
        let withdrawn = pending
            .waiting
            .extract_if(|_, it| it.events.same_channel(events));
        let keys = Vec::from_iter(withdrawn.map(|(_, it)| it.key));
        if !keys.is_empty() {
            self.retired.cancel();
            pending.changed.notify_one();
        }
        (keys, pending.begun)
    }

    pub(super) fn is_retired(&self) -> bool {
        self.retired.is_cancelled()
    }
}

impl Drop for ProduceStream {
    fn drop(&mut self) {
        self.retired.cancel();
    }
}

/// Runs the stream until it ends, and returns why it did.
async fn run(
    connections: &Connections,
    address: &Address,
    outbound: mpsc::Receiver<v1::ProduceRequest>,
    pending: &Arc<Mutex<Pending>>,
    retired: &CancellationToken,
) -> String {
    let connection = match connections.ready(address, Lane::Produce).await {
        Ok(connection) => connection,
        Err(error) => {
            pending.lock().denied = error.is_denial();
            return error.to_string();
        }
    };
    pending.lock().begun = true;
    let awaited = Arc::clone(pending);
    let is_awaited =
        move |it: &v1::ProduceRequest| awaited.lock().waiting.contains_key(&it.correlation_id);
    let requests = ReceiverStream::new(outbound).filter(is_awaited);
    let opening = open_produce(connection.channel(), requests);
    let mut responses = match timeout(OPEN_TIMEOUT, opening).await {
        Ok(Ok(responses)) => responses,
        Ok(Err(status)) => {
            connections.broken(&connection, &status);
            pending.lock().begun = !never_sent(&status);
            pending.lock().denied = crate::Error::status(&status).is_denial();
            return crate::error::cause_of(&status);
        }
        Err(_) => {
            connections.discard(&connection);
            return "the broker did not accept the stream in time".to_owned();
        }
    };
    pending.lock().accepted = true;
    connections.answered(address);
    let changed = Arc::clone(&pending.lock().changed);
    let mut stall = pin!(sleep_until(env::now()));
    let mut retirement = pin!(seldom(retired.cancelled()));
    loop {
        let stalls_at = pending.lock().turns.stalls_at();
        if let Some(at) = stalls_at {
            stall.as_mut().reset(at);
        }
        let idle = async {
            retirement.as_mut().await;
            if !pending.lock().waiting.is_empty() {
                std::future::pending().await
            }
        };
        let response = tokio::select! {
            biased;
            response = responses.message() => response,
            () = &mut stall, if stalls_at.is_some() => {
                pending.lock().turns.on_time(env::now());
                continue;
            }
            () = changed.notified() => continue,
            () = idle => return "the stream is idle".to_owned(),
        };
        let response = match response {
            Ok(Some(response)) => response,
            Ok(None) => return "the broker ended the stream".to_owned(),
            Err(status) => {
                connections.broken(&connection, &status);
                return crate::error::cause_of(&status);
            }
        };
        connections.answered(address);
        let waiting = pending.lock().waiting.remove(&response.correlation_id);
        let Some(WaitingBatch {
            key,
            events,
            sent_at,
        }) = waiting
        else {
            debug!(target: trace::PRODUCE, %address, id = response.correlation_id, "unexpected response");
            continue;
        };
        let event = event_of(key, response.result);
        let is_stored = matches!(
            event,
            ProduceEvent::Acknowledged {
                duplicate: false,
                ..
            }
        );
        // The writer may be gone: then so are its tickets.
        let _ = events.send(event);
        let (id, now) = (response.correlation_id, env::now());
        pending
            .lock()
            .turns
            .answered(id, is_stored.then(|| now - sent_at), now);
    }
}

fn event_of(key: Key, result: Option<ProduceResult>) -> ProduceEvent {
    match result {
        // No offset of the batch may be beyond what there is.
        Some(ProduceResult::Ack(ack)) if ack.base_offset <= BASE_OFFSET_MAX => {
            ProduceEvent::Acknowledged {
                key,
                base_offset: ack.base_offset,
                duplicate: ack.duplicate,
                is_stale: ack.stale_ranges,
            }
        }
        Some(ProduceResult::Ack(ack)) => ProduceEvent::Refused {
            key,
            error: v1::Error {
                code: v1::ErrorCode::Internal.into(),
                message: format!("acknowledged at the invalid offset {}", ack.base_offset),
                ..Default::default()
            },
        },
        Some(ProduceResult::Error(error)) => ProduceEvent::Refused { key, error },
        None => ProduceEvent::Refused {
            key,
            error: v1::Error::default(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_beyond_all_offsets_is_a_refusal() {
        let key = Key {
            round: 1,
            epoch: 0,
            sequence: 7,
        };
        let event = |base_offset| {
            let ack = v1::ProduceAck {
                base_offset,
                ..Default::default()
            };
            event_of(key, Some(ProduceResult::Ack(ack)))
        };
        assert!(matches!(
            event(BASE_OFFSET_MAX),
            ProduceEvent::Acknowledged { .. }
        ));
        for broken in [BASE_OFFSET_MAX + 1, u64::MAX] {
            assert!(matches!(event(broken), ProduceEvent::Refused { .. }));
        }
    }
}
