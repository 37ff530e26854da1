//! The HTTP side of a broker: `/healthz`, `/readyz` and `/metrics`.
//!
//! - `/healthz` answers 200 while the process works, and names replicas that have failed or are
//!   impaired: a restart would not help them. 503 with the reason when the process cannot go on.
//! - `/readyz` answers 200 when it is safe to go on to the next broker (S30); otherwise 503 with the
//!   reasons, one a line.
//! - `/metrics` is the Prometheus text format, see `docs/METRICS.md`.
//!
//! One task accepts connections, and each connection has a task for its one request. Their number and
//! their time are limited, so that nobody can fill the memory with answers that he does not read.

mod platform;
mod recorder;

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use metrics_exporter_prometheus::PrometheusHandle;
use qute_env::net::TcpListener;
use qute_metrics::Scrape;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::net::{self, Caller};
pub use recorder::recorder;

/// A request has to be answered, and its answer read, within this time.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// How often histograms are drained into their buckets.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Balancers, scrapers and people need few connections, and only for moments.
const LIMITS: net::ConnectionLimits = net::ConnectionLimits {
    total: 16,
    per_address: 16,
};

/// What the endpoints report. Implemented by the broker.
pub trait StatusSource: Send + Sync + 'static {
    /// Why the process can't go on; empty: it is healthy.
    fn faults(&self) -> Vec<String>;
    /// What an operator should know although the process works.
    fn notes(&self) -> Vec<String>;
    /// Why the broker isn't ready; empty: it is.
    fn waits(&self) -> Vec<String>;
    /// The metrics that are read off at the time of a scrape.
    fn samples(&self) -> Scrape;

    /// The notes, or the faults if there are any.
    fn health(&self) -> Result<Vec<String>, Vec<String>> {
        let faults = self.faults();
        if faults.is_empty() {
            Ok(self.notes())
        } else {
            Err(faults)
        }
    }
}

/// The connections to this socket.
#[must_use]
pub(crate) fn listen(socket: TcpListener) -> net::Listener {
    net::Listener::new(socket, LIMITS, CancellationToken::new())
}

/// Serves until `stop` resolves.
pub async fn serve(
    accepted: net::Listener,
    status: Arc<dyn StatusSource>,
    metrics: Option<PrometheusHandle>,
    stop: impl Future<Output = ()>,
) {
    let mut accepted = accepted;
    let mut connections = JoinSet::new();
    let mut upkeep = tokio::time::interval(UPKEEP_INTERVAL);
    tokio::pin!(stop);
    loop {
        tokio::select! {
            () = &mut stop => break,
            _ = upkeep.tick() => {
                if let Some(handle) = &metrics {
                    handle.run_upkeep();
                }
            }
            // A panic was printed when it happened.
            Some(_) = connections.join_next() => {}
            Some(connection) = accepted.next() => {
                let served = answer(connection, Arc::clone(&status), metrics.clone());
                qute_env::task::spawn_in(&mut connections, tokio::time::timeout(REQUEST_WITHIN, served));
            }
        }
    }
}

/// Answers the one request of a connection.
async fn answer(
    connection: net::Connection,
    status: Arc<dyn StatusSource>,
    metrics: Option<PrometheusHandle>,
) {
    let is_known = connection.info().caller != Caller::Anonymous;
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (status, metrics) = (Arc::clone(&status), metrics.clone());
        async move {
            // With thousands of partitions, the metrics take long to write.
            let answer = move || respond(&request, is_known, status.as_ref(), metrics.as_ref());
            let response = qute_env::task::spawn_blocking(answer).await;
            Ok::<_, Infallible>(response.unwrap_or_else(|_| {
                text(StatusCode::INTERNAL_SERVER_ERROR, "see the log\n".into())
            }))
        }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(connection), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "an HTTP connection ended");
    }
}

