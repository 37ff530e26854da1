//! All connections of a client: one per broker address and lane, and more for many streams. Each is dialled when first
//! used (by one caller for all that wait), and anew once its socket is gone.
//!
//! Also what goes with an address: its breaker, its limits. Does not know what travels.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_env::random::random;
use qute_proto::ids::ClusterId;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;
use tonic::{Response, Status};
use tracing::{Instrument, debug, debug_span, field};

use super::breaker::{Breaker, CallFailure, CallPermission};
use super::budget::Budget;
use super::dial::{Connection, DialError, Dialer, Resolver, check_cluster};
use super::limits::{BrokerLimits, KnownLimits};
use super::usage::{LaneUsage, StreamPermit};
use super::{Address, Lane, call_error, never_sent};
use crate::config::ClientConfig;
use crate::env::{self, Runtime};
use crate::error::{Code, EndpointFailure, Error, Result};
use crate::stats::Stats;
use crate::trace;

/// The connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connections {
    /// Connections and the streams over them live there.
    pub(crate) runtime: Runtime,
    pub(crate) stats: Arc<Stats>,
    inner: Arc<Inner>,
}

struct Inner {
    stats: Arc<Stats>,
    dialer: Dialer,
    /// The lock is never held across an await.
    slots: Mutex<HashMap<SlotKey, ConnectionSlot>>,
    /// Held for a look-up.
    brokers: Mutex<HashMap<Address, KnownBroker>>,
    /// S28: the cluster of the first view; every connection is checked against it.
    cluster: OnceLock<ClusterId>,
    /// Held for a look-up.
    usage: Mutex<HashMap<(Address, Lane), LaneUsage>>,
    limits: KnownLimits,
    budget: Budget,
    is_closed: AtomicBool,
    has_lost_runtime: AtomicBool,
}

/// With the number of the connection in its lane.
type SlotKey = (Address, Lane, usize);

type Dialling = Shared<BoxFuture<'static, Result<Connection>>>;

enum ConnectionSlot {
    /// Under way, in a task of its own: who waits may be cancelled. Bounded by the connect timeout.
    Dialling(Dialling),
    Open(Connection),
}

/// What is known of an address besides its connections.
#[derive(Default)]
struct KnownBroker {
    breaker: Breaker,
    last_failure: Option<Arc<str>>,
    /// The last failure, if it was of TLS. The open breaker repeats it, because callers wait out `Unreachable`.
    tls_error: Option<Error>,
}

/// A call that failed.
#[derive(Debug, Clone)]
pub(crate) struct FailedCall {
    pub(crate) error: Error,
    /// The request can't have reached the broker.
    pub(crate) unsent: bool,
}

impl From<FailedCall> for Error {
    fn from(failed: FailedCall) -> Self {
        failed.error
    }
}

impl Connections {
    pub(crate) fn with_resolver(
        config: Arc<ClientConfig>,
        stats: Arc<Stats>,
        resolver: Arc<Resolver>,
        runtime: Runtime,
    ) -> Self {
        Self {
            runtime,
            stats: Arc::clone(&stats),
            inner: Arc::new(Inner {
                stats,
                dialer: Dialer::new(config, resolver),
                slots: Mutex::default(),
                brokers: Mutex::default(),
                cluster: OnceLock::new(),
                usage: Mutex::default(),
                limits: KnownLimits::default(),
                budget: Budget::new(env::now()),
                is_closed: AtomicBool::new(false),
                has_lost_runtime: AtomicBool::new(false),
            }),
        }
    }

    /// Drops all connections, and dials no more. A socket closes once its last stream has ended.
    pub(crate) fn close(&self) {
        self.inner.is_closed.store(true, Ordering::Release);
        self.inner.slots.lock().clear();
    }

    /// The client's runtime has ended, so no call can succeed any more.
    pub(crate) fn lose_runtime(&self) {
        self.inner.has_lost_runtime.store(true, Ordering::Release);
    }

    /// # Errors
    /// The client is closed, or its runtime has ended.
    pub(crate) fn check_open(&self) -> Result<()> {
        if self.inner.is_closed.load(Ordering::Acquire) {
            return Err(Error::closed("client"));
        }
        match self.inner.has_lost_runtime.load(Ordering::Acquire) {
            true => Err(runtime_ended()),
            false => Ok(()),
        }
    }

    /// An open connection to `address` with room for a stream, made if need be. Keep it for as long as the stream lives.
    ///
    /// # Errors
    /// No connection could be made within the connect timeout, or the breaker refuses: nothing was
    /// sent. [`ErrorKind::Invalid`] (S28).
    pub(crate) async fn ready(&self, address: &Address, lane: Lane) -> Result<Connection> {
        let permit = self.reserve(address, lane);
        let connection = self.connect(address, lane, *permit).await?;
        Ok(connection.with_permit(permit))
    }

