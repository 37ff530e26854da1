//! Finds topics by name and id, for a server that has no producer or consumer to keep them in the view.
//!
//! The first lookup asks the controller. From then on a broker pushes the topic's changes, for as long as it is looked up.
//! Absence is never cached, and internal topics are never found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::features;
use qute_proto::ids::TopicId;
use qute_proto::topic::{SNAPSHOT_SUFFIX, check_name, is_compacted};
use qute_proto::v1;

use super::Topic;
use crate::admin::unknown_partition;
use crate::client::Client;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::routing::{Destination, read_voters};

/// How long the controller is waited for where another broker's word will do. Partitions serve without it.
const CONTROLLER_PATIENCE: Duration = Duration::from_secs(1);

/// A topic in the answer of [`list_topics`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTopic {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// The number of its partitions.
    pub partitions: u32,
    /// It holds snapshots, which Kafka's clients must not see.
    pub is_hidden: bool,
    /// The voting replicas of the partition that has the fewest.
    pub voters: usize,
    /// The settings that it has set.
    pub settings: Arc<BTreeMap<String, String>>,
}

/// Asks the controller, or any broker while that is silent.
pub(super) fn ask(
    client: &Client,
    mut request: v1::MetadataRequest,
) -> BoxFuture<'_, Result<v1::MetadataResponse>> {
    Box::pin(async move {
        let routing = &client.shared.routing;
        let deadline = env::deadline(client.shared.config.call_timeout);
        routing.first_view(deadline).await?;
        let confirmed = v1::MetadataRequest {
            authoritative: true,
            ..request.clone()
        };
        let soon = env::deadline(CONTROLLER_PATIENCE);
        let answer = match routing.ask(&Destination::Controller, soon, confirmed).await {
            Err(failed) if failed.error.is_retriable() => {
                request.min_cluster_index = routing.view().cluster_index;
                routing.ask(&Destination::Any, deadline, request).await
            }
            answer => answer,
        };
        answer.map_err(|failed| failed.error)
    })
}

/// The metadata without any topic.
pub(super) async fn head(client: &Client) -> Result<v1::MetadataResponse> {
    let request = v1::MetadataRequest {
        selected: true,
        ..Default::default()
    };
    ask(client, request).await
}

