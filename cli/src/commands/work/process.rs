//! The processes of commands. Each command has a process group, which outlives neither its run nor the worker.
//!
//! One task reaps all children of the worker, including the orphans that it inherits as process 1.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};
use tokio::process::{ChildStderr, ChildStdout};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::platform::KillSwitch;

/// Two for its output, and two for its kill switch.
const FILES_PER_COMMAND: u64 = 4;
const OTHER_FILES: u64 = 256;

/// Who waits for the first process of each group, by its id. `None` while no command may start.
type Leaders = Option<BTreeMap<i32, oneshot::Sender<ExitStatus>>>;

static LEADERS: Mutex<Leaders> = Mutex::new(None);

fn leaders() -> MutexGuard<'static, Leaders> {
    LEADERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Prepares for so many commands at once. Returns the task that reaps.
pub(super) fn supervise(commands: u16) -> io::Result<AbortOnDropHandle<()>> {
    // Commands inherit the limit, so it rises no further than needed. If it stays too low, a command fails to start and says why.
    let _ = rlimit::increase_nofile_limit(OTHER_FILES + FILES_PER_COMMAND * u64::from(commands));
    let mut exits = signal(SignalKind::child())?;
    leaders().get_or_insert_default();
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        reap();
        while exits.recv().await.is_some() {
            reap();
        }
    })))
}

fn reap() {
    // `spawn` holds the lock too, so no child is reaped before it is listed.
    let mut leaders = leaders();
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if let Some(waiter) = leaders
            .as_mut()
            .and_then(|it| it.remove(&pid.as_raw_nonzero().get()))
        {
            let _ = waiter.send(ExitStatus::from_raw(status.as_raw()));
        }
    }
}

/// Kills all commands, and lets no other one start.
pub(super) fn kill_all() {
    let mut leaders = leaders();
    for (group, _waiter) in leaders.take().into_iter().flatten() {
        send(group, Signal::KILL);
    }
}

fn send(group: i32, signal: Signal) {
    if let Some(group) = Pid::from_raw(group) {
        // It fails if no process is left.
        let _ = kill_process_group(group, signal);
    }
}

/// Kills its processes when it is dropped.
pub(super) struct ProcessGroup {
    id: i32,
    switch: Option<KillSwitch>,
}

/// What comes from a command.
pub(super) struct Channels {
    /// Of its first process.
    pub(super) exit: oneshot::Receiver<ExitStatus>,
    pub(super) stdout: Option<ChildStdout>,
    pub(super) stderr: Option<ChildStderr>,
}

impl ProcessGroup {
    pub(super) fn spawn(mut command: Command) -> io::Result<(Self, Channels)> {
        let (waiter, exit) = oneshot::channel();
        let (group, child) = {
            let mut leaders = leaders();
            let leaders = leaders.as_mut().ok_or(io::ErrorKind::Interrupted)?;
            // Under the lock, because macOS marks a pipe as close-on-exec in a second step: another command could inherit it.
            let pipe = io::pipe()?;
            let child = command.process_group(0).spawn()?;
            let id = child.id().cast_signed();
            let switch = KillSwitch::arm(pipe, id);
            leaders.insert(id, waiter);
            (Self { id, switch }, child)
        };
        let stdout = child.stdout.map(ChildStdout::from_std).transpose()?;
        let stderr = child.stderr.map(ChildStderr::from_std).transpose()?;
        Ok((
            group,
            Channels {
                exit,
                stdout,
                stderr,
            },
        ))
    }

    pub(super) fn terminate(&self) {
        // Once the first process is reaped, the id can be that of another group.
        if leaders()
            .as_ref()
            .is_some_and(|it| it.contains_key(&self.id))
        {
            send(self.id, Signal::TERM);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // Once the first process is reaped, a later group can get the same id. The switch cannot hit that one.
        let leaders = leaders();
        let waiter = leaders.as_ref().and_then(|it| it.get(&self.id));
        if self.switch.is_none() || waiter.is_some_and(oneshot::Sender::is_closed) {
            send(self.id, Signal::KILL);
        }
    }
}
