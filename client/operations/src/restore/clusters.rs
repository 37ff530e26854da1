//! Which of an archive's backups is that of the lost cluster.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_archive::{Archive, Description, Origin, StoredBackup};
use qute_client::{Client, ClusterId, TopicId};

use super::TOPICS_AT_ONCE;
use super::earlier::{self, Earlier, intact_origin, up_to};
use crate::backup::document::ClusterBackup;
use crate::error::Error;
use crate::observer::Observer;
use crate::text::counted;
use crate::text::time::shown_time;

const MIRROR_STATE_PREFIX: &str = "qute-mirror.";

/// An archived topic.
struct Archived {
    name: String,
    id: TopicId,
    origin: Option<Origin>,
    description: Option<Description>,
}

impl Archived {
    async fn all(archive: &Archive) -> Result<Vec<Self>, Error> {
        let mut reads = Vec::new();
        for (name, id) in archive.topics().await? {
            reads.push(Self::read(archive, name, id));
        }
        stream::iter(reads)
            .buffered(TOPICS_AT_ONCE)
            .try_collect()
            .await
    }

    async fn read(archive: &Archive, name: String, id: TopicId) -> Result<Self, Error> {
        let origin = intact_origin(archive, &name, id).await?;
        let description = archive
            .intact_description(&name, id, &mut Vec::new())
            .await?;
        Ok(Self {
            name,
            id,
            origin,
            description,
        })
    }

    fn is_of(&self, cluster: ClusterId) -> bool {
        self.description
            .as_ref()
            .is_some_and(|it| it.cluster_id == cluster)
    }

    fn ends(&self) -> impl Iterator<Item = u64> {
        self.description
            .iter()
            .flat_map(|it| &it.partitions)
            .map(|it| it.end)
    }

    /// An earlier drill has restored fewer records.
    fn is_whole_copy_of(&self, other: &Self) -> bool {
        self.origin.as_ref().is_some_and(|it| {
            it.topic_id == other.id
                && other
                    .ends()
                    .zip(&it.ends)
                    .all(|(end, copied)| end <= *copied)
        })
    }
}

pub(super) async fn backup(
    client: &Client,
    archive: &Archive,
    named: Option<(&str, u64)>,
    accepts_loss: bool,
    observer: &dyn Observer,
) -> Result<ClusterBackup, Error> {
    let all = archive.outermost_backups().await?;
    let Some((cluster, time_ms)) = named else {
        let mut backup = unnamed(client, archive, all, accepts_loss, observer).await?;
        check_partial(archive, &backup, observer).await?;
        backup.is_newest = true;
        return Ok(backup);
    };
    let mut earlier = Earlier::new(archive, observer);
    let Some(chosen) = earlier.list(cluster, time_ms, 1).await?.pop() else {
        return Err(no_choice(archive, &all, None).await);
    };
    let mut backup = read(archive, chosen, accepts_loss, observer).await?;
    backup.is_newest = time_ms == u64::MAX;
    warn_of_later(client, archive, all, chosen, observer).await;
    Ok(backup)
}

/// The choice may be left over from an earlier restore, whose cluster has gone on.
async fn warn_of_later(
    client: &Client,
    archive: &Archive,
    mut all: Vec<StoredBackup>,
    chosen: StoredBackup,
    observer: &dyn Observer,
) {
    let present = qute_client::raw::cluster_id(client);
    let is_later = |it: &StoredBackup| {
        it.time_ms > chosen.time_ms
            && it.cluster_id != chosen.cluster_id
            && Some(it.cluster_id) != present
    };
    // A choice has to work in a damaged archive too.
    if all.iter().any(is_later)
        && let Ok(topics) = Archived::all(archive).await
    {
        let _ = pass_unused(archive, &mut all, &topics, present).await;
    }
    if let Some(later) = all.into_iter().rfind(is_later) {
        observer.warn(format_args!(
            "this backup lacks what cluster {0} has done until {1}; if that is the lost cluster, choose --backup {0}",
            later.cluster_id,
            shown_time(later.time_ms)
        ));
    }
}

