//! The tower layers around a handler. Their types are erased, so that they are no part of a worker's type.
//!
//! Invariants:
//! - Each layer makes one service, which all calls share, so its limits hold for the whole run.
//! - One caller at a time waits for a service to be ready, and that caller makes the next call.
//! - Once the `poll_ready` of a service has failed, no service of the stack becomes ready again.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;
use tower::util::BoxService;
use tower::{Layer, Service, ServiceExt as _};

use crate::record::Record;
use crate::retry::{HandlerError, with_causes};

pub(super) type Called = BoxFuture<'static, Result<Handled, HandlerError>>;
type Function<I> = dyn Fn(I) -> Called + Send + Sync;

/// What a layer gets from a handler that has succeeded. To acknowledge a message without calling the handler, a layer
/// returns the default.
#[derive(Debug, Default)]
pub struct Handled {
    /// What the handler of a transform has returned.
    pub(super) results: Vec<Record>,
}

/// The tower service that a layer goes around: the later layers and the handler. All clones share them. Its request `I` is a
/// [`Message`](crate::Message), or a `Vec` of them after `batches`.
pub struct Next<I>(Inner<I>);

enum Inner<I> {
    Function(Arc<Function<I>>),
    Service {
        service: Arc<Mutex<BoxService<I, Handled, HandlerError>>>,
        /// Why a `poll_ready` has failed. The whole stack shares it, because a buffer hides such an error among those of calls.
        failure: Arc<OnceLock<String>>,
        turns: PollSemaphore,
        /// It is held from `poll_ready` to `call`.
        turn: Option<OwnedSemaphorePermit>,
    },
}

impl<I: 'static> Next<I> {
    /// The function can be called under the lock of a layer, so it leaves all work to its future.
    pub(super) fn of_function<F>(function: impl Fn(I) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Handled, HandlerError>> + Send + 'static,
    {
        Self(Inner::Function(Arc::new(move |input| {
            function(input).boxed()
        })))
    }

    pub(super) fn of_service<S>(service: S) -> Self
    where
        S: Service<I, Response = Handled> + Send + 'static,
        S::Error: Into<HandlerError>,
        S::Future: Send + 'static,
    {
        Self::sharing(service, Arc::default())
    }

    /// Puts a layer around this service.
    pub(super) fn inside<L>(self, layer: &L) -> Self
    where
        L: Layer<Self, Service: Send + 'static>,
        L::Service:
            Service<I, Response = Handled, Error: Into<HandlerError>, Future: Send + 'static>,
    {
        let failure = match &self.0 {
            Inner::Function(_) => Arc::default(),
            Inner::Service { failure, .. } => Arc::clone(failure),
        };
        Self::sharing(layer.layer(self), failure)
    }

    fn sharing<S>(service: S, failure: Arc<OnceLock<String>>) -> Self
    where
        S: Service<I, Response = Handled> + Send + 'static,
        S::Error: Into<HandlerError>,
        S::Future: Send + 'static,
    {
        let service = BoxService::new(service.map_err(Into::into));
        Self(Inner::Service {
            service: Arc::new(Mutex::new(service)),
            failure,
            turns: PollSemaphore::new(Arc::new(Semaphore::new(1))),
            turn: None,
        })
    }

    /// Returns why a service of the stack has failed, if one has.
    pub(super) fn failure(&self) -> Option<&str> {
        match &self.0 {
            Inner::Function(_) => None,
            Inner::Service { failure, .. } => failure.get().map(String::as_str),
        }
    }

    /// Returns the handler if it is a function without layers, which is always ready.
    pub(super) fn function(&self) -> Option<&Function<I>> {
        match &self.0 {
            Inner::Function(function) => Some(&**function),
            Inner::Service { .. } => None,
        }
    }
}

impl<I> Service<I> for Next<I> {
    type Response = Handled;
    type Error = HandlerError;
    type Future = BoxFuture<'static, Result<Handled, HandlerError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), HandlerError>> {
        let Inner::Service {
            service,
            failure,
            turns,
            turn,
        } = &mut self.0
        else {
            return Poll::Ready(Ok(()));
        };
        if turn.is_none() {
            *turn = ready!(turns.poll_acquire(cx));
        }
        let readiness = match failure.get() {
            None => ready!(service.lock().poll_ready(cx)),
            Some(cause) => Err(cause.as_str().into()),
        };
        if let Err(error) = &readiness {
            failure.get_or_init(|| with_causes(&**error));
            *turn = None;
        }
        Poll::Ready(readiness)
    }

    fn call(&mut self, input: I) -> Self::Future {
        match &mut self.0 {
            Inner::Function(function) => function(input),
            Inner::Service { service, turn, .. } => match turn.take() {
                Some(_turn) => service.lock().call(input),
                None => {
                    let cause = "a layer has called its inner service before `poll_ready`";
                    std::future::ready(Err(cause.into())).boxed()
                }
            },
        }
    }
}

/// A clone is not ready, even if the original is.
impl<I> Clone for Next<I> {
    fn clone(&self) -> Self {
        Self(match &self.0 {
            Inner::Function(function) => Inner::Function(Arc::clone(function)),
            Inner::Service {
                service,
                failure,
                turns,
                ..
            } => Inner::Service {
                failure: Arc::clone(failure),
                service: Arc::clone(service),
                turns: turns.clone(),
                turn: None,
            },
        })
    }
}

impl<I> fmt::Debug for Next<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}
