//! Reads what mirrors have saved, and finds each group's position in each partition of the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use qute_client::group::{PartitionId, SavedPartition};
use qute_client::{Client, OffsetSpec, TopicDescription};
use qute_proto::topic::{is_compacted, retention_groups};

use super::translate::{count, finished_ranges, gaps, in_snapshot, translate, unfinished};
use super::{Options, repeats};
use crate::error::{Error, failure};
use crate::history;
use crate::mirror::is_own_group;
use crate::mirror::state::links::{self, Link, LinkKey, SavedPeriodic};
use crate::mirror::state::positions::{self, Kind, Place, PositionKey, Positions};
use crate::mirror::state::runs::{self, Pair, Run, RunKey, Runs};
use crate::mirror::state::{is_state, map::Map};
use crate::observer::Observer;
use crate::text::counted;

/// The position of a group in one partition of a copy.
pub(super) struct Target {
    pub(super) topic: String,
    pub(super) id: PartitionId,
    pub(super) kind: Kind,
    pub(super) position: SavedPartition,
    /// For the commit of a group that obeys finished ranges.
    pub(super) metadata: String,
    /// The position is below the log start of a table, where only Kafka's clients can read.
    pub(super) is_in_snapshot: bool,
    pub(super) log_end: u64,
    pub(super) saved_at_ms: Option<u64>,
    /// The group's periodic jobs whose ticks go to this partition.
    pub(super) periodic: Vec<SavedPeriodic>,
}

/// By group.
pub(super) type Plan = BTreeMap<String, Vec<Target>>;

/// The state of one mirror.
struct Saved {
    links: BTreeMap<LinkKey, Link>,
    runs: Runs,
    positions: Positions,
}

/// A copy has several if its original was recreated, or if several are copied into it.
struct Original<'a> {
    id: &'a str,
    link: &'a Link,
    positions: &'a Positions,
    /// By partition, as far as the copy still has their records.
    runs: BTreeMap<u32, Vec<Run>>,
    /// The same with the records that the copy has deleted, as far as mirrors remember them.
    whole_runs: BTreeMap<u32, Vec<Run>>,
}

impl Original<'_> {
    fn position(&self, group: &str, partition: u32) -> SavedPartition {
        positions::get(
            self.positions,
            &Place {
                topic: self.id.to_owned(),
                group: group.to_owned(),
                partition,
            },
        )
    }

    fn runs(&self, partition: u32) -> impl Iterator<Item = Run> {
        self.runs.get(&partition).into_iter().flatten().copied()
    }

    /// The offset of the original below which a table's snapshot stands for its records, and where the copy has that snapshot.
    fn seed(&self, partition: u32, log: &Range<u64>) -> Option<(u64, Range<u64>)> {
        let seed = self.link.seeds.get(&partition)?;
        let offsets = log.start..seed.end?.min(log.end);
        (!offsets.is_empty()).then_some((seed.below, offsets))
    }

    /// The group's offset in the copy of a table, if only its snapshot has the next record.
    fn in_snapshot(&self, group: &str, partition: u32, log_start: u64) -> Option<u64> {
        let offset = positions::first_unfinished(&self.position(group, partition));
        let log = positions::logs(self.positions, self.id).find(|it| it.0 == partition);
        let end = log.map_or(u64::MAX, |(_, log)| log.end);
        in_snapshot(offset, self.whole_runs.get(&partition)?, log_start, end)
    }

    /// Whether the other one can have been restored from it. If so, the mirror may have copied none of its records yet.
    fn can_precede(&self, other: &Self) -> bool {
        let is_earlier = |&partition: &u32| {
            let first = other.runs(partition).map(|it| it.in_copy().start).min();
            first.is_none_or(|first| self.runs(partition).all(|it| it.in_copy().end <= first))
        };
        self.id != other.id
            && positions::time_ms(self.positions) <= positions::time_ms(other.positions)
            && self.runs.keys().all(is_earlier)
    }

    /// The unfinished records of its runs whose offsets the group has finished in the other one.
    fn finished_only_in(&self, other: &Self, group: &str) -> u64 {
        let mut finished = 0;
        for (&partition, runs) in &self.runs {
            let (here, there) = (
                self.position(group, partition),
                other.position(group, partition),
            );
            for jobs in runs
                .iter()
                .flat_map(|it| unfinished(&here, it.in_original()))
            {
                let left = unfinished(&there, jobs.offsets.clone()).map(|it| it.offsets);
                finished += count(&gaps(jobs.offsets, left));
            }
        }
        finished
    }

    /// The unfinished records that are in no run.
    fn missing(&self, group: &str) -> u64 {
        let of_partition = |(partition, log)| {
            let position = self.position(group, partition);
            let uncopied = gaps(log, self.runs(partition).map(Run::in_original)).into_iter();
            uncopied
                .flat_map(|it| unfinished(&position, it))
                .map(|it| it.offsets.end - it.offsets.start)
                .sum::<u64>()
        };
        positions::logs(self.positions, self.id)
            .map(of_partition)
            .sum()
    }
}

