//! The gRPC server of this broker: the same for clients and for brokers.
//!
//! It serves tonic's routes with hyper's HTTP/2 server, because tonic's own server does not take an
//! executor. One task accepts; each connection and each call has a task of its own.

mod keep_alive;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use qute_env::task::{Executor, spawn_tracked};
use qute_raft::Socket;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Status, TimeoutExpired};
use tower::ServiceExt as _;

use self::keep_alive::KeepAliveTimer;
use super::calls::Limited;
use super::rights::AccessControl;
use crate::net::ConnectionInfo;

/// Largest HTTP/2 frame that the broker accepts. Not every client would avoid larger ones on a slow network, where its pings wait for them.
pub const FRAME_BYTES_MAX: u32 = 256 * 1024;
/// Flow-control window of a stream.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Flow-control window of a connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Largest gRPC message: a batch of 4 MiB and what travels around it.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// Calls that a connection may have open at once. Clients wait with the next one.
const STREAMS_MAX: u32 = 256;
/// Streams that a connection may break by violating the protocol before it is closed.
const BROKEN_STREAMS_MAX: usize = 1024;
/// A peer that is silent this long is asked for a sign of life.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// And is cut off if it gives none for this long.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves `routes`, with the callers and limits of each call, until `stop` resolves. Then it drops
/// `incoming` and waits for the running calls.
///
/// # Cancel safety
/// If it is dropped, the connections end after their running calls, too.
pub(crate) async fn serve<S: Socket + 'static>(
    incoming: impl Stream<Item = (S, ConnectionInfo)>,
    routes: Routes,
    control: AccessControl,
    stop: impl Future<Output = ()>,
) {
    let service = Limited::new(routes.prepare(), Arc::new(control));
    let (connections, closing) = (TaskTracker::new(), CancellationToken::new());
    {
        let _close = closing.clone().drop_guard();
        let mut incoming = pin!(incoming.take_until(stop));
        while let Some((socket, info)) = incoming.next().await {
            let served = serve_connection(socket, info, service.clone(), closing.child_token());
            spawn_tracked(&connections, served);
        }
    }
    connections.close();
    connections.wait().await;
}

async fn serve_connection(
    socket: impl Socket + 'static,
    info: ConnectionInfo,
    service: Limited<Routes>,
    closing: CancellationToken,
) {
    let calls = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(info.clone());
        answer(service.clone(), request.map(Body::new))
    });
    let timer = KeepAliveTimer::default();
    let socket = timer.watch(socket);
    // The defaults of hyper limit the size of headers, and streams that are reset before they are served.
    let connection = http2::Builder::new(Executor)
        .timer(timer)
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .max_local_error_reset_streams(BROKEN_STREAMS_MAX)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .serve_connection(TokioIo::new(socket), calls);
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = qute_env::seldom(closing.cancelled()) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(?error, "a gRPC connection has failed");
    }
}

/// The caller's timeout holds until the response begins. A malformed one is ignored.
async fn answer(
    service: Limited<Routes>,
    request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let timeout = request.headers().get("grpc-timeout");
    let timeout = timeout.and_then(|value| parse_timeout(value.to_str().ok()?));
    let response = service.oneshot(request);
    let Some(timeout) = timeout else {
        return response.await;
    };
    // Clients get the same status whether their own timer fires first or this one.
    let expired = |_| Ok(Status::from_error(TimeoutExpired(()).into()).into_http());
    tokio::time::timeout(timeout, response)
        .await
        .unwrap_or_else(expired)
}

/// Up to eight digits, then the unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let mut chars = text.chars();
    let unit = match chars.next_back()? {
        'n' => Duration::from_nanos(1),
        'u' => Duration::from_micros(1),
        'm' => Duration::from_millis(1),
        'S' => Duration::from_secs(1),
        'M' => Duration::from_secs(60),
        'H' => Duration::from_secs(3600),
        _ => return None,
    };
    let digits = Some(chars.as_str()).filter(|digits| digits.len() <= 8)?;
    unit.checked_mul(digits.parse().ok()?)
}

/// The connections to a test's socket, without limits.
#[cfg(test)]
pub(crate) fn accept_all(
    listener: tokio::net::TcpListener,
) -> impl Stream<Item = (tokio::net::TcpStream, ConnectionInfo)> {
    let sockets = tokio_stream::wrappers::TcpListenerStream::new(listener);
    sockets.map(|socket| (socket.unwrap(), ConnectionInfo::default()))
}

#[cfg(test)]
mod tests;
