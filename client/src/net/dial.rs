//! Making one connection: the name is resolved anew, every address that it has is tried, and a
//! connection counts only once the broker has answered `Hello` over it.
//!
//! Why not tonic's own connector: it does try all addresses of a name, but takes one that merely
//! accepts TCP for a connection (HTTP/2 lets a client speak first, so its handshake never waits for
//! the peer), and reconnects by itself, unseen, to whatever listens there by then. Here
//!
//! - each address is raced through all of TCP, HTTP/2 and `Hello`, the next one as soon as one fails
//!   or is slow, all within the connect timeout: a black hole costs a bounded time;
//! - `Hello` says which cluster answers: another than the one expected is refused (S28), for every
//!   connection, since none is ever replaced unseen ([`Socket`] is handed over once);
//! - a connection knows when its socket is gone ([`Connection::is_closed`]).

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use qute_env::net::{pin, unpin};
use qute_proto::features;
use qute_proto::ids::ClusterId;
use qute_proto::v1;
use qute_proto::v1::cluster_client::ClusterClient;
use tokio::time::{Instant, timeout_at};
use tonic::transport::{Channel, Endpoint, Uri};

use super::race::{race, stagger_among};
use super::slow_links::{Link, SlowLinks};
use super::socket::{BrokerStream, Socket};
use super::usage::StreamPermit;
use super::{Address, CallFailure, Lane};
use crate::config::ClientConfig;
use crate::env;
use crate::error::{Code, EndpointFailure, Error, Result, cause_of};

const MAX_FRAME_BYTES: u32 = 256 * 1024;
/// A frame of this size holds a batch of the default size, which then needs no copy.
const LARGE_FRAME_BYTES: u32 = 1024 * 1024;
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The largest file with a token.
const TOKEN_BYTES_MAX: u64 = 4096;

/// A token that has worked is tried again for so long: its file may be about to be replaced, or a broker may not know it yet.
const TOKEN_GRACE: Duration = Duration::from_secs(5);

/// From a name and a port to addresses.
pub(crate) type Resolver =
    dyn Fn(Address) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// The system's resolver, asked anew each time.
pub(crate) fn system_resolver(address: Address) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move { qute_env::net::resolve(&address).await })
}

/// One connection over one socket; it is never replaced unseen.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Channel,
    /// Set when the socket is gone.
    closed: Arc<AtomicBool>,
    pub(crate) link: Arc<Link>,
    /// The cluster that the broker belongs to; `None`: it has not joined one yet.
    pub(super) cluster: Option<ClusterId>,
    pub(super) limits: Option<v1::Limits>,
    _permit: Option<StreamPermit>,
}

impl Connection {
    /// A handle that counts as a stream until it is dropped.
    pub(super) fn with_permit(self, permit: StreamPermit) -> Self {
        Self {
            _permit: Some(permit),
            ..self
        }
    }

    /// Over it calls are made; cheap.
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// The same connection, not only one to the same place.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.closed, &other.closed)
    }
}

/// A failed attempt.
#[derive(Debug, Clone)]
pub(super) struct DialError {
    pub(super) error: Error,
    /// What it means for the breaker; `None`: the broker is alive, but not ours, or refuses the login.
    pub(super) failure: Option<CallFailure>,
}

/// Makes connections.
pub(super) struct Dialer {
    pub(super) config: Arc<ClientConfig>,
    pub(super) resolver: Arc<Resolver>,
    #[cfg(feature = "tls")]
    tls: LastUsable<Arc<rustls::ClientConfig>>,
    token: LastUsable<String>,
    login: Mutex<Login>,
    slow_links: SlowLinks,
    /// That of the cluster; 0 until a view has shown it.
    pub(super) feature_level: AtomicU32,
}

/// What brokers have said to the client's credentials.
#[derive(Clone, Copy, Default)]
enum Login {
    #[default]
    Never,
    Accepted,
    RefusedSince(Instant),
}

impl Login {
    /// Notes a refusal, and says whether it is final.
    fn refuse(&mut self, now: Instant) -> bool {
        match *self {
            Self::Never => true,
            Self::Accepted => {
                *self = Self::RefusedSince(now);
                false
            }
            Self::RefusedSince(first) => now >= first + TOKEN_GRACE,
        }
    }
}

impl Dialer {
    pub(super) fn new(config: Arc<ClientConfig>, resolver: Arc<Resolver>) -> Self {
        Self {
            config,
            resolver,
            #[cfg(feature = "tls")]
            tls: LastUsable::default(),
            token: LastUsable::default(),
            login: Mutex::default(),
            slow_links: SlowLinks::default(),
            feature_level: AtomicU32::new(0),
        }
    }

