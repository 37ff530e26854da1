//! Notifications for a systemd service of `Type=notify`.

use std::convert::Infallible;
use std::time::Duration;

use qute_broker::Broker;
use sd_notify::NotifyState;
use tokio::time::Instant;

/// A broker can be unready for hours: while it waits for the other founders, or refills an empty
/// disk. That must hold up neither the boot nor `systemctl start`.
const READY_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_WHILE_STARTING: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_secs(2);
const STOPPING_WAIT_MAX: Duration = Duration::from_secs(1);
/// systemd drops a message of more than 4 KiB.
const STATUS_CHARS_MAX: usize = 500;

/// Sends `READY=1` once, and keeps the line of `systemctl status` up to date.
pub(crate) async fn report(broker: &Broker) -> Infallible {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }
    let deadline = Instant::now() + READY_WAIT_MAX;
    let (mut started, mut reported) = (false, String::new());
    loop {
        let waits = broker.waits();
        let status = status(&waits);
        if status != reported {
            reported.clone_from(&status);
            off_runtime(move || notify(NotifyState::Status(&status))).await;
        }
        if !started && (waits.is_empty() || Instant::now() >= deadline) {
            off_runtime(|| notify(NotifyState::Ready)).await;
            started = true;
        }
        tokio::time::sleep(if started { POLL } else { POLL_WHILE_STARTING }).await;
    }
}

pub(crate) async fn stopping() {
    let sent = off_runtime(|| {
        notify(NotifyState::Status("stopping"));
        notify(NotifyState::Stopping);
    });
    // The broker stops even if nobody listens.
    let _ = tokio::time::timeout(STOPPING_WAIT_MAX, sent).await;
}

/// A notification blocks while the receiver's queue is full, and the runtime may have only one thread.
async fn off_runtime(send: impl FnOnce() + Send + 'static) {
    // It fails only when the runtime shuts down.
    let _ = qute_env::task::spawn_blocking(send).await;
}

/// `systemctl status` shows it until the next attempt.
pub(crate) fn failed(cause: &dyn std::fmt::Display) {
    notify(NotifyState::Status(&short_line(&format!(
        "failed: {cause}"
    ))));
}

fn status(waits: &[String]) -> String {
    if waits.is_empty() {
        return "ready".to_owned();
    }
    short_line(&format!("not ready: {}", waits.join("; ")))
}

/// Reasons can contain text from other brokers, in which a line break would begin a new variable.
fn short_line(text: &str) -> String {
    let line = crate::log::one_line(text);
    line.chars().take(STATUS_CHARS_MAX).collect()
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd at NOTIFY_SOCKET");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_one_short_line_whatever_the_reasons_contain() {
        let status = status(&["a\nREADY=1".to_owned(), "é".repeat(5000)]);
        assert!(status.starts_with("not ready: a"), "{status}");
        assert!(!status.contains('\n') && status.len() < 4000);
    }
}
