//! A future that Python polls. Its result becomes a Python object only in the poll that returns it.

use std::sync::Mutex;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio_util::task::AbortOnDropHandle;

use crate::error::{Error, Result};
use crate::lock;
use crate::process::{Local, Process};
use crate::settings::Seconds;
use crate::waker::Waker;

/// The result of a call. It must not become `None`, which means "pending"; `()` becomes the empty tuple.
pub(crate) trait Output: Send + 'static {
    fn into_object(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>>;
}

impl<T: for<'py> IntoPyObject<'py> + Send + 'static> Output for T {
    fn into_object(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        (*self).into_py_any(py)
    }
}

type Pending = BoxFuture<'static, Result<Box<dyn Output>>>;

#[pyclass(frozen, generic, module = "qute_client._native")]
pub(crate) struct Call(Local<Mutex<Option<Pending>>>);

impl Call {
    /// For a future that only waits for other tasks: it advances only while Python polls, and has no timers.
    pub(crate) fn inline<T: Output>(
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        let future = future.map(|result| Ok(Box::new(result?) as Box<dyn Output>));
        Self(Local::new(Mutex::new(Some(future.boxed()))))
    }

    /// Starts a task that is cancelled with the call.
    pub(crate) fn spawn<T: Output>(
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<Self> {
        let task = AbortOnDropHandle::new(Process::current()?.runtime.spawn(future));
        Ok(Self::inline(async { task.await? }))
    }

    /// Starts a task that goes on if the call is cancelled.
    pub(crate) fn detached<T: Output>(
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<Self> {
        let task = Process::current()?.runtime.spawn(future);
        Ok(Self::inline(async { task.await? }))
    }
}

#[pymethods]
impl Call {
    fn poll(&self, py: Python<'_>, waker: &Waker) -> PyResult<Option<Py<PyAny>>> {
        let slot = self.0.get()?;
        let future = lock(slot).take();
        let mut future = future.ok_or(Error::Closed("the call has ended"))?;
        match future.poll_unpin(&mut Context::from_waker(&waker.to_std())) {
            Poll::Ready(output) => output?.into_object(py).map(Some),
            Poll::Pending => {
                *lock(slot) = Some(future);
                Ok(None)
            }
        }
    }

    /// Drops the future now: a traceback can keep this object for long.
    fn cancel(&self) {
        if let Ok(slot) = self.0.get() {
            *lock(slot) = None;
        }
    }
}

/// A call that ends after this time.
#[pyfunction]
pub(crate) fn start_timer(duration: Seconds) -> Result<Call> {
    Call::spawn(async move {
        tokio::time::sleep(duration.0).await;
        Ok(())
    })
}
