//! SIGINT and SIGTERM: the first asks a command to end well, the second ends the process.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::exit::{CommandError, Exit};
use crate::platform;

/// `timeout` signals its child and then its process group. So soon, the same signal is no second one.
const ECHO: Duration = Duration::from_millis(250);

static BEFORE_EXIT: OnceLock<fn()> = OnceLock::new();

/// Tells when the first signal has come. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Interrupt {
    seen: watch::Receiver<bool>,
}

/// Gives an [`Interrupt`] to a command that decides by itself whether and when it listens.
pub(crate) trait Listen: FnOnce() -> Result<Interrupt, CommandError> {}

impl<F: FnOnce() -> Result<Interrupt, CommandError>> Listen for F {}

impl Interrupt {
    /// Takes over both signals. Needs a running runtime.
    ///
    /// # Errors
    /// The signals can't be watched.
    pub fn listen() -> Result<Self, CommandError> {
        Self::listen_to(&[SignalKind::interrupt(), SignalKind::terminate()])
    }

    /// One that the caller raises in place of a signal.
    pub(crate) fn by(seen: watch::Receiver<bool>) -> Self {
        Self { seen }
    }

    /// Also takes over SIGHUP, unless it is ignored, as under `nohup`.
    pub(crate) fn listen_with_hang_up() -> Result<Self, CommandError> {
        match platform::is_ignored(libc::SIGHUP) {
            Ok(false) => Self::listen_to(&[
                SignalKind::interrupt(),
                SignalKind::terminate(),
                SignalKind::hangup(),
            ]),
            _ => Self::listen(),
        }
    }

    fn listen_to(kinds: &[SignalKind]) -> Result<Self, CommandError> {
        let signals: io::Result<_> = kinds.iter().copied().map(signal).collect();
        let signals = signals
            .map_err(|error| CommandError::error(format!("can't watch for signals: {error}")))?;
        let (tell, seen) = watch::channel(false);
        tokio::spawn(watch_signals(signals, tell));
        Ok(Self { seen })
    }

    /// Has this function called before a second signal ends the process. Only the first one counts.
    pub(crate) fn before_exit(clean_up: fn()) {
        BEFORE_EXIT.get_or_init(|| clean_up);
    }

    /// Whether a signal has come.
    #[must_use]
    pub fn has_come(&self) -> bool {
        *self.seen.borrow()
    }

    /// Resolves once a signal has come, at once if it came before.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait(&self) {
        let mut seen = self.seen.clone();
        if seen.wait_for(|seen| *seen).await.is_err() {
            // The watching task is gone, so is the runtime.
            std::future::pending().await
        }
    }
}

async fn watch_signals(mut signals: Vec<Signal>, tell: watch::Sender<bool>) {
    let mut first = None;
    loop {
        let (_, kind, _) = select_all(signals.iter_mut().map(|it| Box::pin(it.recv()))).await;
        let (first_kind, at) = *first.get_or_insert((kind, Instant::now()));
        if tell.send_replace(true) && (kind != first_kind || at.elapsed() > ECHO) {
            // The user has asked twice and wants no more waiting.
            if let Some(clean_up) = BEFORE_EXIT.get() {
                clean_up();
            }
            std::process::exit(Exit::Error as i32);
        }
    }
}
