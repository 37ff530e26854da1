//! One run of the command. Nothing of a record becomes an argument, and no process of its group outlives the run.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::process::Stdio;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use qute_client::{ConsumedRecord, Failure, HandlerError};
use qute_proto::batch::RECORD_BYTES_MAX;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout, Command};
use tokio_util::sync::CancellationToken;

use crate::exit::CommandError;

/// `EX_DATAERR` of sysexits.h.
const EXIT_GIVE_UP: i32 = 65;
/// A longer key is not passed: the kernel refuses variables above 128 KiB, and the command could not start.
const KEY_BYTES_MAX: usize = 32 << 10;
const KEY: &str = "QUTE_RECORD_KEY";
const KEY_BASE64: &str = "QUTE_RECORD_KEY_BASE64";

/// The process groups of the running commands. `None` once the worker ends.
static RUNNING: Mutex<Option<BTreeSet<i32>>> = Mutex::new(Some(BTreeSet::new()));

/// Kills all commands, and lets no other one start.
pub(super) fn kill_all() {
    let groups = RUNNING
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take();
    groups.into_iter().flatten().for_each(kill);
}

fn kill(group: i32) {
    if let Some(group) = Pid::from_raw(group) {
        // It fails if no process is left.
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// Kills the group when it is dropped.
struct ProcessGroup(i32);

impl ProcessGroup {
    fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let running = running.as_mut().ok_or(io::ErrorKind::Interrupted)?;
        let child = command.process_group(0).spawn()?;
        let group = child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed();
        running.insert(group);
        Ok((child, Self(group)))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        if running
            .as_mut()
            .is_some_and(|groups| groups.remove(&self.0))
        {
            kill(self.0);
        }
    }
}

/// The command of a worker.
pub(super) struct Program {
    name: OsString,
    arguments: Vec<OsString>,
    keeps_output: bool,
    failure: OnceLock<CommandError>,
    failed: CancellationToken,
}

impl Program {
    pub(super) fn new(command: &[OsString], keeps_output: bool) -> Self {
        let mut words = command.iter().cloned();
        Self {
            name: words.next().unwrap_or_default(),
            arguments: words.collect(),
            keeps_output,
            failure: OnceLock::new(),
            failed: CancellationToken::new(),
        }
    }

    /// Completes when the command could not start, or has nowhere to print.
    pub(super) async fn has_failed(&self) {
        self.failed.cancelled().await;
    }

    pub(super) fn failure(&self) -> Option<CommandError> {
        self.failure.get().cloned()
    }

    /// Returns the standard output, if it is kept.
    ///
    /// # Cancel safety
    /// Dropping the future kills the command.
    pub(super) async fn run(
        self: Arc<Self>,
        record: ConsumedRecord,
    ) -> Result<Vec<u8>, HandlerError> {
        let started = input(record.value.as_deref().unwrap_or_default())
            .and_then(|input| ProcessGroup::spawn(self.command(&record).stdin(input)));
        let (mut child, group) = started.map_err(|error| {
            let name = self.name.display();
            let hint = match name.to_string().contains(' ') {
                true => "; no shell is involved: write sh -c '...'",
                false => "",
            };
            self.fail(format!("can't start {name}: {error}{hint}"))
        })?;
        let stdout = child.stdout.take();
        let exit = async {
            let status = child.wait().await?;
            // What it has left in the background would keep the output open.
            drop(group);
            Ok::<_, HandlerError>(status)
        };
        let (status, output) = tokio::try_join!(exit, read_output(stdout))?;
        let cause = format!("the command has ended with {status}");
        match status.code() {
            Some(0) => Ok(output),
            _ if !self.keeps_output && is_output_closed() => {
                Err(self.fail("standard output is closed".to_owned()).into())
            }
            Some(EXIT_GIVE_UP) => Err(Failure::never_retry(cause).into()),
            _ => Err(cause.into()),
        }
    }

    /// Ends the worker. It is not the record's fault, so the record is never given up.
    fn fail(&self, message: String) -> Failure {
        self.failure.get_or_init(|| CommandError::error(&message));
        self.failed.cancel();
        Failure::retry_after(Duration::from_secs(1), message)
    }

    fn command(&self, record: &ConsumedRecord) -> Command {
        let mut command = Command::new(&self.name);
        command
            .args(&self.arguments)
            .env("QUTE_RECORD_TOPIC", &*record.topic)
            .env("QUTE_RECORD_PARTITION", record.partition.to_string())
            .env("QUTE_RECORD_OFFSET", record.offset.to_string())
            .env("QUTE_RECORD_ATTEMPT", record.attempt.to_string())
            .env_remove(KEY)
            .env_remove(KEY_BASE64);
        if let Some(key) = record.key.as_ref().filter(|key| key.len() <= KEY_BYTES_MAX) {
            command.env(KEY_BASE64, STANDARD.encode(key));
            if !key.contains(&0) {
                command.env(KEY, OsStr::from_bytes(key));
            }
        }
        if self.keeps_output {
            command.stdout(Stdio::piped());
        }
        command
    }
}

/// A file in memory. With a pipe, a command whose worker is killed would take a part of the value for all of it.
fn input(value: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("record", MemfdFlags::CLOEXEC)?);
    file.write_all_at(value, 0)?;
    Ok(file)
}

fn is_output_closed() -> bool {
    let stdout = io::stdout();
    let mut fds = [PollFd::new(&stdout, PollFlags::empty())];
    // Asked for nothing, poll reports errors and hang-ups only.
    poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

async fn read_output(stdout: Option<ChildStdout>) -> Result<Vec<u8>, HandlerError> {
    let mut output = Vec::new();
    if let Some(stdout) = stdout {
        let limit = u64::try_from(RECORD_BYTES_MAX)? + 1;
        stdout.take(limit).read_to_end(&mut output).await?;
    }
    if output.len() > RECORD_BYTES_MAX {
        let cause = format!(
            "the command has printed more than {RECORD_BYTES_MAX} bytes, the most that a record may have"
        );
        return Err(Failure::never_retry(cause).into());
    }
    Ok(output)
}
