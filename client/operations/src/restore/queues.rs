//! The queues of a backup, with their unfinished jobs and their pauses.

use std::collections::BTreeMap;
use std::ops::Range;

use qute_client::group::{JobState, PartitionId, SavedJobs, SavedPartition, SavedQueue};
use qute_client::{Client, OffsetSpec, Result, TopicDescription};

use super::offsets::SortedOffsets;
use super::{GroupRules, Outcome, RestoreAction, has_members};
use crate::backup::document::{PartitionBackup, QueueBackup};
use crate::text::counted;

pub(super) async fn restore(
    client: &Client,
    name: &str,
    saved: &QueueBackup,
    topics: &BTreeMap<String, TopicDescription>,
    offsets: &SortedOffsets,
    rules: &GroupRules,
) -> Result<Outcome> {
    let (groups, mut notes, postponed) = (client.groups(), offsets.notes(), offsets.postponed());
    let mut planned_jobs = Vec::new();
    for (topic, ends) in &rules.planned {
        for (partition, it) in saved.topics.get(topic).into_iter().flatten() {
            let end = ends.get(*partition as usize).copied().unwrap_or(0);
            planned_jobs.push(count(&it.jobs) + end.saturating_sub(it.end));
        }
    }
    let described = match groups.describe(name).await {
        Err(error) if error.code() == "unknown_group" => None,
        described => Some(described?),
    };
    let mut own_topics = saved.topics.keys().filter_map(|name| topics.get(name));
    let replaces = rules.replace_offsets
        || !planned_jobs.is_empty()
        || own_topics.any(|it| rules.replaces(it.id));
    let present = match &described {
        Some(queue) if queue.listing.queue.is_some() => groups.save_queue(queue).await?,
        Some(_) if !rules.replace_offsets => {
            notes.push(
                "kept as an ordinary group, which --replace-offsets would make a queue".to_owned(),
            );
            return Ok((RestoreAction::Keep, notes));
        }
        _ => None,
    };
    let (mut wanted, unstarted) = fitted(client, saved, topics, &mut notes).await?;
    if let Some(present) = &present {
        leave_out(present, &mut wanted, rules, &mut notes);
        if !replaces && std::mem::take(&mut wanted.is_paused) {
            notes.push("not paused, which --replace-offsets would change".to_owned());
        }
        if wanted == SavedQueue::default() && postponed == 0 {
            return Ok((RestoreAction::Keep, notes));
        }
    } else if wanted.partitions.is_empty() && postponed == 0 {
        // A queue without members exists only by its offsets.
        if notes.is_empty() {
            notes.push("it has no offsets, so its workers create it".to_owned());
        }
        return Ok((RestoreAction::Keep, notes));
    }
    if let Some(members @ 1..) = described.as_ref().map(|it| it.listing.members) {
        return Ok(has_members(members));
    }
    if !rules.dry_run
        && let Err(error) = groups.restore_queue(name, &wanted).await
    {
        let advice =
            "it may be partly restored: repeat with --replace-offsets before its workers start";
        return Ok((
            RestoreAction::Fail,
            vec![error.to_string(), advice.to_owned()],
        ));
    }
    let jobs: u64 = wanted
        .partitions
        .iter()
        .map(|(id, it)| count(&it.jobs) + unstarted.get(id).copied().unwrap_or(0))
        .chain(planned_jobs)
        .sum();
    let kind = if wanted.is_paused {
        "paused queue"
    } else {
        "queue"
    };
    notes.push(format!(
        "{kind}: {} set, with {}",
        counted(wanted.partitions.len() + postponed, "partition"),
        counted(jobs, "unfinished job")
    ));
    let action = described.map_or(RestoreAction::Create, |_| RestoreAction::Change);
    Ok((action, notes))
}

/// The saved state within the offsets that exist. A record that is written later must not count as finished.
/// Also returns the numbers of jobs above that state, which have never started.
async fn fitted(
    client: &Client,
    saved: &QueueBackup,
    topics: &BTreeMap<String, TopicDescription>,
    notes: &mut Vec<String>,
) -> Result<(SavedQueue, BTreeMap<PartitionId, u64>)> {
    let mut unstarted = BTreeMap::new();
    let (ids, mut partitions) = (&saved.topic_ids, BTreeMap::new());
    for (name, saved) in &saved.topics {
        let Some(topic) = topics.get(name) else {
            continue;
        };
        let existing = saved.range(..topic.key_ranges.partitions());
        let queries = Vec::from_iter(
            existing
                .clone()
                .map(|(number, _)| (*number, OffsetSpec::End)),
        );
        for ((&partition, saved), bounds) in
            existing.zip(client.list_offsets(name, &queries).await?)
        {
            let kept = clip(saved, bounds.log_start_offset..bounds.high_watermark);
            if let finished @ 1.. =
                (kept.end - bounds.log_start_offset).saturating_sub(count(&kept.jobs))
                && ids.get(name).is_some_and(|id| *id != topic.id.to_string())
            {
                notes.push(format!("{name}/{partition} is of a new topic, and {finished} of its records count as finished: reset the queue unless they have their old offsets"));
            }
            if kept.end != saved.end {
                notes.push(format!(
                    "{name}/{partition}: set to {}, the nearest offset that exists",
                    kept.end
                ));
            }
            if let lost @ 1.. = count(&saved.jobs) - count(&kept.jobs) {
                notes.push(format!(
                    "{name}/{partition}: {} without a record left out",
                    counted(lost, "unfinished job")
                ));
            }
            let id = PartitionId {
                topic: topic.id,
                partition,
            };
            unstarted.insert(id, bounds.high_watermark - kept.end);
            partitions.insert(id, kept);
        }
    }
    let is_paused = saved.paused;
    Ok((
        SavedQueue {
            is_paused,
            partitions,
        },
        unstarted,
    ))
}

pub(super) fn clip(saved: &PartitionBackup, bounds: Range<u64>) -> SavedPartition {
    let end = saved.end.max(bounds.start).min(bounds.end);
    let jobs = saved.jobs.iter().map(|it| SavedJobs {
        offsets: it.offsets.start.max(bounds.start)..it.offsets.end.min(end),
        ..it.clone()
    });
    SavedPartition {
        end,
        jobs: jobs.filter(|it| !it.offsets.is_empty()).collect(),
    }
}

/// Takes out of `wanted` what the queue has already, or keeps.
fn leave_out(
    present: &SavedQueue,
    wanted: &mut SavedQueue,
    rules: &GroupRules,
    notes: &mut Vec<String>,
) {
    // The other states change with the time alone.
    let offsets = |it: &SavedPartition| {
        (
            it.end,
            Vec::from_iter(
                it.jobs
                    .iter()
                    .map(|it| (it.offsets.clone(), it.state == JobState::Parked)),
            ),
        )
    };
    wanted
        .partitions
        .retain(|id, it| present.partitions.get(id).map(offsets) != Some(offsets(it)));
    wanted.is_paused &= !present.is_paused;
    let differing = wanted.partitions.len();
    wanted
        .partitions
        .retain(|id, _| rules.replaces(id.topic) || !present.partitions.contains_key(id));
    if let kept @ 1.. = differing - wanted.partitions.len() {
        notes.push(format!(
            "the jobs of {} kept, which --replace-offsets would change",
            counted(kept, "partition")
        ));
    }
}

pub(super) fn count(jobs: &[SavedJobs]) -> u64 {
    jobs.iter()
        .map(|it| it.offsets.end - it.offsets.start)
        .sum()
}
