//! The handle of a task that may run in a shard.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::shard;

/// Why a task has no output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("the task has panicked")]
    Panicked,
    #[error("the runtime has shut down")]
    Cancelled,
}

/// Waits for the output of a task. The task goes on when this is dropped.
pub struct JoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let sent = Pin::new(&mut self.0).poll(context);
        sent.map(|sent| sent.unwrap_or(Err(JoinError::Cancelled)))
    }
}

struct Reporter<T>(Option<oneshot::Sender<Result<T, JoinError>>>);

impl<T> Reporter<T> {
    fn report(&mut self, result: Result<T, JoinError>) {
        if let Some(handle) = self.0.take() {
            // Few handles are kept.
            let _ = handle.send(result);
        }
    }
}

impl<T> Drop for Reporter<T> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.report(Err(JoinError::Panicked));
        }
    }
}

/// Starts a task in the shard of the caller, or else in tokio.
pub(crate) fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let (sender, receiver) = oneshot::channel();
    // Boxed, or the block would have room for it twice.
    let future = Box::pin(future);
    shard::spawn(Box::pin(async move {
        let mut reporter = Reporter(Some(sender));
        let output = future.await;
        reporter.report(Ok(output));
    }));
    JoinHandle(receiver)
}
