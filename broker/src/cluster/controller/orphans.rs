//! Deletes the snapshot topics of deleted tables that had `auto_compact`.

use std::collections::BTreeSet;
use std::time::Duration;

use qute_proto::ids::TopicId;
use qute_proto::v1::DeleteTopicRequest;

use super::admin::Admin;
use crate::cluster::metadata::Metadata;

/// Programs for earlier releases delete the snapshot topic after the table, and would fail if it were gone.
const GRACE_PERIOD: Duration = Duration::from_secs(5 * 60);

/// Never ends. Every broker keeps the time, so a new controller does not begin the period again.
pub(super) async fn run(admin: &Admin, metadata: &Metadata) {
    loop {
        let due = orphans(metadata);
        tokio::time::sleep(GRACE_PERIOD).await;
        for (name, id) in due {
            let request = DeleteTopicRequest {
                name,
                topic_id: id.to_wire(),
                with_snapshots: false,
            };
            // The usual causes: another broker is the controller, or the topic is gone.
            if let Err(error) = admin.delete_topic(request).await {
                tracing::debug!(%id, error = error.message, "an orphaned snapshot topic was not deleted");
            }
        }
    }
}

fn orphans(metadata: &Metadata) -> BTreeSet<(String, TopicId)> {
    let view = metadata.view();
    let orphaned = view.topics.values().filter(|it| view.is_orphaned(it));
    orphaned.map(|it| (it.name.clone(), it.id)).collect()
}