/// `all` has the first and the last backup of each cluster.
async fn unnamed(
    client: &Client,
    archive: &Archive,
    mut all: Vec<StoredBackup>,
    accepts_loss: bool,
    observer: &dyn Observer,
) -> Result<ClusterBackup, Error> {
    let present = qute_client::raw::cluster_id(client);
    let last = all.last().copied();
    let only = last.filter(|last| all.iter().all(|it| it.cluster_id == last.cluster_id));
    if let Some(last) = only.filter(|it| Some(it.cluster_id) != present) {
        return read(archive, last, accepts_loss, observer).await;
    }
    let topics = Archived::all(archive).await?;
    let described = Vec::from_iter(topics.iter().filter_map(|it| it.description.as_ref()));
    // Otherwise the lost cluster may have left no backup, and these are from the agents of the new one.
    if let Some(last) =
        only.filter(|last| described.iter().all(|it| it.cluster_id == last.cluster_id))
    {
        let backup = read(archive, last, accepts_loss, observer).await?;
        let archived = topics.iter().map(|it| &it.name);
        if (archived.chain(backup.topics.keys())).all(|it| it.starts_with(MIRROR_STATE_PREFIX)) {
            let message = format!("{archive} has no topic, and only the backups of this cluster");
            return Err(Error::failed(message).hint(format!(
                "nothing was changed; check the archive's place, or choose --backup {} all the same",
                last.cluster_id
            )));
        }
        if !has_records(&backup) && topics.iter().flat_map(Archived::ends).all(|end| end == 0) {
            observer.warn(format_args!(
                "{archive} has no records, and only the backups of this cluster: check its place"
            ));
        }
        return Ok(backup);
    }
    pass_unused(archive, &mut all, &topics, present).await?;
    let lost = described
        .iter()
        .max_by_key(|it| (it.partitions.iter().any(|it| it.end > 0), it.time_ms));
    if let Some(lost) = lost.filter(|_| accepts_loss && all.is_empty()) {
        return Ok(without_backup(lost.cluster_id, observer));
    }
    let own = all.iter().rfind(|it| Some(it.cluster_id) == present);
    let own =
        own.filter(|it| it.cluster_id == all[0].cluster_id || is_restored(&topics, it.cluster_id));
    let Some(&chosen) = own.or_else(|| newest(&all, present)) else {
        return Err(no_choice(archive, &all, None).await);
    };
    let mut backup = read(archive, chosen, accepts_loss, observer).await?;
    let mut earlier = Earlier::new(archive, observer);
    for before in predecessors(&all, &topics, chosen.cluster_id) {
        let (cluster, any) = (before.to_string(), |_: &ClusterBackup| true);
        let Some(last) = earlier.last(&cluster, up_to(&backup), &any).await? else {
            continue;
        };
        if let Some(name) = hidden_topic(&topics, &last, &backup, chosen.cluster_id) {
            let reason = format!("the newest one lacks the topic {name} of cluster {before}");
            return Err(no_choice(archive, &all, Some(reason)).await);
        }
        if is_restored(&topics, chosen.cluster_id) {
            if Some(chosen.cluster_id) == present {
                observer.note(format_args!("this cluster has its own backups; --backup {before} takes that of the cluster before"));
            }
            add_unrestored(&mut earlier, &mut backup, &topics, &last, chosen.cluster_id).await?;
        }
    }
    Ok(backup)
}

fn is_restored(topics: &[Archived], cluster: ClusterId) -> bool {
    topics
        .iter()
        .any(|it| it.origin.is_some() && it.is_of(cluster))
}

/// The clusters that `cluster` can have replaced: the last one from which it has a topic, or else all that began before it.
fn predecessors(all: &[StoredBackup], topics: &[Archived], cluster: ClusterId) -> Vec<ClusterId> {
    let before = all.iter().take_while(|it| it.cluster_id != cluster);
    let mut before = Vec::from_iter(before.map(|it| it.cluster_id));
    if is_restored(topics, cluster) {
        let own = topics.iter().filter(|it| it.is_of(cluster));
        let origins = BTreeSet::from_iter(own.filter_map(|it| Some(it.origin.as_ref()?.topic_id)));
        let is_source = |other: &&ClusterId| {
            let mut sources = topics.iter().filter(|it| origins.contains(&it.id));
            sources.any(|it| it.is_of(**other))
        };
        return Vec::from_iter(before.iter().rfind(is_source).or(before.last()).copied());
    }
    before.dedup();
    before
}

