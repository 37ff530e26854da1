//! Keeps what a task prints, for commands that run within another program.

use std::cell::RefCell;

tokio::task_local! {
    static CAPTURED: RefCell<Captured>;
}

/// What was printed.
#[derive(Debug, Default)]
pub struct Captured {
    /// In place of standard output.
    pub stdout: String,
    /// In place of standard error.
    pub stderr: String,
}

pub(crate) async fn capture<T>(work: impl Future<Output = T>) -> (T, Captured) {
    let work = async { (work.await, CAPTURED.with(RefCell::take)) };
    CAPTURED.scope(RefCell::default(), work).await
}

/// Whether the output of the current task is captured. Only then `append` is called.
pub(super) fn try_append(append: impl FnOnce(&mut Captured)) -> bool {
    CAPTURED.try_with(|it| append(&mut it.borrow_mut())).is_ok()
}
