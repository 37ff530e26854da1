//! Adds one group to the `retention_groups` of a topic, or removes it.
//!
//! From feature level 5, the cluster applies that atomically. At level 4, the whole setting is read, written and read again, so a
//! concurrent change can be lost: whoever needs a hold there renews it when a listing lacks it.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use qute_proto::features;
use qute_proto::topic::{RETENTION_GROUPS, change_retention_groups};
use qute_proto::v1;

use crate::admin::TopicDescription;
use crate::client::Client;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::routing::Destination;

/// Makes retention wait for a group. It needs `alter` for the topic, unless that has the group already.
///
/// # Errors
/// `Invalid` if the topic has eight other groups, or below feature level 4; `NotFound` if this incarnation is deleted.
pub async fn hold(client: &Client, topic: &TopicDescription, group: &str) -> Result<()> {
    let changed = change(client, topic, vec![group.to_owned()], Vec::new()).await;
    changed.map_err(|error| error.with_topic(&topic.name.as_str().into()))
}

/// Lets retention go on without a group. A deleted topic is no error.
pub async fn release(client: &Client, topic: &TopicDescription, group: &str) -> Result<()> {
    match change(client, topic, Vec::new(), vec![group.to_owned()]).await {
        Err(error) if error.exact() != Code::UnknownTopic => {
            Err(error.with_topic(&topic.name.as_str().into()))
        }
        _ => Ok(()),
    }
}

fn change<'a>(
    client: &'a Client,
    topic: &'a TopicDescription,
    add: Vec<String>,
    remove: Vec<String>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (routing, controller) = (&client.shared.routing, Destination::Controller);
        let deadline = env::deadline(client.shared.config.call_timeout);
        routing.first_view(deadline).await?;
        loop {
            let question = v1::MetadataRequest {
                topics: vec![topic.name.clone()],
                authoritative: true,
                ..Default::default()
            };
            let present = routing.ask(&controller, deadline, question).await?;
            let Some(request) = next_request(&present, topic, &add, &remove)? else {
                // S28: the caller's next listing has the change.
                return routing.refresh_to(present.cluster_index, deadline).await;
            };
            let altered = routing.ask(&controller, deadline, request).await?;
            if present.feature_level >= features::RETENTION_HOLDS {
                return routing.refresh_to(altered.cluster_index, deadline).await;
            }
        }
    })
}

/// `None` if the setting is as wanted.
fn next_request(
    present: &v1::MetadataResponse,
    topic: &TopicDescription,
    add: &[String],
    remove: &[String],
) -> Result<Option<v1::AlterTopicRequest>> {
    let topic_id = topic.id.to_wire();
    let Some(info) = present.topics.iter().find(|it| it.topic_id == topic_id) else {
        return Err(match present.denial_reasons.first() {
            Some(reason) => Error::new(Code::Denied, reason.clone()),
            None => Error::new(Code::UnknownTopic, "the topic does not exist any more"),
        });
    };
    let mut config = BTreeMap::from_iter(info.config.clone());
    change_retention_groups(&mut config, add, remove)
        .map_err(|problem| Error::new(Code::InvalidArgument, problem))?;
    let wanted = config.remove(RETENTION_GROUPS);
    if wanted.as_ref() == info.config.get(RETENTION_GROUPS) {
        return Ok(None);
    }
    let mut request = v1::AlterTopicRequest {
        name: topic.name.clone(),
        topic_id,
        ..Default::default()
    };
    if present.feature_level >= features::RETENTION_HOLDS {
        request.add_retention_groups = add.to_vec();
        request.remove_retention_groups = remove.to_vec();
    } else if let Some(groups) = wanted {
        request.set.insert(RETENTION_GROUPS.to_owned(), groups);
    } else {
        request.unset.push(RETENTION_GROUPS.to_owned());
    }
    Ok(Some(request))
}
