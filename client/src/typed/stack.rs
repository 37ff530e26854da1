//! The tower layers around a handler. Their types are erased, so that they are no part of a worker's type.
//!
//! Invariants:
//! - Each layer makes one service, and each call has a clone of it. Dropping the clone frees whatever it has reserved.
//! - Once a service of the stack has failed, none becomes ready again.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tower::util::BoxCloneSyncService;
use tower::{Layer, Service, ServiceExt as _};

use crate::consumer::{CallMoved, on_thread};
use crate::record::Record;
use crate::retry::{HandlerError, with_causes};

pub(super) type Called = BoxFuture<'static, Result<Handled, HandlerError>>;
type Function<I> = dyn Fn(I) -> Called + Send + Sync;

/// What a layer gets from a handler that has succeeded. The layer has to return it, because it holds the results of a
/// transform. So it has no default:
///
/// ```compile_fail,E0599
/// let _ = qute_client::Handled::default();
/// ```
#[derive(Debug)]
#[must_use = "a layer has to return this, because it holds the results of a transform"]
pub struct Handled {
    pub(super) results: Vec<Record>,
}

impl Handled {
    /// For a layer that acknowledges a message without calling the handler. A transform stores nothing for that message.
    pub fn skipped() -> Self {
        Self::with_results([])
    }

    pub(super) fn with_results(results: impl IntoIterator<Item = Record>) -> Self {
        let results = Vec::from_iter(results);
        Self { results }
    }
}

/// The bounds of a layer's service. It is a trait only for the compiler's message.
#[diagnostic::on_unimplemented(
    message = "the service `{Self}` is not `Clone + Send + Sync + 'static`",
    label = "each call gets a clone of this layer's service",
    note = "put a `Buffer` before it in the same layer, as in `.layer((BufferLayer::new(16), RateLimitLayer::new(..)))`",
    note = "to limit a rate, prefer the worker's `rate_limit`"
)]
pub trait CloneSendSync: Clone + Send + Sync + 'static {}

#[diagnostic::do_not_recommend]
impl<S: Clone + Send + Sync + 'static> CloneSendSync for S {}

/// The tower service that a layer goes around: the later layers and the handler. Its request `I` is a
/// [`Message`](crate::Message), or a `Vec` of them after `batches`. If it is called before it is ready, the call waits.
pub struct Next<I> {
    inner: Inner<I>,
    /// Why the stack cannot go on. All its services share it, because a layer can hide or change the errors of those inside.
    failure: Arc<OnceLock<String>>,
}

enum Inner<I> {
    Function(Arc<Function<I>>),
    Service {
        service: BoxCloneSyncService<I, Handled, HandlerError>,
        is_ready: bool,
    },
}

impl<I: Send + 'static> Next<I> {
    /// The function can be called in the task of a buffer, so it leaves all work to its future.
    pub(super) fn of_function<F>(function: impl Fn(I) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Handled, HandlerError>> + Send + 'static,
    {
        Self {
            inner: Inner::Function(Arc::new(move |input| function(input).boxed())),
            failure: Arc::default(),
        }
    }

    pub(super) fn of_blocking(
        handler: impl FnOnce(I) -> Result<(), HandlerError> + Clone + Send + Sync + 'static,
    ) -> Self {
        let failure = Arc::new(OnceLock::new());
        let shared = Arc::clone(&failure);
        let next = Self::of_function(move |input| {
            let (handler, failure) = (handler.clone(), Arc::clone(&shared));
            on_thread(Box::new(move || handler(input))).map(move |result| {
                if let Err(error) = &result
                    && error.is::<CallMoved>()
                {
                    failure.get_or_init(|| error.to_string());
                }
                result.map(|()| Handled::with_results([]))
            })
        });
        Self { failure, ..next }
    }

    pub(super) fn of_service<S>(service: S) -> Self
    where
        S: Service<I, Response = Handled> + CloneSendSync,
        S::Error: Into<HandlerError>,
        S::Future: Send + 'static,
    {
        let inner = Inner::Service {
            service: BoxCloneSyncService::new(service.map_err(Into::into)),
            is_ready: false,
        };
        let failure = Arc::default();
        Self { inner, failure }
    }

    /// Puts a layer around this service.
    pub(super) fn inside<L>(self, layer: &L) -> Self
    where
        L: Layer<Self, Service: CloneSendSync>,
        L::Service:
            Service<I, Response = Handled, Error: Into<HandlerError>, Future: Send + 'static>,
    {
        Self {
            failure: Arc::clone(&self.failure),
            ..Self::of_service(layer.layer(self))
        }
    }

    /// Returns why a service of the stack has failed, if one has.
    pub(super) fn failure(&self) -> Option<&str> {
        // A buffer reports the failure of its service as an error of the waiting calls, and only then by `poll_ready`.
        _ = self.clone().ready_oneshot().now_or_never();
        self.failure.get().map(String::as_str)
    }

    /// Returns the handler if it is a function without layers, which is always ready.
    pub(super) fn function(&self) -> Option<&Function<I>> {
        match &self.inner {
            Inner::Function(function) => Some(&**function),
            Inner::Service { .. } => None,
        }
    }
}

impl<I: Send + 'static> Service<I> for Next<I> {
    type Response = Handled;
    type Error = HandlerError;
    type Future = BoxFuture<'static, Result<Handled, HandlerError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), HandlerError>> {
        if let Some(cause) = self.failure.get() {
            return Poll::Ready(Err(cause.as_str().into()));
        }
        let Inner::Service { service, is_ready } = &mut self.inner else {
            return Poll::Ready(Ok(()));
        };
        let polled = catch_unwind(AssertUnwindSafe(|| service.poll_ready(cx)));
        let panicked = |_| Poll::Ready(Err("its `poll_ready` has panicked".into()));
        let readiness = ready!(polled.unwrap_or_else(panicked));
        *is_ready = readiness.is_ok();
        if let Err(error) = &readiness {
            self.failure.get_or_init(|| with_causes(&**error));
        }
        Poll::Ready(readiness)
    }

    fn call(&mut self, input: I) -> Self::Future {
        match &mut self.inner {
            Inner::Function(function) => function(input),
            Inner::Service { service, is_ready } => match std::mem::take(is_ready) {
                true => service.call(input),
                // Many layers call a fresh clone, against tower's contract. A limit inside would panic for each message.
                false => self.clone().oneshot(input).boxed(),
            },
        }
    }
}

/// A clone is not ready, even if the original is.
impl<I> Clone for Next<I> {
    fn clone(&self) -> Self {
        let inner = match &self.inner {
            Inner::Function(function) => Inner::Function(Arc::clone(function)),
            Inner::Service { service, .. } => Inner::Service {
                service: service.clone(),
                is_ready: false,
            },
        };
        let failure = Arc::clone(&self.failure);
        Self { inner, failure }
    }
}

impl<I> fmt::Debug for Next<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}
