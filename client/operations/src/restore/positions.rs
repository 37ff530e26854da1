//! Rewrites the positions of a backup for a topic that takes the place of a saved one. Pure.
//!
//! Invariant: no offset at or above the restored end counts as finished, since new records get these offsets. And no work that was
//! deleted before the backup counts as unfinished, although the archive brings its records back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use qute_client::TopicId;
use qute_client::group::SavedPartition;
use qute_client::raw::tasks::AGENT_GROUP;
use qute_proto::ids::ProducerId;
use qute_proto::internal::{CommitMetadata, Field, Plan};
use qute_proto::topic::{COMPACT_GROUP, is_compacted, retention_groups};

use super::queues::{clip, count};
use crate::backup::document::{ClusterBackup, MetadataBackup, PartitionBackup};
use crate::text::{counted, shell};

/// The offsets that a partition had at the time of the backup.
pub(super) fn saved_log(backup: &ClusterBackup, topic: &str, partition: u32) -> Option<Range<u64>> {
    backup.logs.get(topic)?.partitions.get(&partition).cloned()
}

/// Whether Kafka's clients have made any of the saved commits.
pub(super) fn is_of_kafka(saved: &BTreeMap<String, MetadataBackup>) -> bool {
    let mut texts = saved.values().flat_map(|it| it.partitions.values());
    texts.any(|it| CommitMetadata::new(it).is_kafka())
}

fn is_table(backup: &ClusterBackup, topic: &str) -> bool {
    backup
        .topics
        .get(topic)
        .is_some_and(|it| is_compacted(&it.settings))
}

/// The groups that can be below the log start: Kafka's clients read the snapshot of a table at its offsets.
fn snapshot_readers(backup: &ClusterBackup, topic: &str) -> BTreeSet<String> {
    let groups = backup
        .metadata
        .iter()
        .filter(|(_, it)| is_table(backup, topic) && is_of_kafka(it));
    groups.map(|(name, _)| name.clone()).collect()
}

/// The records below this offset had been deleted at the backup. Those of a table live on in its snapshot.
pub(super) fn deleted_below(backup: &ClusterBackup, topic: &str, partition: u32) -> u64 {
    saved_log(backup, topic, partition)
        .filter(|_| !is_table(backup, topic))
        .map_or(0, |it| it.start)
}

/// The lowest offset at which a group resumes. Copies are to be complete, and a rewound transform repeats finished work.
fn floor(backup: &ClusterBackup, group: &str, topic: &str, partition: u32) -> u64 {
    match backup.is_copier(group) || backup.rewound.contains(group) {
        true => 0,
        false => deleted_below(backup, topic, partition),
    }
}

/// The compactors' offsets let retention delete records, and only a compactor knows whether snapshots have them. Agents have none.
pub(super) fn forget_upkeep(backup: &mut ClusterBackup) {
    for group in [COMPACT_GROUP, AGENT_GROUP] {
        backup.groups.remove(group);
        backup.unread.groups.remove(group);
    }
}

/// Moves the positions past the restored records that had been deleted, also where a group has no commit. Returns warnings by group.
fn pass_deleted(
    backup: &mut ClusterBackup,
    topic: &str,
    restored: &[Range<u64>],
) -> BTreeMap<String, Vec<String>> {
    let mut warnings = BTreeMap::<String, Vec<String>>::new();
    let mut groups = Vec::from_iter(
        expected_readers(backup, topic)
            .into_iter()
            .map(str::to_owned),
    );
    groups.retain(|it| !backup.unread.covers(it));
    for group in groups {
        for (partition, bounds) in (0..).zip(restored) {
            let start = floor(backup, &group, topic, partition).min(bounds.end);
            let saved = backup
                .groups
                .get(&group)
                .and_then(|it| it.get(topic)?.get(&partition).copied());
            let from = saved.unwrap_or(0).max(bounds.start);
            if start <= from {
                continue;
            }
            let offsets = backup.groups.entry(group.clone()).or_default();
            offsets
                .entry(topic.to_owned())
                .or_default()
                .insert(partition, start);
            let metadata = backup
                .metadata
                .get_mut(&group)
                .and_then(|it| it.get_mut(topic));
            if let Some(text) = metadata.and_then(|it| it.partitions.get_mut(&partition)) {
                let stays = |field: Option<Field>| {
                    field.is_some_and(|it| it == Field::Partitions || it.is_of_plan())
                };
                let kept = CommitMetadata::new(text.as_str()).rewrite(stays, None);
                *text = kept;
            }
            if let Some(queue) = backup.queues.get_mut(&group) {
                let partitions = queue.topics.entry(topic.to_owned()).or_default();
                partitions.entry(partition).or_insert(PartitionBackup {
                    end: start,
                    jobs: Vec::new(),
                });
            } else if saved.is_some() {
                // A group that reads from an archive can have been there on purpose.
                warnings.entry(group.clone()).or_default().push(format!(
                    "group {group} passes the offsets {from} to {} of {topic}/{partition}, which were deleted before the backup; \
                     `qute group reset {} --topic={topic} -p {partition} --to {from} --execute` lets it read them",
                    start - 1, shell::quoted(&group)
                ));
            }
        }
    }
    warnings
}