/// A topic with records that the earlier cluster had to its end, and that a restore of `backup` would silently leave out. That
/// happens if `cluster` was never restored, or if a program has written to a topic of this name before the restore.
fn hidden_topic<'a>(
    topics: &'a [Archived],
    earlier: &ClusterBackup,
    backup: &ClusterBackup,
    cluster: ClusterId,
) -> Option<&'a str> {
    let is_hidden = |topic: &&Archived| {
        let name = topic.name.as_str();
        let namesakes = || topics.iter().filter(|it| it.name == name);
        let is_own = |it: &Archived| it.is_of(cluster) || backup.has_topic(name, it.id);
        // Also from an older ancestor, which an operator has to ask for by its id.
        let was_restored = namesakes().any(|it| {
            it.origin.is_some()
                && (is_own(it) || it.is_whole_copy_of(topic) && is_restored(topics, cluster))
        });
        let is_replaced = namesakes().any(|it| it.is_of(cluster))
            || (backup.topics.contains_key(name) && !backup.is_unfinished(name));
        let logs = earlier.logs.get(name).into_iter();
        let mut ends = logs.flat_map(|it| it.partitions.values().map(|it| it.end));
        earlier.has_topic(name, topic.id)
            && !earlier.is_snapshot(name)
            && !name.starts_with(MIRROR_STATE_PREFIX)
            && (ends.any(|end| end > 0) || topic.ends().any(|end| end > 0))
            && !was_restored
            && (is_replaced || !is_restored(topics, cluster))
    };
    topics.iter().find(is_hidden).map(|it| it.name.as_str())
}

/// A single run of an archiver with fewer rights leaves a backup without the topics and groups that it may not describe.
async fn check_partial(
    archive: &Archive,
    backup: &ClusterBackup,
    observer: &dyn Observer,
) -> Result<(), Error> {
    let (mut earlier, cluster) = (Earlier::new(archive, observer), &backup.cluster_id);
    if backup.partial
        && let Some(whole) = earlier.recent(backup, &|it| !it.partial).await?
    {
        let message = format!(
            "can't tell which backup is meant: the newest one, of {}, was made without the right to describe all topics and \
             groups, unlike that of {}",
            backup.time,
            shown_time(whole.time_ms)
        );
        return Err(Error::failed(message).hint(format!(
            "nothing was changed; choose the newest one with --backup {cluster}, or the other with --backup {cluster}/{}",
            whole.time_ms
        )));
    }
    Ok(())
}

/// Agents store backups of a new cluster before and during its restore. They do not count until it has records.
async fn pass_unused(
    archive: &Archive,
    all: &mut Vec<StoredBackup>,
    topics: &[Archived],
    present: Option<ClusterId>,
) -> Result<(), Error> {
    let last = BTreeMap::from_iter(all.iter().map(|it| (it.cluster_id, *it)));
    let mut unused = BTreeSet::new();
    for (&cluster, stored) in &last {
        let is_used = topics
            .iter()
            .any(|it| it.is_of(cluster) && (it.origin.is_some() || it.ends().any(|end| end > 0)));
        if !is_used
            && earlier::read(archive, stored)
                .await?
                .is_ok_and(|it| !has_records(&it))
        {
            unused.insert(cluster);
        }
    }
    if unused.len() == last.len() {
        unused.retain(|it| Some(*it) == present);
    }
    all.retain(|it| !unused.contains(&it.cluster_id));
    Ok(())
}

/// Apart from those of a restore, and the state of mirrors.
fn has_records(backup: &ClusterBackup) -> bool {
    backup.logs.iter().any(|(name, log)| {
        !backup.is_unfinished(name.strip_suffix(".snapshot").unwrap_or(name))
            && !name.starts_with(MIRROR_STATE_PREFIX)
            && log.partitions.values().any(|it| it.end > 0)
    })
}

/// Adds the topics that have failed when the cluster with the `last` backup was restored into the backup's `cluster`.
async fn add_unrestored(
    earlier: &mut Earlier<'_>,
    backup: &mut ClusterBackup,
    topics: &[Archived],
    last: &ClusterBackup,
    cluster: ClusterId,
) -> Result<(), Error> {
    for topic in topics {
        let name = topic.name.as_str();
        let is_back = (backup.topics.contains_key(name) && !backup.is_unfinished(name))
            || topics
                .iter()
                .any(|it| it.name == name && (it.is_of(cluster) || it.is_whole_copy_of(topic)));
        if last.has_topic(name, topic.id)
            && !is_back
            && !last.is_snapshot(name)
            && !earlier.add_topic(backup, name, topic.id).await?
        {
            // Its descriptions are lost, which lead to its cluster.
            backup.take_topic(last, name);
        }
    }
    Ok(())
}

