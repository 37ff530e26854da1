//! Fetch streams that many readers share: one to each broker, and another for each 10,000 readers.
//!
//! A message's credit returns when its reader receives it. So a subscriber has to receive without delay, or unsubscribe.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_proto::v1::{self, fetch_request::Request, fetch_response::Response};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

use crate::client::Shared;
use crate::error::{Code, Error, Result};
use crate::net::{Address, Connections, Lane, open_fetch};

const CREDIT_BYTES: u64 = 4 << 20;
/// A broker accepts about 16,000 subscriptions on a connection.
const READERS_MAX: usize = 10_000;
const READS_MAX: usize = 8;
/// The streams that readers keep at one broker between their reads. They are among the 256 that it takes on a connection.
const KEPT_STREAMS_MAX: usize = 64;

/// The shared streams of one client. They end when this and their readers are dropped.
#[derive(Default)]
pub struct Feeds(Mutex<HashMap<(Address, usize), Arc<Feed>>>);

impl Feeds {
    pub(super) fn to(&self, shared: &Shared, address: &Address) -> Arc<Feed> {
        let mut feeds = self.0.lock();
        feeds.retain(|_, feed| feed.stream.subscribers.lock().is_ok());
        // Reads of ranges take the first connection.
        let mut number = 1;
        loop {
            let open = || Arc::new(Feed::open(shared, address, Lane::Fetch(number)));
            let feed = feeds
                .entry((Arc::clone(address), number))
                .or_insert_with(open);
            if Arc::strong_count(feed) <= READERS_MAX {
                return Arc::clone(feed);
            }
            number += 1;
        }
    }
}

pub(super) struct Feed {
    pub(super) address: Address,
    /// Limits the reads of ranges, each of which is a call.
    pub(super) reads: Arc<Semaphore>,
    /// Limits the streams that are kept between reads. Only the first feed to a broker has places.
    pub(super) kept: Arc<Semaphore>,
    stream: Arc<Stream>,
    _task: AbortOnDropHandle<()>,
}

impl Feed {
    fn open(shared: &Shared, address: &Address, lane: Lane) -> Self {
        let (requests, outbound) = mpsc::unbounded_channel();
        let stream = Arc::new(Stream {
            requests,
            subscribers: Mutex::new(Ok(HashMap::default())),
            last_id: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
        });
        stream.give_back(CREDIT_BYTES);
        let (own, to, connections) = (
            Arc::clone(&stream),
            Arc::clone(address),
            Arc::clone(&shared.connections),
        );
        let task = shared.runtime.spawn(async move {
            let ran = own.run(&connections, &to, lane, outbound).await;
            *own.subscribers.lock() = Err(ran.err().unwrap_or_else(ended));
        });
        Self {
            address: Arc::clone(address),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            kept: Arc::new(Semaphore::new(
                usize::from(lane == Lane::Fetch(1)) * KEPT_STREAMS_MAX,
            )),
            stream,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub(super) fn subscribe(&self, mut subscribe: v1::Subscribe) -> Subscriber {
        let stream = Arc::clone(&self.stream);
        let id = stream.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, messages) = mpsc::unbounded_channel();
        if let Ok(subscribers) = &mut *stream.subscribers.lock() {
            subscribers.insert(id, sender);
        }
        subscribe.subscription_id = id;
        stream.request(Request::Subscribe(subscribe));
        Subscriber {
            id,
            stream,
            messages,
        }
    }
}

/// The credit bounds the channels. Each allocates space for 32 messages, which is why these are boxed.
type Subscribers = HashMap<u64, mpsc::UnboundedSender<Box<Response>>>;

struct Stream {
    requests: mpsc::UnboundedSender<v1::FetchRequest>,
    /// Once the stream has ended, the cause.
    subscribers: Mutex<Result<Subscribers>>,
    last_id: AtomicU64,
    /// Credit that the broker has yet to get back.
    received_bytes: AtomicU64,
}

impl Stream {
    async fn run(
        &self,
        connections: &Connections,
        address: &Address,
        lane: Lane,
        outbound: mpsc::UnboundedReceiver<v1::FetchRequest>,
    ) -> Result<()> {
        let connection = connections.ready(address, lane).await?;
        let broken = |status: tonic::Status| {
            connections.broken(&connection, &status);
            Error::status(&status)
        };
        let opened = open_fetch(connection.channel(), outbound).await;
        let mut responses = opened.map_err(broken)?;
        connections.answered(address);
        while let Some(message) = responses.message().await.map_err(broken)? {
            if let Some(response) = message.response {
                self.deliver(message.subscription_id, response);
            }
        }
        Ok(())
    }

    fn deliver(&self, id: u64, response: Response) {
        let subscribers = self.subscribers.lock();
        match subscribers.as_ref().ok().and_then(|it| it.get(&id)) {
            // A subscriber leaves the map before it closes its channel.
            Some(subscriber) => _ = subscriber.send(Box::new(response)),
            None => self.give_back(batch_bytes(&response)),
        }
    }

    fn give_back(&self, bytes: u64) {
        if self.received_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= CREDIT_BYTES / 4 {
            let bytes = self.received_bytes.swap(0, Ordering::Relaxed);
            self.request(Request::Credit(v1::Credit { bytes }));
        }
    }

    fn request(&self, request: Request) {
        // If the stream is broken, its subscribers hear of it.
        let _ = self.requests.send(v1::FetchRequest {
            request: Some(request),
        });
    }
}

/// One subscription, until it is dropped.
pub(super) struct Subscriber {
    id: u64,
    stream: Arc<Stream>,
    messages: mpsc::UnboundedReceiver<Box<Response>>,
}

impl Subscriber {
    /// Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<Response> {
        let Some(response) = self.messages.recv().await else {
            let subscribers = self.stream.subscribers.lock();
            return Err(subscribers.as_ref().err().cloned().unwrap_or_else(ended));
        };
        self.stream.give_back(batch_bytes(&response));
        Ok(*response)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if let Ok(subscribers) = &mut *self.stream.subscribers.lock() {
            subscribers.remove(&self.id);
        }
        self.stream.request(Request::Unsubscribe(v1::Unsubscribe {
            subscription_id: self.id,
        }));
        while let Ok(response) = self.messages.try_recv() {
            self.stream.give_back(batch_bytes(&response));
        }
    }
}

/// The credit that a message takes.
pub(super) fn batch_bytes(response: &Response) -> u64 {
    match response {
        Response::Batches(message) => message.batches.iter().map(|it| it.batch.len() as u64).sum(),
        Response::Subscribed(_) | Response::Error(_) | Response::Fork(_) => 0,
    }
}

fn ended() -> Error {
    Error::new(Code::Unreachable, "the broker ended the stream")
}