    fn reserve(&self, address: &Address, lane: Lane) -> StreamPermit {
        let mut usage = self.inner.usage.lock();
        usage
            .entry((Arc::clone(address), lane))
            .or_default()
            .reserve()
    }

    async fn connect(&self, address: &Address, lane: Lane, number: usize) -> Result<Connection> {
        loop {
            match self.find(address, lane, number)? {
                Found::Open(connection) => return Ok(connection),
                Found::Dialling(dialling) => {
                    let connection = dialling.await?;
                    // S28: the dial can have begun before the cluster was known.
                    check_cluster(self.inner.cluster.get().copied(), connection.cluster)?;
                    return Ok(connection);
                }
                Found::Probe(probe) => probe.await?,
            };
        }
    }

    /// An address of its own for each broker that a name may stand for.
    ///
    /// # Errors
    /// The name is not resolved within the connect timeout.
    pub(crate) async fn addresses_of(&self, name: &Address) -> Result<Vec<Address>> {
        self.inner.dialer.addresses_of(name).await
    }

    /// The counter in which all consumers add up their subscriptions on `Lane::Fetch(number)`.
    pub(crate) fn subscriptions(&self, address: &Address, number: usize) -> Arc<AtomicUsize> {
        let key = (Arc::clone(address), Lane::Fetch(number));
        let mut usage = self.inner.usage.lock();
        Arc::clone(&usage.entry(key).or_default().subscriptions)
    }

    /// Makes one call and reports what became of it to the breaker of the address.
    ///
    /// An answer that does not come in time is no failure for the breaker as long as the socket lives:
    /// the broker may wait for others, and a connection that is dead is found out by its keep-alive.
    ///
    /// # Cancel safety
    /// Cancelled, the call may have been carried out.
    pub(crate) async fn call<R>(
        &self,
        address: &Address,
        lane: Lane,
        deadline: Instant,
        ask: impl AsyncFnOnce(Channel) -> Result<Response<R>, Status>,
    ) -> Result<R, FailedCall> {
        let silent = |unsent| FailedCall {
            error: Error::new(Code::Timeout, "no answer in time").with_endpoints(vec![
                EndpointFailure {
                    endpoint: address.to_string(),
                    cause: "no answer in time".to_owned(),
                },
            ]),
            unsent,
        };
        let unsent = |error| FailedCall {
            error,
            unsent: true,
        };
        let permit = (!lane.has_short_calls()).then(|| self.reserve(address, lane));
        let number = permit.as_deref().copied().unwrap_or(0);
        let connection = match timeout_at(deadline, self.connect(address, lane, number)).await {
            Ok(connection) => connection.map_err(unsent)?,
            Err(_) => return Err(silent(true)),
        };
        let asked = timeout_at(deadline, ask(connection.channel())).await;
        match asked {
            Ok(Ok(response)) => {
                self.inner.succeeded(address);
                self.inner.budget.deposit();
                Ok(response.into_inner())
            }
            Ok(Err(status)) => {
                if is_of_the_connection(&status) {
                    self.discard(&connection);
                    let cause = crate::error::cause_of(&status);
                    self.inner.failed(address, CallFailure::Told, &cause, None);
                } else {
                    if status.code() == tonic::Code::Unauthenticated {
                        // Its token has ended, and there may be a new one.
                        self.discard(&connection);
                    }
                    self.inner.succeeded(address);
                }
                Err(FailedCall {
                    unsent: never_sent(&status),
                    error: call_error(address, &status),
                })
            }
            Err(_) => {
                if connection.is_closed() {
                    self.inner
                        .failed(address, CallFailure::Told, "the connection was lost", None);
                }
                Err(silent(false))
            }
        }
    }

    /// A stream brought an answer from there: the broker lives.
    pub(crate) fn answered(&self, address: &Address) {
        self.inner.succeeded(address);
    }

    /// Forgets this very connection, which may be half dead, so that the next use dials anew.
    pub(crate) fn discard(&self, connection: &Connection) {
        let is_it = |slot: &ConnectionSlot| matches!(slot, ConnectionSlot::Open(open) if open.is(connection));
        let mut slots = self.inner.slots.lock();
        let before = slots.len();
        slots.retain(|_, slot| !is_it(slot));
        if slots.len() < before {
            self.stats.connections_discarded.increment();
        }
    }

    /// A stream over this connection ended so: a broker that ends it in its own words keeps the
    /// connection.
    pub(crate) fn broken(&self, connection: &Connection, status: &Status) {
        if is_of_the_connection(status) {
            self.discard(connection);
        }
    }

    /// S28: from now on every connection has to lead to this cluster.
    pub(crate) fn expect_cluster(&self, cluster: ClusterId) {
        // The first one stays; views of another are refused before they come here.
        let _ = self.inner.cluster.set(cluster);
    }