    fn login(&self) -> MutexGuard<'_, Login> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to any of the addresses that the name has, within the connect timeout.
    pub(super) async fn dial(
        &self,
        address: &Address,
        lane: Lane,
        expected: Option<ClusterId>,
    ) -> Result<Connection, DialError> {
        let began = env::now();
        let deadline = began + self.config.connect_timeout;
        let sockets = self.resolve(address, deadline).await?;
        let stagger = stagger_among(sockets.len(), self.config.connect_timeout);
        let name = Address::from(unpin(address).0);
        let targets = sockets
            .into_iter()
            .map(|socket| Target {
                address: Arc::clone(&name),
                socket,
            })
            .collect();
        let silent = AtomicBool::new(false);
        let ask = |target: Target| {
            let silent = &silent;
            async move {
                let tried = timeout_at(deadline, self.dial_one(&target, lane, expected)).await;
                tried.unwrap_or_else(|_| {
                    silent.store(true, Ordering::Relaxed);
                    Err(Error::new(
                        Code::Timeout,
                        format!(
                            "no connection and no Hello within {:?}",
                            self.config.connect_timeout
                        ),
                    ))
                })
            }
        };
        race(targets, stagger, deadline + GRACE, ask)
            .await
            .map_err(|error| DialError {
                failure: match error.exact() {
                    Code::WrongCluster | Code::Unauthenticated => None,
                    _ if silent.load(Ordering::Relaxed) => Some(CallFailure::Silence),
                    _ => Some(CallFailure::Told),
                },
                error,
            })
    }

    /// The name pinned to each of its addresses, or the name itself if it has only one.
    pub(super) async fn addresses_of(&self, name: &Address) -> Result<Vec<Address>> {
        let deadline = env::deadline(self.config.connect_timeout);
        let sockets = self.resolve(name, deadline).await;
        Ok(match &sockets.map_err(|failed| failed.error)?[..] {
            [_] => vec![Arc::clone(name)],
            several => several.iter().map(|it| pin(name, *it).into()).collect(),
        })
    }

    async fn resolve(
        &self,
        address: &Address,
        deadline: Instant,
    ) -> Result<Vec<SocketAddr>, DialError> {
        if let Some(literal) = unpin(address).1.or_else(|| address.parse().ok()) {
            return Ok(vec![literal]);
        }
        let failed = |cause: String, failure: CallFailure| DialError {
            error: Error::new(Code::Unreachable, cause.clone()).with_endpoints(vec![
                EndpointFailure {
                    endpoint: address.to_string(),
                    cause,
                },
            ]),
            failure: Some(failure),
        };
        match timeout_at(deadline, (self.resolver)(Arc::clone(address))).await {
            Ok(Ok(sockets)) if sockets.is_empty() => Err(failed(
                "the name has no address".to_owned(),
                CallFailure::Told,
            )),
            Ok(Ok(mut sockets)) => {
                let mut seen = qute_env::collections::HashSet::default();
                sockets.retain(|socket| seen.insert(*socket));
                Ok(sockets)
            }
            Ok(Err(error)) => Err(failed(
                format!("the name can't be resolved: {error}"),
                CallFailure::Told,
            )),
            Err(_) => Err(failed(
                "the name was not resolved in time".to_owned(),
                CallFailure::Silence,
            )),
        }
    }

