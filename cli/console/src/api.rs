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

use crate::call::{Answer, Call, Change, Failure, FailureKind, View};
use crate::socket;

/// The largest record, with each byte escaped.
pub(crate) const REQUEST_BYTES_MAX: usize = 8 << 20;

#[derive(Clone)]
pub(crate) struct Api {
    pub calls: mpsc::Sender<Call>,
    pub sockets: Arc<Semaphore>,
    is_read_only: bool,
}

impl Api {
    pub(crate) fn new(calls: mpsc::Sender<Call>, is_read_only: bool) -> Self {
        Self {
            calls,
            sockets: Arc::new(Semaphore::new(socket::SOCKETS_MAX)),
            is_read_only,
        }
    }

    /// The channel also closes if the console stops.
    pub(crate) async fn watch(&self, view: View) -> mpsc::Receiver<Answer> {
        // A page that reads slowly holds its view up, so nothing piles up here.
        let (sender, answers) = mpsc::channel(1);
        let _ = self.calls.send(Call::Watch(view, sender)).await;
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
        change: Change,
    ) -> Result<oneshot::Receiver<Answer>, Failure> {
        if !change.is_confirmed() {
            let message = "the name is not confirmed: nothing was changed";
            return Err(Failure::new(FailureKind::Other, message));
        }
        let (sender, answer) = oneshot::channel();
        let _ = self.calls.send(Call::Change(change, sender)).await;
        Ok(answer)
    }
}

pub(crate) fn router(calls: mpsc::Sender<Call>, is_read_only: bool) -> Router {
    Router::new()
        .route("/api/socket", get(socket::open).post(socket::check))
        .route("/api/watch", post(watch))
        .route("/api/change", post(change))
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
async fn watch(State(api): State<Api>, view: Result<Json<View>, JsonRejection>) -> Response {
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

async fn change(State(api): State<Api>, change: Result<Json<Change>, JsonRejection>) -> Response {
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
