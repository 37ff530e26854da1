//! `qute cluster backup`: what [`super::restore`] needs to make the cluster's topics and groups anew.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, stream};
use jiff::{Timestamp, Unit};
use qute_client::group::{GroupDescription, PartitionId, SavedPartition, SavedQueue};
use qute_client::{Client, TopicDescription};

use crate::args::Global;
use crate::connection::{connect, failure};
use crate::exit::{CommandError, Exit};
use crate::output::{self, say};
use crate::progress::waiting;
use crate::text::cluster_backup::{
    ClusterBackup, LogBackup, PartitionBackup, QueueBackup, SavedAccess, SavedOffsets, SavedQuota,
    SavedRule, SavedTopic, SavedUser,
};
use crate::text::counted;
use crate::text::time::unix_ms;
use crate::whole_file;

/// The largest file that is restored. Nine million offsets or delayed jobs fit.
pub(super) const FILE_BYTES_MAX: u64 = 256 << 20;
const TOPICS_AT_ONCE: usize = 32;

pub(super) async fn run(
    file: Option<&Path>,
    with_access: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let (mut backup, notes) =
        waiting("reading topics and groups", take(&client, with_access)).await?;
    notes.iter().for_each(say);
    // S25: the cluster can still go back to a release that refuses these fields.
    let info = client.cluster_info().await;
    if info.map_err(|error| failure(&error))?.feature_level < 4 {
        backup.logs.clear();
        backup.partial = false;
    }
    let text = serde_json::to_string_pretty(&backup)
        .map_err(|error| CommandError::error(format!("can't write the backup as JSON: {error}")))?;
    let text = format!("{text}\n");
    if text.len() as u64 > FILE_BYTES_MAX {
        say(format_args!(
            "warning: the backup exceeds the {} MiB that a restore reads: it has to be split by groups first",
            FILE_BYTES_MAX >> 20
        ));
    }
    let Some(file) = file else {
        return output::print_text(&text);
    };
    write(file, &text)?;
    say(format_args!(
        "saved {} and the offsets of {} to {}",
        counted(backup.topics.len(), "topic"),
        counted(backup.groups.len(), "group"),
        file.display()
    ));
    if let Some(SavedAccess {
        users,
        rules,
        quotas,
    }) = &backup.access
    {
        let (users, rules) = (counted(users.len(), "user"), counted(rules.len(), "rule"));
        say(format_args!(
            "saved {users}, {rules} and {}",
            counted(quotas.len(), "quota")
        ));
    }
    Ok(Exit::Done)
}

/// A backup for an archive. It fails if a restore could not use it, so that it does not supersede a good one.
pub(crate) async fn backup_bytes(client: &Client, with_access: bool) -> Result<Vec<u8>, String> {
    let (backup, _) = take(client, with_access)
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
}

/// Also returns notes and warnings.
async fn take(
    client: &Client,
    with_access: bool,
) -> Result<(ClusterBackup, Vec<String>), CommandError> {
    let mut notes = Vec::new();
    let mut backup = read_cluster(client, &mut notes)
        .await
        .map_err(|error| failure(&error))?;
    if with_access {
        backup.access = Some(read_access(client).await?);
    }
    let hidden = hidden_warnings(client).await;
    backup.partial = !hidden.is_empty();
    notes.extend(hidden);
    Ok((backup, notes))
}

async fn read_access(client: &Client) -> Result<SavedAccess, CommandError> {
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
        CommandError::error("the broker does not show the hashes of tokens: --with-access needs the right to alter the cluster, and brokers of this release")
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
pub(crate) async fn hidden_warnings(client: &Client) -> Vec<String> {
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
            warnings.push(format!(
                "warning: {name} may not describe every {kind}, and the backup has only those that it may"
            ));
        }
    }
    warnings
}

async fn read_cluster(
    client: &Client,
    notes: &mut Vec<String>,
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
    notes: &mut Vec<String>,
) -> qute_client::Result<()> {
    let described = client.groups().describe(name).await?;
    if let Some(summary) = described.listing.queue {
        if let Some(queue) = client.groups().save_queue(&described).await? {
            backup
                .queues
                .insert(name.to_owned(), saved_queue(queue, &described));
        } else if summary.unfinished > 0 {
            notes.push(format!(
                "note: below feature level 4, queue {name} is saved at the first of its {}; after a restore, the records behind it come again",
                counted(summary.unfinished, "unfinished record")
            ));
        }
    }
    let mut offsets = SavedOffsets::new();
    for committed in described.offsets {
        // Nobody can read the partitions of a topic that is gone.
        let Some(topic) = committed.partition.topic else {
            continue;
        };
        let partition = committed.partition.partition;
        offsets
            .entry(topic.to_string())
            .or_default()
            .insert(partition, committed.offset);
        if !committed.metadata.is_empty() && described.listing.queue.is_none() {
            let of_group = backup.metadata.entry(name.to_owned()).or_default();
            let of_topic = of_group.entry(topic.to_string()).or_default();
            of_topic.topic_id = committed.partition.topic_id.to_string();
            of_topic.partitions.insert(partition, committed.metadata);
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
pub(super) fn saved_topic(topic: &TopicDescription) -> SavedTopic {
    SavedTopic {
        partitions: topic.key_ranges.partitions(),
        grown_from: topic.key_ranges.grown_from(),
        settings: topic.config.clone(),
    }
}

fn write(file: &Path, text: &str) -> Result<(), CommandError> {
    let shown = file.display();
    whole_file::replace(file, text).map_err(|error| {
        CommandError::error(format!("can't write {shown}: {error}"))
            .hint("name another FILE, or none to have the backup on standard output")
    })
}
