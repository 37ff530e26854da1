//! The routes of the calls, and their way to the backend. Pages use the WebSocket; `/api/watch` and `/api/change` take one call each.

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::{StreamExt as _, stream};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::call::{Answer, Failure, FailureKind};
use crate::protocol::Protocol;
use crate::socket;

/// The largest record, with each byte escaped.
pub(crate) const REQUEST_BYTES_MAX: usize = 8 << 20;

pub(crate) struct Api<P> {
    pub calls: mpsc::Sender<P>,
    pub sockets: Arc<Semaphore>,
    is_read_only: bool,
}

impl<P> Clone for Api<P> {
    fn clone(&self) -> Self {
        Self {
            calls: self.calls.clone(),
            sockets: Arc::clone(&self.sockets),
            is_read_only: self.is_read_only,
        }
    }
}

impl<P: Protocol> Api<P> {
    pub(crate) fn new(calls: mpsc::Sender<P>, is_read_only: bool) -> Self {
        Self {
            calls,
            sockets: Arc::new(Semaphore::new(socket::SOCKETS_MAX)),
            is_read_only,
        }
    }

    /// The channel also closes if the console stops.
    pub(crate) async fn watch(&self, view: P::View) -> mpsc::Receiver<Answer> {
        // A page that reads slowly holds its view up, so nothing piles up here.
        let (sender, answers) = mpsc::channel(1);
        let _ = self.calls.send(P::watch(view, sender)).await;
        answers
    }

    pub(crate) fn check_writable(&self) -> Result<(), Failure> {
        let message = "the console runs with --read-only";
        match self.is_read_only {
            true => Err(Failure::new(FailureKind::Denied, message)),
            false => Ok(()),
        }
    }

    /// Begins a change, after [`Self::check_writable`]. The channel closes if the console stops before it has begun.
    pub(crate) async fn change(
        &self,
        change: P::Change,
    ) -> Result<oneshot::Receiver<Answer>, Failure> {
        if !P::is_confirmed(&change) {
            let message = "the name is not confirmed: nothing was changed";
            return Err(Failure::new(FailureKind::Other, message));
        }
        let (sender, answer) = oneshot::channel();
        let _ = self.calls.send(P::change(change, sender)).await;
        Ok(answer)
    }
}

pub(crate) fn router<P: Protocol>(calls: mpsc::Sender<P>, is_read_only: bool) -> Router {
    Router::new()
        .route(
            "/api/socket",
            get(socket::open::<P>).post(socket::check::<P>),
        )
        .route("/api/watch", post(watch::<P>))
        .route("/api/change", post(change::<P>))
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .with_state(Api::new(calls, is_read_only))
}

pub(crate) fn refusal(status: StatusCode, kind: FailureKind, message: &str) -> Response {
    (status, Json(Failure::new(kind, message))).into_response()
}

fn unreadable(rejection: &JsonRejection) -> Response {
    refusal(
        rejection.status(),
        FailureKind::Other,
        &rejection.body_text(),
    )
}

/// The event `end` tells a view that is complete from a broken connection.
async fn watch<P: Protocol>(
    State(api): State<Api<P>>,
    view: Result<Json<P::View>, JsonRejection>,
) -> Response {
    let view = match view {
        Ok(Json(view)) => view,
        Err(rejection) => return unreadable(&rejection),
    };
    let mut answers = api.watch(view).await;
    let events = stream::poll_fn(move |cx| answers.poll_recv(cx)).map(|answer| match answer {
        Ok(message) => Event::default().json_data(message),
        Err(failure) => Event::default().event("failure").json_data(failure),
    });
    let end = stream::once(async move {
        let is_complete = !api.calls.is_closed();
        stream::iter(is_complete.then(|| Ok(Event::default().event("end").data("null"))))
    });
    Sse::new(events.chain(end.flatten()))
        .keep_alive(KeepAlive::default())
        .into_response()
}

async fn change<P: Protocol>(
    State(api): State<Api<P>>,
    change: Result<Json<P::Change>, JsonRejection>,
) -> Response {
    if let Err(failure) = api.check_writable() {
        return (StatusCode::FORBIDDEN, Json(failure)).into_response();
    }
    let change = match change {
        Ok(Json(change)) => change,
        Err(rejection) => return unreadable(&rejection),
    };
    let answer = match api.change(change).await {
        Ok(answer) => answer,
        Err(failure) => return (StatusCode::BAD_REQUEST, Json(failure)).into_response(),
    };
    match answer.await {
        Ok(Ok(done)) => Json(done).into_response(),
        Ok(Err(failure)) => (StatusCode::UNPROCESSABLE_ENTITY, Json(failure)).into_response(),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, Json(Failure::stopping())).into_response(),
    }
}