/// The groups with an offset in the topic.
pub(super) fn readers<'a>(backup: &'a ClusterBackup, topic: &str) -> Vec<&'a str> {
    let groups = backup
        .groups
        .iter()
        .filter(|(_, it)| it.contains_key(topic));
    groups.map(|(name, _)| name.as_str()).collect()
}

/// The readers, and the groups that the topic's retention waits for.
fn expected_readers<'a>(backup: &'a ClusterBackup, topic: &str) -> BTreeSet<&'a str> {
    let setting = backup
        .topics
        .get(topic)
        .and_then(|it| it.settings.get("retention_groups"));
    let awaited = setting.into_iter().flat_map(|it| retention_groups(it));
    awaited.chain(readers(backup, topic)).collect()
}

/// By partition: the lowest offset that a group has not finished, and that group.
pub(super) fn first_unfinished(
    backup: &ClusterBackup,
    topic: &str,
) -> BTreeMap<u32, (u64, String)> {
    let Some(saved) = backup.topics.get(topic) else {
        return BTreeMap::new();
    };
    let groups = expected_readers(backup, topic);
    let first = |partition| {
        let start = saved_log(backup, topic, partition).map_or(0, |it| it.start);
        let committed = |group: &str| {
            backup
                .groups
                .get(group)?
                .get(topic)?
                .get(&partition)
                .copied()
        };
        let positions = groups.iter().map(|group| {
            (
                committed(group)
                    .unwrap_or(start)
                    .max(floor(backup, group, topic, partition)),
                *group,
            )
        });
        positions
            .min()
            .map(|(offset, group)| (partition, (offset, group.to_owned())))
    };
    (0..saved.partitions).filter_map(first).collect()
}

/// No group gets a position in the topic.
pub(super) fn forget(backup: &mut ClusterBackup, topic: &str) {
    for offsets in backup.groups.values_mut() {
        offsets.remove(topic);
    }
    for queue in backup.queues.values_mut() {
        queue.topics.remove(topic);
    }
}

/// All records of the topic count as unfinished.
pub(super) fn rewind(backup: &mut ClusterBackup, topic: &str) {
    for offsets in backup
        .groups
        .values_mut()
        .filter_map(|it| it.get_mut(topic))
    {
        offsets.values_mut().for_each(|it| *it = 0);
    }
    for partitions in backup
        .queues
        .values_mut()
        .filter_map(|it| it.topics.get_mut(topic))
    {
        partitions.values_mut().for_each(|it| {
            *it = PartitionBackup {
                end: 0,
                jobs: Vec::new(),
            }
        });
    }
}

