//! One connection, and the way from a request to its answer: the action, the access key, the body, the signature, the login.
//!
//! A body is held only after all that its head can show is checked, and within the budget for requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use qute_gateway::{Accepted, Callers, Connections, LoginError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::actions::{Action, Call};
use crate::caller::Caller;
use crate::error::{self, Error, Result};
use crate::keys::KeyFile;
use crate::shared::{Reserved, Shared};
use crate::signature::Signature;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection ends after so long without a new request, also if its client has stopped reading an answer. SDKs and load
/// balancers close theirs after a minute, so that no request meets the close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// For the memory of a body, and again for its bytes.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);
/// The head of a request has to fit.
const BUFFER_BYTES: usize = 64 << 10;
/// The limit of connections bounds such bodies, so that deletes never wait behind large sends.
const SMALL_BODY_BYTES: usize = 8 << 10;
/// Clients read an answer only after they have written the whole request, so up to this much of a refused one is discarded.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
const DEFAULT_REGION: &str = "us-east-1";
const QUERY_REFUSAL: &str = "<?xml version=\"1.0\"?><ErrorResponse xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\"><Error>\
    <Type>Sender</Type><Code>AWS.SimpleQueueService.UnsupportedOperation</Code><Message>Qute serves only the JSON protocol of SQS. \
    It has neither the Query protocol nor SNS: use an SDK from November 2023 or later.</Message><Detail/></Error></ErrorResponse>";

/// Who makes the calls.
pub(crate) enum Logins {
    /// The cluster has no logins, so any keys will do.
    None(Arc<Caller>),
    Tokens(Mutex<KeyFile>, Arc<Callers<Caller>>),
}

pub(crate) struct Service {
    pub(crate) shared: Arc<Shared>,
    pub(crate) logins: Logins,
}

impl Connections for Service {
    async fn serve(self: Arc<Self>, Accepted { stream, peer, tls }: Accepted) {
        let Some(tls) = tls else {
            return self.converse(stream, peer).await;
        };
        match timeout(HANDSHAKE_TIMEOUT, Box::pin(tls.accept(stream))).await {
            Ok(Ok(stream)) => Box::pin(self.converse(stream, peer)).await,
            // Probes only connect.
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::InvalidData => {
                let cause = format!(
                    "the TLS handshake has failed; clients need https:// and the CA: {error}"
                );
                self.note_refusal(peer, cause);
            }
            _ => {}
        }
    }

    fn note_refusal(&self, peer: SocketAddr, cause: String) {
        if self.shared.may_warn("connection") {
            tracing::warn!(%peer, cause, "closed the connection of an SQS client");
        }
    }

    fn note_panic(&self) {
        self.shared.metrics.count_error(error::UNAVAILABLE);
    }

    fn note_open(&self, connections: usize) {
        self.shared.metrics.set_connections(connections);
    }
}

impl Service {
    /// A client that hangs up drops the future of its request.
    async fn converse(&self, stream: impl AsyncRead + AsyncWrite + Unpin, peer: SocketAddr) {
        let requested = Notify::new();
        let service = service_fn(|request| {
            requested.notify_one();
            Box::pin(self.respond(request, peer))
        });
        let mut connection = pin!(
            http1::Builder::new()
                .max_buf_size(BUFFER_BYTES)
                .serve_connection(TokioIo::new(stream), service)
        );
        let idle = async { while timeout(IDLE_TIMEOUT, requested.notified()).await.is_ok() {} };
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            () = idle => return,
            () = qute_env::seldom(self.shared.stopping.cancelled()) => {}
        }
        connection.as_mut().graceful_shutdown();
        let _ = connection.await;
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> std::result::Result<Response<Full<Bytes>>, Infallible> {
        let (head, mut body) = request.into_parts();
        let Some(target) = header(&head, "x-amz-target").filter(|_| head.method == Method::POST)
        else {
            self.shared.metrics.count_error(error::UNSUPPORTED);
            discard(body).await;
            return Ok(response(
                StatusCode::BAD_REQUEST,
                "text/xml",
                QUERY_REFUSAL.into(),
            ));
        };
        let (began, action) = (Instant::now(), Action::named(target));
        let answer = match &action {
            Ok(action) => self.call(*action, &head, &mut body).await,
            Err(error) => Err(error.clone()),
        };
        if let Ok(action) = action {
            self.shared
                .metrics
                .count_request(action.name, began.elapsed());
        }
        Ok(match answer {
            Ok(json) => json_response(StatusCode::OK, json),
            Err(error) => {
                self.report(peer, target, &error);
                discard(body).await;
                refusal(&error)
            }
        })
    }

