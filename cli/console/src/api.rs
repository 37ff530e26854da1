//! The way of calls to the backend, and their limits.

use std::sync::Arc;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::call::{Answer, Failure, FailureKind};
use crate::protocol::Protocol;

pub(crate) const SOCKETS_MAX: usize = 64;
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
            sockets: Arc::new(Semaphore::new(SOCKETS_MAX)),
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

pub(crate) fn refusal(status: StatusCode, kind: FailureKind, message: &str) -> Response {
    (status, Json(Failure::new(kind, message))).into_response()
}
