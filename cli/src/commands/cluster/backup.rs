//! `qute cluster backup`: what [`super::restore`] needs to make the cluster's topics and groups anew.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{Timestamp, Unit};
use qute_client::group::{GroupDescription, PartitionId, SavedPartition, SavedQueue};
use qute_client::{Client, TopicDescription};

use crate::args::Global;
use crate::connection::{connect, failure};
use crate::exit::{CommandError, Exit};
use crate::output::{self, say};
use crate::progress::waiting;
use crate::text::cluster_backup::{
    ClusterBackup, PartitionBackup, QueueBackup, SavedAccess, SavedOffsets, SavedQuota, SavedRule,
    SavedTopic, SavedUser,
};
use crate::text::counted;
use crate::text::time::unix_ms;
use crate::whole_file;

/// The largest file that is restored. Nine million offsets or delayed jobs fit.
pub(super) const FILE_BYTES_MAX: u64 = 256 << 20;

pub(super) async fn run(
    file: Option<&Path>,
    with_access: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let backup = waiting("reading topics and groups", read_cluster(&client)).await;
    let mut backup = backup.map_err(|error| failure(&error))?;
    if with_access {
        backup.access = Some(read_access(&client).await?);
    }
    note_hidden(&client).await;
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
        CommandError::error("the broker does not show the hashes of tokens")
            .hint("--with-access needs the right to alter the cluster, and brokers of this release")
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

/// Warns unless the rules let the caller describe all topics and groups: the backup lacks the others.
async fn note_hidden(client: &Client) {
    let Some(name) = client.greeting(None).await.ok().and_then(|it| it.principal) else {
        return;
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
            say(format_args!(
                "warning: {name} may not describe every {kind}, and the backup has only those that it may"
            ));
        }
    }
}

async fn read_cluster(client: &Client) -> qute_client::Result<ClusterBackup> {
    let info = client.cluster_info().await?;
    let id = info
        .cluster_id
        .map_or_else(String::new, |id| id.to_string());
    let mut backup = ClusterBackup::new(id, now());
    for topic in client.list_topics().await? {
        backup
            .topics
            .insert(topic.name.clone(), saved_topic(&topic));
    }
    for listed in client.groups().list().await? {
        match read_group(client, &listed.group, &mut backup).await {
            // It was deleted meanwhile.
            Err(error) if error.code() == "unknown_group" => {}
            read => read?,
        }
    }
    Ok(backup)
}

async fn read_group(
    client: &Client,
    name: &str,
    backup: &mut ClusterBackup,
) -> qute_client::Result<()> {
    let described = client.groups().describe(name).await?;
    if let Some(summary) = described.listing.queue {
        if let Some(queue) = client.groups().save_queue(&described).await? {
            backup
                .queues
                .insert(name.to_owned(), saved_queue(queue, &described));
        } else if summary.unfinished > 0 {
            say(format_args!(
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
