//! One run of the command, and what its end means for the record.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use qute_client::{ConsumedRecord, Failure, HandlerError};
use qute_proto::batch::RECORD_BYTES_MAX;
use rustix::event::Timespec;
use tokio::io::AsyncReadExt as _;
use tokio::process::ChildStdout;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::input;
use super::process::{Channels, ProcessGroup};
use super::stderr::Stderr;
use crate::exit::CommandError;
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::platform::has_hung_up;

/// `EX_DATAERR` of sysexits.h.
const EXIT_GIVE_UP: i32 = 65;
/// From SIGTERM to SIGKILL.
pub(super) const KILL_AFTER: Duration = Duration::from_secs(5);
/// An output that is open so long after the command's exit gets a warning.
const OPEN_OUTPUT_PATIENCE: Duration = Duration::from_secs(2);

/// The command of a worker.
pub(super) struct Program {
    name: OsString,
    arguments: Vec<OsString>,
    keeps_output: bool,
    stop_timeout: Duration,
    interrupt: Interrupt,
    stopped: CancellationToken,
    failure: OnceLock<CommandError>,
    cut_off: AtomicU64,
}

struct Finished {
    status: ExitStatus,
    output: Vec<u8>,
    last_line: String,
}

/// Tells of a command whose future the run has dropped.
struct KillNote<'a>(Option<&'a str>);

impl Drop for KillNote<'_> {
    fn drop(&mut self) {
        if let Some(job) = self.0 {
            say(format_args!(
                "warning: killed {job}: its time is up, or its record goes to another worker"
            ));
        }
    }
}

impl Program {
    pub(super) fn new(
        command: &[OsString],
        keeps_output: bool,
        stop_timeout: Duration,
        interrupt: &Interrupt,
    ) -> Self {
        let mut words = command.iter().cloned();
        Self {
            name: words.next().unwrap_or_default(),
            arguments: words.collect(),
            keeps_output,
            stop_timeout,
            interrupt: interrupt.clone(),
            stopped: CancellationToken::new(),
            failure: OnceLock::new(),
            cut_off: AtomicU64::new(0),
        }
    }

    /// Starts the stop timeout of the running commands.
    pub(super) fn stop(&self) {
        self.stopped.cancel();
    }

    /// Completes after a signal or [`Self::stop`], and when the command cannot start or has nowhere to print.
    pub(super) async fn stopping(&self) {
        self.stopped
            .run_until_cancelled(self.interrupt.wait())
            .await;
    }

    pub(super) fn failure(&self) -> Option<CommandError> {
        self.failure.get().cloned()
    }

    /// How many commands the stop has kept from finishing.
    pub(super) fn cut_off(&self) -> u64 {
        self.cut_off.load(Ordering::Relaxed)
    }

    /// Returns the standard output, if it is kept.
    ///
    /// # Cancel safety
    /// Dropping the future kills the command.
    pub(super) async fn run(
        self: Arc<Self>,
        record: ConsumedRecord,
    ) -> Result<Vec<u8>, HandlerError> {
        if self.interrupt.has_come() {
            return Err(Failure::release("the worker stops").into());
        }
        let (group, channels) = self.start(&record).map_err(|error| {
            let name = self.name.display();
            let hint = match name.to_string().contains(' ') {
                true => "; no shell is involved: write sh -c '...'",
                false => "",
            };
            self.fail(format!("can't start {name}: {error}{hint}"))
        })?;
        let job = format!(
            "the command for {} offset {}",
            record.topic_partition(),
            record.offset
        );
        let mut note = KillNote(Some(&job));
        let mut finishing = pin!(finish(channels, &job));
        let finished = tokio::select! {
            biased;
            finished = &mut finishing => finished,
            () = async { self.stopping().await; sleep(self.stop_timeout).await } => {
                say(format_args!("warning: {job} has not finished within --stop-timeout, and gets SIGTERM"));
                // Even exit code 0 proves nothing now: it can come from a trap, or from the last process of a pipeline.
                let released = self.release();
                group.terminate();
                if timeout(KILL_AFTER, finishing).await.is_err() {
                    return Err(released);
                }
                Err(released)
            }
        };
        note.0.take();
        drop(group);
        self.judge(finished?).await
    }

    fn start(&self, record: &ConsumedRecord) -> io::Result<(ProcessGroup, Channels)> {
        let mut command = Command::new(&self.name);
        command.args(&self.arguments).stderr(Stdio::piped());
        if self.keeps_output {
            command.stdout(Stdio::piped());
        }
        input::pass(record, &mut command)?;
        ProcessGroup::spawn(command)
    }

    async fn judge(&self, finished: Finished) -> Result<Vec<u8>, HandlerError> {
        let Finished {
            status,
            output,
            last_line,
        } = finished;
        if status.success() {
            return Ok(output);
        }
        if !self.keeps_output && is_output_closed() {
            return Err(self.fail("standard output is closed".to_owned()).into());
        }
        let cause = match last_line.is_empty() {
            true => format!("the command has ended with {status}"),
            false => format!("{last_line} ({status})"),
        };
        if status.code() == Some(EXIT_GIVE_UP) {
            return Err(Failure::never_retry(cause).into());
        }
        match timeout(signal_delay(status), self.interrupt.wait()).await {
            Ok(()) => Err(self.release()),
            Err(_) => Err(cause.into()),
        }
    }

    fn release(&self) -> HandlerError {
        self.cut_off.fetch_add(1, Ordering::Relaxed);
        Failure::release("the worker's stop has ended the command").into()
    }

    /// Ends the worker. It is not the record's fault, so the attempt does not count.
    fn fail(&self, message: String) -> Failure {
        self.failure.get_or_init(|| CommandError::error(&message));
        self.stop();
        Failure::release(message)
    }
}

/// A service manager can signal all processes, and a command can end before the worker has seen its own signal. So a failure
/// counts only after this time.
fn signal_delay(status: ExitStatus) -> Duration {
    // Shells add 128 to the signal of their child.
    match status.signal().or(status.code().map(|code| code - 128)) {
        Some(libc::SIGTERM | libc::SIGINT | libc::SIGHUP) => Duration::from_secs(1),
        _ => Duration::from_millis(10),
    }
}

/// As for `$(...)`, a result is complete at the command's exit and the end of its output.
async fn finish(channels: Channels, job: &str) -> Result<Finished, HandlerError> {
    let Channels {
        mut exit,
        stdout,
        stderr,
    } = channels;
    let stderr = Stderr::forward(stderr);
    let mut reading = pin!(read_output(stdout));
    let (output, status) = tokio::select! {
        output = &mut reading => {
            let output = output?;
            (output, exit.await?)
        }
        status = &mut exit => match status? {
            status if !status.success() => (Vec::new(), status),
            status => match timeout(OPEN_OUTPUT_PATIENCE, &mut reading).await {
                Ok(output) => (output?, status),
                Err(_) => {
                    say(format_args!("warning: {job} has ended, but a process that it has started keeps its output open"));
                    (reading.await?, status)
                }
            },
        },
    };
    Ok(Finished {
        status,
        output,
        last_line: stderr.last_line(!status.success()).await,
    })
}

fn is_output_closed() -> bool {
    has_hung_up(io::stdout(), Some(&Timespec::default()))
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
