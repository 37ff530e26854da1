//! The loop over a source of records.
//!
//! Bytes leave in large buffers while there is more to come, and at once when there is not. An error
//! of one partition is said and the others go on; the exit code remembers it.

use std::collections::HashSet;
use std::time::Duration;

use qute_client::{Batch, Error};

use super::outlet::Outlet;
use super::source::{Item, Source};
use crate::connection::failure;
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::sink::{self, ReaderLeft};

/// How long the last bytes may take to leave after a signal.
const LAST_FLUSH: Duration = Duration::from_secs(5);

/// One run over a source.
#[derive(Debug)]
pub struct ConsumeSession {
    source: Source,
    outlet: Outlet<Batch>,
    reader_left: ReaderLeft,
    faults: Faults,
    failed: Option<CommandError>,
}

/// What the session does next.
enum Step {
    Next(Option<Item>),
    Written(Result<(), sink::Error>),
    Interrupted,
    ReaderLeft,
}

impl ConsumeSession {
    /// From the source through the outlet, as long as somebody reads it.
    pub fn new(source: Source, outlet: Outlet<Batch>, reader_left: ReaderLeft) -> Self {
        Self {
            source,
            outlet,
            reader_left,
            faults: Faults::default(),
            failed: None,
        }
    }

    /// The source, once the run is over.
    pub fn into_source(self) -> Source {
        self.source
    }

    /// Until the source ends, enough is printed, a signal comes or the reader leaves.
    ///
    /// # Errors
    /// What the source said, or standard output can't be written.
    pub async fn run(&mut self, interrupt: &Interrupt) -> Result<Exit, CommandError> {
        let mut interrupted = false;
        while !self.outlet.is_done() {
            match self.step(interrupt).await {
                Step::Next(None) => break,
                Step::Interrupted => {
                    interrupted = true;
                    break;
                }
                Step::Next(Some(Item::Records(records))) => self.outlet.print(records),
                Step::Next(Some(Item::Fault(error))) => self.faults.note(&error),
                Step::Next(Some(Item::Failed(failure))) => {
                    self.failed = Some(failure);
                    break;
                }
                Step::Written(Ok(())) => {}
                Step::Written(Err(error)) => return error.ending(),
                Step::ReaderLeft => return Ok(Exit::Done),
            }
        }
        self.outlet.end();
        tokio::select! {
            ended = self.finish() => ended,
            // With a signal there is a limit on what a stalled reader may hold up.
            () = async {
                if !interrupted {
                    interrupt.wait().await;
                }
                tokio::time::sleep(LAST_FLUSH).await;
            } => Err(CommandError::error(format!(
                "standard output took nothing for {}",
                humantime::format_duration(LAST_FLUSH)
            ))),
        }
    }

    async fn step(&mut self, interrupt: &Interrupt) -> Step {
        if self.outlet.is_full() {
            return tokio::select! {
                biased;
                () = interrupt.wait() => Step::Interrupted,
                () = self.reader_left.wait() => Step::ReaderLeft,
                written = self.outlet.write() => Step::Written(written),
            };
        }
        if let Some(next) = self.source.ready() {
            // There is more: no system call and no waiting in between.
            return Step::Next(next);
        }
        let unwritten = self.outlet.holds_something();
        tokio::select! {
            biased;
            () = interrupt.wait() => Step::Interrupted,
            () = self.reader_left.wait() => Step::ReaderLeft,
            written = self.outlet.write(), if unwritten => Step::Written(written),
            next = self.source.next() => Step::Next(next),
        }
    }

    /// Lets the last bytes out.
    async fn finish(&mut self) -> Result<Exit, CommandError> {
        let flushed = tokio::select! {
            flushed = self.outlet.flush() => flushed,
            () = self.reader_left.wait() => return Ok(Exit::Done),
        };
        match (flushed, self.failed.take()) {
            (Ok(()), Some(failure)) => Err(failure),
            (Ok(()), None) => self.faults.ending(),
            (Err(error), _) => error.ending(),
        }
    }
}

/// What went wrong with single partitions.
#[derive(Debug, Default)]
struct Faults {
    said: HashSet<(&'static str, String)>,
    exit: Option<Exit>,
    unsaid: u64,
}

impl Faults {
    /// Says an error, once for all partitions that have the same.
    fn note(&mut self, error: &Error) {
        let told = failure(error);
        self.exit = self.exit.or(Some(told.exit));
        if self.said.insert((error.code(), error.message().to_owned())) {
            say(&told);
        } else {
            self.unsaid += 1;
        }
    }

    fn ending(&self) -> Result<Exit, CommandError> {
        if self.unsaid > 0 {
            say(format_args!("({} more errors of these kinds)", self.unsaid));
        }
        Ok(self.exit.unwrap_or(Exit::Done))
    }
}
