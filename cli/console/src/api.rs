//! Calls over HTTP. Both are POST requests, so a browser always names their origin.

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Json, Router};
use futures::{StreamExt as _, stream};
use tokio::sync::{mpsc, oneshot};

use crate::call::{Call, Change, Failure, FailureKind, View};

/// The largest record, with each byte escaped.
const BODY_BYTES_MAX: usize = 8 << 20;

#[derive(Clone)]
struct Api {
    calls: mpsc::Sender<Call>,
    is_read_only: bool,
}

pub(crate) fn router(calls: mpsc::Sender<Call>, is_read_only: bool) -> Router {
    Router::new()
        .route("/api/watch", post(watch))
        .route("/api/change", post(change))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(Api {
            calls,
            is_read_only,
        })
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
    // A page that reads slowly holds its view up, so nothing piles up here.
    let (sender, mut answers) = mpsc::channel(1);
    let is_taken = api.calls.send(Call::Watch(view, sender)).await.is_ok();
    let events = stream::poll_fn(move |cx| answers.poll_recv(cx)).map(|answer| match answer {
        Ok(message) => Event::default().json_data(message),
        Err(failure) => Event::default().event("failure").json_data(failure),
    });
    let end = stream::once(async move {
        let is_complete = is_taken && !api.calls.is_closed();
        stream::iter(is_complete.then(|| Ok(Event::default().event("end").data("null"))))
    });
    Sse::new(events.chain(end.flatten()))
        .keep_alive(KeepAlive::default())
        .into_response()
}

async fn change(State(api): State<Api>, change: Result<Json<Change>, JsonRejection>) -> Response {
    if api.is_read_only {
        return refusal(
            StatusCode::FORBIDDEN,
            FailureKind::Denied,
            "the console runs with --read-only",
        );
    }
    let change = match change {
        Ok(Json(change)) => change,
        Err(rejection) => return unreadable(&rejection),
    };
    if !change.is_confirmed() {
        return refusal(
            StatusCode::BAD_REQUEST,
            FailureKind::Other,
            "the name is not confirmed: nothing was changed",
        );
    }
    let (sender, answer) = oneshot::channel();
    // If that fails, the sender is dropped.
    let _ = api.calls.send(Call::Change(change, sender)).await;
    match answer.await {
        Ok(Ok(done)) => Json(done).into_response(),
        Ok(Err(failure)) => (StatusCode::UNPROCESSABLE_ENTITY, Json(failure)).into_response(),
        Err(_) => refusal(
            StatusCode::SERVICE_UNAVAILABLE,
            FailureKind::Other,
            "the console is stopping",
        ),
    }
}
