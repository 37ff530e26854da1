//! Which of an archive's backups is that of the lost cluster.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_archive::{Archive, Description, Origin, StoredBackup};
use qute_client::{Client, ClusterId, TopicId};

use super::TOPICS_AT_ONCE;
use super::earlier::{self, Earlier, intact_origin};
use crate::backup::document::ClusterBackup;
use crate::error::Error;
use crate::observer::Observer;
use crate::text::time::shown_time;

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
    let mut all = archive.backups().await?;
    if let Some((cluster, time_ms)) = named {
        let chosen = all
            .iter()
            .rfind(|it| it.cluster_id.to_string() == cluster && it.time_ms <= time_ms);
        let chosen = *chosen.ok_or_else(|| no_choice(archive, &all))?;
        return read(archive, &all, chosen, accepts_loss, observer).await;
    }
    let present = qute_client::raw::cluster_id(client);
    let last = all.last().copied();
    let only = last.filter(|last| all.iter().all(|it| it.cluster_id == last.cluster_id));
    if let Some(last) = only.filter(|it| Some(it.cluster_id) != present) {
        return read(archive, &all, last, accepts_loss, observer).await;
    }
    let topics = Archived::all(archive).await?;
    let described = Vec::from_iter(topics.iter().filter_map(|it| it.description.as_ref()));
    // Otherwise the lost cluster may have left no backup, and these are from the agents of the new one.
    if let Some(last) =
        only.filter(|last| described.iter().all(|it| it.cluster_id == last.cluster_id))
    {
        return read(archive, &all, last, accepts_loss, observer).await;
    }
    pass_unused(archive, &mut all, &topics, present).await?;
    let lost = described
        .iter()
        .max_by_key(|it| (it.partitions.iter().any(|it| it.end > 0), it.time_ms));
    if let Some(lost) = lost.filter(|_| accepts_loss && all.is_empty()) {
        return Ok(without_backup(lost.cluster_id, observer));
    }
    let is_restored = |cluster: ClusterId| {
        topics
            .iter()
            .any(|it| it.origin.is_some() && it.is_of(cluster))
    };
    let own = all.iter().rfind(|it| Some(it.cluster_id) == present);
    let own = own.filter(|it| it.cluster_id == all[0].cluster_id || is_restored(it.cluster_id));
    let chosen = *own
        .or_else(|| newest(&all, present))
        .ok_or_else(|| no_choice(archive, &all))?;
    let before = all
        .iter()
        .take_while(|it| it.cluster_id != chosen.cluster_id)
        .last();
    let before = before
        .filter(|_| is_restored(chosen.cluster_id))
        .map(|it| it.cluster_id);
    let mut backup = read(archive, &all, chosen, accepts_loss, observer).await?;
    if let Some(before) = before {
        if Some(chosen.cluster_id) == present {
            observer.note(format_args!("this cluster has its own backups; --backup {before} takes that of the cluster before"));
        }
        let earlier = Earlier::new(archive, all, observer);
        add_unrestored(earlier, &mut backup, &topics, before, chosen.cluster_id).await?;
    }
    Ok(backup)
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
            && !name.starts_with("qute-mirror.")
            && log.partitions.values().any(|it| it.end > 0)
    })
}

/// Adds the topics that have failed when the cluster `before` was restored into the backup's `cluster`.
async fn add_unrestored(
    mut earlier: Earlier<'_>,
    backup: &mut ClusterBackup,
    topics: &[Archived],
    before: ClusterId,
    cluster: ClusterId,
) -> Result<(), Error> {
    let among = earlier.up_to(&before.to_string(), backup);
    let Some(last) = earlier.last(among, &|_| true).await? else {
        return Ok(());
    };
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
            backup.take_topic(&last, name);
        }
    }
    Ok(())
}

async fn read(
    archive: &Archive,
    all: &[StoredBackup],
    chosen: StoredBackup,
    accepts_loss: bool,
    observer: &dyn Observer,
) -> Result<ClusterBackup, Error> {
    let cluster = chosen.cluster_id;
    for stored in all.iter().rev() {
        if stored.cluster_id != cluster || stored.time_ms > chosen.time_ms {
            continue;
        }
        match earlier::read(archive, stored).await? {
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

fn no_choice(archive: &Archive, all: &[StoredBackup]) -> Error {
    if all.is_empty() {
        return Error::failed(format!("{archive} has no backup"))
            .hint("name a FILE from `qute cluster backup`, or pass --accept-loss to restore the topics without groups");
    }
    let newest = BTreeMap::from_iter(all.iter().map(|it| (it.cluster_id.to_string(), it.time_ms)));
    let listed = Vec::from_iter(
        newest
            .iter()
            .map(|(id, time_ms)| format!("{id} until {}", shown_time(*time_ms))),
    );
    Error::failed(format!(
        "can't tell which backup is meant: {archive} has those of cluster {}",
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
