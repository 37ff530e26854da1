//! Gives a topic that gets dead letters the setting `dead_letters=true`, by which `qute doctor` and the exporter find it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::features;
use qute_proto::topic::{DEAD_LETTERS, has_dead_letters};
use qute_proto::v1;
use tracing::warn;

use super::accept::Inner;
use crate::client::Shared;
use crate::record::Record;
use crate::routing::{Destination, Topic};
use crate::{env, trace};

/// Work does not depend on a quorum of `__cluster`, so a run waits no longer at its start.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The call that registers a topic, unless none is needed or possible. Its failure is a warning.
pub(crate) fn registration(shared: &Shared, topic: &Topic) -> Option<BoxFuture<'static, ()>> {
    if has_dead_letters(&topic.settings).is_some()
        || shared.routing.view().feature_level < features::DEAD_LETTERS
    {
        return None;
    }
    let mut request = v1::AlterTopicRequest {
        name: topic.name.to_string(),
        topic_id: topic.id.to_wire(),
        ..Default::default()
    };
    request
        .set
        .insert(DEAD_LETTERS.to_owned(), true.to_string());
    let routing = Arc::clone(&shared.routing);
    let name = Arc::clone(&topic.name);
    Some(Box::pin(async move {
        let controller = Destination::Controller;
        if let Err(failed) = routing
            .ask(&controller, env::deadline(TIMEOUT), request)
            .await
        {
            warn!(
                target: trace::PRODUCE, topic = &*name, error = %failed.error,
                "the topic has not got the setting `dead_letters=true`, so `qute doctor` and the exporter may overlook its dead letters"
            );
        }
    }))
}

impl Inner {
    /// Registers the topic of a dead letter in the background, and at most once a minute.
    pub(super) fn note_dead_letter(&self, record: &Record, topic: &Topic) {
        if record.is_dead_letter()
            && let Some(call) = registration(&self.shared, topic)
            && self
                .registrations
                .lock()
                .entry(topic.id)
                .or_default()
                .is_due()
        {
            self.shared.runtime.spawn_in(&self.tasks, call);
        }
    }
}
