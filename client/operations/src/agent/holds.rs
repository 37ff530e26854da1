//! Makes retention wait for an archive or a mirror. Every agent with its settings does that, and needs only the cluster for it.
//!
//! A topic that the settings do not select is named and not released: an agent with other settings or a command may still
//! need it, and a mistyped pattern must not delete records (S29).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use qute_archive::Restore;
use qute_client::raw::retention;
use qute_client::{ErrorKind, TopicDescription, TopicId};
use qute_proto::topic::{RETENTION_GROUPS, retention_groups};
use tokio::time::timeout;

use super::context::{Context, Topics};
use super::problems::of_cluster;
use crate::error::Error;
use crate::text::counted;

const CHANGES_AT_ONCE: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// What one task wants of the listed topics.
pub(super) struct Wanted {
    pub(super) selected: BTreeSet<TopicId>,
    /// Topics that it will never read, even if they are selected.
    pub(super) left_out: BTreeSet<TopicId>,
}

/// `subject` names the task in warnings.
pub(super) async fn keep(
    context: &Context<'_>,
    subject: &str,
    group: &str,
    wanted: &dyn Fn(&[TopicDescription]) -> Wanted,
) -> Result<(), Error> {
    let mut listed = context.topics.subscribe();
    // An agent that cannot reach the destination holds these again. Only a quiet time clears the set, so the two do not race.
    let mut released = BTreeSet::new();
    loop {
        let topics = Topics::clone(&listed.borrow_and_update());
        let Wanted { selected, left_out } = wanted(&topics);
        let mut changes: Vec<(&TopicDescription, bool)> = Vec::new();
        let mut strays: Vec<&TopicDescription> = Vec::new();
        // A restore sets all settings at its end, and keeps the records until then.
        for topic in topics
            .iter()
            .filter(|it| !Restore::is_unfinished(&it.config))
        {
            let is_held = awaited(topic).contains(&group);
            if !selected.contains(&topic.id) {
                strays.extend(is_held.then_some(topic));
            } else if left_out.contains(&topic.id) {
                changes.extend((is_held && released.insert(topic.id)).then_some((topic, false)));
            } else {
                changes.extend((!is_held).then_some((topic, true)));
            }
        }
        apply(context, subject, group, changes).await;
        warn_of_strays(context, subject, group, &strays);
        if timeout(RETRY_PAUSE, listed.changed()).await.is_err() {
            released.clear();
        }
    }
}

/// The groups that its retention waits for.
pub(super) fn awaited(topic: &TopicDescription) -> Vec<&str> {
    let setting = topic.config.get(RETENTION_GROUPS);
    retention_groups(setting.map_or("", String::as_str)).collect()
}

/// Each change says whether its topic is to be held.
async fn apply(
    context: &Context<'_>,
    subject: &str,
    group: &str,
    changes: Vec<(&TopicDescription, bool)>,
) {
    let client = &context.client;
    let calls = changes.into_iter().map(|(topic, holds)| async move {
        let error = match holds {
            true => retention::hold(client, topic, group).await.err(),
            false => retention::release(client, topic, group).await.err(),
        };
        let error =
            error.filter(|it| !matches!(it.kind(), ErrorKind::NotFound | ErrorKind::Recreated));
        error.map(|it| (topic, it))
    });
    let ended: Vec<_> = stream::iter(calls)
        .buffered(CHANGES_AT_ONCE)
        .collect()
        .await;
    let failures = Vec::from_iter(ended.into_iter().flatten());
    let subject = format!("retention for {subject}");
    let Some((topic, error)) = failures.first() else {
        return context.problems.solved(&subject);
    };
    let topics = counted(failures.len(), "topic");
    let place = format!(
        "can't set retention_groups of {topics}, such as {}",
        topic.name
    );
    context
        .problems
        .failed(&subject, &of_cluster(error.clone()).at(&place));
}

fn warn_of_strays(context: &Context<'_>, subject: &str, group: &str, strays: &[&TopicDescription]) {
    for topic in strays {
        let name = &topic.name;
        let change = match awaited(topic).len() {
            1 => format!("run `qute topic alter {name} --unset retention_groups`"),
            _ => "take the group out of its retention_groups".to_owned(),
        };
        let advice = format!(
            "its retention waits for the group {group}; unless another process reads it as that group, {change}"
        );
        context
            .problems
            .warn(&format!("{subject} does not select topic {name}"), &advice);
    }
}
