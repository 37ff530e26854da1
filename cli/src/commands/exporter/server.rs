//! Serves metrics and other pages of text over HTTP, to a few connections at a time.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::exit::CommandError;
use crate::output::say;

const CONNECTIONS_MAX: usize = 64;
/// A request has to arrive, and its answer be read, within this time.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// After a failed accept, which usually lacks a file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn listen(address: &str) -> Result<TcpListener, CommandError> {
    let cannot_listen = |error| {
        CommandError::error(format!("can't listen on {address}: {error}"))
            .hint("--listen HOST:PORT chooses another address")
    };
    let listener = TcpListener::bind(address).await.map_err(cannot_listen)?;
    let bound = listener.local_addr().map_err(cannot_listen)?;
    say(format_args!("serving http://{bound}/metrics"));
    Ok(listener)
}

pub(crate) async fn serve(listener: TcpListener, metrics: watch::Receiver<Bytes>) -> Infallible {
    let page = move |path: &str| match path {
        "/metrics" => (StatusCode::OK, metrics.borrow().clone()),
        _ => (StatusCode::NOT_FOUND, "served here: /metrics\n".into()),
    };
    serve_pages(listener, page).await
}

/// `page` gives the answer for a path.
pub(crate) async fn serve_pages(
    listener: TcpListener,
    page: impl Fn(&str) -> (StatusCode, Bytes) + Clone + Send + 'static,
) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
        };
        let Ok((socket, _)) = accepted else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let page = page.clone();
        let service = service_fn(move |request: Request<_>| {
            std::future::ready(Ok::<_, Infallible>(respond(page(request.uri().path()))))
        });
        let served = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        connections.spawn(tokio::time::timeout(REQUEST_WITHIN, served));
    }
}

fn respond((status, body): (StatusCode, Bytes)) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static(qute_metrics::CONTENT_TYPE),
    );
    response
}