/// Moves the positions to the topic `id`, whose partitions have the saved one's records at these offsets. Returns warnings
/// by group.
pub(super) fn carry(
    backup: &mut ClusterBackup,
    topic: &str,
    id: TopicId,
    restored: &[Range<u64>],
) -> BTreeMap<String, Vec<String>> {
    let mut warnings = pass_deleted(backup, topic, restored);
    let snapshot_readers = snapshot_readers(backup, topic);
    let logs = backup.logs.get(topic).map(|it| &it.partitions);
    let mut note_loss = |group: &str, partition: u32, passed: Range<u64>, skipped: u64| {
        // An archiver goes on at the restored end.
        if skipped == 0 || group.starts_with(qute_archive::GROUP) {
            return;
        }
        // Offsets outside the saved log need not have had records: a recreation leaves 10^14 unused.
        let is_saved = |log: &Range<u64>| log.start <= passed.start && passed.end <= log.end;
        let log = logs.and_then(|it| it.get(&partition));
        let records = match passed.is_empty() || log.is_some_and(is_saved) {
            true => format!(
                "{} of {topic}/{partition}",
                counted(skipped, "unfinished record")
            ),
            false => format!(
                "any unfinished records of {topic}/{partition} below offset {}",
                passed.end
            ),
        };
        warnings.entry(group.to_owned()).or_default().push(format!(
            "group {group} loses {records}, which the restored log lacks"
        ));
    };
    for group in expected_readers(backup, topic) {
        let commits = backup.groups.get(group).and_then(|it| it.get(topic));
        for (partition, bounds) in (0..).zip(restored) {
            if !snapshot_readers.contains(group)
                && commits.is_none_or(|it| !it.contains_key(&partition))
            {
                let start = saved_log(backup, topic, partition).map_or(0, |it| it.start);
                note_loss(
                    group,
                    partition,
                    start..bounds.start,
                    bounds.start.saturating_sub(start),
                );
            }
        }
    }
    for (group, offsets) in &mut backup.groups {
        let mut metadata = backup
            .metadata
            .get_mut(group)
            .and_then(|it| it.get_mut(topic));
        let mut queue = backup.queues.get_mut(group);
        for (partition, offset) in offsets.get_mut(topic).into_iter().flatten() {
            let mut bounds = restored
                .get(*partition as usize)
                .cloned()
                .unwrap_or_default();
            if snapshot_readers.contains(group) {
                bounds.start = 0;
            }
            let log = logs.and_then(|it| it.get(partition));
            let saved = std::mem::replace(offset, (*offset).max(bounds.start).min(bounds.end));
            let mut passed = saved..bounds.start;
            let mut skipped = bounds.start.saturating_sub(saved);
            if let Some(metadata) = &mut metadata {
                metadata.topic_id = id.to_string();
                let is_whole = log.is_some_and(|it| it.end <= bounds.end);
                let text = metadata.partitions.remove(partition);
                let text = text.map(|it| carry_metadata(&it, id, saved == *offset, is_whole));
                metadata
                    .partitions
                    .extend(text.filter(|it| !it.is_empty()).map(|it| (*partition, it)));
            }
            if let Some(queue) = &mut queue
                && let Some(jobs) = queue
                    .topics
                    .get_mut(topic)
                    .and_then(|it| it.get_mut(partition))
            {
                queue.topic_ids.insert(topic.to_owned(), id.to_string());
                let log_start = log.map_or(0, |it| it.start);
                passed.start = saved.max(log_start);
                skipped = carry_jobs(jobs, log_start, bounds);
            }
            note_loss(group, *partition, passed, skipped);
        }
    }
    warnings
}

/// Returns the number of lost jobs. Those below `log_start` were deleted before the backup, and do not come back.
fn carry_jobs(saved: &mut PartitionBackup, log_start: u64, bounds: Range<u64>) -> u64 {
    let before = clip(saved, log_start..u64::MAX);
    let SavedPartition { end, jobs } = clip(saved, bounds.start.max(log_start)..bounds.end);
    let lost = count(&before.jobs) - count(&jobs) + bounds.start.saturating_sub(before.end);
    *saved = PartitionBackup { end, jobs };
    lost
}

/// `is_whole`: all records that the partition had at the backup are below the restored end.
fn carry_metadata(text: &str, topic: TopicId, has_same_offset: bool, is_whole: bool) -> String {
    let metadata = CommitMetadata::new(text);
    let writer = metadata.plan_writer();
    let is_true = |field: Option<Field>| match field {
        Some(Field::Partitions) => true,
        Some(Field::Seen) => false,
        Some(field) if field.is_of_plan() && writer.is_some() => false,
        Some(Field::Done | Field::Redrive) => has_same_offset && is_whole,
        _ => has_same_offset,
    };
    // S32: in an output that has survived, the old writer's mark can be above the offsets of new inputs.
    let plan = writer.map(|old| Plan::new(ProducerId((old.0 ^ topic.0.as_u64_pair().0).max(1))));
    metadata.rewrite(is_true, plan.as_ref())
}

