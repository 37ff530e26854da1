//! Accepts connections within the limits.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use qute_env::net::{TcpListener, TcpStream};
use qute_proto::NEEDS_TLS;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::admission::{
    ConnectionAdmission, ConnectionCount, ConnectionLimits, LimitReached, Slot, origin,
};
use super::connection::{Caller, Connection, PREFACE_BYTES, Socket};
use super::tls::{CertificateNames, Tls};

/// How long a connection may take to send the first bytes of a request, the TLS handshake included.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// Connections that have not sent them. They are few, because clients send them at once.
const SILENT_MAX: usize = 128;
/// A TLS handshake takes less. After this time, one gives way to a new connection; a connection that has sent nothing does so at
/// once.
const HANDSHAKE_KEPT: Duration = Duration::from_secs(1);
/// The pause after a failed accept. Usually there is no file handle, and others have to close first.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What is spoken on the connections of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
}

/// How a listener encrypts, and by which names it knows brokers.
struct Encryption {
    tls: Tls,
    protocol: Protocol,
    broker_names: Vec<String>,
    /// Others may come without encryption, until all of them have it.
    is_optional: bool,
}

impl Encryption {
    fn accept(&self, socket: TcpStream) -> Handshake {
        let credentials = self.tls.credentials();
        let config = match self.protocol {
            Protocol::Grpc => &credentials.server,
            Protocol::Http => &credentials.http,
        };
        let accept = TlsAcceptor::from(Arc::clone(config)).accept(socket);
        Box::new(accept.into_fallible())
    }

    fn caller(&self, socket: &TlsStream<TcpStream>) -> Caller {
        let (_, session) = socket.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let Some(names) = certificate.and_then(CertificateNames::read) else {
            return Caller::Anonymous;
        };
        match names.principal() {
            Some(_) if names.match_any(&self.broker_names) => Caller::Broker {
                names: names.all().into(),
                until_ms: names.until_ms,
            },
            Some(name) => Caller::Client {
                name: name.into(),
                until_ms: names.until_ms,
            },
            None => Caller::Anonymous,
        }
    }
}

/// The connections that have begun to send a request, as a stream that never ends.
pub(crate) struct Listener {
    listener: TcpListener,
    encryption: Option<Encryption>,
    admission: ConnectionAdmission,
    closed: CancellationToken,
    /// The oldest first.
    silent: VecDeque<Silent>,
    pause: Option<Pin<Box<Sleep>>>,
}

type Handshake = Box<tokio_rustls::server::FallibleAccept<TcpStream>>;

/// How far a connection has come.
enum ConnectionPhase {
    /// Nothing has arrived.
    Accepted(TcpStream),
    Handshake(Handshake),
    /// The request can come.
    Open(Socket, Caller),
    /// It was told why no request is answered. Closed at once, it might not read that.
    Refused(TcpStream),
    Failed,
}

/// A connection that has not sent the first bytes of a request.
struct Silent {
    progress: ConnectionPhase,
    slot: Slot,
    received: Vec<u8>,
    deadline: Pin<Box<Sleep>>,
}

impl Silent {
    /// Ready with `false` if the connection has ended, or took too long.
    fn poll_begin(&mut self, encryption: Option<&Encryption>, cx: &mut Context<'_>) -> Poll<bool> {
        match self.poll_request(encryption, cx) {
            Poll::Pending => self.deadline.as_mut().poll(cx).map(|()| false),
            ready => ready,
        }
    }