pub(super) async fn make(
    client: &Client,
    options: &Options,
    observer: &dyn Observer,
) -> Result<Plan, Error> {
    let topics = client
        .list_topics()
        .await
        .map_err(|error| failure(&error))?;
    let mut mirrors = Vec::new();
    for topic in topics.iter().filter(|it| is_state(it)) {
        mirrors.push(Saved {
            links: Map::<LinkKey>::load(client, &topic.name).await?,
            positions: Map::<PositionKey>::load(client, &topic.name).await?,
            runs: Map::<RunKey>::load(client, &topic.name).await?,
        });
    }
    mirrors.sort_by_key(|it| positions::time_ms(&it.positions));
    let mut plan = Plan::new();
    for copy in topics
        .iter()
        .filter(|it| options.topics.is_empty() || options.topics.contains(&it.name))
    {
        add_copy(client, copy, &mirrors, options, &mut plan, observer).await?;
    }
    let mut links = mirrors.iter().flat_map(|it| &it.links);
    if links.any(|(key, link)| {
        link.has_transactions && (options.topics.is_empty() || options.topics.contains(&key.copy))
    }) {
        observer.warn(format_args!(
            "the source has had transactions, and a failover can split one: each partition was copied by itself"
        ));
    }
    let absent_group = options.groups.iter().find(|it| !plan.contains_key(*it));
    let absent_topic = options
        .topics
        .iter()
        .find(|name| plan.values().flatten().all(|it| it.topic != **name));
    let what = match absent_group.or(absent_topic) {
        Some(name) => format!(" for {name}"),
        None if plan.is_empty() => String::new(),
        None => return Ok(plan),
    };
    Err(Error::failed(format!("no mirror has saved positions{what} in this cluster")).hint(
        "this has to be the destination of a mirror that may describe the groups; without positions, only `qute group reset --to start` skips nothing",
    ))
}

