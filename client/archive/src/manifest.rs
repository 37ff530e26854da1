//! What an archiver had stored when it stored a backup.
//!
//! A backup has all topics of its cluster, so only its manifest tells a topic that the archive has lost from one that was never
//! selected. It is an object of its own, because released programs refuse a backup with an unknown field.

use std::collections::BTreeMap;

use object_store::path::Path;
use qute_client::TopicId;
use serde::{Deserialize, Serialize};

use crate::catalog::{StoredBackup, TOPICS, as_text, directory};
use crate::error::{Error, Result};
use crate::store::Archive;

/// The topics that had a description, by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) topics: BTreeMap<String, ArchivedTopic>,
    /// The topics that were not archived up to the backup's time, so that its positions can be beyond their ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ArchivedTopic {
    #[serde(with = "as_text")]
    pub(crate) topic_id: TopicId,
    /// By partition: the archive had reached at least this offset.
    pub(crate) ends: Vec<u64>,
}

impl Manifest {
    /// By partition: the offsets that the archive had reached. Empty for another topic.
    #[must_use]
    pub fn ends(&self, topic: &str, id: TopicId) -> Vec<u64> {
        let topic = self.topics.get(topic).filter(|it| it.topic_id == id);
        topic.map(|it| it.ends.clone()).unwrap_or_default()
    }

    /// The topics of which nothing is left. `archived` is from a later call of [`Archive::topics`].
    #[must_use]
    pub fn lost_topics(
        &self,
        archive: &Archive,
        archived: &[(String, TopicId)],
    ) -> Vec<(String, TopicId, Error)> {
        let mut lost = Vec::new();
        for (name, topic) in &self.topics {
            let id = topic.topic_id;
            if archived.binary_search(&(name.clone(), id)).is_err() {
                let meaning = "the topic was archived at the newest backup";
                lost.push((
                    name.clone(),
                    id,
                    archive.missing(&directory(TOPICS, name, id), meaning),
                ));
            }
        }
        lost
    }
}

fn path(backup: &StoredBackup) -> Path {
    format!("{}.topics", backup.path()).into()
}

impl Archive {
    /// It is empty for the backups of earlier releases.
    #[doc(hidden)]
    pub async fn manifest(&self, backup: &StoredBackup) -> Result<Manifest> {
        Ok(self.json(&path(backup)).await?.unwrap_or_default())
    }

    pub(crate) async fn store_manifest(
        &self,
        backup: &StoredBackup,
        manifest: &Manifest,
    ) -> Result<()> {
        self.create_json(&path(backup), manifest).await.map(drop)
    }
}
