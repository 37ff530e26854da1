//! The process of one broker across its restarts, and its log.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_check::deployment::Status;
use rustix::process::{Pid, Signal, kill_process};

const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Killed when it is dropped.
pub struct Broker {
    command: Command,
    log: PathBuf,
    child: Option<Child>,
    /// SIGTERM or SIGKILL, if the present process was sent one.
    ended_by: Option<Signal>,
    is_frozen: bool,
}

impl Broker {
    pub fn new(mut command: Command, log: PathBuf) -> Result<Self> {
        let file = File::create_new(&log)?;
        command.stdout(file.try_clone()?).stderr(file);
        Ok(Self {
            command,
            log,
            child: None,
            ended_by: None,
            is_frozen: false,
        })
    }

    pub fn start(&mut self) -> Result<()> {
        if !self.is_running()? {
            self.child = Some(self.command.spawn().context("start the broker")?);
            self.ended_by = None;
            self.set_frozen(self.is_frozen)?;
        }
        Ok(())
    }

    pub fn is_running(&mut self) -> Result<bool> {
        match &mut self.child {
            Some(child) => Ok(child.try_wait()?.is_none()),
            None => Ok(false),
        }
    }

    /// Whether the process that was told to end is still there.
    pub fn is_ending(&mut self) -> Result<bool> {
        Ok(self.ended_by.is_some() && self.is_running()?)
    }

    pub fn set_frozen(&mut self, is_frozen: bool) -> Result<()> {
        self.is_frozen = is_frozen;
        self.signal(if is_frozen {
            Signal::STOP
        } else {
            Signal::CONT
        })
    }

    /// Stops the present process, which is about to be killed.
    pub fn suspend(&mut self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGTERM or SIGKILL, and does not wait.
    pub fn end(&mut self, signal: Signal) -> Result<()> {
        if self.is_running()? {
            self.ended_by = Some(signal);
        }
        self.signal(signal)
    }

    pub fn kill(&mut self) -> Result<()> {
        self.end(Signal::KILL)?;
        self.child.as_mut().map(Child::wait).transpose()?;
        Ok(())
    }

    pub fn forget_exit(&mut self) -> Result<()> {
        ensure!(!self.is_running()?, "the broker runs");
        self.child = None;
        Ok(())
    }

    /// `None` if only the broker can tell: see [`ask_readiness`].
    pub fn status(&mut self) -> Result<Option<Status>> {
        let Some(child) = &mut self.child else {
            return Ok(Some(Status::Down));
        };
        let Some(exit) = child.try_wait()? else {
            return Ok((self.is_frozen || self.ended_by.is_some()).then_some(Status::Unresponsive));
        };
        let has_obeyed = |signal: Signal| exit.success() || exit.signal() == Some(signal.as_raw());
        if self.ended_by.is_some_and(has_obeyed) {
            return Ok(Some(Status::Down));
        }
        let log = self.read_log()?;
        let last_line = log.lines().last().unwrap_or_default();
        Ok(Some(Status::Exited(format!("{last_line} ({exit})"))))
    }

    /// A broker survives the panic of a task, so only its log shows it.
    pub fn first_panic(&self) -> Result<Option<String>> {
        let log = self.read_log()?;
        let from_panic = log.lines().skip_while(|line| !line.contains("panicked at"));
        let lines: Vec<_> = from_panic.take(2).collect();
        Ok((!lines.is_empty()).then(|| lines.join(" ")))
    }

    fn read_log(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.log)?).into_owned())
    }

    fn signal(&mut self, signal: Signal) -> Result<()> {
        // The id of a process that has been waited for may belong to another one.
        if self.is_running()?
            && let Some(child) = &self.child
        {
            kill_process(Pid::from_child(child), signal)?;
        }
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("qute-chaos: cannot kill a broker: {error:#}");
        }
    }
}

/// What `/readyz` waits for.
pub fn ask_readiness(http: SocketAddr) -> Result<Vec<String>> {
    let request = ureq::get(format!("http://{http}/readyz")).config();
    let request = request
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false);
    let mut answer = request.timeout_global(Some(HTTP_TIMEOUT)).build().call()?;
    let body = answer.body_mut().read_to_string()?;
    match answer.status().as_u16() {
        200 => Ok(Vec::new()),
        503 if !body.is_empty() => Ok(body.lines().map(str::to_owned).collect()),
        status => anyhow::bail!("/readyz has answered {status}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linux::{self, retry};

    fn started(script: &str) -> Result<(Broker, tempfile::TempDir)> {
        let dir = tempfile::tempdir()?;
        let mut command = linux::command("sh", None);
        command.args(["-c", script]);
        let mut broker = Broker::new(command, dir.path().join("log"))?;
        broker.start()?;
        Ok((broker, dir))
    }

    #[test]
    fn exit_and_panic_are_not_hidden_by_a_later_kill() -> Result<()> {
        let (mut broker, _dir) = started("echo a; echo panicked at b:; echo c; exit 3")?;
        retry(|| broker.status()?.context("it runs"))?;
        broker.kill()?;
        let exited = Status::Exited("c (exit status: 3)".to_owned());
        assert_eq!(broker.status()?, Some(exited));
        assert_eq!(broker.first_panic()?.unwrap(), "panicked at b: c");
        Ok(())
    }

    #[test]
    fn freeze_lasts_across_a_restart_until_it_is_healed() -> Result<()> {
        let (mut broker, _dir) = started("exec sleep 1000")?;
        broker.set_frozen(true)?;
        broker.kill()?;
        assert_eq!(broker.status()?, Some(Status::Down));
        broker.start()?;
        let path = format!("/proc/{}/status", broker.child.as_ref().unwrap().id());
        let is_in = |state| {
            ensure!(std::fs::read_to_string(&path)?.contains(state));
            Ok(())
        };
        retry(|| is_in("(stopped)"))?;
        broker.set_frozen(false)?;
        retry(|| is_in("(sleeping)"))
    }
}
