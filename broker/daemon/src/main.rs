//! The `qute-broker` daemon.
//!
//! Exit codes: 0 after a clean shutdown (SIGTERM, SIGINT), 1 on a fatal error, 2 on wrong usage.

mod log;
mod manual;
mod readers;
mod recover;
mod restore;
mod runtime;
mod systemd;
mod truncate;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use qute_broker::{Broker, Settings};
use tokio::signal::unix::{SignalKind, signal};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A broker of Qute, a distributed message queue.
///
/// Flags override QUTE_* variables, which override the settings file. Without any, the broker is
/// a cluster of one on 127.0.0.1:7700. Exit codes: 0 clean stop, 1 fatal error, 2 wrong settings.
#[derive(Parser)]
#[command(name = "qute-broker", version, args_conflicts_with_subcommands = true)]
#[command(long_version = qute_env::build::long_version())]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Settings file (TOML)
    #[arg(long, value_name = "FILE", env = "QUTE_CONFIG")]
    config: Option<PathBuf>,
    /// Display name [default: host name]
    #[arg(long, value_name = "N")]
    name: Option<String>,
    /// Data directory, one broker each [default: ./qute-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Where gRPC is served [default: 127.0.0.1:7700]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address advertised to clients [default: the listening address]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Address advertised to brokers [default: --advertise]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_peers: Option<String>,
    /// Where gossip is received, UDP [default: the listening address]
    #[arg(long, value_name = "HOST:PORT")]
    gossip: Option<String>,
    /// Address advertised for gossip [default: the host of --gossip or --advertise-peers]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_gossip: Option<String>,
    /// Where /metrics, /healthz and /readyz are served [default: 127.0.0.1:7780]
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Peers' TCP addresses, comma-separated; may include its own
    #[arg(long, value_name = "HOST:PORT,..")]
    seeds: Option<String>,
    /// How many brokers found the cluster, this one included; without it a broker with seeds joins
    #[arg(long, value_name = "N")]
    expect: Option<u32>,
    /// Failure domain of this broker
    #[arg(long, value_name = "R")]
    rack: Option<String>,
    /// Certificate of this broker, PEM; `qute cert broker` makes one
    #[arg(long, value_name = "FILE")]
    tls_certificate: Option<String>,
    /// Its key, PEM
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,
    /// CAs whose brokers and clients are trusted, PEM
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
    /// Accept other hosts without TLS, authentication or ACLs
    #[arg(long)]
    insecure: bool,
    /// How the log is written to standard error
    #[arg(long, value_name = "FORMAT", env = "QUTE_LOG_FORMAT", value_enum, ignore_case = true, default_value_t = log::Format::Text)]
    log_format: log::Format,
}

#[derive(Subcommand)]
enum Command {
    /// Check a stopped broker's data directory for damage; exit 0 only if there is none
    Check {
        /// The data directory
        dir: PathBuf,
    },
    /// Let a stopped broker rejoin whose data directory was restored from a snapshot
    Restore(restore::Restore),
    /// Last resort: recover a stopped broker from the permanent loss of a majority
    Recover(recover::Recover),
    /// Last resort: truncate a stopped broker's replicas at their first damaged entry
    Truncate(truncate::Truncate),
    /// Print a completion script for a shell
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the manual page
    Man {
        /// Write the pages of all commands into this directory instead
        #[arg(long)]
        dir: Option<PathBuf>,
    },
}

