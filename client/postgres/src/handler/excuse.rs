//! Keeps failures that are the database's from using up a record's attempts.
//!
//! The program's layers are outside the transaction, so a timeout can cancel a call that was only waiting for the database.
//! [`Excuses`] is the outermost layer, and sees from the call's [`Phase`] whose failure it was.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use qute_client::{ConsumedRecord, Failure, Handled, HandlerError, Message, Next, TopicPartition};
use qute_env::random::random;
use tokio::time::{Instant, sleep, timeout};
use tower::{Layer, Service};

/// So many setbacks in a row count as a failed attempt, since the record itself can be their cause.
const SETBACKS_MAX: u32 = 20;
const PAUSE_FIRST: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Records that go to other workers leave their counts behind.
const COUNTED_MAX: usize = 10_000;

tokio::task_local! {
    static PHASE: Arc<Mutex<Phase>>;
}

/// How far a call has come.
#[derive(Debug, Clone)]
pub(super) enum Phase {
    /// The database has no part in its result.
    Outside,
    /// It waits for the database, or has given its record back because of it.
    Waiting,
    /// The handler runs, after so long a wait, at this server.
    Handling(Duration, String),
    /// The effect may be stored. The next attempt finds that out.
    Committing,
}

impl Phase {
    pub(super) fn enter(self) {
        // It is absent only under a layer that spawns its calls.
        _ = PHASE.try_with(|phase| *phase.lock() = self);
    }
}

pub(super) type Place = (TopicPartition, u64);

pub(super) fn place_of(record: &ConsumedRecord) -> Place {
    (record.topic_partition(), record.offset)
}

/// Counts the setbacks of records: conflicts with other transactions, and connections that were lost after the handler had begun.
#[derive(Default)]
pub(super) struct Setbacks(Mutex<BTreeMap<Place, u32>>);

impl Setbacks {
    /// Returns the pause before the next try, or `None` if this one has to count as an attempt.
    fn count(&self, place: &Place) -> Option<Duration> {
        let mut counts = self.0.lock();
        let count = counts.remove(place).unwrap_or(0) + 1;
        if counts.len() >= COUNTED_MAX {
            counts.pop_first();
        }
        (count < SETBACKS_MAX).then(|| {
            counts.insert(place.clone(), count);
            (PAUSE_FIRST * (1 << count))
                .min(PAUSE_MAX)
                .mul_f64(random())
        })
    }

    pub(super) fn forget(&self, place: &Place) {
        self.0.lock().remove(place);
    }

    /// Gives the record back after a pause, unless it has had too many setbacks.
    pub(super) async fn excuse(&self, place: &Place, cause: HandlerError) -> HandlerError {
        let Some(pause) = self.count(place) else {
            Phase::Outside.enter();
            return cause;
        };
        Phase::Waiting.enter();
        sleep(pause).await;
        Failure::release(cause).into()
    }
}

/// Gives a record back whose handler has not begun, after a pause.
pub(super) async fn postpone(cause: HandlerError) -> HandlerError {
    sleep(PAUSE_MAX.mul_f64(0.1 + random::<f64>() / 2.0)).await;
    Failure::release(cause).into()
}

/// Asks the database on a new connection.
pub(super) trait Probe: Send + Sync {
    /// Which server answers, if one does.
    fn server(&self) -> BoxFuture<'_, Option<String>>;
}

/// As a layer, `S` is `()`.
#[derive(Clone)]
pub(super) struct Excuses<S> {
    pub(super) setbacks: Arc<Setbacks>,
    pub(super) probe: Arc<dyn Probe>,
    /// The program's own. The run has a longer one, whose end always counts.
    pub(super) attempt_timeout: Duration,
    pub(super) inner: S,
}

impl<S> Layer<S> for Excuses<()> {
    type Service = Excuses<S>;

    fn layer(&self, inner: S) -> Excuses<S> {
        Excuses {
            setbacks: Arc::clone(&self.setbacks),
            probe: Arc::clone(&self.probe),
            attempt_timeout: self.attempt_timeout,
            inner,
        }
    }
}

impl<T: Send + 'static> Service<Message<T>> for Excuses<Next<Message<T>>> {
    type Response = Handled;
    type Error = HandlerError;
    type Future = BoxFuture<'static, Result<Handled, HandlerError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), HandlerError>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, message: Message<T>) -> Self::Future {
        let (setbacks, limit) = (Arc::clone(&self.setbacks), self.attempt_timeout);
        let (place, probe) = (place_of(message.record()), Arc::clone(&self.probe));
        let began = Instant::now();
        let phase = Arc::new(Mutex::new(Phase::Outside));
        let called = PHASE.scope(Arc::clone(&phase), self.inner.call(message));
        Box::pin(async move {
            let result = timeout(limit, called).await;
            let result = result
                .unwrap_or_else(|_| Err(format!("the handler took longer than {limit:?}").into()));
            let phase = phase.lock().clone();
            let is_setback = match phase {
                Phase::Outside => return result,
                Phase::Waiting => false,
                Phase::Handling(waited, server) => {
                    // After a failover, the old server can be silent while the new one answers.
                    if waited <= began.elapsed() / 10 && probe.server().await == Some(server) {
                        return result;
                    }
                    true
                }
                Phase::Committing => true,
            };
            // Not even a layer that ignores errors may acknowledge the record now.
            let cause = result
                .err()
                .unwrap_or_else(|| "the database was not available".into());
            match is_setback && setbacks.count(&place).is_none() {
                true => Err(cause),
                false => Err(Failure::release(cause).into()),
            }
        })
    }
}