    /// New connections may rely on what brokers of this feature level do.
    pub(crate) fn note_feature_level(&self, level: u32) {
        let known = &self.inner.dialer.feature_level;
        known.fetch_max(level, Ordering::Relaxed);
    }

    /// What every broker accepts, as far as they have told.
    pub(crate) fn limits(&self) -> BrokerLimits {
        self.inner.limits.common()
    }

    /// The retries that this client may still make.
    pub(crate) fn budget(&self) -> &Budget {
        &self.inner.budget
    }

    /// Forgets what belongs to addresses that have no broker any more.
    pub(crate) fn retain(&self, keep: impl Fn(&Address) -> bool) {
        self.inner.limits.retain(&keep);
        self.inner.brokers.lock().retain(|address, _| keep(address));
        self.inner
            .usage
            .lock()
            .retain(|(address, _), usage| keep(address) || usage.has_streams());
        self.inner.slots.lock().retain(|(address, ..), slot| {
            keep(address) || !matches!(slot, ConnectionSlot::Open(open) if open.is_closed())
        });
    }

    /// When the breaker of the address lets the next call through; `None`: at once.
    pub(crate) fn refused_until(&self, address: &Address) -> Option<Instant> {
        let brokers = self.inner.brokers.lock();
        brokers.get(address)?.breaker.refused_until(env::now())
    }

    /// Why the last attempt to reach the address failed, if it did.
    pub(crate) fn last_failure(&self, address: &Address) -> Option<Arc<str>> {
        self.inner.brokers.lock().get(address)?.last_failure.clone()
    }

    /// Whether that attempt failed in TLS.
    pub(crate) fn has_tls_error(&self, address: &Address) -> bool {
        let brokers = self.inner.brokers.lock();
        brokers
            .get(address)
            .is_some_and(|it| it.tls_error.is_some())
    }

    /// The open connection, or a dial that is under way, begun if need be.
    fn find(&self, address: &Address, lane: Lane, number: usize) -> Result<Found> {
        self.check_open()?;
        let expected = self.inner.cluster.get().copied();
        let key = (Arc::clone(address), lane, number);
        let mut slots = self.inner.slots.lock();
        match slots.get(&key) {
            Some(ConnectionSlot::Dialling(dialling)) if dialling.peek().is_none() => {
                return Ok(Found::Dialling(dialling.clone()));
            }
            Some(ConnectionSlot::Open(open)) if !open.is_closed() => {
                // Made before the cluster was known.
                if let Err(error) = check_cluster(expected, open.cluster) {
                    slots.remove(&key);
                    return Err(error);
                }
                // Whatever dials of other lanes met with: this one is there.
                return Ok(Found::Open(open.clone()));
            }
            _ => {}
        }
        if let Err(error) = self.inner.admit(address) {
            if error.exact() != Code::Tls {
                return Err(error);
            }
            // Callers give up on a TLS error, and the probe may show that it is repaired.
            let probe = slots.iter().find_map(|((to, ..), slot)| match slot {
                ConnectionSlot::Dialling(it) if to == address && it.peek().is_none() => Some(it),
                _ => None,
            });
            return probe.cloned().map(Found::Probe).ok_or(error);
        }
        let dialling = self.inner.dial(&self.runtime, key.clone(), expected);
        slots.insert(key, ConnectionSlot::Dialling(dialling.clone()));
        Ok(Found::Dialling(dialling))
    }
}

enum Found {
    Open(Connection),
    Dialling(Dialling),
    /// The dial of another lane, whose success closes the breaker.
    Probe(Dialling),
}

impl Inner {
    /// Dials in a task, which puts the connection into its slot.
    fn dial(
        self: &Arc<Self>,
        runtime: &Runtime,
        (address, lane, number): SlotKey,
        expected: Option<ClusterId>,
    ) -> Dialling {
        let inner = Arc::clone(self);
        let task = runtime.spawn(async move {
            let span = debug_span!(
                target: trace::CONNECTION,
                "connect",
                %address,
                ?lane,
                error = field::Empty,
            );
            let dialling = inner.dialer.dial(&address, lane, expected);
            let dialled = dialling.instrument(span.clone()).await;
            if let Err(DialError { error, .. }) = &dialled {
                span.record("error", field::display(error));
            }
            inner.dialled(&address, lane, number, dialled)
        });
        task.map(|ended| match ended {
            Ok(dialled) => dialled,
            Err(error) if error.is_cancelled() => Err(runtime_ended()),
            Err(error) => Err(Error::new(Code::Unreachable, error.to_string())),
        })
        .boxed()
        .shared()
    }

