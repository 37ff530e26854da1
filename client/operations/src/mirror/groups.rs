//! Saves the positions of the source's groups and queues in the destination.

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use qute_client::group::{PartitionId, PartitionLag, SavedPartition};
use qute_client::{Client, ErrorKind};
use qute_proto::ids::TopicId;
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::topic::COMPACT_GROUP;
use qute_proto::v1::Fingerprint;

use super::Mirroring;
use super::errors::of_source;
use super::originals::Originals;
use super::recorder::Recorder;
use super::state::map::Changes;
use super::state::positions::{self, Entry, Kind, Place, PositionKey, Positions};
use crate::error::Error;
use crate::history;
use crate::text::time::unix_ms;

const GROUPS_AT_ONCE: usize = 8;

/// The history to which a position belongs. It is one of the source, so it is checked here and never saved.
struct Seen {
    place: Place,
    topic: String,
    fingerprint: Fingerprint,
}

/// An input of a transform is finished in the copy only when its results are there. So its positions wait until the mirror has
/// reached the ends that all topics had after they were read.
#[derive(Default)]
pub(super) struct Transforms(Option<(Positions, Vec<(PartitionId, u64)>)>);

impl Transforms {
    /// Returns the positions that may be stored now. `logs` has each partition with its copied offset and its end.
    fn advance(&mut self, newest: Positions, logs: &[(PartitionId, u64, u64)]) -> Positions {
        let copied = std::collections::BTreeMap::from_iter(
            logs.iter().map(|(id, copied, _)| (*id, *copied)),
        );
        let is_reached = |ends: &[(PartitionId, u64)]| {
            ends.iter()
                .all(|(id, end)| copied.get(id).is_none_or(|it| it >= end))
        };
        let ends = Vec::from_iter(logs.iter().map(|(id, _, end)| (*id, *end)));
        if is_reached(&ends) {
            self.0 = None;
            return newest;
        }
        let due = self.0.take_if(|(_, ends)| is_reached(ends));
        self.0.get_or_insert((newest, ends));
        due.map(|(positions, _)| positions).unwrap_or_default()
    }
}

pub(super) async fn save(
    mirroring: &Mirroring<'_>,
    originals: &Originals,
    recorder: &Recorder<'_>,
    transforms: &mut Transforms,
) -> Result<(), Error> {
    if !recorder.is_usable() {
        return Ok(());
    }
    let ids = BTreeSet::from_iter(originals.values().map(|it| it.topic.id));
    let time_ms = unix_ms(qute_env::time::wall_clock());
    let mut read = read_groups(mirroring, &ids)
        .await
        .map_err(|error| of_source(&error))?;
    let mut lags = mirroring.lags().await?;
    // The groups of a deleted topic keep their last positions.
    lags.retain(|it| it.partition.topic.is_some() && ids.contains(&it.partition.topic_id));
    let of_transforms = read
        .iter()
        .filter(|(_, it)| matches!(it, Entry::Offset(_, Kind::Transform)));
    let of_transforms = of_transforms
        .map(|(key, entry)| (key.clone(), entry.clone()))
        .collect();
    let logs: Option<Vec<_>> = lags.iter().map(progress).collect();
    let due = logs
        .map(|logs| transforms.advance(of_transforms, &logs))
        .unwrap_or_default();
    read.insert(PositionKey::Time, Entry::TimeMs(time_ms));
    read.extend(lags.iter().filter_map(|it| {
        let key = PositionKey::Log(it.partition.topic_id.to_string(), it.partition.partition);
        Some((
            key,
            Entry::Log(it.bounds?.log_start_offset..it.bounds?.high_watermark),
        ))
    }));
    let topics = lags
        .iter()
        .map(|it| it.partition.topic_id.to_string())
        .collect();
    recorder
        .update(&recorder.positions, |stored| {
            changes(stored, &read, &due, &topics)
        })
        .await
}

fn progress(lag: &PartitionLag) -> Option<(PartitionId, u64, u64)> {
    let id = PartitionId {
        topic: lag.partition.topic_id,
        partition: lag.partition.partition,
    };
    Some((id, super::copied_offset(lag), lag.bounds?.high_watermark))
}

fn changes(
    stored: &Positions,
    read: &Positions,
    due: &Positions,
    topics: &BTreeSet<String>,
) -> Changes<PositionKey, Entry> {
    let is_current = |key: &PositionKey| matches!(key, PositionKey::Jobs(place, _) | PositionKey::Offset(place) if topics.contains(&place.topic));
    let written = read
        .iter()
        .filter(|(key, entry)| stored.get(key) != Some(entry))
        .map(|(key, entry)| {
            let entry = match (entry, due.get(key).or(stored.get(key))) {
                (Entry::Offset(newest, Kind::Transform), Some(Entry::Offset(safe, _))) => {
                    Entry::Offset(*newest.min(safe), Kind::Transform)
                }
                (Entry::Offset(_, Kind::Transform), _) => Entry::Offset(0, Kind::Transform),
                _ => entry.clone(),
            };
            (key.clone(), Some(entry))
        });
    // Backwards, so that an offset goes before its jobs.
    let removed = stored
        .keys()
        .rev()
        .filter(|key| is_current(key) && !read.contains_key(key));
    written
        .chain(removed.map(|key| (key.clone(), None)))
        .collect()
}

