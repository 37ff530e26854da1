//! `qute mirror`: copies topics to another cluster, at least once.
//!
//! ```text
//!  source: group --batches--> enqueue --> destination: the same partition
//!            ^                   | tickets
//!            '-- commit <-- ack once the records and their new offsets are stored
//! ```
//!
//! The consumer's buffer bounds the records between the two, and so the memory. A mirror resumes from the group's commits.
//!
//! | file | holds |
//! | --- | --- |
//! | `copy.rs` | one consumer and one producer, until the end or a failure |
//! | `acknowledge.rs` | the way back from tickets to acknowledgements |
//! | `divergence.rs` | originals that have lost copied records |
//! | `upkeep.rs` | what is done at intervals |
//! | `originals.rs`, `loops.rs` | which topics of the source are copied |
//! | `topics.rs`, `growth.rs` | the topics of the destination, and when they grow |
//! | `groups.rs` | the positions of the source's groups |
//! | `state/`, `recorder.rs` | what the destination keeps for `qute failover` and other mirrors, and its writer |
//! | `status.rs` | the line about progress and lag |

mod acknowledge;
mod copy;
mod divergence;
mod groups;
mod growth;
mod loops;
mod originals;
mod recorder;
pub(super) mod state;
mod status;
mod topics;
mod upkeep;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use qute_client::group::{CommittedOffset, GroupPartition, PartitionLag};
use qute_client::{Client, ErrorKind};
use qute_proto::ids::TopicId;
use qute_proto::partition::hash_of;

use crate::args::{Global, Mirror, MirrorOptions};
use crate::commands::consume::source::regex;
use crate::connection::{config_for, connect, connect_with, explained, failure};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::target::Target;
use crate::text::counted;
use crate::text::position::StartPosition;

/// After a failure that can pass.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What all attempts share.
struct Mirroring<'a> {
    args: &'a Mirror,
    options: MirrorOptions,
    source: Client,
    destination: Client,
    source_id: String,
    destination_id: String,
    group: String,
    state_topic: String,
    source_links: tokio::sync::Mutex<originals::SourceLinks>,
    /// The topics that were filled from the destination, each with the reason if it is not copied back.
    reversals: RefCell<BTreeMap<TopicId, Option<&'static str>>>,
    /// Where partitions without a commit begin.
    first: Cell<StartPosition>,
    said: RefCell<BTreeSet<String>>,
    /// Whether a topic of the source is copied.
    selects: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// How long a record may take, and with `-e` how long nothing may happen. Otherwise an outage is waited for: a record
    /// that is given up would be overtaken by later ones.
    patience: Duration,
    /// Records that the destination has stored.
    copied: Cell<u64>,
    /// Records that the source deleted before they were copied.
    missed: Cell<u64>,
    /// A standby has not.
    has_had_partitions: Cell<bool>,
}

impl Mirroring<'_> {
    /// Each attempt would say it again.
    fn say_once(&self, line: String) {
        if self.said.borrow_mut().insert(line.clone()) {
            say(line);
        }
    }

    async fn commits(&self) -> Result<Vec<CommittedOffset>, CommandError> {
        match self.source.groups().offsets(&self.group).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            commits => commits.map_err(|error| copy::of_source(&error)),
        }
    }

    async fn lags(&self) -> Result<Vec<PartitionLag>, CommandError> {
        match self.source.groups().lag(&self.group).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            lags => lags.map_err(|error| copy::of_source(&error)),
        }
    }

    /// Whether these commits of the group show an earlier start.
    fn has_begun(&self, commits: &[CommittedOffset]) -> bool {
        let mut partitions = commits.iter().map(|it| &it.partition);
        partitions.any(|it| it.topic.is_none() || self.copies(it))
    }

    /// The group can also have the offsets of other mirrors.
    fn copies(&self, partition: &GroupPartition) -> bool {
        partition.topic.as_deref().is_some_and(&*self.selects)
    }
}

/// The same for the same topics, so that a second process waits as a standby: it could overtake records that the first one
/// has in flight.
fn instance(args: &Mirror) -> String {
    let mut topics = args.topics.clone();
    topics.sort();
    format!("mirror-{:08x}", hash_of(topics.join("\n").as_bytes()))
}

/// The offset below which a partition has nothing left to copy.
fn copied_offset(lag: &PartitionLag) -> u64 {
    lag.committed
        .max(lag.bounds.map(|it| it.log_start_offset))
        .unwrap_or(0)
}

/// Runs until a signal comes, or with `-e` until the end.
///
/// # Errors
/// A cluster cannot be reached at the start, or refuses something for good.
pub async fn run(
    args: &Mirror,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    run_with(args, MirrorOptions::default(), global, interrupt).await
}

