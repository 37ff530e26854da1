//! Saves what [`crate::restore`] needs to make a cluster's topics and groups anew.

pub mod document;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use jiff::{Timestamp, Unit};
use qute_client::group::{GroupDescription, PartitionId, SavedPartition, SavedQueue};
use qute_client::{Client, TopicDescription};

use crate::error::{Error, failure};
use crate::observer::{Notice, Observer};
use crate::text::counted;
use crate::text::time::unix_ms;
use document::{
    ClusterBackup, LogBackup, PartitionBackup, QueueBackup, SavedAccess, SavedOffsets, SavedQuota,
    SavedRule, SavedTopic, SavedUser,
};

/// The largest file that is restored. Nine million offsets or delayed jobs fit.
pub const FILE_BYTES_MAX: u64 = 256 << 20;
const TOPICS_AT_ONCE: usize = 32;

/// A backup, and its text for a file.
///
/// # Errors
/// The cluster does not answer, or refuses.
pub fn for_file<'a>(
    client: &'a Client,
    with_access: bool,
    observer: &'a dyn Observer,
) -> BoxFuture<'a, Result<(ClusterBackup, String), Error>> {
    Box::pin(async move {
        let (mut backup, notes) = observer
            .during("reading topics and groups", take(client, with_access))
            .await?;
        notes.into_iter().for_each(|note| observer.notice(note));
        // S25: the cluster can still go back to a release that refuses these fields.
        let info = client.cluster_info().await;
        if info.map_err(|error| failure(&error))?.feature_level < 4 {
            backup.logs.clear();
            backup.partial = false;
        }
        let text = serde_json::to_string_pretty(&backup)
            .map_err(|error| Error::failed(format!("can't write the backup as JSON: {error}")))?;
        let text = format!("{text}\n");
        if text.len() as u64 > FILE_BYTES_MAX {
            observer.warn(format_args!(
            "the backup exceeds the {} MiB that a restore reads: it has to be split by groups first",
            FILE_BYTES_MAX >> 20
        ));
        }
        Ok((backup, text))
    })
}

/// A backup as [`qute_archive::Archiver::backup`] takes it.
///
/// # Errors
/// It also fails if a restore could not use it, so that it does not supersede a good one.
pub fn for_archive(
    client: Client,
    with_access: bool,
) -> BoxFuture<'static, Result<Vec<u8>, String>> {
    Box::pin(async move {
        let (backup, _) = take(&client, with_access)
            .await
            .map_err(|error| error.message)?;
        let bytes = serde_json::to_vec(&backup).map_err(|error| error.to_string())?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(format!(
                "it exceeds the {} MiB that a restore reads",
                FILE_BYTES_MAX >> 20
            ));
        }
        let mut topics = backup.topics.iter();
        match topics.find(|(_, it)| qute_archive::Restore::is_unfinished(&it.settings)) {
            Some((name, _)) => Err(format!("the restore of topic {name} is unfinished")),
            None => Ok(bytes),
        }
    })
}

/// Also returns notes and warnings.
async fn take(client: &Client, with_access: bool) -> Result<(ClusterBackup, Vec<Notice>), Error> {
    let mut notes = Vec::new();
    let mut backup = read_cluster(client, &mut notes)
        .await
        .map_err(|error| failure(&error))?;
    if with_access {
        backup.access = Some(read_access(client).await?);
    }
    let hidden = find_hidden(client).await;
    backup.partial = !hidden.is_empty();
    notes.extend(hidden);
    Ok((backup, notes))
}

async fn read_access(client: &Client) -> Result<SavedAccess, Error> {
    let access = client
        .describe_access()
        .await
        .map_err(|error| failure(&error))?;
    let users = access.users.into_iter().map(|it| {
        let user = SavedUser {
            token_sha256: STANDARD.encode(it.token_hash?),
            expires_ms: it.expires.map(unix_ms),
        };
        Some((it.name, user))
    });
    let users = users.collect::<Option<_>>().ok_or_else(|| {
        Error::failed("the broker does not show the hashes of tokens: --with-access needs the right to alter the cluster, and brokers of this release")
    })?;
    let rules = access.rules.iter().map(|it| SavedRule {
        principal: it.principal().to_owned(),
        deny: it.is_denial(),
        operation: it.operation(),
        resource: it.resource(),
    });
    let quotas = access.quotas.into_iter().map(|it| {
        let quota = SavedQuota {
            bytes_in_per_second: it.bytes_in,
            bytes_out_per_second: it.bytes_out,
            partitions_per_hour: it.partitions,
        };
        (it.principal, quota)
    });
    Ok(SavedAccess {
        users,
        rules: rules.collect(),
        quotas: quotas.collect(),
    })
}