/// All topics that the client may describe, by name: from the controller, or from any broker while that is silent.
pub async fn list_topics(client: &Client) -> Result<Vec<ListedTopic>> {
    let answer = ask(client, v1::MetadataRequest::default()).await?;
    // Without links, only the name and the retention show what a topic holds.
    let lacks_links = answer.feature_level < features::AUTO_COMPACT;
    let tables = answer
        .topics
        .iter()
        .filter(|it| lacks_links && is_compacted(&it.config));
    let unlinked = BTreeSet::from_iter(tables.map(|it| format!("{}{SNAPSHOT_SUFFIX}", it.name)));
    let topics = answer.topics.into_iter().filter(|it| !it.internal);
    let mut topics = Vec::from_iter(topics.filter_map(|it| {
        Some(ListedTopic {
            id: TopicId::from_wire(&it.topic_id)?,
            partitions: u32::try_from(it.partitions.len()).ok()?,
            is_hidden: !it.table_id.is_empty()
                || (unlinked.contains(&it.name)
                    && it.config.get("retention_ms").is_some_and(|ms| ms == "-1")),
            voters: it
                .partitions
                .iter()
                .map(|it| read_voters(it).len())
                .min()
                .unwrap_or(0),
            settings: Arc::new(it.config.into_iter().collect()),
            name: it.name,
        })
    }));
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

impl Topic {
    /// The topic with this name, if no request is needed to know it.
    #[must_use]
    pub fn try_cached(client: &Client, name: &str) -> Option<Self> {
        let known = client.shared.routing.cached_topic(name)?;
        let shared = Arc::clone(&client.shared);
        Some(Self { shared, known })
    }

    /// The topic with this name, without a request if it was looked up lately.
    pub async fn cached(client: &Client, name: &str) -> Result<Self> {
        match Self::try_cached(client, name) {
            Some(topic) => Ok(topic),
            None => Box::pin(Self::current(client, name)).await,
        }
    }

    /// As [`Self::cached`], and it has this partition, which may just have been added.
    pub async fn cached_with(client: &Client, name: &str, partition: u32) -> Result<Self> {
        let topic = match Self::try_cached(client, name) {
            Some(topic) if partition < topic.partitions() => topic,
            _ => Box::pin(Self::current(client, name)).await?,
        };
        match partition < topic.partitions() {
            true => Ok(topic),
            false => Err(unknown_partition(&topic.known, partition)),
        }
    }

    /// As [`Self::cached`], by id. A topic that the client may not describe is unknown.
    pub async fn cached_by_id(client: &Client, id: TopicId) -> Result<Self> {
        let view = client.shared.routing.view();
        let known = view.topics.values().find(|it| it.id == id && !it.internal);
        let unknown = || Error::new(Code::UnknownTopic, format!("no topic has the id {id}"));
        let topic = match known {
            Some(known) => Self::cached(client, &known.name).await?,
            None => {
                let listed = Box::pin(list_topics(client)).await?;
                let listed = listed.iter().find(|it| it.id == id).ok_or_else(unknown)?;
                Box::pin(Self::current(client, &listed.name)).await?
            }
        };
        (topic.id() == id).then_some(topic).ok_or_else(unknown)
    }

    /// Asks the controller which topic has this name, and caches the answer. While the controller is silent, any broker's word
    /// counts for a topic that exists. Concurrent calls share their requests.
    pub async fn current(client: &Client, name: &str) -> Result<Self> {
        check_name(name).map_err(|error| Error::topic_name(&error))?;
        let shared = Arc::clone(&client.shared);
        let (routing, deadline) = (&shared.routing, env::deadline(shared.config.call_timeout));
        routing.first_view(deadline).await?;
        let soon = env::deadline(CONTROLLER_PATIENCE);
        let known = match routing.topic_by_controller(name, soon).await {
            Err(error) if error.is_retriable() => routing.topic(name, deadline).await?,
            answered => answered?,
        };
        routing.cache_topic(&known.name);
        Ok(Self { shared, known })
    }

    /// Whether it had `cleanup=compact` when it was looked up.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.known.is_compacted
    }

    /// The size of its largest record: key, value and headers.
    #[must_use]
    pub fn record_bytes_max(&self) -> usize {
        self.known.record_bytes_max
    }

    /// The value that it had set when it was looked up.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.known.settings.get(name).map(String::as_str)
    }

    /// As in [`list_topics`], but never hidden.
    #[must_use]
    pub fn listed(&self) -> ListedTopic {
        ListedTopic {
            name: self.name().to_owned(),
            id: self.id(),
            partitions: self.partitions(),
            is_hidden: false,
            voters: self.known.voters.iter().map(Vec::len).min().unwrap_or(0),
            settings: Arc::clone(&self.known.settings),
        }
    }

    /// The settings that it has set, no older than the lookup.
    pub async fn settings(&self, client: &Client) -> Result<BTreeMap<String, String>> {
        let names = vec![self.name().to_owned()];
        let answer = client.admin().metadata(names, self.deadline()).await?;
        let mut topics = answer.topics.into_iter();
        let found = topics.find(|it| TopicId::from_wire(&it.topic_id) == Some(self.id()));
        let deleted = || Error::new(Code::UnknownTopic, "the topic does not exist any more");
        Ok(found.ok_or_else(deleted)?.config.into_iter().collect())
    }

    /// Deletes it with its records.
    pub async fn delete(&self, client: &Client) -> Result<()> {
        client
            .admin()
            .delete_incarnation(&self.known, false, self.deadline())
            .await
    }
}