impl Args {
    /// The settings that were given as flags.
    fn settings(self) -> impl Iterator<Item = (&'static str, String)> {
        [
            ("name", self.name),
            ("data_dir", self.data_dir),
            ("listen", self.listen),
            ("advertise", self.advertise),
            ("advertise_peers", self.advertise_peers),
            ("gossip", self.gossip),
            ("advertise_gossip", self.advertise_gossip),
            ("http", self.http),
            ("seeds", self.seeds),
            ("expect", self.expect.map(|n| n.to_string())),
            ("rack", self.rack),
            ("tls_certificate", self.tls_certificate),
            ("tls_key", self.tls_key),
            ("tls_ca", self.tls_ca),
            ("insecure", self.insecure.then(|| "true".to_owned())),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
    }
}

fn check(dir: &Path) -> ExitCode {
    let replicas = match qute_log::check(dir) {
        Ok(replicas) => replicas,
        Err(error) => {
            eprintln!("qute-broker: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut damaged = 0;
    for checked in &replicas {
        damaged += usize::from(checked.damage.is_some());
        println!(
            "{}\trecords {} to {}\tdigest {:08x}\t{}",
            checked.replica,
            checked.offsets.start,
            checked.offsets.end,
            checked.digest,
            checked.damage.as_deref().unwrap_or("whole")
        );
    }
    eprintln!("{} replicas, {damaged} damaged", replicas.len());
    match damaged {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn main() -> ExitCode {
    qute_env::build::set_commit(qute_commit::commit!());
    let mut args = Args::parse();
    match &args.command {
        Some(Command::Check { dir }) => return check(dir),
        Some(Command::Restore(restore)) => return restore.run(),
        Some(Command::Recover(recover)) => return recover.run(),
        Some(Command::Truncate(truncate)) => return truncate.run(),
        Some(Command::Completion { shell }) => return manual::completion(Args::command(), *shell),
        Some(Command::Man { dir }) => return manual::man(Args::command(), dir.as_deref()),
        None => {}
    }
    let log = args.log_format;
    let filter = std::env::var_os("QUTE_LOG");
    let filter = filter.as_ref().map(|filter| filter.to_string_lossy());
    if let Err(error) = log::start(filter.as_deref(), log) {
        log.last_words(format_args!("QUTE_LOG: {error}"));
        return ExitCode::from(2);
    }
    let file = args.config.take();
    let config = match Settings::load(file.as_deref(), std::env::vars_os(), args.settings()) {
        Ok(config) => config,
        Err(error) => {
            systemd::failed(&error);
            log.last_words(error);
            return ExitCode::from(2);
        }
    };
    let runtime = match runtime::build() {
        Ok(runtime) => runtime,
        Err(error) => {
            log.last_words(format_args!("cannot start the runtime: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(run(config, log));
    runtime::shut_down(runtime);
    code
}

/// How long a broker may take to stop in order.
const STOP_DEADLINE: std::time::Duration = std::time::Duration::from_secs(25);

async fn run(config: Settings, log: log::Format) -> ExitCode {
    let (mut terminate, mut interrupt, mut hangup) = match (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
        signal(SignalKind::hangup()),
    ) {
        (Ok(terminate), Ok(interrupt), Ok(hangup)) => (terminate, interrupt, hangup),
        (Err(error), _, _) | (_, Err(error), _) | (_, _, Err(error)) => {
            log.last_words(format_args!("cannot listen for signals: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let broker = tokio::select! {
        started = Broker::start_with(config) => match started {
            Ok(broker) => broker,
            Err(error) => {
                systemd::failed(&error);
                log.last_words(error);
                return ExitCode::FAILURE;
            }
        },
        _ = terminate.recv() => return ExitCode::SUCCESS,
        _ = interrupt.recv() => return ExitCode::SUCCESS,
    };
    let mut report = Box::pin(systemd::report(&broker));
    let fatal = loop {
        tokio::select! {
            _ = terminate.recv() => break None,
            _ = interrupt.recv() => break None,
            _ = hangup.recv() => broker.reload_certificates(),
            fault = broker.fatal() => break Some(fault),
            never = &mut report => match never {},
        }
    };
    drop(report);
    systemd::stopping().await;
    // If the disk hangs, so does some step of an orderly stop. The runtime then closes the
    // connections, which a process with a hanging thread would keep open.
    let stopped = tokio::time::timeout(STOP_DEADLINE, broker.shutdown()).await;
    if stopped.is_err() {
        log.last_words(format_args!("stopped without waiting for the disk"));
    }
    if let Some(fault) = &fatal {
        // It can contain a text from another broker.
        log.last_words(log::one_line(fault));
    }
    if fatal.is_none() && stopped.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
