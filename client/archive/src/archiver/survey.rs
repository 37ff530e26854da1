//! One look at the cluster for all topics together. The number of its calls does not depend on theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use qute_client::{ErrorKind as ClusterError, TopicDescription, raw};
use qute_proto::ids::PartitionId;
use qute_proto::topic::{SNAPSHOT_SUFFIX, is_compacted, retention_groups};

use super::Archiver;
use super::identity::{self, Commit, Identity, Owner};
use super::topic::{Topic, is_transient};
use crate::error::{Error, ErrorKind, Result};
use crate::restore::Restore;

/// A topic whose leaders take longer asks them by itself.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) type Commits = BTreeMap<PartitionId, Commit>;

pub(super) struct Survey {
    /// By name. `None`: it does not exist.
    pub(super) topics: BTreeMap<String, Result<Option<(raw::Topic, TopicDescription)>>>,
    /// Read each time, since the group can have been reset or deleted.
    pub(super) commits: Result<Commits>,
    /// Whether the store answers, and still has the archive.
    pub(super) store: Result<()>,
}

/// `names` are the topics that were found before. A list hides those for which the rights are gone.
pub(super) async fn take(
    archiver: &Archiver,
    identity: Identity,
    mut names: BTreeSet<String>,
) -> Result<Survey> {
    let client = &archiver.client;
    let store = identity.confirm(&archiver.archive).await;
    let commits = read_commits(archiver, Some(identity)).await;
    if let Some(matches) = &archiver.matches {
        let all = client.list_topics().await?;
        for topic in &all {
            names.remove(&topic.name);
        }
        for topic in candidates(&all) {
            if matches(&topic.name) && !is_orphan(archiver, topic).await? {
                names.insert(topic.name.clone());
            }
        }
    }
    names.extend(archiver.topics.iter().cloned());
    // These calls share their requests.
    let opening = Vec::from_iter(names.iter().map(|it| raw::Topic::open(client, it)));
    let opened = join_all(opening).await;
    // Afterwards, so that it is no older than what the controller has said.
    let listed = list(archiver).await?;
    if let Ok(commits) = &commits {
        check_owners(archiver, commits, &listed)?;
    }
    let mut listed = BTreeMap::from_iter(listed.into_iter().map(|it| (it.id, it)));
    let mut topics = BTreeMap::new();
    for (name, opened) in names.into_iter().zip(opened) {
        let found = match opened {
            Ok(opened) => Ok(listed.remove(&opened.id()).map(|it| (opened, it))),
            Err(error) if error.kind() == ClusterError::NotFound => Ok(None),
            Err(error) => match Error::from(error) {
                error if is_transient(&error) => return Err(error),
                error => Err(error),
            },
        };
        topics.insert(name, found);
    }
    Ok(Survey {
        topics,
        commits,
        store,
    })
}

/// The snapshots of a deleted table stay for some minutes.
async fn is_orphan(archiver: &Archiver, topic: &TopicDescription) -> Result<bool> {
    let Some(table) = topic.name.strip_suffix(SNAPSHOT_SUFFIX) else {
        return Ok(false);
    };
    match raw::Snapshots::of(&archiver.client, table).await {
        Err(error) if error.is_retriable() => Err(error.into()),
        link => Ok(matches!(link, Ok(raw::Snapshots::Orphaned))),
    }
}

/// All topics, with their settings as a description has them.
async fn list(archiver: &Archiver) -> Result<Vec<TopicDescription>> {
    let mut topics = archiver.client.list_topics().await?;
    if topics.iter().any(|it| is_compacted(&it.config)) {
        let consent = raw::Consent::of(&archiver.client).await?;
        for topic in &mut topics {
            topic.config = consent.export(&topic.config);
        }
    }
    Ok(topics)
}

async fn read_commits(archiver: &Archiver, identity: Option<Identity>) -> Result<Commits> {
    let group = raw::Group::new(&archiver.client, &archiver.group);
    let stored = match group.offsets().await {
        Err(error) if error.kind() == ClusterError::NotFound => BTreeMap::new(),
        stored => stored?,
    };
    Ok(Commits::from_iter(
        stored
            .iter()
            .map(|(id, it)| (*id, Commit::read(it, identity))),
    ))
}