/// `mirrors` are sorted by the time of their positions, and the newest ones count.
async fn add_copy(
    client: &Client,
    copy: &TopicDescription,
    mirrors: &[Saved],
    options: &Options,
    plan: &mut Plan,
    observer: &dyn Observer,
) -> Result<(), Error> {
    let mut originals = BTreeMap::new();
    for Saved {
        links, positions, ..
    } in mirrors
    {
        originals.extend(links::originals(links, copy).map(|(id, link)| {
            (
                id,
                Original {
                    id,
                    link,
                    positions,
                    runs: BTreeMap::new(),
                    whole_runs: BTreeMap::new(),
                },
            )
        }));
    }
    let mut originals = Vec::from_iter(originals.into_values());
    let is_partial =
        |link: &Link| link.lacks_keys || link.seeds.values().any(|it| it.end.is_none());
    if originals.iter().any(|it| is_partial(it.link)) {
        observer.warn(format_args!(
            "table {} lacks keys that its original has",
            copy.name
        ));
    }
    let mut groups = BTreeMap::new();
    for (group, kind) in originals
        .iter()
        .flat_map(|it| positions::groups(it.positions, it.id))
    {
        groups
            .entry(group.to_owned())
            .and_modify(|it: &mut Kind| *it = kind.max(*it))
            .or_insert(kind);
    }
    // A mirror of an earlier release does not know them all.
    groups.retain(|name, _| !is_own_group(name));
    groups.retain(|name, _| options.groups.is_empty() || options.groups.contains(name));
    if groups.is_empty() {
        return Ok(());
    }
    let saved_at_ms = originals
        .iter()
        .filter_map(|it| positions::time_ms(it.positions))
        .min();
    let mut skipping = BTreeSet::new();
    let ends = Vec::from_iter((0..copy.key_ranges.partitions()).map(|it| (it, OffsetSpec::End)));
    for bounds in client
        .list_offsets(&copy.name, &ends)
        .await
        .map_err(|error| failure(&error))?
    {
        let (partition, log) = (
            bounds.partition,
            bounds.log_start_offset..bounds.high_watermark,
        );
        for it in &mut originals {
            let pair = Pair {
                original: it.id.to_owned(),
                copy: copy.id.to_string(),
                partition,
            };
            let (runs, repeats) = kept_runs(client, &copy.name, &pair, log.end, mirrors).await?;
            let retained = runs::retained(&runs, repeats.into_iter(), &log);
            it.runs.insert(partition, retained);
            it.whole_runs.insert(partition, runs);
        }
        let unknown =
            find_unknown(client, (&copy.name, partition), &log, &originals, observer).await?;
        for (group, kind) in &groups {
            let freed = snapshot_position(
                (group.as_str(), *kind),
                copy,
                (partition, log.start),
                &originals,
                &mut skipping,
            );
            let (position, metadata) = match freed {
                Some(offset) => (positions::with_finished(offset, &[]), String::new()),
                None => position_of(
                    (group.as_str(), *kind),
                    partition,
                    &log,
                    &originals,
                    &unknown,
                ),
            };
            let periodic = originals.iter().flat_map(|it| &it.link.periodic);
            let periodic = periodic.filter(|it| partition == 0 && it.queue == *group);
            plan.entry(group.clone()).or_default().push(Target {
                topic: copy.name.clone(),
                id: PartitionId {
                    topic: copy.id,
                    partition,
                },
                kind: *kind,
                position,
                metadata,
                is_in_snapshot: freed.is_some(),
                log_end: log.end,
                saved_at_ms,
                periodic: periodic.cloned().collect(),
            });
        }
    }
    for group in skipping {
        observer.warn(format_args!("{group} will not get the older keys of {}, which are only in its snapshot; if the group is meant for Kafka's clients, reset it with Kafka's tools", copy.name));
    }
    groups
        .keys()
        .for_each(|group| warn(group, copy, &originals, observer));
    Ok(())
}