/// Empty if the rules let the caller describe all topics and groups. A backup lacks the others.
pub fn hidden_warnings(client: &Client) -> BoxFuture<'_, Vec<Notice>> {
    Box::pin(find_hidden(client))
}

async fn find_hidden(client: &Client) -> Vec<Notice> {
    let mut warnings = Vec::new();
    let Some(name) = client.greeting(None).await.ok().and_then(|it| it.principal) else {
        return warnings;
    };
    let rules = client
        .describe_access()
        .await
        .map(|it| it.rules)
        .unwrap_or_default();
    for kind in ["topic", "group"] {
        let own = rules
            .iter()
            .filter(|it| [name.as_str(), "*"].contains(&it.principal()));
        let own: Vec<_> = own.filter(|it| it.resource().starts_with(kind)).collect();
        let sees_all = own
            .iter()
            .any(|it| !it.is_denial() && it.resource() == format!("{kind}:*"));
        let hides = own
            .iter()
            .any(|it| it.is_denial() && ["all", "describe"].contains(&it.operation().as_str()));
        if !sees_all || hides {
            warnings.push(Notice::Warning(format!(
                "{name} may not describe every {kind}, and the backup has only those that it may"
            )));
        }
    }
    warnings
}

async fn read_cluster(
    client: &Client,
    notes: &mut Vec<Notice>,
) -> qute_client::Result<ClusterBackup> {
    let info = client.cluster_info().await?;
    let id = info
        .cluster_id
        .map_or_else(String::new, |id| id.to_string());
    let mut backup = ClusterBackup::new(id, now());
    let topics = client.list_topics().await?;
    for topic in &topics {
        backup.topics.insert(topic.name.clone(), saved_topic(topic));
    }
    for listed in client.groups().list().await? {
        match read_group(client, &listed.group, &mut backup, notes).await {
            // It was deleted meanwhile.
            Err(error) if error.code() == "unknown_group" => {}
            read => read?,
        }
    }
    let logs = Vec::from_iter(topics.iter().map(|topic| read_log(client, topic)));
    backup.logs = stream::iter(logs)
        .buffer_unordered(TOPICS_AT_ONCE)
        .collect()
        .await;
    Ok(backup)
}

/// A partition without a leader does not prevent a backup.
async fn read_log(client: &Client, topic: &TopicDescription) -> (String, LogBackup) {
    let described = client.describe_topic(&topic.name).await.ok();
    let partitions = described
        .iter()
        .filter(|it| it.id == topic.id)
        .flat_map(|it| &it.partitions);
    let log = LogBackup {
        topic_id: topic.id.to_string(),
        partitions: partitions
            .filter_map(|it| Some((it.partition, it.log_start_offset?..it.high_watermark?)))
            .collect(),
    };
    (topic.name.clone(), log)
}

async fn read_group(
    client: &Client,
    name: &str,
    backup: &mut ClusterBackup,
    notes: &mut Vec<Notice>,
) -> qute_client::Result<()> {
    let described = client.groups().describe(name).await?;
    if let Some(summary) = described.listing.queue {
        if let Some(queue) = client.groups().save_queue(&described).await? {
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
    for committed in described.offsets {
        let metadata = committed.saved_metadata();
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
    Ok(())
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

/// The time in whole seconds.
fn now() -> String {
    let now = Timestamp::now();
    now.round(Unit::Second).unwrap_or(now).to_string()
}

/// What is saved of a topic.
pub(crate) fn saved_topic(topic: &TopicDescription) -> SavedTopic {
    SavedTopic {
        partitions: topic.key_ranges.partitions(),
        grown_from: topic.key_ranges.grown_from(),
        settings: topic.config.clone(),
    }
}