fn respond<B>(
    request: &Request<B>,
    is_known: bool,
    status: &dyn StatusSource,
    metrics: Option<&PrometheusHandle>,
) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return text(
            StatusCode::METHOD_NOT_ALLOWED,
            "only GET is served here\n".into(),
        );
    }
    match request.uri().path() {
        "/metrics" if !is_known => text(
            StatusCode::FORBIDDEN,
            "this needs a client certificate\n".into(),
        ),
        // Balancers have no certificate, and need no reasons.
        "/healthz" | "/readyz" if !is_known => {
            let reasons = match request.uri().path() {
                "/healthz" => status.faults(),
                _ => status.waits(),
            };
            let not_ok =
                (!reasons.is_empty()).then(|| "the reasons need a client certificate".to_owned());
            check(not_ok.into_iter().collect())
        }
        "/healthz" => match status.health() {
            Ok(notes) => {
                let lines = std::iter::once("ok".to_owned()).chain(notes);
                text(StatusCode::OK, lines.collect::<Vec<_>>().join("\n") + "\n")
            }
            Err(faults) => check(faults),
        },
        "/readyz" => check(status.waits()),
        "/metrics" => match metrics {
            Some(handle) => {
                let mut scrape = status.samples();
                platform::add_process(&mut scrape);
                text(StatusCode::OK, format!("{}{scrape}", handle.render()))
            }
            None => text(
                StatusCode::NOT_FOUND,
                "this process exports its metrics through a recorder of its own\n".into(),
            ),
        },
        _ => text(
            StatusCode::NOT_FOUND,
            "served here: /healthz /readyz /metrics\n".into(),
        ),
    }
}

fn check(reasons: Vec<String>) -> Response<Full<Bytes>> {
    if reasons.is_empty() {
        text(StatusCode::OK, "ok\n".into())
    } else {
        text(StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n")
    }
}

fn text(code: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = code;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static(qute_metrics::CONTENT_TYPE),
    );
    response
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    struct Fixed(Vec<String>);

    impl StatusSource for Fixed {
        fn faults(&self) -> Vec<String> {
            Vec::new()
        }
        fn notes(&self) -> Vec<String> {
            Vec::new()
        }
        fn waits(&self) -> Vec<String> {
            self.0.clone()
        }
        fn samples(&self) -> Scrape {
            Scrape::default()
        }
    }

    fn get(path: &str, status: &Fixed) -> StatusCode {
        let request = Request::builder().uri(path).body(()).unwrap();
        respond(&request, true, status, None).status()
    }

    const UNFINISHED: &[u8] = b"GET /healthz HTTP/1.1\r\nhost: a";
    const END: &[u8] = b"\r\n\r\n";

    async fn served() -> SocketAddr {
        let socket = TcpListener::bind(([127, 0, 0, 1], 0).into(), 128).unwrap();
        let address = socket.local_addr().unwrap();
        let status = Arc::new(Fixed(vec![]));
        tokio::spawn(serve(listen(socket), status, None, std::future::pending()));
        address
    }

    async fn ask(address: SocketAddr, parts: &[&[u8]]) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&parts.concat()).await.unwrap();
        stream
    }

    /// Empty if the connection was refused.
    async fn answer_of(mut stream: TcpStream) -> String {
        let mut answer = String::new();
        let read = stream.read_to_string(&mut answer).await;
        read.map_or_else(|_| String::new(), |_| answer)
    }

    #[tokio::test]
    async fn requests_beyond_the_limit_are_refused_until_others_end() {
        let address = served().await;
        let mut unfinished = Vec::new();
        for _ in 0..LIMITS.total {
            unfinished.push(ask(address, &[UNFINISHED]).await);
        }
        let refused = ask(address, &[UNFINISHED, END]).await;
        assert_eq!(answer_of(refused).await, "");

        let mut first = unfinished.remove(0);
        first.write_all(END).await.unwrap();
        assert!(answer_of(first).await.ends_with("ok\n"));
        let again = async {
            while !answer_of(ask(address, &[UNFINISHED, END]).await)
                .await
                .ends_with("ok\n")
            {}
        };
        let again = tokio::time::timeout(Duration::from_secs(20), again).await;
        again.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_does_not_end_is_given_up() {
        let unfinished = ask(served().await, &[UNFINISHED]).await;
        let given_up = tokio::time::timeout(REQUEST_WITHIN * 2, answer_of(unfinished)).await;
        assert_eq!(given_up.unwrap(), "");
    }

    #[test]
    fn readyz_while_waiting_is_503_and_healthz_is_200() {
        let waiting = Fixed(vec!["`__cluster` has no leader".into()]);
        assert_eq!(get("/readyz", &waiting), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(get("/healthz", &waiting), StatusCode::OK);
        assert_eq!(get("/readyz", &Fixed(vec![])), StatusCode::OK);
        assert_eq!(get("/elsewhere", &waiting), StatusCode::NOT_FOUND);
    }
}
