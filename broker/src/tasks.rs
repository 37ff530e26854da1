//! A set of tasks that end together. A panic in one of them stops the broker.

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// Cheap to clone; all clones are the same.
#[derive(Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    fatal: watch::Sender<Option<String>>,
}

impl Tasks {
    /// Starts a task that is dropped by [`cancel`](Self::cancel).
    #[track_caller]
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let task = qute_env::task::spawn(self.stop.clone().run_until_cancelled_owned(work));
        let fatal = self.fatal.clone();
        self.spawn_to_completion(async move {
            if let Err(error) = task.await
                && error.is_panic()
            {
                fatal.send_replace(Some(format!("a task has panicked: {error}")));
            }
        });
    }

    /// Starts a task whose error stops the broker. The error is a message for the operator.
    #[track_caller]
    pub fn spawn_critical(&self, work: impl Future<Output = Result<(), String>> + Send + 'static) {
        let fatal = self.fatal.clone();
        self.spawn(async move {
            if let Err(reason) = work.await {
                fatal.send_replace(Some(reason));
            }
        });
    }

    /// Starts a task that is not cancelled.
    #[track_caller]
    pub fn spawn_to_completion<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        qute_env::task::spawn_tracked(&self.tracker, work)
    }

    /// Set when the broker cannot go on, with a message for the operator.
    pub fn watch_fatal(&self) -> watch::Receiver<Option<String>> {
        self.fatal.subscribe()
    }

    /// Cancels the tasks when it is dropped.
    pub fn drop_guard(&self) -> DropGuard {
        self.stop.clone().drop_guard()
    }

    pub fn cancel(&self) {
        self.stop.cancel();
        self.tracker.close();
    }

    /// Waits until the cancelled tasks have ended.
    pub async fn wait(&self) {
        self.tracker.wait().await;
    }
}

#[cfg(test)]
mod tests {

    use std::time::Duration;

    use super::*;

    async fn fatal(tasks: &Tasks) -> String {
        let mut fatal = tasks.watch_fatal();
        fatal
            .wait_for(Option::is_some)
            .await
            .unwrap()
            .clone()
            .unwrap()
    }

    #[tokio::test]
    async fn panic_and_error_of_a_critical_task_are_fatal() {
        let tasks = Tasks::default();
        tasks.spawn(async { panic!("broken") });
        assert!(fatal(&tasks).await.contains("broken"));
        let tasks = Tasks::default();
        tasks.spawn_critical(async { Err("removed".to_owned()) });
        assert_eq!(fatal(&tasks).await, "removed");
    }

    #[tokio::test(start_paused = true)]
    async fn cancellation_is_not_fatal_and_spares_what_has_to_complete() {
        let tasks = Tasks::default();
        tasks.spawn_critical(std::future::pending());
        let transfer = tasks.spawn_to_completion(tokio::time::sleep(Duration::from_secs(1)));
        tasks.cancel();
        tasks.wait().await;
        assert!(transfer.is_finished());
        transfer.await.unwrap();
        assert_eq!(*tasks.watch_fatal().borrow(), None);
    }
}
