//! `qute consume`: records to standard output, in offset order per partition.
//!
//! ```text
//! source --records--> outlet: printer -> buffer -> sink -> standard output
//!   ^                                       |
//!   '------ acknowledged, once the bytes are written (what a group may commit)
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `source.rs` | where the records come from: a consumer, with `-g` as a member of a group |
//! | `session.rs` | the loop over a source, signals, and how it ends |
//! | `outlet.rs` | records on their way out, and which of them are written |
//! | `caveats.rs` | notes on what the output lacks |
//! | `printer.rs` | how a record becomes bytes |

mod caveats;
mod outlet;
pub(super) mod printer;
mod session;
pub(super) mod source;

use crate::args::{Consume, ConsumeOptions, Global};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::progress::RecordProgress;
use crate::sink::Sink;
use outlet::Outlet;
use printer::Printer;
use session::ConsumeSession;
use source::Source;

/// Runs the command.
///
/// # Errors
/// A wrong combination of flags, an unknown topic or partition, no leader until the deadline.
pub async fn run(
    args: Consume,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    run_with(args, &ConsumeOptions::default(), global, interrupt).await
}

pub(crate) async fn run_with(
    args: Consume,
    options: &ConsumeOptions,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    let archive = options.source.open()?;
    let printer = Printer::new(args.format.clone(), global.output)?;
    let source = tokio::select! {
        opened = Source::open(&args, options, archive, global) => opened?,
        () = interrupt.wait() => return Ok(Exit::Done),
    };
    let (sink, reader_left) = match Sink::stdout() {
        Ok(opened) => opened,
        Err(error) => return error.ending(),
    };
    let title = format!("reading {}", args.topic);
    let progress = RecordProgress::records_beside_stdout(title, args.count);
    let outlet = Outlet::new(printer, sink, args.count, progress);
    let mut session = ConsumeSession::new(source, outlet, reader_left);
    let ended = session.run(interrupt).await;
    let closed = session.into_source().close().await;
    // What went wrong first says more.
    ended.and_then(|exit| closed.map(|()| exit))
}
