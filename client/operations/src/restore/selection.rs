//! Which of an archive's backups and topics are those of the lost cluster.

use std::collections::BTreeMap;

use jiff::Timestamp;
use qute_archive::{Archive, StoredBackup};
use qute_client::{Client, ClusterId, TopicId};

use crate::backup::document::ClusterBackup;
use crate::error::Error;
use crate::observer::Observer;
use crate::text::time::shown_time;

pub(super) async fn backup(
    client: &Client,
    archive: &Archive,
    named: Option<(&str, u64)>,
    observer: &dyn Observer,
) -> Result<ClusterBackup, Error> {
    let all = archive.backups().await?;
    let chosen = match named {
        Some((cluster, time_ms)) => all
            .iter()
            .rfind(|it| it.cluster_id.to_string() == cluster && it.time_ms <= time_ms),
        None => {
            let present = qute_client::raw::cluster_id(client);
            own(archive, &all, present, observer)
                .await?
                .or_else(|| newest(&all, present))
        }
    };
    let chosen = chosen.ok_or_else(|| no_choice(archive, &all))?;
    let name = format!("{}/{}", chosen.cluster_id, chosen.time_ms);
    let hint = format!(
        "nothing was changed; --backup {}/{} takes an earlier one",
        chosen.cluster_id,
        chosen.time_ms.saturating_sub(1)
    );
    let bytes = archive
        .backup(chosen)
        .await
        .map_err(|error| Error::from(error).hint(&hint))?;
    observer.inform(format_args!(
        "restoring the backup {name} of {}",
        shown_time(chosen.time_ms)
    ));
    ClusterBackup::parse(&String::from_utf8_lossy(&bytes))
        .map_err(|error| Error::failed(format!("backup {name}: {error}")).hint(hint))
}

/// The last backup of the present cluster, unless that is a new one whose archiver was started before any restore.
async fn own<'a>(
    archive: &Archive,
    all: &'a [StoredBackup],
    present: Option<ClusterId>,
    observer: &dyn Observer,
) -> Result<Option<&'a StoredBackup>, Error> {
    let Some(last) = all.iter().rfind(|it| Some(it.cluster_id) == present) else {
        return Ok(None);
    };
    let Some(earlier) = all
        .iter()
        .take_while(|it| it.cluster_id != last.cluster_id)
        .last()
    else {
        return Ok(Some(last));
    };
    for (name, id) in archive.topics().await? {
        if archive.origin(&name, id).await?.is_some()
            && archive
                .description(&name, id)
                .await?
                .is_some_and(|it| it.cluster_id == last.cluster_id)
        {
            observer.note(format_args!(
                "this cluster has its own backups; --backup {} takes that of the cluster before, to complete its restore",
                earlier.cluster_id
            ));
            return Ok(Some(last));
        }
    }
    Ok(None)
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
            .hint("name a FILE from `qute cluster backup`; one of the new cluster will do, with --topic-id for each topic");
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

pub(super) fn time_ms(backup: &ClusterBackup) -> u64 {
    let time = backup.time.parse::<Timestamp>().ok();
    time.and_then(|it| it.as_millisecond().try_into().ok())
        .unwrap_or(0)
}

/// By name: the archived topic that `named` has, or else the one that the cluster had last.
pub(super) async fn topics(
    archive: &Archive,
    backup: &ClusterBackup,
    named: &[String],
    observer: &dyn Observer,
) -> Result<BTreeMap<String, TopicId>, Error> {
    let all = archive.topics().await?;
    if let Some(id) = named
        .iter()
        .find(|id| all.iter().all(|it| it.1.to_string() != **id))
    {
        return Err(Error::failed(format!(
            "{archive} has no topic with the id {id}"
        )));
    }
    let mut chosen = BTreeMap::new();
    for namesakes in all.chunk_by(|a, b| a.0 == b.0) {
        let (name, ids) = (
            &namesakes[0].0,
            Vec::from_iter(namesakes.iter().map(|it| it.1)),
        );
        let mut candidates = Vec::from_iter(
            ids.iter()
                .copied()
                .filter(|it| named.contains(&it.to_string())),
        );
        if candidates.is_empty() {
            candidates = living(archive, backup, name, &ids).await?;
            if let [id] = candidates[..] {
                warn_of_successors(archive, name, id, &ids, observer).await?;
            }
        }
        let listed =
            |ids: &[TopicId]| Vec::from_iter(ids.iter().map(TopicId::to_string)).join(" or ");
        match candidates[..] {
            [] => observer.note(format_args!(
                "the backup does not have the archived topic {name}; --topic-id {} restores it",
                listed(&ids)
            )),
            [id] => chosen.extend([(name.clone(), id)]),
            _ => {
                let error = Error::failed(format!("{archive} has several topics named {name}"));
                return Err(error.hint(format!(
                    "nothing was changed; choose with --topic-id {}",
                    listed(&candidates)
                )));
            }
        }
    }
    Ok(chosen)
}

/// A restored cluster can have archived records, and no backup.
async fn warn_of_successors(
    archive: &Archive,
    name: &str,
    chosen: TopicId,
    ids: &[TopicId],
    observer: &dyn Observer,
) -> Result<(), Error> {
    for &id in ids.iter().filter(|it| **it != chosen) {
        if let Some(origin) = archive.origin(name, id).await?
            && origin.topic_id == chosen
            && let Some(description) = archive.description(name, id).await?
            && description
                .partitions
                .iter()
                .enumerate()
                .any(|(number, it)| it.end > origin.ends.get(number).copied().unwrap_or(0))
        {
            observer.warn(format_args!(
                "topic {name} was restored before, and has got more records in cluster {}: only --topic-id {id} loads those",
                description.cluster_id
            ));
        }
    }
    Ok(())
}

/// Those that may have existed at the time of the backup or later.
async fn living(
    archive: &Archive,
    backup: &ClusterBackup,
    name: &str,
    ids: &[TopicId],
) -> Result<Vec<TopicId>, Error> {
    let saved = backup.logs.get(name).map(|it| it.topic_id.as_str());
    let since_ms = match saved.is_none() && backup.topics.contains_key(name) {
        true => 0,
        // The time of a backup is rounded to seconds.
        false => time_ms(backup) + 500,
    };
    let mut living = Vec::new();
    for &id in ids {
        if saved == Some(&id.to_string())
            || archive.description(name, id).await?.is_some_and(|it| {
                it.cluster_id.to_string() == backup.cluster_id && it.time_ms > since_ms
            })
        {
            living.push(id);
        }
    }
    Ok(living)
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