    async fn call(&self, action: Action, head: &Parts, body: &mut Incoming) -> Result<Bytes> {
        let signature = Signature::of(head);
        let region = signature.as_ref().ok().and_then(Signature::region);
        let (caller, (body, _memory)) = match &self.logins {
            Logins::None(caller) => (Arc::clone(caller), self.read(action, body).await?),
            Logins::Tokens(keys, callers) => {
                let signature = signature?;
                let token = keys.lock().token(signature.access_key).ok_or_else(|| {
                    error::UNKNOWN_KEY.because(
                        "The access key is not valid here. `qute sqs --print-keys` makes one, with the gateway's --key-file.",
                    )
                })?;
                let read = self.read(action, body).await?;
                let now = i64::try_from(qute_env::time::unix_ms() / 1000).unwrap_or_default();
                signature.verify(head, &read.0, &token, now)?;
                let began = Instant::now();
                match callers.log_in(&token).await {
                    Ok(caller) => (caller, read),
                    Err(error @ LoginError::Unchecked(_)) => {
                        return Box::pin(action.fail(&self.shared, read.0, began, error.into()))
                            .await;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        };
        let is_encrypted = self.shared.config.certificate.is_some()
            || header(head, "x-forwarded-proto") == Some("https");
        let call = Call {
            shared: &self.shared,
            caller: &caller,
            origin: (
                if is_encrypted { "https" } else { "http" },
                header(head, HOST.as_str()).unwrap_or("localhost"),
            ),
            region: region.unwrap_or(DEFAULT_REGION),
            trace: header(head, "x-amzn-trace-id"),
        };
        action.run(&call, body).await
    }

    async fn read(&self, action: Action, body: &mut Incoming) -> Result<(Bytes, Option<Reserved>)> {
        let bytes_max = action.body_bytes_max();
        let declared = body.size_hint().exact();
        let bytes = declared.map_or(bytes_max, |it| usize::try_from(it).unwrap_or(usize::MAX));
        if bytes > bytes_max {
            return Err(action.too_large());
        }
        let mut memory = None;
        if bytes > SMALL_BODY_BYTES {
            // The body, what is parsed from it, and the producer's copy.
            let reserved = timeout(BODY_TIMEOUT, self.shared.requests.reserve(3 * bytes)).await;
            memory = Some(reserved.map_err(|_| Error::no_memory())?);
        }
        match timeout(BODY_TIMEOUT, collect(Limited::new(body, bytes_max), bytes)).await {
            Ok(Ok(collected)) => Ok((collected, memory)),
            Ok(Err(cause)) if cause.is::<LengthLimitError>() => Err(action.too_large()),
            Ok(Err(cause)) => {
                Err(error::MALFORMED.because(format!("The body is incomplete: {cause}.")))
            }
            Err(_) => Err(error::SLOW.because("The body has not arrived in time.")),
        }
    }

    /// Clients hear of their own mistakes. Operators have to hear of outages and refused logins too.
    fn report(&self, peer: SocketAddr, action: &str, error: &Error) {
        self.shared.metrics.count_error(error.kind);
        let (code, cause) = (error.kind.code, error.message.as_str());
        if error.kind.status != StatusCode::BAD_REQUEST && self.shared.may_warn(code) {
            tracing::warn!(%peer, action, code, cause, "a request of an SQS client has failed");
        } else {
            tracing::debug!(%peer, action, code, cause, "a request of an SQS client has failed");
        }
    }
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

/// Copies the frames, because each one keeps a whole buffer of the connection.
async fn collect<B: Body<Data = Bytes> + Unpin>(
    mut body: B,
    bytes: usize,
) -> std::result::Result<Bytes, B::Error> {
    let mut collected = Vec::with_capacity(bytes);
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            collected.extend_from_slice(data);
        }
    }
    Ok(collected.into())
}

async fn discard(body: Incoming) {
    let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
    let discarded = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(BODY_TIMEOUT, discarded).await;
}

fn response(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    let id = uuid::Builder::from_random_bytes(qute_env::random::random()).into_uuid();
    if let Ok(id) = HeaderValue::try_from(id.to_string()) {
        headers.insert("x-amzn-requestid", id);
    }
    response
}

fn json_response(status: StatusCode, json: Bytes) -> Response<Full<Bytes>> {
    response(status, "application/x-amz-json-1.0", json)
}

fn refusal(Error { kind, message }: &Error) -> Response<Full<Bytes>> {
    let json = serde_json::json!({ "__type": kind.type_name, "message": message });
    let mut response = json_response(kind.status, json.to_string().into());
    let fault = if kind.status.is_server_error() {
        "Receiver"
    } else {
        "Sender"
    };
    if let Ok(code) = HeaderValue::try_from(format!("{};{fault}", kind.code)) {
        response.headers_mut().insert("x-amzn-query-error", code);
    }
    response
}