async fn read(
    archive: &Archive,
    chosen: StoredBackup,
    accepts_loss: bool,
    observer: &dyn Observer,
) -> Result<ClusterBackup, Error> {
    let (cluster, mut next) = (chosen.cluster_id, Some(chosen));
    while let Some(stored) = next {
        match earlier::read(archive, &stored).await? {
            Ok(backup) => {
                observer.inform(format_args!(
                    "restoring the backup {cluster}/{} of {}",
                    stored.time_ms,
                    shown_time(stored.time_ms)
                ));
                return Ok(backup);
            }
            Err(fault) if accepts_loss => observer.warn(format_args!(
                "{fault}; groups repeat what they have finished since the backup before"
            )),
            Err(fault) => {
                return Err(Error::failed(fault).hint(format!(
                    "nothing was changed; --backup {cluster}/{} or --accept-loss takes an earlier one",
                    stored.time_ms.saturating_sub(1)
                )));
            }
        }
        let before = archive.last_backups(cluster, stored.time_ms.saturating_sub(1), 1);
        next = before.await?.pop().filter(|it| *it != stored);
    }
    Ok(without_backup(cluster, observer))
}

/// It is older than all descriptions, so it selects all archived topics of the cluster.
fn without_backup(cluster: ClusterId, observer: &dyn Observer) -> ClusterBackup {
    observer.warn(format_args!(
        "the archive has no intact backup of cluster {cluster}: its groups and queues are lost, and all its archived topics come \
         back, also deleted ones"
    ));
    ClusterBackup::new(cluster.to_string(), shown_time(0))
}

/// The last backup, if its cluster is the only one or has succeeded all others. A drill runs beside its original, and the present
/// cluster's own backups may be from before its restore.
fn newest(all: &[StoredBackup], present: Option<ClusterId>) -> Option<&StoredBackup> {
    let last = all.last()?;
    let first = all.iter().position(|it| it.cluster_id == last.cluster_id)?;
    let is_successor = all[first..]
        .iter()
        .all(|it| it.cluster_id == last.cluster_id);
    (is_successor && (first == 0 || present != Some(last.cluster_id))).then_some(last)
}

/// Lists each cluster's last backup, with enough of its content to recognize it.
async fn no_choice(archive: &Archive, all: &[StoredBackup], reason: Option<String>) -> Error {
    if all.is_empty() {
        return Error::failed(format!("{archive} has no backup"))
            .hint("name a FILE from `qute cluster backup`, or pass --accept-loss to restore the topics without groups");
    }
    let newest = BTreeMap::from_iter(all.iter().map(|it| (it.cluster_id, it)));
    let mut listed = Vec::new();
    for stored in all.iter().filter(|it| newest[&it.cluster_id] == *it) {
        let content = match earlier::read(archive, stored).await {
            Ok(Ok(backup)) => {
                let logs = backup.logs.values().flat_map(|it| it.partitions.values());
                let records = logs.map(|it| it.end.saturating_sub(it.start));
                let records = counted(records.fold(0, u64::saturating_add), "record");
                format!("{}, {records}", counted(backup.topics.len(), "topic"))
            }
            _ => "unreadable".to_owned(),
        };
        let (id, time) = (stored.cluster_id, shown_time(stored.time_ms));
        listed.push(format!("{id} until {time} ({content})"));
    }
    Error::failed(format!(
        "can't tell which backup is meant: {}{archive} has those of cluster {}",
        reason.map_or_else(String::new, |it| format!("{it}; ")),
        listed.join(", ")
    ))
    .hint("nothing was changed; choose with --backup CLUSTER_ID")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_backup_is_taken_only_if_no_other_cluster_can_be_meant() {
        let ids = [
            ClusterId::random(),
            ClusterId::random(),
            ClusterId::random(),
        ];
        for (clusters, present, is_taken) in [
            (&[0, 0][..], 2, true),
            (&[0, 0], 0, true),
            (&[0, 1, 1], 2, true),
            (&[0, 1], 1, false),
            (&[0, 1, 0], 2, false),
            (&[], 2, false),
        ] {
            let all = Vec::from_iter(clusters.iter().zip(0..).map(|(it, time_ms): (&usize, _)| {
                StoredBackup {
                    cluster_id: ids[*it],
                    time_ms,
                }
            }));
            assert_eq!(
                newest(&all, Some(ids[present])),
                all.last().filter(|_| is_taken),
                "{clusters:?}"
            );
        }
    }
}
