//! Gives groups and queues their positions in a mirror's copies, from what the mirror has saved in this cluster.
//!
//! | file | holds |
//! | --- | --- |
//! | `plan.rs` | the position of each group in each partition |
//! | `translate.rs` | from offsets of the original to those of the copy (pure) |
//! | `repeats.rs` | which records outside of runs are repeats |
//! | `periodic.rs` | the periodic jobs of queues |
//! | `report.rs` | what is returned |

mod periodic;
mod plan;
mod repeats;
mod report;
mod translate;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use qute_client::group::{GroupDescription, OffsetCommit, ResetPlan, ResetTo, SavedQueue};
use qute_client::{Client, ErrorKind};
use qute_proto::internal::CommitMetadata;

use crate::error::{Error, failure};
use crate::mirror::state::links::{self, LinkKey};
use crate::mirror::state::positions::{Kind, first_unfinished};
use crate::mirror::state::{is_state, map::Map};
use crate::observer::Observer;
use crate::text::counted;
use plan::Target;
pub use report::{Action, Report, Row};
use translate::count;

/// With the longest metadata, so many commits take half a MiB.
const COMMITS_AT_ONCE: usize = 128;

/// Which positions are carried over. The default is a dry run for all that mirrors have saved.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// Only these groups and queues, unless it is empty.
    pub groups: Vec<String>,
    /// Only these copies, unless it is empty.
    pub topics: Vec<String>,
    /// Partitions for which a group has an offset here are set, too.
    pub replace_offsets: bool,
    /// Without it, nothing is changed.
    pub execute: bool,
}

/// `client` leads to the destination of the mirrors. A group that cannot be set does not hold up the others.
///
/// # Errors
/// What the mirrors have saved cannot be read, or has no positions for the selection.
pub fn run<'a>(
    client: &'a Client,
    options: &'a Options,
    observer: &'a dyn Observer,
) -> BoxFuture<'a, Result<Report, Error>> {
    Box::pin(carry_all(client, options, observer))
}

async fn carry_all(
    client: &Client,
    options: &Options,
    observer: &dyn Observer,
) -> Result<Report, Error> {
    let plan = observer
        .during(
            "translating positions",
            Box::pin(plan::make(client, options, observer)),
        )
        .await?;
    let (mut all, mut failed) = (Vec::new(), 0_u64);
    for (group, targets) in plan {
        let mut rows = Vec::from_iter(targets.iter().map(|it| row(&group, it)));
        let periodic = periodic::reports(&targets);
        if let Err(error) = carry(client, &group, targets, &mut rows, options, observer).await {
            observer.warn(format_args!("group {group} is not set: {}", error.message));
            rows.iter_mut()
                .filter(|it| it.action == Action::Set)
                .for_each(|it| it.action = Action::Fail);
            failed += 1;
        } else if options.execute {
            periodic::register(client, &group, &periodic, observer).await;
        }
        all.append(&mut rows);
    }
    Ok(Report {
        rows: all,
        failed_groups: failed,
    })
}

fn row(group: &str, target: &Target) -> Row {
    let (position, to) = (&target.position, first_unfinished(&target.position));
    let unfinished =
        count(position.jobs.iter().map(|it| &it.offsets)) + target.log_end - position.end;
    Row {
        group: group.to_owned(),
        topic: target.topic.clone(),
        partition: target.id.partition,
        from: None,
        to,
        unfinished,
        repeated: if target.kind.is_queue() {
            0
        } else {
            target.log_end
                - to
                - unfinished
                - count(&CommitMetadata::new(&target.metadata).finished(to))
        },
        saved_at_ms: target.saved_at_ms,
        action: Action::Set,
    }
}

/// A group that has an offset here may have worked here since, so it keeps that.
async fn carry(
    client: &Client,
    group: &str,
    targets: Vec<Target>,
    rows: &mut [Row],
    options: &Options,
    observer: &dyn Observer,
) -> Result<(), Error> {
    let present = match client.groups().describe(group).await {
        Err(error) if error.code() == "unknown_group" => None,
        described => Some(described.map_err(|error| failure(&error))?),
    };
    let mut wanted = Vec::new();
    for (target, row) in targets.into_iter().zip(&mut *rows) {
        row.from = present.as_ref().and_then(|it| committed(it, &target));
        match row.from.is_some() && !options.replace_offsets {
            true => row.action = Action::Keep,
            false => wanted.push(target),
        }
    }
    if let differing @ 1.. = rows
        .iter()
        .filter(|it| it.action == Action::Keep && it.from != Some(it.to))
        .count()
    {
        observer.warn(format_args!(
            "group {group} keeps the other offsets that it has here in {}; --replace-offsets sets them",
            counted(differing, "partition")
        ));
    }
    let repeats = rows
        .iter()
        .filter(|it| it.action == Action::Set)
        .zip(&wanted);
    let repeats = repeats.filter(|(_, target)| !target.metadata.is_empty());
    if let repeated @ 1.. = repeats.map(|(row, _)| row.repeated).sum::<u64>() {
        observer.warn(format_args!(
            "group {group} has left more gaps than a commit holds, and repeats {} that it has finished",
            counted(repeated, "record")
        ));
    }
    match present {
        _ if wanted.is_empty() => Ok(()),
        Some(it) if !it.members.is_empty() => Err(Error::failed(
            "it has members here, which have to be stopped first",
        )),
        _ if options.execute => set(client, group, wanted, options, observer)
            .await
            .map_err(|error| failure(&error)),
        _ => Ok(()),
    }
}