async fn read_groups(
    mirroring: &Mirroring<'_>,
    topics: &BTreeSet<TopicId>,
) -> qute_client::Result<Positions> {
    let listed = mirroring.source.groups().list().await?;
    let names = listed
        .iter()
        .map(|it| &it.group)
        .filter(|it| mirroring.carries(it));
    let mut groups = stream::iter(names)
        .map(|name| read_group(&mirroring.source, name, topics))
        .buffered(GROUPS_AT_ONCE);
    let (mut all, mut all_seen) = (Positions::new(), Vec::new());
    while let Some(group) = groups.next().await {
        match group {
            Err(error) if error.code() == "unknown_group" => {}
            Err(error) if error.kind() == ErrorKind::Denied => {
                mirroring.warn_once(format!("a group is not saved for `qute failover`: {error}"))
            }
            group => {
                let (read, seen) = group?;
                all.extend(read);
                all_seen.extend(seen);
            }
        }
    }
    cut_at_forks(&mirroring.source, &mut all, &all_seen).await;
    Ok(all)
}

/// S38: a group that has not run since a fork has finished none of the records from there on. A partition without a leader keeps
/// its positions, since nothing is copied from it either.
async fn cut_at_forks(source: &Client, positions: &mut Positions, seen: &[Seen]) {
    let queries = Vec::from_iter(
        seen.iter()
            .map(|it| (&*it.topic, it.place.partition, Some(it.fingerprint))),
    );
    for (it, checked) in seen.iter().zip(history::check_all(source, &queries).await) {
        if let Some(fork) = checked.ok().and_then(|checked| checked.fork)
            && let Some(Entry::Offset(offset, _)) =
                positions.get_mut(&PositionKey::Offset(it.place.clone()))
        {
            *offset = fork.min(*offset);
        }
    }
}

async fn read_group(
    source: &Client,
    name: &str,
    topics: &BTreeSet<TopicId>,
) -> qute_client::Result<(Positions, Vec<Seen>)> {
    let mut group = source.groups().describe(name).await?;
    group
        .offsets
        .retain(|it| topics.contains(&it.partition.topic_id));
    let is_queue = group.listing.queue.is_some();
    let mut queue = match is_queue && !group.offsets.is_empty() {
        true => source
            .groups()
            .save_queue(&group)
            .await?
            .unwrap_or_default(),
        false => Default::default(),
    };
    let (mut read, mut seen) = (Positions::new(), Vec::new());
    for commit in group.offsets {
        let (topic, partition) = (commit.partition.topic_id, commit.partition.partition);
        let kind = match is_queue {
            true if queue.is_paused => Kind::PausedQueue,
            true => Kind::Queue,
            false
                if CommitMetadata::new(&commit.metadata)
                    .get(Field::Writer)
                    .is_some() =>
            {
                Kind::Transform
            }
            false => Kind::Group,
        };
        let saved = queue.partitions.remove(&PartitionId { topic, partition });
        let saved = saved.unwrap_or(SavedPartition {
            end: commit.offset,
            jobs: Vec::new(),
        });
        let place = Place {
            topic: topic.to_string(),
            group: name.to_owned(),
            partition,
        };
        let fingerprint = commit.fingerprint();
        if let Some((topic, fingerprint)) = commit.partition.topic.as_deref().zip(fingerprint) {
            seen.push(Seen {
                place: place.clone(),
                topic: topic.to_owned(),
                fingerprint,
            });
        }
        positions::insert(&mut read, place, kind, saved);
    }
    Ok((read, seen))
}

impl Mirroring<'_> {
    /// The commits of mirrors, archivers and compactors say nothing about a copy, and could free its log.
    pub(super) fn carries(&self, group: &str) -> bool {
        let id = group.len().checked_sub(36).and_then(|at| group.get(at..));
        let is_mirror = group.starts_with("mirror-")
            && id.is_some_and(|it| it.parse::<qute_proto::ids::ClusterId>().is_ok());
        !(is_mirror
            || group == self.group
            || group == COMPACT_GROUP
            || group.starts_with("qute-archive"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_of_a_transform_waits_until_its_results_are_copied() {
        let key = PositionKey::Offset(Place {
            topic: "in".to_owned(),
            group: "g".to_owned(),
            partition: 0,
        });
        let at = |offset| Positions::from([(key.clone(), Entry::Offset(offset, Kind::Transform))]);
        let output = PartitionId {
            topic: TopicId::random(),
            partition: 0,
        };
        let (mut transforms, mut stored) = (Transforms::default(), Positions::new());
        for (input, copied, end, expected) in [
            (1, 0, 10, 0),
            (2, 9, 20, 0),
            (3, 10, 30, 1),
            (4, 29, 40, 1),
            (5, 50, 50, 5),
            (2, 50, 60, 2),
        ] {
            let due = transforms.advance(at(input), &[(output, copied, end)]);
            for (key, entry) in changes(&stored, &at(input), &due, &BTreeSet::new()) {
                stored.insert(key, entry.unwrap());
            }
            assert_eq!(stored, at(expected));
        }
    }
}
