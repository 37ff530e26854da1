//! Saves what [`crate::restore`] needs to make a cluster's topics and groups anew.

pub mod document;
mod groups;
mod merge;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use jiff::{Timestamp, Unit};
use qute_client::raw::{Consent, tasks};
use qute_client::{Client, OffsetQuery, OffsetSpec, TopicDescription};
use qute_proto::features;

use crate::error::{Error, failure};
use crate::observer::{Notice, Observer};
use crate::text::time::unix_ms;
use document::{
    ClusterBackup, LogBackup, PeriodicBackup, SavedAccess, SavedQuota, SavedRule, SavedTopic,
    SavedUser, TaskBackup,
};

/// The largest file that is restored. Nine million offsets or delayed jobs fit.
pub const FILE_BYTES_MAX: u64 = 256 << 20;
/// Far fewer than a broker takes in one request.
const PARTITIONS_AT_ONCE: usize = 1000;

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
            .during(
                "reading topics and groups",
                take(client, with_access, false),
            )
            .await?;
        notes.into_iter().for_each(|note| observer.notice(note));
        // S25: the cluster can still go back to a release that refuses these fields.
        let info = client.cluster_info().await;
        if info.map_err(|error| failure(&error))?.feature_level < features::BACKUP_LOGS {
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
/// It also fails if a restore could not use it alone.
pub fn for_archive(
    client: Client,
    with_access: bool,
) -> BoxFuture<'static, Result<Vec<u8>, String>> {
    Box::pin(async move {
        let (backup, _) = take(&client, with_access, false)
            .await
            .map_err(|error| error.message)?;
        let mut topics = backup.topics.iter();
        match topics.find(|(_, it)| qute_archive::Restore::is_unfinished(&it.settings)) {
            Some((name, _)) => Err(format!("the restore of topic {name} is unfinished")),
            None => encode(&backup),
        }
    })
}

/// A backup, and a sentence for each group or coordinator that it lacks.
pub type RoundBackup = (Vec<u8>, Vec<String>);

/// As [`for_archive`], but from feature level 5 neither a group that does not answer nor an unfinished restore prevents it. A
/// restore takes what it lacks from earlier backups.
///
/// # Errors
/// The cluster does not answer, or refuses.
pub fn for_round(
    client: Client,
    with_access: bool,
) -> BoxFuture<'static, Result<RoundBackup, String>> {
    Box::pin(async move {
        // S25: the cluster can still go back to a release that reads only the newest backup.
        let info = client.cluster_info().await;
        if info.map_err(|error| failure(&error).message)?.feature_level
            < features::INCOMPLETE_BACKUPS
        {
            return Ok((for_archive(client, with_access).await?, Vec::new()));
        }
        let (backup, _) = take(&client, with_access, true)
            .await
            .map_err(|error| error.message)?;
        let lacks = backup
            .unread
            .names()
            .into_iter()
            .map(|it| format!("the backup lacks the positions of {it}, which did not answer"));
        Ok((encode(&backup)?, lacks.collect()))
    })
}

fn encode(backup: &ClusterBackup) -> Result<Vec<u8>, String> {
    let bytes = serde_json::to_vec(backup).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "it exceeds the {} MiB that a restore reads",
            FILE_BYTES_MAX >> 20
        ));
    }
    Ok(bytes)
}

/// Also returns notes and warnings.
async fn take(
    client: &Client,
    with_access: bool,
    allows_unread: bool,
) -> Result<(ClusterBackup, Vec<Notice>), Error> {
    let mut notes = Vec::new();
    let mut backup = read_cluster(client, allows_unread, &mut notes)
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
    allows_unread: bool,
    notes: &mut Vec<Notice>,
) -> qute_client::Result<ClusterBackup> {
    // A caller without the right to describe the cluster is refused before any warning.
    client.cluster_info().await?;
    let id = qute_client::raw::await_cluster_id(client)
        .await?
        .to_string();
    let mut backup = ClusterBackup::new(id, now());
    let topics = client.list_topics().await?;
    let consent = Consent::of(client).await?;
    for topic in &topics {
        backup
            .topics
            .insert(topic.name.clone(), saved_topic(topic, consent));
    }
    let reading = groups::read(client, &mut backup, allows_unread, notes);
    let (read, listing) = futures::future::join(reading, tasks::list(client)).await;
    read?;
    // A restore takes the tasks of unread groups from an earlier backup, too.
    if let Some(error) = listing.error.filter(|_| !allows_unread) {
        return Err(error);
    }
    backup.tasks = listing.tasks.into_iter().map(saved_task).collect();
    backup.logs = read_logs(client, &topics).await?;
    Ok(backup)
}

