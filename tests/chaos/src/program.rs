//! A program that uses the client: a thread with a runtime of its own, so that all its tasks freeze and end together.

use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use qute_check::deployment::Program;
use tokio::sync::watch;

use crate::linux::Namespace;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Frozen,
    Killed,
}

#[derive(Clone)]
pub struct ClientProgram {
    state: watch::Sender<State>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl ClientProgram {
    pub fn spawn(name: &str, namespace: Option<Namespace>, main: BoxFuture<'static, ()>) -> Self {
        let (state, changes) = watch::channel(State::Running);
        let span = tracing::error_span!("client", name);
        let run = move || span.in_scope(|| run(namespace, main, changes));
        #[expect(clippy::expect_used, reason = "a panic fails the round")]
        let thread = std::thread::spawn(|| run().expect("start a client"));
        let thread = Arc::new(Mutex::new(Some(thread)));
        Self { state, thread }
    }
}

impl Program for ClientProgram {
    fn kill(&self) {
        self.state.send_replace(State::Killed);
        if let Some(thread) = self.thread.lock().take() {
            // The panic hook has recorded a panic.
            let _ = thread.join();
        }
    }

    fn set_frozen(&self, is_frozen: bool) -> bool {
        self.state.send_modify(|state| match state {
            State::Killed => {}
            _ if is_frozen => *state = State::Frozen,
            _ => *state = State::Running,
        });
        true
    }
}

fn run(
    namespace: Option<Namespace>,
    main: BoxFuture<'static, ()>,
    mut state: watch::Receiver<State>,
) -> Result<()> {
    if let Some(namespace) = namespace {
        namespace.enter()?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut main = runtime.spawn(main);
    // Tasks run only inside of the runtime's `block_on`.
    loop {
        let has_ended = runtime.block_on(async {
            tokio::select! {
                _ = &mut main => true,
                changed = state.wait_for(|state| *state != State::Running) => changed.is_err(),
            }
        });
        let thawed = state.wait_for(|state| *state != State::Frozen);
        if has_ended
            || !futures::executor::block_on(thawed).is_ok_and(|state| *state == State::Running)
        {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, TryRecvError};
    use std::time::{Duration, Instant};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// A program with a second task, which ticks.
    fn ticking() -> (ClientProgram, Receiver<()>) {
        let (sender, ticks) = mpsc::channel();
        let main = async {
            tokio::spawn(async move {
                while sender.send(()).is_ok() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            });
            std::future::pending().await
        };
        let program = ClientProgram::spawn("ticking", None, Box::pin(main));
        ticks.recv_timeout(LONG).unwrap();
        (program, ticks)
    }

    #[test]
    fn frozen_program_runs_no_task_until_it_is_continued() {
        let (program, ticks) = ticking();
        program.set_frozen(true);
        let start = Instant::now();
        while ticks.recv_timeout(Duration::from_millis(200)).is_ok() {
            assert!(start.elapsed() < LONG);
        }
        program.set_frozen(false);
        ticks.recv_timeout(LONG).unwrap();
    }

    #[test]
    fn killed_program_has_no_task_left() {
        for is_frozen in [false, true] {
            let (program, ticks) = ticking();
            program.set_frozen(is_frozen);
            program.kill();
            ticks.try_iter().count();
            assert_eq!(ticks.try_recv(), Err(TryRecvError::Disconnected));
        }
    }
}