/// The transforms that write to a topic.
pub(super) fn writers(backup: &ClusterBackup, topic: &str) -> Vec<String> {
    let Some(log) = backup.logs.get(topic) else {
        return Vec::new();
    };
    let writes = |text: &String| CommitMetadata::new(text).has_output(&log.topic_id);
    let groups = backup.metadata.iter().filter(|(_, it)| {
        it.values()
            .flat_map(|it| it.partitions.values())
            .any(writes)
    });
    groups.map(|(name, _)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const METADATA: &str = "done=2+90;partitions=1;writer=7;limit=200;out=7b:1";

    fn backup() -> ClusterBackup {
        let backup = serde_json::json!({
            "format_version": 1, "cluster_id": "", "time": "",
            "topics": {"t": {"partitions": 2, "grown_from": 2, "settings": {}}},
            "logs": {"t": {"topic_id": "00-7b", "partitions": {"0": {"start": 5, "end": 150}, "1": {"start": 3, "end": 9}}}},
            "groups": {"ahead": {"t": {"0": 150, "1": 9}}, "g": {"t": {"0": 50}}, "q": {"t": {"0": 2, "1": 9}}},
            "metadata": {"g": {"t": {"topic_id": "00-7b", "partitions": {"0": METADATA}}}},
            "queues": {"q": {"paused": false, "topics": {"t": {"0": {"end": 150, "jobs": "2 8 ready,89 2 ready"}}}}},
        });
        serde_json::from_value(backup).unwrap()
    }

    fn carried(restored: Range<u64>) -> (ClusterBackup, Vec<String>) {
        let (mut backup, id) = (
            backup(),
            TopicId::from_wire(&(1_u128 << 64).to_be_bytes()).unwrap(),
        );
        let warnings = carry(&mut backup, "t", id, &[restored, 0..9]);
        (backup, warnings.into_values().flatten().collect())
    }

    #[test]
    fn nothing_beyond_the_restored_end_is_finished() {
        let (backup, warnings) = carried(0..100);
        assert_eq!(backup.groups["ahead"]["t"][&0], 100);
        assert_eq!(
            backup.metadata["g"]["t"].partitions[&0],
            "partitions=1;writer=6;limit=0;out="
        );
        let queue = &backup.queues["q"].topics["t"][&0];
        assert_eq!(queue.end, 100);
        assert_eq!(
            Vec::from_iter(queue.jobs.iter().map(|it| it.offsets.clone())),
            [5..10, 99..100]
        );
        assert!(
            matches!(&warnings[..], [it] if it.contains("q loses 1 unfinished")),
            "{warnings:?}"
        );
    }

    #[test]
    fn finished_ranges_stay_only_at_their_offset() {
        let (whole, warnings) = carried(0..150);
        assert!(
            whole.metadata["g"]["t"].partitions[&0].starts_with("done=2+90;")
                && warnings.is_empty()
        );
        let (late, warnings) = carried(60..150);
        assert!(late.metadata["g"]["t"].partitions[&0].starts_with("partitions=1;"));
        assert!(
            warnings[0].contains("g loses 10") && warnings[1].contains("q loses 5"),
            "{warnings:?}"
        );
    }

    #[test]
    fn partition_without_a_commit_is_unfinished_from_its_start() {
        let expected = [(0, (5, "q".to_owned())), (1, (3, "g".to_owned()))];
        assert_eq!(first_unfinished(&backup(), "t"), expected.into());
        let id = TopicId::from_wire(&[1; 16]).unwrap();
        let warnings = carry(&mut backup(), "t", id, &[0..150, 9..9]);
        assert!(warnings["g"][0].contains("loses 6 unfinished records of t/1"));
    }

    #[test]
    fn offsets_that_a_recreation_has_passed_do_not_count_as_lost_records() {
        const HIGH: u64 = 100_000_000_000_000;
        let id = TopicId::from_wire(&[1; 16]).unwrap();
        // The backup is from before the recreation, or from after it.
        for (log, groups) in [(5..150, 3), (HIGH..HIGH + 9, 2)] {
            let mut backup = backup();
            backup.logs.get_mut("t").unwrap().partitions.insert(0, log);
            let warnings = carry(&mut backup, "t", id, &[HIGH..HIGH + 9, 0..9]);
            assert_eq!(warnings.len(), groups, "{warnings:?}");
            for it in warnings.values().flatten() {
                assert!(it.contains("loses any unfinished records of t/0"), "{it}");
            }
        }
    }

    #[test]
    fn deleted_work_stays_deleted_except_in_tables_and_for_copies() {
        let id = TopicId::from_wire(&[1; 16]).unwrap();
        for cleanup in ["delete", "compact"] {
            let mut backup = backup();
            let settings = &mut backup.topics.get_mut("t").unwrap().settings;
            settings.insert("cleanup".to_owned(), cleanup.to_owned());
            for group in ["g", "qute-mirror-a"] {
                backup
                    .groups
                    .insert(group.to_owned(), [("t".to_owned(), [(0, 1)].into())].into());
            }
            let warnings = carry(&mut backup, "t", id, &[0..150, 0..9]);
            let offsets = |group: &str| Vec::from_iter(backup.groups[group]["t"].values().copied());
            assert_eq!(offsets("qute-mirror-a"), [1]);
            if cleanup == "compact" {
                assert_eq!(offsets("g"), [1]);
            } else {
                assert_eq!(offsets("g"), [5, 3]);
                assert!(warnings["g"][0].contains("passes the offsets 1 to 4 of t/0"));
                assert!(!backup.metadata["g"]["t"].partitions[&0].contains("done"));
            }
        }
    }

    #[test]
    fn plan_names_the_outputs_of_a_transform() {
        assert_eq!(writers(&backup(), "t"), ["g"]);
    }
}
