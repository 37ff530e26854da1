//! `qute mirror`: copies topics to another cluster, at least once.
//!
//! ```text
//!  source: group --batches--> enqueue --> destination: the same partition
//!            ^                   | tickets
//!            '-- commit <-- ack once all records of the batch are stored
//! ```
//!
//! The consumer's buffer bounds the records between the two, and so the memory. The group's commits are all the state there is.
//!
//! | file | holds |
//! | --- | --- |
//! | `copy.rs` | one consumer and one producer, until the end or a failure |
//! | `topics.rs` | the topics of the destination |
//! | `status.rs` | the line about progress and lag |

mod copy;
mod status;
mod topics;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use qute_client::group::GroupPartition;
use qute_client::{Client, Topics};
use qute_proto::partition::hash_of;

use crate::args::{Global, Mirror};
use crate::commands::consume::source::regex;
use crate::connection::{config_for, connect, connect_with, explained, failure};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::target::Target;
use crate::text::counted;

/// After a failure that can pass.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What all attempts share.
struct Mirroring<'a> {
    args: &'a Mirror,
    source: Client,
    destination: Client,
    group: String,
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
    fn topics(&self) -> Topics {
        let selects = Arc::clone(&self.selects);
        match self.args.regex {
            true => Topics::matching(move |name| selects(name)),
            false => Topics::from(self.args.topics.clone()),
        }
    }

    /// The same for the same topics, so that a second process waits as a standby: it could overtake records that the first one
    /// has in flight.
    fn instance(&self) -> String {
        let mut topics = self.args.topics.clone();
        topics.sort();
        format!("mirror-{:08x}", hash_of(topics.join("\n").as_bytes()))
    }

    /// The group can also have the offsets of other mirrors.
    fn copies(&self, partition: &GroupPartition) -> bool {
        partition.topic.as_deref().is_some_and(&*self.selects)
    }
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
    let mirroring = tokio::select! {
        prepared = prepare(args, global) => prepared?,
        () = interrupt.wait() => return Err(CommandError::error("interrupted before anything was copied")),
    };
    say(format_args!(
        "copying {}, as group {}",
        args.topics.join(", "),
        mirroring.group
    ));
    let copying = async {
        loop {
            match copy::run(&mirroring, interrupt).await {
                Err(error) if error.exit == Exit::Timeout && !args.end && !interrupt.has_come() => {
                    say(format_args!(
                        "note: {}; going on from the last commit",
                        error.message
                    ));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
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

async fn prepare<'a>(args: &'a Mirror, global: &Global) -> Result<Mirroring<'a>, CommandError> {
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
    Ok(Mirroring {
        args,
        source,
        destination,
        group: args
            .group
            .clone()
            .unwrap_or_else(|| format!("mirror-{}{to}", args.prefix)),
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