/// Fails if the group belongs to an archive already, or if the cluster does not tell.
pub(super) async fn may_create(archiver: &Archiver) -> Result<()> {
    let commits = read_commits(archiver, None).await?;
    let all = archiver.client.list_topics().await?;
    match is_foreign(archiver, &commits, &all) {
        true => Err(identity::total_refusal(archiver)),
        false => Ok(()),
    }
}

fn check_owners(archiver: &Archiver, commits: &Commits, all: &[TopicDescription]) -> Result<()> {
    if is_foreign(archiver, commits, all) {
        return Err(identity::total_refusal(archiver));
    }
    if commits.values().any(|it| it.owner == Owner::Other) {
        archiver.warn_once(format!(
            "group {} serves another archive than {}, and each topic goes only to the one that takes it first: give each \
             archive its own group",
            archiver.group, archiver.archive
        ));
    }
    Ok(())
}

/// Whether the commits name only other archives. Commands that have no topic in common may share a group, as in earlier releases.
fn is_foreign(archiver: &Archiver, commits: &Commits, all: &[TopicDescription]) -> bool {
    if commits.values().any(|it| it.owner == Owner::This) {
        return false;
    }
    let others = commits.iter().filter(|(_, it)| it.owner == Owner::Other);
    let taken = BTreeSet::from_iter(others.map(|(id, _)| id.topic));
    all.iter().filter(|it| taken.contains(&it.id)).any(|it| {
        archiver.is_persistent
            || archiver.topics.contains(&it.name)
            || archiver
                .matches
                .as_ref()
                .is_some_and(|matches| matches(&it.name))
    })
}

/// Gives the topics the bounds of their logs.
pub(super) async fn measure(archiver: &Archiver, mut topics: Vec<Topic>) -> Vec<Topic> {
    let asked = topics.iter().filter(|it| !it.is_slow);
    let queries = Vec::from_iter(asked.flat_map(Topic::queries));
    let answers = raw::check_logs(&archiver.client, queries, Some(LEADER_WAIT_MAX)).await;
    let mut answers = answers.into_iter();
    for topic in topics.iter_mut().filter(|it| !it.is_slow) {
        topic.take_logs(&mut answers);
    }
    topics
}

/// Those of all topics that a pattern can select. Compactors and mirrors keep trimming their own, which would be gaps.
#[must_use]
pub fn candidates(topics: &[TopicDescription]) -> Vec<&TopicDescription> {
    let compacted = topics.iter().filter(|it| is_compacted(&it.config));
    let snapshots = BTreeSet::from_iter(compacted.map(|it| format!("{}.snapshot", it.name)));
    topics
        .iter()
        .filter(|it| !snapshots.contains(&it.name) && !it.name.starts_with("qute-mirror."))
        .collect()
}

/// Fails if retention does not wait for the archiver.
pub(super) fn check_retention(archiver: &Archiver, topic: &TopicDescription) -> Result<()> {
    let (name, group) = (&topic.name, archiver.group.as_str());
    let setting = |key: &str| topic.config.get(key).map(String::as_str);
    if archiver.allow_gaps || Restore::is_unfinished(&topic.config) {
        return Ok(());
    }
    if setting("retention_bytes").is_some_and(|it| it != "-1") && !is_compacted(&topic.config) {
        archiver.warn_once(format!(
            "topic {name} has retention_bytes, which deletes records also if they are not archived"
        ));
    }
    let mut groups = Vec::from_iter(retention_groups(
        setting("retention_groups").unwrap_or_default(),
    ));
    if groups.contains(&group) || setting("retention_ms") == Some("-1") {
        return Ok(());
    }
    groups.push(group);
    let message = format!(
        "retention can delete records of topic {name} before they are archived: run \
         `qute topic alter {name} --set retention_groups={}` (feature level 4), or pass --allow-gaps",
        groups.join(",")
    );
    Err(Error::new(ErrorKind::Refused, message))
}
