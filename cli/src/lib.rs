//! The `qute` command: Qute at a terminal.
//!
//! A library, so that the parts can be tested; the binary only calls [`main`].
//!
//! | module | holds |
//! | --- | --- |
//! | [`args`] | the command line, checked before anything connects |
//! | [`text`] | the small languages in it: formats, positions, durations |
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
pub mod exit;
pub mod interrupt;
pub mod lines;
pub mod logging;
mod mixed_clusters;
pub mod output;
pub mod port;
pub mod progress;
pub mod sink;
pub mod target;
pub mod terminal;
pub mod text;
pub mod whole_file;

pub use qute_operations::text::suggest;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
use futures::future::LocalBoxFuture;

use args::{Cli, Command, Global, QueueCommand};
use exit::{CommandError, Exit};
use interrupt::Interrupt;
use output::capture::{Captured, capture};

/// Runs `qute` with these arguments, the program's name first.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let matches = Cli::command().try_get_matches_from(args);
    let ran = matches.and_then(|matches| match QueueCommand::read(&matches)? {
        Some(command) => {
            let global = Global::from_arg_matches(&matches)?;
            logging::start(global.verbose, "off");
            Ok(block_on(commands::queue::run(&command, &global)))
        }
        None if let Some(command) = args::TableCommand::read(&matches)? => {
            let global = Global::from_arg_matches(&matches)?;
            logging::start(global.verbose, "off,qute_client::table=warn");
            Ok(block_on(commands::table::run(&command, &global)))
        }
        None if let Some(command) = args::ArchiveCommand::read(&matches)? => {
            let global = Global::from_arg_matches(&matches)?;
            logging::start(global.verbose, "off");
            Ok(block_on(commands::archive::run(&command, &global)))
        }
        None if let Some(args) = args::Kafka::read(&matches)? => {
            let global = Global::from_arg_matches(&matches)?;
            logging::start(global.verbose, "warn,qute_kafka=info");
            Ok(block_on(commands::kafka::run(args, &global)))
        }
        None if let Some(args) = args::Failover::read(&matches)? => {
            let global = Global::from_arg_matches(&matches)?;
            logging::start(global.verbose, "off");
            Ok(block_on(commands::failover::run(&args, &global)))
        }
        None if let Some(args) = args::Recreate::read(&matches)? => {
            let global = Global::from_arg_matches(&matches)?;
            logging::start(global.verbose, "off");
            Ok(block_on(commands::partition::recreate(&args, &global)))
        }
        None => Ok(run(Cli::from_arg_matches(&matches)?, &matches)),
    });
    match ran {
        Ok(result) => result.unwrap_or_else(report).into(),
        Err(error) => {
            // Help and version come this way too, with exit code 0. A closed output is no news.
            let _ = error.print();
            u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
        }
    }
}

/// Runs an administrative command in the caller's task, and returns what it has printed. The simulation uses it.
/// Flags that [`Cli`] does not hold, such as `--allow-unready` and `--cause`, have no effect here.
#[doc(hidden)]
#[must_use]
pub fn run_captured(cli: Cli) -> LocalBoxFuture<'static, (Exit, Captured)> {
    Box::pin(capture(async move {
        let result = connected(cli.command, &cli.global, None).await;
        result.unwrap_or_else(report)
    }))
}

/// As [`run_captured`] for a line whose words have no spaces, which can also be `qute mirror`, `qute failover` or
/// `qute partition recreate`. `signal` stands for SIGTERM.
#[doc(hidden)]
#[must_use]
pub fn run_line_captured(
    line: &str,
    signal: tokio::sync::watch::Receiver<bool>,
) -> LocalBoxFuture<'_, (Exit, Captured)> {
    let usage = |error: clap::Error| CommandError::usage(error.to_string());
    let running = async move {
        let matches = Cli::command().try_get_matches_from(line.split(' '));
        let matches = matches.map_err(usage)?;
        let global = Global::from_arg_matches(&matches).map_err(usage)?;
        if let Some(args) = args::Failover::read(&matches).map_err(usage)? {
            return commands::failover::run(&args, &global).await;
        }
        if let Some(args) = args::Recreate::read(&matches).map_err(usage)? {
            return commands::partition::recreate(&args, &global).await;
        }
        match Cli::from_arg_matches(&matches).map_err(usage)?.command {
            Command::Mirror(args) => {
                let (options, interrupt) = (args::options(Some(&matches)), Interrupt::by(signal));
                commands::mirror::run_with(&args, options, &global, &interrupt).await
            }
            command => Box::pin(connected(command, &global, Some(&matches))).await,
        }
    };
    Box::pin(capture(async { running.await.unwrap_or_else(report) }))
}

