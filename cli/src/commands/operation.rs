//! Connects the operations of `qute-operations` to the terminal and to signals.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_operations::{Notice, Observer, RecordCounter};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::interrupt::Interrupt;
use crate::output::say;
use crate::progress::{RecordProgress, waiting};
use crate::terminal;
use crate::text::counted;

const LOG_EVERY: Duration = Duration::from_secs(10);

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

/// As [`Terminal`], and where no line can be redrawn, it logs the progress from time to time.
#[derive(Default)]
pub(super) struct ProgressLog {
    /// The step that has begun last.
    step: watch::Sender<String>,
    records: watch::Sender<u64>,
}

impl ProgressLog {
    /// Waits for an operation that has this observer.
    pub(super) async fn follow<T>(&self, mut operation: BoxFuture<'_, T>) -> T {
        loop {
            match tokio::time::timeout(LOG_EVERY, &mut operation).await {
                Ok(ended) => return ended,
                Err(_) if terminal::redraws() => {}
                Err(_) => say(self.line()),
            }
        }
    }

    fn line(&self) -> String {
        let records = counted(*self.records.borrow(), "record");
        format!("{}; {records} loaded so far", *self.step.borrow())
    }
}

impl Observer for ProgressLog {
    fn notice(&self, notice: Notice) {
        Terminal.notice(notice);
    }

    fn waiting(&self, what: String) -> BoxFuture<'static, Infallible> {
        self.step.send_replace(what.clone());
        Terminal.waiting(what)
    }

    fn counting(&self, what: String, total: u64) -> RecordCounter {
        self.step.send_replace(what.clone());
        let draw = Terminal.counting(what, total);
        let sum = self.records.clone();
        Box::new(move |records, bytes| {
            sum.send_modify(|it| *it += records);
            draw(records, bytes);
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_progress_has_the_last_step_and_the_records_of_all() {
        let log = ProgressLog::default();
        log.counting("a".to_owned(), 9)(2, 0);
        log.counting("b".to_owned(), 9)(3, 0);
        assert_eq!(log.line(), "b; 5 records loaded so far");
    }
}
