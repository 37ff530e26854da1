//! Archived topics that no cluster has any more. Nothing renews their objects, so in the end they expire.

use futures::future::BoxFuture;
use qute_archive::Archive;
use qute_client::TopicId;

use super::earlier;
use crate::backup::document::ClusterBackup;
use crate::error::Error;

/// Whether the archive shows that the topic was deleted, or that a later one has its name.
/// A restored topic that was never archived has only the records of its origin, and is judged as that.
///
/// # Errors
/// The store has failed.
pub fn is_retired<'a>(
    archive: &'a Archive,
    name: &'a str,
    id: TopicId,
) -> BoxFuture<'a, Result<bool, Error>> {
    Box::pin(async move {
        let mut faults = Vec::new();
        let (mut id, mut visited) = (id, Vec::new());
        let own = loop {
            if let Some(own) = archive.intact_description(name, id, &mut faults).await? {
                break own;
            }
            visited.push(id);
            match archive.origin(name, id).await {
                Ok(Some(it)) if faults.is_empty() && !visited.contains(&it.topic_id) => {
                    id = it.topic_id
                }
                _ => return Ok(false),
            }
        };
        let (backups, mut seen_ms) = (archive.backups().await?, own.time_ms);
        let last = backups.iter().rfind(|it| it.cluster_id == own.cluster_id);
        if let Some(last) = last.filter(|it| it.time_ms > own.time_ms) {
            let backup = earlier::read(archive, last).await?;
            if backup.is_ok_and(|it| !it.partial && lacks(&it, name, id)) {
                return Ok(true);
            }
            seen_ms = last.time_ms;
        } else if last.is_none() && backups.first().is_some_and(|it| it.time_ms > own.time_ms) {
            // The backups of its cluster have expired, and another cluster has the archive now.
            return Ok(true);
        }
        for other in archive.topic_ids(name).await? {
            let description = archive.intact_description(name, other, &mut faults).await?;
            if other != id && description.is_some_and(|it| it.time_ms > seen_ms) {
                return Ok(true);
            }
        }
        Ok(false)
    })
}

/// A backup can have a topic without its log, and so without its id.
fn lacks(backup: &ClusterBackup, name: &str, id: TopicId) -> bool {
    !backup.topics.contains_key(name)
        || (backup.logs.contains_key(name) && !backup.has_topic(name, id))
}
