//! A queue is a topic with the setting `sqs.CreatedTimestamp`, and the group of the same name.

use std::sync::Arc;

use qute_client::Client;
use qute_client::raw::Topic;
use qute_proto::topic::SQS_CREATED;

use crate::attributes::Settings;
use crate::error::{Error, Result};

/// Qute has no accounts.
pub(crate) const ACCOUNT: &str = "000000000000";

/// A queue as it was when it was looked up.
#[derive(Clone)]
pub(crate) struct Queue {
    pub(crate) topic: Topic,
    pub(crate) settings: Arc<Settings>,
}

/// Whether SQS allows it as the name of a queue, or as the id of an entry.
pub(crate) fn is_name(name: &str) -> bool {
    let is_valid = |it: u8| it.is_ascii_alphanumeric() || it == b'-' || it == b'_';
    (1..=80).contains(&name.len()) && name.bytes().all(is_valid)
}

/// Clients build URLs from prefixes of their own, so only the last segment counts.
pub(crate) fn name_in(url: Option<&str>) -> Result<&str> {
    let url = url.ok_or_else(|| Error::missing("QueueUrl"))?;
    Ok(url.trim_end_matches('/').rsplit('/').next().unwrap_or(url))
}

impl Queue {
    /// It needs no request while the queue is in use.
    pub(crate) async fn cached(client: &Client, name: &str) -> Result<Self> {
        match Topic::try_cached(client, name).and_then(Self::of) {
            Some(queue) => Ok(queue),
            None => Box::pin(Self::current(client, name)).await,
        }
    }

    /// Asks the controller, so it has the changes that other gateways have confirmed.
    pub(crate) async fn current(client: &Client, name: &str) -> Result<Self> {
        if !is_name(name) || qute_proto::topic::check_name(name).is_err() {
            return Err(Error::no_queue());
        }
        Self::of(Topic::current(client, name).await?).ok_or_else(Error::not_adopted)
    }

    pub(crate) fn of(topic: Topic) -> Option<Self> {
        topic.setting(SQS_CREATED)?;
        Some(Self {
            settings: topic.listed().settings,
            topic,
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.topic.name()
    }
}
