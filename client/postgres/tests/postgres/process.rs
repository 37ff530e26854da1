//! A program that a test starts, kills and starts again. Its output is shown if the test fails.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};

use crate::harness::until;

pub struct Process {
    command: Command,
    child: Child,
}

fn spawn(command: &mut Command) -> Result<Child> {
    let (output, writer) = std::io::pipe()?;
    let child = command
        .stdin(Stdio::piped())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;
    // The command would keep the pipe open.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let pid = child.id();
    let lines = BufReader::new(output).lines().map_while(Result::ok);
    std::thread::spawn(move || lines.for_each(|line| eprintln!("[{pid}] {line}")));
    Ok(child)
}

impl Process {
    pub fn start(mut command: Command) -> Result<Self> {
        let child = spawn(&mut command)?;
        Ok(Self { command, child })
    }

    /// Fails if it has ended by itself.
    pub fn check(&mut self) -> Result<()> {
        let status = self.child.try_wait()?;
        ensure!(status.is_none(), "{:?} has ended: {status:?}", self.command);
        Ok(())
    }

    pub fn signal(&mut self, name: &str) -> Result<()> {
        self.check()?;
        let sent = Command::new("kill")
            .args(["-s", name, &self.child.id().to_string()])
            .status()?;
        ensure!(sent.success(), "kill has failed");
        Ok(())
    }

    /// Sends SIGTERM, and waits for a clean end.
    pub async fn terminate(&mut self) -> Result<()> {
        self.signal("TERM")?;
        until("the program has stopped", async || {
            Ok(self.child.try_wait()?.is_some())
        })
        .await?;
        let status = self.child.wait()?;
        ensure!(
            status.success(),
            "{:?} has ended with {status}",
            self.command
        );
        Ok(())
    }

    pub fn kill(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }

    pub fn restart(&mut self) -> Result<()> {
        self.kill();
        self.child = spawn(&mut self.command)?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