/// A partition without a leader does not prevent a backup.
async fn read_logs(
    client: &Client,
    topics: &[TopicDescription],
) -> qute_client::Result<BTreeMap<String, LogBackup>> {
    let (mut logs, mut queries) = (BTreeMap::new(), Vec::new());
    for topic in topics {
        let log = LogBackup {
            topic_id: topic.id.to_string(),
            partitions: BTreeMap::new(),
        };
        logs.insert(topic.name.clone(), log);
        let led = topic.partitions.iter().filter(|it| it.leader.is_some());
        queries.extend(led.map(|it| OffsetQuery::new(&topic.name, it.partition, OffsetSpec::End)));
    }
    let mut answers = Vec::new();
    for queries in queries.chunks(PARTITIONS_AT_ONCE) {
        answers.extend(client.list_offsets_many(queries).await);
    }
    // The queries name no ids, and a topic can have been created again meanwhile.
    let now = client.list_topics().await?;
    let ids = BTreeMap::from_iter(now.into_iter().map(|it| (it.name, it.id.to_string())));
    for (query, answer) in queries.iter().zip(answers) {
        if let (Some(log), Ok(it)) = (logs.get_mut(&query.topic), answer)
            && ids.get(&query.topic) == Some(&log.topic_id)
        {
            log.partitions
                .insert(it.partition, it.log_start_offset..it.high_watermark);
        }
    }
    Ok(logs)
}

fn saved_task(task: tasks::Task) -> TaskBackup {
    TaskBackup {
        kind: task.kind.name().to_owned(),
        interval_ms: u64::try_from(task.interval.as_millis()).unwrap_or(u64::MAX),
        group: task.group,
        name: task.name,
        target: task.target,
        runner: task.runner,
        pattern: task.pattern,
        exclude: task.exclude,
        periodic: task.periodic.map(|it| PeriodicBackup {
            schedule: it.schedule,
            since_ms: it.since_ms,
            last_tick_ms: it.last_tick_ms,
        }),
    }
}

/// The time in whole seconds.
fn now() -> String {
    let now = Timestamp::now();
    now.round(Unit::Second).unwrap_or(now).to_string()
}

/// What is saved of a topic.
pub(crate) fn saved_topic(topic: &TopicDescription, consent: Consent) -> SavedTopic {
    SavedTopic {
        partitions: topic.key_ranges.partitions(),
        grown_from: topic.key_ranges.grown_from(),
        settings: consent.export(&topic.config),
    }
}

#[cfg(test)]
mod tests {
    use qute_client::group::OffsetCommit;
    use qute_client::testing::fake::{Fake, TOPIC};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dead_coordinator_costs_only_its_groups_but_below_level_5_the_backup() {
        let fake = Fake::start(1, 1).await;
        let client = fake.client().await;
        let groups = ["a", "b", "c", "d", "e", "f"];
        for group in groups {
            let commits = [OffsetCommit::new(TOPIC, 0, 0)];
            client.groups().commit(group, commits).await.unwrap();
        }
        for_round(client.clone(), false).await.unwrap();
        fake.set_coordinator("a", 0, 9);
        let (backup, _) = take(&client, false, true).await.unwrap();
        assert!(backup.unread.covers("a") && !backup.groups.is_empty());
        for group in groups {
            assert_ne!(
                backup.unread.covers(group),
                backup.groups.contains_key(group),
                "{group}"
            );
        }
        for_round(client, false).await.unwrap_err();
    }
}
