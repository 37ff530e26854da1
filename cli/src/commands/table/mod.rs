//! The commands for compacted topics.

mod compact;
mod print;

use qute_client::{Client, Error};

use crate::args::{Compact, Global, Output, PrintTable};
use crate::connection;
use crate::exit::{CommandError, Exit};
use crate::interrupt::Listen;
pub(crate) use compact::preview as preview_compaction;

pub(crate) async fn print(
    args: PrintTable,
    global: &Global,
    listen: impl Listen,
) -> Result<Exit, CommandError> {
    run(print::run(&args, global), args.follow, global, listen).await
}

pub(crate) async fn compact(
    args: Compact,
    global: &Global,
    listen: impl Listen,
) -> Result<Exit, CommandError> {
    run(
        compact::run(&args, global),
        args.every.is_some(),
        global,
        listen,
    )
    .await
}

async fn run(
    work: impl Future<Output = Result<Exit, CommandError>>,
    is_endless: bool,
    global: &Global,
    listen: impl Listen,
) -> Result<Exit, CommandError> {
    // Otherwise a signal ends the process, so that half a table does not pass for a whole one.
    if !is_endless {
        return work.await;
    }
    if global.output == Output::Json {
        return Err(CommandError::usage(
            "--output json is one document, and this command does not end",
        )
        .hint("use --output jsonl"));
    }
    let interrupt = listen()?;
    tokio::select! {
        ended = work => ended,
        () = interrupt.wait() => Ok(Exit::Done),
    }
}

async fn explain(client: &Client, error: &Error) -> CommandError {
    let told = connection::explain(client, error).await;
    match (error.code(), error.topic(), error.partition()) {
        ("table_too_large", ..) => told.hint("raise --bytes-max"),
        ("invalid_argument", Some(topic), None) => {
            told.hint(format!("`qute topic config {topic}` shows its settings"))
        }
        _ => told,
    }
}