    fn poll_request(
        &mut self,
        encryption: Option<&Encryption>,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        loop {
            self.progress = match std::mem::replace(&mut self.progress, ConnectionPhase::Failed) {
                ConnectionPhase::Failed => return Poll::Ready(false),
                ConnectionPhase::Accepted(socket) => {
                    let mut first = [0];
                    match socket.poll_peek(cx, &mut ReadBuf::new(&mut first)) {
                        Poll::Pending => {
                            self.progress = ConnectionPhase::Accepted(socket);
                            return Poll::Pending;
                        }
                        Poll::Ready(Ok(1)) => match (encryption, first == [TLS_HANDSHAKE]) {
                            (Some(encryption), true) => {
                                ConnectionPhase::Handshake(encryption.accept(socket))
                            }
                            (
                                Some(Encryption {
                                    is_optional: true, ..
                                })
                                | None,
                                false,
                            ) => ConnectionPhase::Open(Either::Left(socket), Caller::Unknown),
                            (encryption, _) => {
                                refuse(&socket, encryption.map(|it| it.protocol));
                                ConnectionPhase::Refused(socket)
                            }
                        },
                        Poll::Ready(_) => ConnectionPhase::Failed,
                    }
                }
                ConnectionPhase::Handshake(mut handshake) => match Pin::new(&mut *handshake)
                    .poll(cx)
                {
                    Poll::Pending => {
                        self.progress = ConnectionPhase::Handshake(handshake);
                        return Poll::Pending;
                    }
                    Poll::Ready(Ok(socket)) => {
                        let caller = encryption.map(|it| it.caller(&socket)).unwrap_or_default();
                        ConnectionPhase::Open(Either::Right(Box::new(socket)), caller)
                    }
                    Poll::Ready(Err((error, socket))) => {
                        qute_metrics::broker::TLS_HANDSHAKES_FAILED.increment(1);
                        log_failed_handshake(self.slot.origin, &error);
                        ConnectionPhase::Refused(socket)
                    }
                },
                ConnectionPhase::Refused(mut socket) => {
                    let mut ignored = [0; 1024];
                    let mut buffer = ReadBuf::new(&mut ignored);
                    let read = Pin::new(&mut socket).poll_read(cx, &mut buffer);
                    let is_open = !matches!(read, Poll::Ready(Err(_)))
                        && (read.is_pending() || !buffer.filled().is_empty());
                    if is_open {
                        self.progress = ConnectionPhase::Refused(socket);
                    }
                    match read {
                        Poll::Pending => return Poll::Pending,
                        Poll::Ready(_) => continue,
                    }
                }
                ConnectionPhase::Open(mut socket, caller) => {
                    let read = poll_preface(&mut socket, &mut self.received, cx);
                    self.progress = ConnectionPhase::Open(socket, caller);
                    return read;
                }
            }
        }
    }
}

/// Reads the first bytes of a request. Ready with `false` if the connection has ended.
fn poll_preface(socket: &mut Socket, received: &mut Vec<u8>, cx: &mut Context<'_>) -> Poll<bool> {
    while received.len() < PREFACE_BYTES {
        let mut bytes = [0; PREFACE_BYTES];
        let missing = PREFACE_BYTES - received.len();
        let mut buffer = ReadBuf::new(bytes.split_at_mut(missing).0);
        match ready!(Pin::new(&mut *socket).poll_read(cx, &mut buffer)) {
            Ok(()) if !buffer.filled().is_empty() => received.extend_from_slice(buffer.filled()),
            _ => return Poll::Ready(false),
        }
    }
    Poll::Ready(true)
}

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// A fatal alert: the protocol version is not supported. Clients of Qute take it for a port without TLS.
const NO_TLS: &[u8] = &[0x15, 3, 1, 0, 2, 2, 70];
const ONLY_TLS_HTTP: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 30\r\n\r\nthis port needs TLS: https://\n";

/// HTTP/2: empty settings, then the end of the connection with the reason `INADEQUATE_SECURITY` (12).
fn go_away() -> Vec<u8> {
    let length = u8::try_from(8 + NEEDS_TLS.len()).unwrap_or(u8::MAX);
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let end = [0, 0, length, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12];
    [&settings[..], &end[..], NEEDS_TLS.as_bytes()].concat()
}