    fn dialled(
        &self,
        address: &Address,
        lane: Lane,
        number: usize,
        dialled: Result<Connection, DialError>,
    ) -> Result<Connection> {
        let key = (Arc::clone(address), lane, number);
        match dialled {
            Ok(connection) => {
                self.stats.connections_opened.increment();
                self.succeeded(address);
                self.limits.learn(address, connection.limits.as_ref());
                let mut slots = self.slots.lock();
                if connection.cluster.is_some() && !self.is_closed.load(Ordering::Acquire) {
                    slots.insert(key, ConnectionSlot::Open(connection.clone()));
                } else {
                    // It may join another cluster than ours: asked again at the next use.
                    slots.remove(&key);
                }
                Ok(connection)
            }
            Err(DialError { error, failure }) => {
                self.stats.connections_failed.increment();
                debug!(target: trace::CONNECTION, %address, ?lane, %error, "no connection");
                let tls_error = (error.exact() == Code::Tls).then(|| error.clone());
                match failure {
                    Some(failure) => self.failed(address, failure, &causes(&error), tls_error),
                    None => self.succeeded(address),
                }
                self.slots.lock().remove(&key);
                Err(error)
            }
        }
    }

    /// Asks the breaker for leave to dial.
    fn admit(&self, address: &Address) -> Result<()> {
        let now = env::now();
        let mut brokers = self.brokers.lock();
        let broker = brokers.entry(Arc::clone(address)).or_default();
        let probe_limit = self.dialer.config.connect_timeout * 2;
        match (broker.breaker.admit(now, probe_limit), &broker.tls_error) {
            (CallPermission::Go | CallPermission::Probe, _) => Ok(()),
            (CallPermission::Refused(_), Some(error)) => Err(error.clone()),
            (CallPermission::Refused(until), None) => Err(Error::new(
                Code::Unreachable,
                format!(
                    "not asked: the last attempts failed ({}); next attempt in {} ms",
                    broker.last_failure.as_deref().unwrap_or("no answer"),
                    until.saturating_duration_since(now).as_millis()
                ),
            )
            .with_endpoints(vec![EndpointFailure {
                endpoint: address.to_string(),
                cause: broker
                    .last_failure
                    .as_deref()
                    .unwrap_or("no answer")
                    .to_owned(),
            }])),
        }
    }

    fn succeeded(&self, address: &Address) {
        let mut brokers = self.brokers.lock();
        let broker = brokers.entry(Arc::clone(address)).or_default();
        broker.breaker.succeeded();
        broker.last_failure = None;
        broker.tls_error = None;
    }

    fn failed(
        &self,
        address: &Address,
        failure: CallFailure,
        cause: &str,
        tls_error: Option<Error>,
    ) {
        let mut brokers = self.brokers.lock();
        let broker = brokers.entry(Arc::clone(address)).or_default();
        broker.last_failure = Some(cause.into());
        broker.tls_error = tls_error;
        let opened = broker.breaker.failed(failure, env::now(), random());
        if opened {
            self.stats.breaker_openings.increment();
            debug!(target: trace::CONNECTION, %address, cause, "circuit breaker open: calls to it fail fast");
        }
    }
}

fn runtime_ended() -> Error {
    let cause = "the client's runtime has ended: create a new client in a live runtime";
    Error::new(Code::Closed, cause)
}

/// Why each address of a name failed.
fn causes(error: &Error) -> String {
    let causes: Vec<_> = error
        .endpoints()
        .iter()
        .map(|failure| failure.cause.as_str())
        .collect();
    if causes.is_empty() {
        error.message().to_owned()
    } else {
        causes.join("; ")
    }
}

/// The connection failed rather than the broker refused. `Unknown` and `Cancelled` can mean one that
/// is half dead.
fn is_of_the_connection(status: &Status) -> bool {
    matches!(
        status.code(),
        tonic::Code::Unavailable | tonic::Code::Unknown | tonic::Code::Cancelled
    )
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;
    use crate::testing::fake::Fake;

    #[tokio::test(start_paused = true)]
    async fn lanes_that_dial_beside_a_probe_get_no_old_tls_error() {
        let fake = Fake::start(1, 1).await;
        let address = Address::from(fake.bootstrap());
        let client = Client::lazy(ClientConfig::new(&address).unwrap()).unwrap();
        let connections = &client.shared.connections;
        let expired = Some(Error::new(Code::Tls, "expired"));
        let inner = &connections.inner;
        inner.failed(&address, CallFailure::Silence, "expired", expired);
        tokio::time::sleep_until(connections.refused_until(&address).unwrap()).await;

        let (probe, other) = tokio::join!(
            connections.ready(&address, Lane::Fetch(0)),
            connections.ready(&address, Lane::Fetch(1))
        );
        assert!(!probe.unwrap().is(&other.unwrap()));
    }
}
