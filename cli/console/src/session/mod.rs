//! All calls of one page, over its WebSocket. One task runs it; `web/src/socket.ts` is the other end.
//!
//! | the page sends `{id, verb, body}` | the server sends `{id, data or failure, end}` |
//! | --- | --- |
//! | `watch`, with a view | the view's first message |
//! | `next` | its next message, or its end |
//! | `cancel` | nothing; the view stops |
//! | `change`, with a change | the result, which is the end |
//! | `ping` | the end |
//!
//! - A browser receives messages even if its page is frozen, so back-pressure needs `next`. For each view, one message is on its way
//!   and one is in its channel.
//! - Each call has a higher id than the one before. Id 0 is the server's heartbeat, which the page answers with `next`.
//! - The session ends if the page breaks these rules or stays silent. That stops its views; its changes go on.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{SinkExt as _, StreamExt as _};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

use crate::api::{Api, REQUEST_BYTES_MAX};
use crate::call::{Answer, Failure, FailureKind};
use crate::protocol::Protocol;

/// Open views and unfinished changes of one page.
const CALLS_MAX: usize = 16;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Request<'a> {
    id: u64,
    verb: Verb,
    /// Parsed later, so that a user's bad input fails only its own call.
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verb {
    Watch,
    Next,
    Cancel,
    Change,
    Ping,
}

impl Request<'_> {
    fn body<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_str(self.body.map_or("null", RawValue::get)).map_err(|error| {
            Failure::new(
                FailureKind::Other,
                format!("the request is not valid: {error}"),
            )
        })
    }
}

struct OpenView {
    answers: mpsc::Receiver<Answer>,
    has_credit: bool,
}

struct ProtocolError;

struct Session<P> {
    api: Api<P>,
    last_id: u64,
    views: BTreeMap<u64, OpenView>,
    changes: FuturesUnordered<BoxFuture<'static, Value>>,
}

/// Runs until the page leaves, or the console stops and the page has the results of its changes.
pub(crate) async fn run<P: Protocol>(connection: impl AsyncRead + AsyncWrite + Unpin, api: Api<P>) {
    let config = WebSocketConfig::default()
        .read_buffer_size(4096)
        .max_frame_size(Some(REQUEST_BYTES_MAX))
        .max_message_size(Some(REQUEST_BYTES_MAX));
    let mut socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
    let calls = api.calls.clone();
    let mut session = Session {
        api,
        last_id: 0,
        views: BTreeMap::new(),
        changes: FuturesUnordered::new(),
    };
    let mut heard = Instant::now();
    let mut heartbeats = interval_at(heard + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let reply = tokio::select! {
            () = calls.closed(), if session.changes.is_empty() => break,
            reply = poll_fn(|cx| session.poll_reply(cx)) => reply,
            _ = heartbeats.tick() => json!({ "id": 0 }),
            message = socket.next() => {
                let text = match message {
                    Some(Ok(Message::Text(text))) => text,
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    _ => break,
                };
                // After so long, as when this process was suspended, the page has given the request up.
                if heard.elapsed() >= SILENCE_MAX {
                    break;
                }
                heard = Instant::now();
                match session.receive(&text).await {
                    Ok(Some(reply)) => reply,
                    Ok(None) => continue,
                    Err(ProtocolError) => break,
                }
            }
        };
        let sent = timeout(SILENCE_MAX, socket.send(Message::text(reply.to_string()))).await;
        if !matches!(sent, Ok(Ok(()))) || heard.elapsed() >= SILENCE_MAX {
            break;
        }
    }
}

impl<P: Protocol> Session<P> {
    /// Returns the reply if there is one at once.
    async fn receive(&mut self, text: &str) -> Result<Option<Value>, ProtocolError> {
        let request: Request<'_> = serde_json::from_str(text).map_err(|_| ProtocolError)?;
        let id = request.id;
        let at_once = match request.verb {
            Verb::Next => {
                self.views.entry(id).and_modify(|it| it.has_credit = true);
                return Ok(None);
            }
            Verb::Cancel => {
                self.views.remove(&id);
                return Ok(None);
            }
            _ if id <= self.last_id => return Err(ProtocolError),
            Verb::Ping => Some(Ok(Value::Null)),
            _ if self.views.len() + self.changes.len() >= CALLS_MAX => {
                let message = format!("the page has {CALLS_MAX} open calls already");
                Some(Err(Failure::new(FailureKind::Other, message)))
            }
            Verb::Watch => self.watch(&request).await.err().map(Err),
            Verb::Change => self.change(&request).await.err().map(Err),
        };
        self.last_id = id;
        Ok(at_once.map(|answer| reply(id, answer, true)))
    }

    async fn watch(&mut self, request: &Request<'_>) -> Result<(), Failure> {
        let view = OpenView {
            answers: self.api.watch(request.body()?).await,
            has_credit: true,
        };
        self.views.insert(request.id, view);
        Ok(())
    }

    async fn change(&mut self, request: &Request<'_>) -> Result<(), Failure> {
        self.api.check_writable()?;
        let (id, result) = (request.id, self.api.change(request.body()?).await?);
        self.changes.push(Box::pin(async move {
            reply(
                id,
                result.await.unwrap_or_else(|_| Err(Failure::stopping())),
                true,
            )
        }));
        Ok(())
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Value> {
        if let Poll::Ready(Some(reply)) = self.changes.poll_next_unpin(cx) {
            return Poll::Ready(reply);
        }
        for (&id, view) in self.views.iter_mut().filter(|(_, it)| it.has_credit) {
            match view.answers.poll_recv(cx) {
                Poll::Ready(Some(answer)) => {
                    view.has_credit = false;
                    return Poll::Ready(reply(id, answer, false));
                }
                // A view that a stopping console has dropped is not complete.
                Poll::Ready(None) if !self.api.calls.is_closed() => {
                    self.views.remove(&id);
                    return Poll::Ready(json!({ "id": id, "end": true }));
                }
                _ => {}
            }
        }
        Poll::Pending
    }
}

fn reply(id: u64, answer: Answer, is_end: bool) -> Value {
    let mut reply = json!({ "id": id, "end": is_end });
    match answer {
        Ok(data) => reply["data"] = data,
        Err(failure) => reply["failure"] = json!(failure),
    }
    reply
}