fn committed(group: &GroupDescription, target: &Target) -> Option<u64> {
    let mut offsets = group.offsets.iter();
    Some(
        offsets
            .find(|it| {
                (it.partition.topic_id, it.partition.partition)
                    == (target.id.topic, target.id.partition)
            })?
            .offset,
    )
}

async fn set(
    client: &Client,
    group: &str,
    targets: Vec<Target>,
    options: &Options,
    observer: &dyn Observer,
) -> qute_client::Result<()> {
    let mut offsets = BTreeMap::new();
    let mut commits = Vec::new();
    let is_in_snapshot = targets.iter().any(|it| it.is_in_snapshot);
    // Only a reset moves back, and only a commit has metadata. A run that ends between the two would leave an offset to be kept.
    for target in &targets {
        let offset = first_unfinished(&target.position);
        if target.metadata.is_empty() || options.replace_offsets {
            offsets.insert((target.topic.clone(), target.id.partition), offset);
        }
        if !target.metadata.is_empty() {
            commits.push(
                OffsetCommit::new(&target.topic, target.id.partition, offset)
                    .metadata(&target.metadata),
            );
        }
    }
    if targets.iter().any(|it| it.kind.is_queue()) {
        let queue = SavedQueue {
            is_paused: targets.iter().any(|it| it.kind == Kind::PausedQueue),
            partitions: targets.into_iter().map(|it| (it.id, it.position)).collect(),
        };
        match client.groups().restore_queue(group, &queue).await {
            // The cluster is below feature level 4.
            Err(error) if error.kind() == ErrorKind::Invalid || error.code() == "protocol" => {
                observer.warn(format_args!(
                    "queue {group} is set to its first unfinished job, and all later ones run again: {error}"
                ))
            }
            restored => return restored,
        }
    }
    if !offsets.is_empty() {
        let mut plan = ResetPlan::new(ResetTo::Offsets(offsets));
        if is_in_snapshot {
            plan = plan.for_kafka();
        }
        client.groups().reset(group, plan).await?.execute().await?;
    }
    commit(client, group, &commits, observer).await
}

/// A commit needs `read` for the group, whereas `reset` has to be enough for a failover.
async fn commit(
    client: &Client,
    group: &str,
    commits: &[OffsetCommit],
    observer: &dyn Observer,
) -> qute_client::Result<()> {
    let mut offsets = BTreeMap::new();
    for some in commits.chunks(COMMITS_AT_ONCE) {
        match client.groups().commit(group, some.to_vec()).await {
            Err(error) if error.kind() == ErrorKind::Denied => {
                offsets.extend(
                    some.iter()
                        .map(|it| ((it.topic.clone(), it.partition), it.offset)),
                );
            }
            committed => committed?,
        }
    }
    if !offsets.is_empty() {
        let plan = ResetPlan::new(ResetTo::Offsets(offsets));
        client.groups().reset(group, plan).await?.execute().await?;
        observer.warn(format_args!(
            "group {group} repeats what it has finished above its offsets; with `read` for the group, --replace-offsets carries that too"
        ));
    }
    Ok(())
}

/// The names of the topics that mirrors have filled, as far as the caller may know.
pub fn copies(client: &Client) -> BoxFuture<'_, BTreeSet<String>> {
    Box::pin(async move {
        let (topics, mut copies) = (
            client.list_topics().await.unwrap_or_default(),
            BTreeSet::new(),
        );
        for state in topics.iter().filter(|it| is_state(it)) {
            let links = Map::<LinkKey>::load(client, &state.name)
                .await
                .unwrap_or_default();
            copies.extend(
                topics
                    .iter()
                    .filter(|it| links::originals(&links, it).next().is_some())
                    .map(|it| it.name.clone()),
            );
        }
        copies
    })
}