/// Tells somebody who speaks TLS to a port without it, or the reverse, what to change.
fn refuse(socket: &TcpStream, encrypted: Option<Protocol>) {
    let answer = match encrypted {
        None => NO_TLS,
        Some(Protocol::Grpc) => &go_away(),
        Some(Protocol::Http) => ONLY_TLS_HTTP,
    };
    // Whoever does not get it sees the connection end.
    let _ = socket.try_write(answer);
}

/// A refused certificate is a warning, because its owner only gets the number of an alert.
fn log_failed_handshake(address: IpAddr, error: &std::io::Error) {
    match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(cause @ rustls::Error::InvalidCertificate(_)) => {
            let reason = qute_input::tls::explain(cause);
            tracing::warn!(%address, "a connection is refused: its certificate {reason}");
        }
        _ => tracing::debug!(%address, %error, "a TLS handshake failed"),
    }
}

impl Listener {
    /// All connections fail once `closed` is cancelled.
    pub(crate) fn new(
        listener: TcpListener,
        limits: ConnectionLimits,
        closed: CancellationToken,
    ) -> Self {
        Self {
            listener,
            encryption: None,
            admission: ConnectionAdmission::new(limits),
            closed,
            silent: VecDeque::new(),
            pause: None,
        }
    }

    pub(crate) fn connection_count(&self) -> ConnectionCount {
        self.admission.count()
    }

    /// Accepts only encrypted connections, if there are certificates and encryption is not optional. Brokers are those whose
    /// certificate has one of the names.
    pub(crate) fn encrypted(
        mut self,
        tls: Option<Tls>,
        protocol: Protocol,
        broker_names: &[String],
        is_optional: bool,
    ) -> Self {
        self.encryption = tls.map(|tls| Encryption {
            tls,
            protocol,
            broker_names: broker_names.to_vec(),
            is_optional,
        });
        self
    }

    /// Keeps a part of the connections for these addresses.
    pub(crate) fn reserving(
        mut self,
        is_reserved_for: impl Fn(IpAddr) -> bool + Send + 'static,
    ) -> Self {
        self.admission.is_reserved_for = Box::new(is_reserved_for);
        self
    }

    /// A connection that was silent so far and has begun a request.
    fn poll_silent(&mut self, cx: &mut Context<'_>) -> Poll<Connection> {
        let mut place = 0;
        while let Some(silent) = self.silent.get_mut(place) {
            match silent.poll_begin(self.encryption.as_ref(), cx) {
                Poll::Pending => place += 1,
                Poll::Ready(has_begun) => {
                    let ended = self.silent.remove(place).filter(|_| has_begun);
                    if let Some(connection) = ended.and_then(|begun| self.connection(begun)) {
                        return Poll::Ready(connection);
                    }
                }
            }
        }
        Poll::Pending
    }

    fn connection(&self, begun: Silent) -> Option<Connection> {
        let ConnectionPhase::Open(socket, caller) = begun.progress else {
            return None;
        };
        let closed = self.closed.clone();
        Some(Connection::new(
            socket,
            caller,
            begun.received,
            begun.slot,
            closed,
        ))
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<(TcpStream, SocketAddr)> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            if let Some(oldest) = self.silent.front()
                && self.silent.len() >= SILENT_MAX
            {
                let is_handshake =
                    |it: &Silent| matches!(it.progress, ConnectionPhase::Handshake(_));
                let idle = self.silent.iter().position(|it| !is_handshake(it));
                // Many clients can come back at once, so the handshakes that have just begun go on.
                let kept_until = oldest.deadline.deadline() + HANDSHAKE_KEPT - SILENT_FOR;
                if idle.is_none() && kept_until > Instant::now() {
                    self.pause = Some(Box::pin(tokio::time::sleep_until(kept_until)));
                    continue;
                }
                self.silent.remove(idle.unwrap_or(0));
            }
            match ready!(self.listener.poll_accept(cx)) {
                Ok(accepted) => return Poll::Ready(accepted),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections");
                    self.pause = Some(Box::pin(tokio::time::sleep(ACCEPT_PAUSE)));
                }
            }
        }
    }

    /// Makes room by closing the oldest silent connection where that helps.
    fn admit(&mut self, address: SocketAddr) -> Option<Slot> {
        let origin = origin(address.ip());
        let is_reserved = (self.admission.is_reserved_for)(address.ip().to_canonical());
        let full = match self.admission.admit(origin, is_reserved) {
            Ok(slot) => return Some(slot),
            Err(full) => full,
        };
        let mut silent = self.silent.iter();
        let replaced =
            silent.position(|it| full == LimitReached::Total || it.slot.origin == origin);
        self.silent.remove(replaced?);
        self.admission.admit(origin, is_reserved).ok()
    }
}

