//! The `qute` command: Qute at a terminal.
//!
//! A library, so that the parts can be tested; the binary only calls [`main`].
//!
//! | module | holds |
//! | --- | --- |
//! | [`args`] | the tree of all commands and flags, checked before anything connects |
//! | [`text`] | the small languages in it: formats, positions, durations |
//! | `dispatch` | which function runs a command, and what it logs |
//! | [`commands`] | one module per command |
//! | [`target`] | which cluster is meant, and who said so |
//! | [`contexts`] | saved clusters |
//! | [`whole_file`] | files that are written as a whole |
//! | [`connection`] | reaching the cluster; what its errors mean here |
//! | `mixed_clusters` | bootstrap lists that lead to several clusters |
//! | [`port`] | who listens where no broker answers |
//! | [`lines`] | standard input, split into lines |
//! | [`sink`] | standard output for streams of records |
//! | [`output`] | results as tables and JSON |
//! | [`terminal`] | whether colours and moving lines are welcome |
//! | [`progress`] | signs of life while something takes long |
//! | [`suggest`] | which name was meant by one that doesn't exist |
//! | [`interrupt`] | SIGINT and SIGTERM |
//! | `platform` | what differs between Linux and macOS |
//! | [`logging`] | what the libraries underneath say |
//! | [`exit`] | exit codes and the line an error becomes |
//!
//! Data goes to standard output, everything else to standard error. A command returns its exit
//! code or a [`exit::CommandError`], which is printed here and nowhere else.
//!
//! This library is internal to Qute. Programs use `qute-client`.

#![cfg_attr(not(qute_internal_docs), doc(hidden))]

pub mod args;
pub mod commands;
pub mod connection;
pub mod contexts;
mod dispatch;
pub mod exit;
pub mod interrupt;
pub mod lines;
pub mod logging;
mod mixed_clusters;
pub mod output;
mod platform;
pub mod port;
pub mod progress;
#[cfg(test)]
mod reexports;
pub mod sink;
pub mod target;
pub mod terminal;
pub mod text;
pub mod whole_file;

pub use qute_operations::text::suggest;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser as _;
use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;

use args::tree::{Command, CommandLine};
use args::{Cli, ClusterCommand, Extended};
use dispatch::Overrides;
use exit::{CommandError, Exit};
use interrupt::Interrupt;
use output::capture::{Captured, capture};

/// Runs `qute` with these arguments, the program's name first.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match CommandLine::try_parse_from(args) {
        Ok(line) => run(line).unwrap_or_else(report).into(),
        Err(error) => {
            // Help and version come this way too, with exit code 0. A closed output is no news.
            let _ = error.print();
            u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
        }
    }
}

/// Runs an administrative command in the caller's task, and returns what it has printed. The simulation uses it.
/// Flags that [`Cli`] does not hold, such as `--allow-unready` and `--cause`, need [`run_line_captured`].
#[doc(hidden)]
#[must_use]
pub fn run_captured(cli: Cli) -> LocalBoxFuture<'static, (Exit, Captured)> {
    captured(Ok(cli.into()), Overrides::default())
}

/// As [`run_captured`] for a line whose words have no spaces, with any command and flag. `signal` stands for SIGTERM.
#[doc(hidden)]
#[must_use]
pub fn run_line_captured(
    line: &str,
    signal: tokio::sync::watch::Receiver<bool>,
) -> LocalBoxFuture<'_, (Exit, Captured)> {
    let overrides = Overrides {
        interrupt: Some(Interrupt::by(signal)),
        archive: None,
    };
    captured(parse(line), overrides)
}

/// As [`run_line_captured`] for `qute cluster restore`, with this archive in place of the one that `--archive` names.
#[doc(hidden)]
#[must_use]
pub fn restore_captured(
    line: &str,
    archive: qute_archive::Archive,
) -> LocalBoxFuture<'_, (Exit, Captured)> {
    let restore = parse(line).and_then(|line| match line.command {
        Command::Cluster(Extended(ClusterCommand::Restore(_), _)) => Ok(line),
        _ => Err(CommandError::usage("the command is no restore")),
    });
    let overrides = Overrides {
        interrupt: None,
        archive: Some(archive),
    };
    captured(restore, overrides)
}

/// The backup that `qute archive` stores with each round.
#[doc(hidden)]
pub async fn backup_bytes(client: qute_client::Client) -> Result<Vec<u8>, String> {
    qute_operations::backup::for_archive(client, false).await
}

fn report(failure: CommandError) -> Exit {
    output::say_styled(failure.told(terminal::Painter::stderr()));
    failure.exit
}

fn run(line: CommandLine) -> Result<Exit, CommandError> {
    let runtime = match dispatch::log_filter(&line.command) {
        Some(quiet) => {
            logging::start(line.global.verbose, quiet);
            Builder::new_multi_thread().enable_all().build()
        }
        None => Builder::new_current_thread().build(),
    };
    let runtime = runtime
        .map_err(|error| CommandError::error(format!("can't start the runtime: {error}")))?;
    let result = runtime.block_on(dispatch::run(line, Overrides::default()));
    // Nothing that is still running matters to the answer.
    runtime.shutdown_background();
    result
}

fn parse(line: &str) -> Result<CommandLine, CommandError> {
    CommandLine::try_parse_from(line.split(' '))
        .map_err(|error| CommandError::usage(error.to_string()))
}

fn captured(
    line: Result<CommandLine, CommandError>,
    overrides: Overrides,
) -> LocalBoxFuture<'static, (Exit, Captured)> {
    let running = async { dispatch::run(line?, overrides).await };
    Box::pin(capture(async { running.await.unwrap_or_else(report) }))
}