pub(crate) async fn run_with(
    args: &Mirror,
    options: MirrorOptions,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    let mirroring = tokio::select! {
        prepared = prepare(args, options, global) => prepared?,
        () = interrupt.wait() => return Err(CommandError::error("interrupted before anything was copied")),
    };
    say(format_args!(
        "copying {}, as group {}",
        args.topics.join(", "),
        mirroring.group
    ));
    let copying = async {
        loop {
            match Box::pin(copy::run(&mirroring, interrupt)).await {
                Err(error) if error.exit == Exit::Timeout && !args.end && !interrupt.has_come() => {
                    say(format_args!(
                        "note: {}; going on from the last commit",
                        error.message
                    ));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Ok(copy::Ended::Outdated) if !interrupt.has_come() => {}
                ended => return ended,
            }
        }
    };
    let ended = tokio::select! {
        ended = copying => ended,
        never = status::report(&mirroring, global.output) => match never {},
    };
    say(format_args!(
        "copied {}",
        counted(mirroring.copied.get(), "record")
    ));
    ended?;
    match mirroring.missed.get() {
        _ if args.end && interrupt.has_come() => {
            Err(CommandError::error("interrupted before the end")
                .hint("the same command resumes from here"))
        }
        missed if args.end && missed > 0 => Err(CommandError::error(format!(
            "the source had deleted {} that the destination lacks",
            counted(missed, "record")
        ))),
        _ => Ok(Exit::Done),
    }
}

async fn prepare<'a>(
    args: &'a Mirror,
    options: MirrorOptions,
    global: &Global,
) -> Result<Mirroring<'a>, CommandError> {
    let patterns = args
        .topics
        .iter()
        .filter(|_| args.regex)
        .map(|it| regex(it));
    let patterns: Vec<_> = patterns.collect::<Result<_, _>>()?;
    if !args.prefix.is_empty() {
        let checked = qute_proto::topic::check_name(&format!("{}t", args.prefix));
        checked.map_err(|error| CommandError::usage(format!("--prefix: {error}")))?;
    }
    let source = connect(global).await.map_err(|error| at("source", error))?;
    let destination = connect_destination(args, global)
        .await
        .map_err(|error| at("destination", error))?;
    let id = async |client: &Client| {
        client
            .greeting(None)
            .await
            .map(|it| it.cluster_id)
            .map_err(|error| failure(&error))
    };
    let (from, to) = (id(&source).await?, id(&destination).await?);
    let to =
        to.ok_or_else(|| CommandError::error("the destination has not formed a cluster yet"))?;
    let is_same = from == Some(to);
    let is_own_copy = |name: &String| args.topics.contains(&format!("{}{name}", args.prefix));
    if is_same && args.topics.iter().any(is_own_copy) {
        return Err(CommandError::error(
            "source and destination are one cluster, and the mirror would read its own copies",
        )
        .hint("name another destination, or other names with --prefix"));
    }
    let selects: Arc<dyn Fn(&str) -> bool + Send + Sync> = if args.regex {
        let copies = is_same.then(|| args.prefix.clone());
        let is_copy = move |name: &str| {
            copies
                .as_ref()
                .is_some_and(|prefix| name.starts_with(prefix))
        };
        Arc::new(move |name| !is_copy(name) && patterns.iter().any(|it| it.is_match(name)))
    } else {
        // A group would wait for a topic that is only misspelled.
        for topic in &args.topics {
            explained(&source, source.list_offsets(topic, &[]).await).await?;
        }
        let names = args.topics.clone();
        Arc::new(move |name| names.iter().any(|it| it == name))
    };
    let group = args
        .group
        .clone()
        .unwrap_or_else(|| format!("mirror-{}{to}", args.prefix));
    let source_id = from.map_or_else(String::new, |it| it.to_string());
    Ok(Mirroring {
        args,
        options,
        source,
        destination,
        state_topic: state::topic_name(&format!("{source_id} {group} {}", instance(args))),
        source_id,
        destination_id: to.to_string(),
        group,
        source_links: Default::default(),
        first: Cell::new(args.offset),
        reversals: RefCell::default(),
        said: RefCell::default(),
        selects,
        patience: if args.end {
            global.delivery_timeout()
        } else {
            Duration::MAX
        },
        copied: Cell::new(0),
        missed: Cell::new(0),
        has_had_partitions: Cell::new(false),
    })
}

/// The credentials of the flags and variables are those of the source, and never go to the destination.
async fn connect_destination(args: &Mirror, global: &Global) -> Result<Client, CommandError> {
    if args.to.as_ref().is_some_and(|it| it.is_encrypted()) {
        return Err(CommandError::usage("--to has no certificates")
            .hint("save the cluster with `qute context add`, and name it with --to-context"));
    }
    let global = Global {
        bootstrap: args.to.clone(),
        context: args.to_context.clone(),
        credentials: Default::default(),
        dangerously_accept_any_certificate: false,
        ..global.clone()
    };
    let target = Target::resolve(&global)?;
    let connected = connect_with(config_for(&target, &global)?, &target).await;
    connected.map_err(|error| match args.to {
        Some(_) => error.hint("--to has to name the `listen` port of a broker that runs"),
        None => error,
    })
}

/// Says which of the two clusters an error is from.
fn at(cluster: &str, error: CommandError) -> CommandError {
    CommandError {
        message: format!("{cluster}: {}", error.message),
        ..error
    }
}
