//! The routes of the calls. Pages use the WebSocket; `/api/watch` and `/api/change` take one call each.

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;

use crate::api::{Api, REQUEST_BYTES_MAX, refusal};
use crate::call::{Failure, FailureKind};
use crate::protocol::Protocol;
use crate::socket;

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