/// The offset of a group of Kafka's clients that resumes in the snapshot of a table. Other groups cannot, and are added to `skipping`.
fn snapshot_position(
    (group, kind): (&str, Kind),
    copy: &TopicDescription,
    (partition, log_start): (u32, u64),
    originals: &[Original<'_>],
    skipping: &mut BTreeSet<String>,
) -> Option<u64> {
    if kind != Kind::Group || !is_compacted(&copy.config) {
        return None;
    }
    let offset = originals
        .iter()
        .filter_map(|it| it.in_snapshot(group, partition, log_start))
        .min()?;
    if originals
        .iter()
        .any(|it| it.link.kafka_groups.contains(group))
    {
        return Some(offset);
    }
    skipping.insert(group.to_owned());
    None
}

/// Also returns the metadata of the commit.
fn position_of(
    (group, kind): (&str, Kind),
    partition: u32,
    log: &Range<u64>,
    originals: &[Original<'_>],
    unknown: &[Range<u64>],
) -> (SavedPartition, String) {
    let saved = Vec::from_iter(
        originals
            .iter()
            .map(|it| (it, it.position(group, partition))),
    );
    let mut unread = unknown.to_vec();
    for (original, saved) in &saved {
        let seed = original.seed(partition, log);
        unread.extend(
            seed.filter(|(below, _)| positions::first_unfinished(saved) < *below)
                .map(|(_, offsets)| offsets),
        );
    }
    let runs = saved
        .iter()
        .flat_map(|(it, saved)| it.runs(partition).map(move |run| (run, saved)));
    let position = translate(runs, &unread, log.end);
    // Other groups can be those of Kafka's clients, or of programs that commit by themselves.
    let obeys_ranges =
        group.starts_with("qute-redrive") || saved.iter().any(|(_, it)| !it.jobs.is_empty());
    let metadata = match obeys_ranges && !kind.is_queue() {
        true => finished_ranges(&position),
        false => String::new(),
    };
    (position, metadata)
}

/// The runs and the repeats. S38: behind a fork of the copy, the offsets of runs can have other records.
async fn kept_runs(
    client: &Client,
    topic: &str,
    pair: &Pair,
    log_end: u64,
    mirrors: &[Saved],
) -> Result<(Vec<Run>, Vec<Run>), Error> {
    let (mut kept, mut repeats) = (Vec::new(), Vec::new());
    for mirror in mirrors {
        let Some(seen) = runs::seen(&mirror.runs, pair) else {
            continue;
        };
        let checked = history::check(client, (topic, pair.partition, Some(seen))).await;
        let fork = checked.map_err(|error| failure(&error))?.fork;
        let end = fork.map_or(log_end, |it| it.min(log_end));
        for run in runs::of_pair(&mirror.runs, pair) {
            kept.extend(run.within_copy(0..end));
        }
        for run in runs::repeats_of_pair(&mirror.runs, pair) {
            repeats.extend(run.within_copy(0..end));
        }
    }
    Ok((kept, repeats))
}

async fn find_unknown(
    client: &Client,
    (topic, partition): (&str, u32),
    log: &Range<u64>,
    originals: &[Original<'_>],
    observer: &dyn Observer,
) -> Result<Vec<Range<u64>>, Error> {
    let gaps = gaps(
        log.clone(),
        originals
            .iter()
            .flat_map(|it| it.runs(partition))
            .map(Run::in_copy)
            .chain(
                originals
                    .iter()
                    .filter_map(|it| Some(it.seed(partition, log)?.1)),
            ),
    );
    let unknown = repeats::unknown(client, (topic, partition), log, &gaps).await?;
    if let Some(first) = unknown.first() {
        observer.note(format_args!(
            "{topic}/{partition} has {} of unknown origin, the first at offset {}; these count as unfinished",
            counted(count(&unknown), "record"),
            first.start
        ));
    }
    Ok(unknown)
}

fn warn(group: &str, copy: &TopicDescription, originals: &[Original<'_>], observer: &dyn Observer) {
    let name = &copy.name;
    if let missing @ 1.. = originals.iter().map(|it| it.missing(group)).sum::<u64>() {
        observer.warn(format_args!(
            "{name} can lack {} that {group} had not finished: the mirror had not copied them, or they were deleted here",
            counted(missing, "record")
        ));
    }
    let repeats = originals.iter().filter_map(|it| {
        let later = originals.iter().filter(|other| it.can_precede(other));
        later.map(|other| it.finished_only_in(other, group)).max()
    });
    if let repeats @ 1.. = repeats.sum::<u64>() {
        observer.warn(format_args!(
            "{name} has had several originals; if its source was restored, {group} goes back to its position from before \
             the restore, and repeats {} that it has finished since",
            counted(repeats, "record")
        ));
    }
    let waits = |setting: &String| retention_groups(setting).any(|it| it == group);
    if let Some(setting) = originals
        .iter()
        .map(|it| &it.link.retention_groups)
        .find(|it| waits(it))
        && !copy.config.get("retention_groups").is_some_and(waits)
    {
        observer.warn(format_args!(
            "retention waited for {group} in the source; before it starts here, run `qute topic alter {name} --set retention_groups={setting}`"
        ));
    }
}
