//! Tells when any topic is created, changed or deleted. A broker pushes that, so an idle cluster is asked nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::client::Client;
use crate::routing::TopicsInUse;

/// A setting that the view does not keep wakes nobody, and only raises its index.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Keeps all topics in the client's view.
pub struct TopicWatch {
    client: Client,
    in_use: TopicsInUse,
    changes: watch::Receiver<u64>,
    names: Option<Arc<BTreeSet<Arc<str>>>>,
    cluster_index: u64,
}

impl TopicWatch {
    /// Begins at what the client knows now.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        let in_use = TopicsInUse::new(&client.shared.routing);
        in_use.want_names();
        Self {
            client: client.clone(),
            changes: in_use.changes(),
            in_use,
            names: None,
            cluster_index: client.cluster_index(),
        }
    }

    /// Returns when topics may have changed since the last return. [`Client::list_topics`] then shows the change. A watch can
    /// be dead unnoticed, so callers also list at intervals.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn changed(&mut self) {
        loop {
            let view = self.client.shared.routing.view();
            if view.names != self.names {
                self.names.clone_from(&view.names);
                let names = view.names.as_deref().cloned();
                self.in_use.set(names.unwrap_or_default());
            }
            if view.cluster_index != self.cluster_index {
                self.cluster_index = view.cluster_index;
                return;
            }
            let _ = timeout(LOOK_EVERY, self.changes.changed()).await;
        }
    }
}
