//! Which stream a producer uses for a broker.
//!
//! Small batches on one stream share system calls and wake-ups on both sides, and reach their partitions together. So the many
//! producers of one client share streams while each has only a few small batches. One that gets more uses its own for a while: its
//! backlog would hold up the others. So does one that gets no answer, because behind a quota a broker serves its streams in turn.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_proto::ids::BrokerId;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::stream::ProduceStream;
use crate::client::Shared;
use crate::env;
use crate::net::{Address, Connections};

/// The first producers of a pool have streams of their own.
const UNSHARED_PRODUCERS: Threshold<usize> = Threshold::new("client.unshared_producers", 2, &[0]);
/// A broker stops reading a stream with 4,096 unanswered batches. Those for a stuck partition must stay below that.
const POOL_PRODUCERS_MAX: usize = 256;
/// A producer leaves the shared streams with more batches in flight, or with a larger one.
const SHARED_BATCHES_MAX: Threshold<usize> =
    Threshold::new("client.shared_batches_max", 4, &[1, 12]);
const SHARED_BATCH_BYTES_MAX: usize = 16 << 10;
/// It returns so long after the last cause.
const ABSENCE: Threshold<Duration> = Threshold::new(
    "client.shared_streams_absence",
    Duration::from_secs(60),
    &[Duration::from_millis(200)],
);

/// One produce stream for each broker.
#[derive(Debug)]
pub(crate) struct ProduceStreams {
    connections: Arc<Connections>,
    open: Mutex<HashMap<BrokerId, Arc<ProduceStream>>>,
    is_shared: bool,
    stop: CancellationToken,
}

impl ProduceStreams {
    pub(crate) fn new(shared: &Shared, stop: CancellationToken) -> Self {
        Self {
            connections: Arc::clone(&shared.connections),
            open: Mutex::default(),
            is_shared: false,
            stop,
        }
    }

    /// A stream to there is alive.
    pub(crate) fn is_alive(&self, address: &Address) -> bool {
        let open = self.open.lock();
        let mut streams = open.values();
        streams.any(|stream| stream.address() == address && stream.is_alive())
    }

    /// The stream to a broker, opened anew if it has ended or retired, or the broker has moved.
    pub(crate) fn get(&self, broker: BrokerId, address: &Address) -> Arc<ProduceStream> {
        let mut open = self.open.lock();
        if let Some(stream) = open.get(&broker)
            && stream.address() == address
            && !stream.is_broken()
            && !stream.is_retired()
        {
            return Arc::clone(stream);
        }
        let stream = Arc::new(ProduceStream::open(
            Arc::clone(&self.connections),
            Arc::clone(address),
            self.is_shared,
            self.stop.clone(),
        ));
        open.insert(broker, Arc::clone(&stream));
        stream
    }
}

/// Streams that end with the last of their producers, or with the client.
#[derive(Debug)]
struct Pool {
    streams: ProduceStreams,
    _stop: DropGuard,
}

impl Pool {
    fn join(shared: &Shared) -> Arc<Self> {
        let mut newest = shared.produce_pool.lock();
        if let Some(Ok(pool)) = newest
            .as_ref()
            .and_then(Weak::upgrade)
            .map(Arc::downcast::<Self>)
            && Arc::strong_count(&pool) <= POOL_PRODUCERS_MAX
        {
            return pool;
        }
        let stop = shared.stop.child_token();
        let pool = Arc::new(Self {
            streams: ProduceStreams {
                is_shared: true,
                ..ProduceStreams::new(shared, stop.clone())
            },
            _stop: stop.drop_guard(),
        });
        *newest = Some(Arc::<Self>::downgrade(&pool));
        pool
    }
}

/// The shared streams and the own ones of a producer.
#[derive(Debug)]
pub(super) struct StreamChoice {
    own: ProduceStreams,
    pool: Arc<Pool>,
    shares: AtomicBool,
    returns_at: Mutex<Option<Instant>>,
    /// Each batch in a window has a clone. `None`: the producer never shares.
    batches: Option<Arc<()>>,
}

impl StreamChoice {
    pub(super) fn new(shared: &Shared, stop: CancellationToken) -> Self {
        let pool = Pool::join(shared);
        let shares = Arc::strong_count(&pool) > UNSHARED_PRODUCERS.get();
        Self {
            own: ProduceStreams::new(shared, stop),
            shares: AtomicBool::new(shares),
            returns_at: Mutex::default(),
            pool,
            batches: shares.then(Arc::default),
        }
    }

    fn shares(&self) -> bool {
        self.shares.load(Ordering::Relaxed)
    }

    pub(super) fn current(&self) -> &ProduceStreams {
        match self.shares() {
            true => &self.pool.streams,
            false => &self.own,
        }
    }

    /// Counts a batch as in flight until the result is dropped.
    pub(super) fn count(&self, bytes: usize) -> Option<Arc<()>> {
        let batches = self.batches.as_ref()?;
        if bytes > SHARED_BATCH_BYTES_MAX || Arc::strong_count(batches) > SHARED_BATCHES_MAX.get() {
            self.leave_shared();
        } else if let Some(_at) = self.returns_at.lock().take_if(|at| *at <= env::now()) {
            qute_env::reached("client.shared_streams_rejoined");
            self.shares.store(true, Ordering::Relaxed);
        }
        Some(Arc::clone(batches))
    }

    pub(super) fn leave_shared(&self) {
        let mut returns_at = self.returns_at.lock();
        *returns_at = Some(env::deadline(ABSENCE.get()));
        self.shares.store(false, Ordering::Relaxed);
    }

    /// Whether the next batches belong on another stream to that broker.
    pub(super) fn is_outdated(&self, stream: &ProduceStream) -> bool {
        stream.is_shared() != self.shares() || stream.is_shared() && stream.is_retired()
    }
}