    async fn dial_one(
        &self,
        target: &Target,
        lane: Lane,
        expected: Option<ClusterId>,
    ) -> Result<Connection> {
        let gone = |error: &dyn std::error::Error| {
            Error::new(Code::Unreachable, innermost(error)).with_cause(error)
        };
        let stream = env::connect(target.socket)
            .await
            .map_err(|error| gone(&error))?;
        let stream = self.encrypt(stream, &target.address).await?;
        let timeout = self.config.keep_alive_timeout;
        let link = Arc::new(self.slow_links.open(&target.address, lane, timeout));
        let socket = Socket::new(stream, Arc::clone(&link));
        let (closed, refusal) = (Arc::clone(&socket.closed), Arc::clone(&socket.refusal));
        let has_answered = Arc::clone(&socket.has_answered);
        let mut socket = Some(TokioIo::new(socket));
        let hand_over = tower::service_fn(move |_: Uri| {
            let socket = socket.take();
            async move {
                socket.ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, "connection lost"))
            }
        });
        let channel = self
            .endpoint(&target.address, &link)?
            .connect_with_connector(hand_over)
            .await
            .map_err(|error| gone(&error))?;
        let hello = v1::HelloRequest {
            client: format!(
                "{} (qute-client {})",
                self.config.client_name,
                env!("CARGO_PKG_VERSION")
            ),
            cluster_id: expected.map(ClusterId::to_wire).unwrap_or_default(),
            token: self.token()?,
            service: None,
        };
        let answer = ClusterClient::new(channel.clone())
            .hello(hello)
            .await
            .map_err(|status| {
                let mut cause = cause_of(&status);
                if !has_answered.load(Ordering::Relaxed) {
                    cause +=
                        " (it has said nothing: is that the `listen` port of a broker that runs?)";
                }
                if let Some(refusal) = refusal.get() {
                    return Error::new(Code::Tls, refusal.clone()).with_cause(&status);
                }
                let code = match Error::status(&status).exact() {
                    code if self.config.tls.fixed_token.is_some() => code,
                    Code::Unauthenticated if !self.login().refuse(env::now()) => Code::NotReady,
                    code => code,
                };
                Error::new(code, cause).with_cause(&status)
            })?
            .into_inner();
        *self.login() = Login::Accepted;
        let cluster = ClusterId::from_wire(&answer.cluster_id);
        check_cluster(expected, cluster)?;
        if link.is_slow() {
            let (address, timeout) = (&target.address, link.keep_alive_timeout());
            tracing::warn!(%address, ?timeout, "the link to a broker is slow: this connection has a longer keep-alive timeout");
        }
        Ok(Connection {
            channel,
            closed,
            link,
            cluster,
            limits: answer.limits,
            _permit: None,
        })
    }

    #[cfg(feature = "tls")]
    async fn encrypt(&self, stream: env::Stream, address: &Address) -> Result<BrokerStream> {
        if !self.config.bootstrap.is_encrypted() {
            return Ok(BrokerStream::Left(stream));
        }
        // The files are small, and connections are rare.
        let config = self.tls.or_last(super::tls::config(&self.config.tls))?;
        let encrypted = super::tls::encrypt(stream, address, config).await?;
        Ok(BrokerStream::Right(encrypted))
    }

    #[cfg(not(feature = "tls"))]
    async fn encrypt(&self, stream: env::Stream, _: &Address) -> Result<BrokerStream> {
        Ok(stream)
    }

    /// Read anew for each connection, so that a renewed token is used.
    fn token(&self) -> Result<String> {
        let (path, fixed) = (&self.config.tls.token, &self.config.tls.fixed_token);
        if (path.is_some() || fixed.is_some()) && !self.config.bootstrap.is_encrypted() {
            return Err(Error::new(
                Code::Tls,
                "a token is sent over encrypted connections only: use qutes://",
            ));
        }
        let Some(path) = path else {
            return Ok(fixed.clone().map(|it| it.0).unwrap_or_default());
        };
        let unusable = |reason: &dyn fmt::Display| {
            Error::new(Code::Tls, format!("{}: {reason}", path.display()))
        };
        let token = match qute_input::file::read_text(path, TOKEN_BYTES_MAX) {
            Ok(text) if text.trim().is_empty() => Err(unusable(&"holds no token")),
            Ok(text) => Ok(text.trim().to_owned()),
            Err(error) => Err(unusable(&error)),
        };
        self.token.or_last(token)
    }

    fn endpoint(&self, address: &Address, link: &Link) -> Result<Endpoint> {
        let bad = |error: tonic::transport::Error| {
            Error::config(format!("{address} is not an address")).with_cause(&error)
        };
        let frame_bytes = match self.feature_level.load(Ordering::Relaxed) {
            features::LARGE_FRAMES.. => LARGE_FRAME_BYTES,
            _ => MAX_FRAME_BYTES,
        };
        Ok(Endpoint::from_shared(format!("http://{address}"))
            .map_err(bad)?
            .executor(qute_env::task::Executor)
            .user_agent(self.config.client_name.clone())
            .map_err(bad)?
            .http2_keep_alive_interval(self.config.keep_alive_interval)
            .keep_alive_timeout(link.keep_alive_timeout())
            .keep_alive_while_idle(true)
            .http2_adaptive_window(false)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(frame_bytes))
    }
}

/// What the files of certificates and tokens held when they could last be used. Whoever replaces them writes one after the other, and a
/// connection that is made meanwhile must not fail.
struct LastUsable<T>(Mutex<Option<T>>);

impl<T> Default for LastUsable<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> LastUsable<T> {
    /// # Errors
    /// Why the files cannot be used now, if they never could.
    fn or_last(&self, read: Result<T>) -> Result<T> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (read, &*last) {
            (Ok(read), _) => Ok(last.insert(read).clone()),
            (Err(error), Some(last)) => {
                tracing::warn!(%error, "cannot reload the client's credential files: it keeps using the previous credentials");
                Ok(last.clone())
            }
            (Err(error), None) => Err(error),
        }
    }
}

/// Each attempt ends by the deadline itself; the race only must not end before.
const GRACE: Duration = Duration::from_millis(100);

/// S28: a broker of another cluster is not spoken to.
pub(super) fn check_cluster(expected: Option<ClusterId>, told: Option<ClusterId>) -> Result<()> {
    match (expected, told) {
        (Some(expected), Some(told)) if expected != told => Err(Error::new(
            Code::WrongCluster,
            format!("the broker belongs to cluster {told}, not {expected}"),
        )),
        _ => Ok(()),
    }
}

fn innermost(error: &dyn std::error::Error) -> String {
    let mut innermost = error.to_string();
    let mut next = error.source();
    while let Some(error) = next {
        innermost = error.to_string();
        next = error.source();
    }
    innermost
}

/// One address of a name.
#[derive(Debug, Clone)]
struct Target {
    address: Address,
    socket: SocketAddr,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address.parse() == Ok(self.socket) {
            true => f.write_str(&self.address),
            false => f.write_str(&pin(&self.address, self.socket)),
        }
    }
}