/// As [`run_line_captured`] for `qute cluster restore`, with this archive in place of the one that `--archive` names.
#[doc(hidden)]
#[must_use]
pub fn restore_captured(
    line: &str,
    archive: qute_archive::Archive,
) -> LocalBoxFuture<'_, (Exit, Captured)> {
    let usage = |error: clap::Error| CommandError::usage(error.to_string());
    let running = async move {
        let matches = Cli::command().try_get_matches_from(line.split(' '));
        let matches = matches.map_err(usage)?;
        let cli = Cli::from_arg_matches(&matches).map_err(usage)?;
        let Command::Cluster(args::ClusterCommand::Restore(args)) = cli.command else {
            return Err(CommandError::usage("the command is no restore"));
        };
        let options = args::options(matches.subcommand_matches("cluster"));
        Box::pin(commands::cluster::restore_from(
            Some(archive),
            &args,
            &options,
            &cli.global,
        ))
        .await
    };
    Box::pin(capture(async { running.await.unwrap_or_else(report) }))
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

fn run(cli: Cli, matches: &clap::ArgMatches) -> Result<Exit, CommandError> {
    match cli.command {
        Command::Completion { shell } => completion(shell),
        Command::Cert(command) => commands::cert::run(command),
        Command::Context(command) => commands::context::run(command, &cli.global),
        Command::Man(args) => commands::man::run(&args),
        command => {
            let quiet = match &command {
                Command::Dev(_) => "warn,openraft=off,foca=error",
                // A worker goes on after failures, so only the client's warnings tell of them.
                Command::Work(_) => "warn",
                // All else that the client has to say it says in its errors.
                _ => {
                    "off,qute_client::produce::delay=warn,qute_client::fetch::order=warn,qute_archive::history=warn"
                }
            };
            logging::start(cli.global.verbose, quiet);
            if args::allows_unready(matches) {
                block_on(commands::cluster::info(&cli.global, true))
            } else {
                block_on(connected(command, &cli.global, Some(matches)))
            }
        }
    }
}

fn block_on(
    command: impl Future<Output = Result<Exit, CommandError>>,
) -> Result<Exit, CommandError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| CommandError::error(format!("can't start the runtime: {error}")))?;
    let result = runtime.block_on(command);
    // Nothing that is still running matters to the answer.
    runtime.shutdown_background();
    result
}

async fn connected(
    command: Command,
    global: &Global,
    matches: Option<&clap::ArgMatches>,
) -> Result<Exit, CommandError> {
    // Signals end all other commands at once, which have nothing to finish.
    let interrupt = Interrupt::listen;
    match command {
        Command::Dev(args) => {
            commands::dev::run_with(&args, &args::options(matches), global, &interrupt()?).await
        }
        Command::Topic(args::TopicCommand::AddPartitions { name, partitions })
            if matches.is_some_and(args::is_unordered) =>
        {
            commands::topic::add_partitions(&name, partitions, false, global).await
        }
        Command::Topic(command) => commands::topic::run(command, global).await,
        Command::Partition(command) => commands::partition::run(command, global).await,
        Command::Produce(args) => {
            commands::produce::run_with(args, args::options(matches), global, &interrupt()?).await
        }
        Command::Consume(args) => {
            commands::consume::run_with(args, &args::options(matches), global, &interrupt()?).await
        }
        Command::Work(args) => {
            let interrupt = Interrupt::listen_with_hang_up()?;
            commands::work::run_with(&args, &args::options(matches), global, &interrupt).await
        }
        Command::Redrive(args) => {
            commands::redrive::run_with(args, args::options(matches), global, &interrupt()?).await
        }
        Command::Mirror(args) => {
            commands::mirror::run_with(&args, args::options(matches), global, &interrupt()?).await
        }
        Command::Exporter(args) => commands::exporter::run(&args, global, &interrupt()?).await,
        Command::Cluster(args::ClusterCommand::Restore(args)) => {
            let options = args::options(matches.and_then(|it| it.subcommand_matches("cluster")));
            commands::cluster::restore(&args, &options, global).await
        }
        Command::Cluster(command) => commands::cluster::run(command, global).await,
        Command::User(command) => commands::access::user(command, global).await,
        Command::Quota(command) => commands::access::quota(command, global).await,
        Command::Acl(command) => commands::access::acl(command, global).await,
        Command::Group(command) => commands::group::run(command, global).await,
        Command::Top(args) => commands::top::run(args, global, &interrupt()?).await,
        Command::Console(args) => commands::console::run(&args, global, &interrupt()?).await,
        Command::Bench(command) => commands::bench::run(command, global, &interrupt()?).await,
        Command::Doctor => commands::doctor::run(global).await,
        Command::Cert(command) => commands::cert::run(command),
        Command::Context(command) => commands::context::run(command, global),
        Command::Man(args) => commands::man::run(&args),
        Command::PartitionOf(args) => {
            commands::partition_of::run_with(&args, args::options(matches), global).await
        }
        Command::Completion { shell } => completion(shell),
    }
}

fn completion(shell: clap_complete::Shell) -> Result<Exit, CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "qute", &mut script);
    output::print_text(&String::from_utf8_lossy(&script))
}
