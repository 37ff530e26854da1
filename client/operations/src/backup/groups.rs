//! Saves the groups and queues.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use qute_client::group::{GroupDescription, PartitionId, SavedPartition, SavedQueue};
use qute_client::raw::KAFKA_FIELD;
use qute_client::{Client, Result};

use super::document::{ClusterBackup, PartitionBackup, QueueBackup, SavedOffsets};
use crate::observer::Notice;
use crate::text::counted;

const GROUPS_AT_ONCE: usize = 16;

/// `allows_unread`: the groups and coordinators that fail are noted in the backup, unless all coordinators fail.
pub(super) async fn read(
    client: &Client,
    backup: &mut ClusterBackup,
    allows_unread: bool,
    notes: &mut Vec<Notice>,
) -> Result<()> {
    let lists = client.groups().list_by_coordinator().await?;
    let allows_unread = allows_unread && lists.iter().any(|it| it.is_ok());
    let partitions = u32::try_from(lists.len()).unwrap_or(u32::MAX);
    let mut reads = Vec::new();
    for (number, list) in (0..partitions).zip(lists) {
        match list {
            Ok(list) => reads.extend(list.into_iter().map(|it| read_named(client, it.group))),
            Err(_) if allows_unread => {
                backup.unread.coordinators.insert(number);
                backup.unread.partitions = partitions;
            }
            Err(error) => return Err(error),
        }
    }
    let mut reads = stream::iter(reads).buffer_unordered(GROUPS_AT_ONCE);
    while let Some((name, read)) = reads.next().await {
        match read {
            Ok(group) => save(&name, group, backup, notes),
            // It was deleted meanwhile.
            Err(error) if error.code() == "unknown_group" => {}
            Err(_) if allows_unread => backup.unread.groups.extend([name]),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

type Group = (GroupDescription, Option<SavedQueue>);

async fn read_named(client: &Client, name: String) -> (String, Result<Group>) {
    let read = read_group(client, &name).await;
    (name, read)
}

async fn read_group(client: &Client, name: &str) -> Result<Group> {
    let described = client.groups().describe(name).await?;
    let queue = match described.listing.queue {
        Some(_) => client.groups().save_queue(&described).await?,
        None => None,
    };
    Ok((described, queue))
}

fn save(
    name: &str,
    (described, queue): Group,
    backup: &mut ClusterBackup,
    notes: &mut Vec<Notice>,
) {
    if let Some(summary) = described.listing.queue {
        if let Some(queue) = queue {
            backup
                .queues
                .insert(name.to_owned(), saved_queue(queue, &described));
        } else if summary.unfinished > 0 {
            notes.push(Notice::Note(format!(
                "below feature level 4, queue {name} is saved at the first of its {}; after a restore, the records behind it come again",
                counted(summary.unfinished, "unfinished record")
            )));
        }
    }
    let mut offsets = SavedOffsets::new();
    let is_kafka = described.is_left_to_kafka();
    for committed in described.offsets {
        // A reset leaves no metadata, and a restore has to know who reads the snapshots of tables.
        let metadata = match is_kafka && committed.metadata.is_empty() {
            true => KAFKA_FIELD.to_owned(),
            false => committed.saved_metadata(),
        };
        // Nobody can read the partitions of a topic that is gone.
        let Some(topic) = committed.partition.topic else {
            continue;
        };
        let partition = committed.partition.partition;
        offsets
            .entry(topic.to_string())
            .or_default()
            .insert(partition, committed.offset);
        if !metadata.is_empty() {
            let of_group = backup.metadata.entry(name.to_owned()).or_default();
            let of_topic = of_group.entry(topic.to_string()).or_default();
            of_topic.topic_id = committed.partition.topic_id.to_string();
            of_topic.partitions.insert(partition, metadata);
        }
    }
    backup.groups.insert(name.to_owned(), offsets);
}

fn saved_queue(mut queue: SavedQueue, described: &GroupDescription) -> QueueBackup {
    let mut topics = BTreeMap::<String, BTreeMap<_, _>>::new();
    for place in described.offsets.iter().map(|it| &it.partition) {
        let id = PartitionId {
            topic: place.topic_id,
            partition: place.partition,
        };
        if let Some((topic, SavedPartition { end, jobs })) =
            place.topic.as_ref().zip(queue.partitions.remove(&id))
        {
            topics
                .entry(topic.to_string())
                .or_default()
                .insert(id.partition, PartitionBackup { end, jobs });
        }
    }
    let ids = described.offsets.iter().filter_map(|it| {
        Some((
            it.partition.topic.as_ref()?.to_string(),
            it.partition.topic_id.to_string(),
        ))
    });
    QueueBackup {
        topic_ids: ids.collect(),
        paused: queue.is_paused,
        topics,
    }
}
