//! Connects the operations of `qute-operations` to the terminal and to signals.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;

use futures::future::BoxFuture;
use qute_operations::{Notice, Observer, RecordCounter};
use tokio_util::sync::CancellationToken;

use crate::interrupt::Interrupt;
use crate::output::say;
use crate::progress::{RecordProgress, waiting};

/// Shows notices and progress on standard error.
pub(super) struct Terminal;

impl Observer for Terminal {
    fn notice(&self, notice: Notice) {
        say(notice);
    }

    fn waiting(&self, what: String) -> BoxFuture<'static, Infallible> {
        Box::pin(waiting(what, pending()))
    }

    fn counting(&self, what: String, total: u64) -> RecordCounter {
        let progress = RecordProgress::records(what, Some(total));
        Box::new(move |records, bytes| progress.add(records, bytes))
    }
}

/// Waits for the end of an operation, and cancels its token when a signal comes.
pub(super) async fn stop_at_signal<T>(
    interrupt: &Interrupt,
    stop: &CancellationToken,
    operation: impl Future<Output = T>,
) -> T {
    let mut operation = pin!(operation);
    tokio::select! {
        biased;
        () = interrupt.wait() => stop.cancel(),
        ended = &mut operation => return ended,
    }
    operation.await
}