impl Stream for Listener {
    type Item = Connection;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Poll::Ready(begun) = self.poll_silent(cx) {
            return Poll::Ready(Some(begun));
        }
        loop {
            let (socket, address) = ready!(self.poll_accept(cx));
            let Some(slot) = self.admit(address) else {
                qute_metrics::broker::CONNECTIONS_REFUSED.increment(1);
                tracing::warn!(
                    address = %address.ip(), limits = %self.admission.limits,
                    "too many connections: one is refused"
                );
                continue;
            };
            let mut silent = Silent {
                progress: ConnectionPhase::Accepted(socket),
                slot,
                received: Vec::new(),
                deadline: Box::pin(tokio::time::sleep(SILENT_FOR)),
            };
            match silent.poll_begin(self.encryption.as_ref(), cx) {
                Poll::Ready(has_begun) => {
                    let begun = has_begun.then_some(silent);
                    if let Some(connection) = begun.and_then(|begun| self.connection(begun)) {
                        return Poll::Ready(Some(connection));
                    }
                }
                Poll::Pending => self.silent.push_back(silent),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::{FutureExt as _, StreamExt as _};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const PREFACE: &[u8; PREFACE_BYTES] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    async fn listen(total: usize) -> (Listener, SocketAddr, CancellationToken) {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into(), 128).unwrap();
        let address = listener.local_addr().unwrap();
        let limits = ConnectionLimits {
            total,
            per_address: total,
        };
        let closed = CancellationToken::new();
        let listener = Listener::new(listener, limits, closed.clone());
        (listener, address, closed)
    }

    fn assert_closed(read: io::Result<u8>) {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        assert!([ConnectionReset, UnexpectedEof].contains(&read.unwrap_err().kind()));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_is_closed_after_five_seconds() {
        let (mut listener, address, _) = listen(2).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(&PREFACE[1..]).await.unwrap();
        tokio::select! {
            _ = listener.next() => panic!("a connection without a request was accepted"),
            read = client.read_u8() => assert_closed(read),
        }
    }

    #[tokio::test]
    async fn silent_connection_gives_way_to_a_new_one() {
        let (mut listener, address, _) = listen(1).await;
        let mut silent = TcpStream::connect(address).await.unwrap();
        assert!(listener.next().now_or_never().is_none());
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(PREFACE).await.unwrap();
        let _connection = listener.next().await.unwrap();
        assert_closed(silent.read_u8().await);

        // Nothing gives way any more.
        let mut refused = TcpStream::connect(address).await.unwrap();
        tokio::select! {
            _ = listener.next() => panic!("accepted beyond the limit"),
            read = refused.read_u8() => assert_closed(read),
        }
    }

    #[tokio::test]
    async fn connection_passes_on_all_bytes_and_fails_once_it_is_closed() {
        let (mut listener, address, closed) = listen(1).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(PREFACE).await.unwrap();
        let mut connection = listener.next().await.unwrap();
        client.write_all(b"more").await.unwrap();
        let mut received = [0; PREFACE_BYTES + 4];
        connection.read_exact(&mut received).await.unwrap();
        assert_eq!(received, *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nmore");
        closed.cancel();
        for _ in 0..2 {
            let read = connection.read_u8().await;
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        }
    }
}
