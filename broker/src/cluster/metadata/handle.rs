//! How the other parts of a broker read and change `__cluster`.

use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::BrokerId;
use qute_proto::v1;
use tokio::sync::watch;

use super::proposer::Proposer;
use super::view::ClusterView;
use crate::directory::Directory;

/// How long a metadata request waits for an index.
const INDEX_DEADLINE: Duration = Duration::from_secs(10);

/// The views that this broker has applied, and the way to the controller. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    view: watch::Receiver<Arc<ClusterView>>,
    proposer: Arc<Proposer>,
}

impl Metadata {
    pub fn new(view: watch::Receiver<Arc<ClusterView>>, proposer: Proposer) -> Self {
        Self {
            view,
            proposer: Arc::new(proposer),
        }
    }

    /// The present view of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.view.borrow())
    }

    /// Follows the view.
    #[must_use]
    pub fn watch_view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.clone()
    }

    /// Commands to `__cluster`.
    #[must_use]
    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.proposer
    }

    /// Waits until this broker has applied a `__cluster` index; `false` after a while.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait_index(&self, index: u64) -> bool {
        let mut view = self.watch_view();
        let reached = view.wait_for(|view| view.index >= index);
        matches!(
            tokio::time::timeout(INDEX_DEADLINE, reached).await,
            Ok(Ok(_))
        )
    }

    /// The leader of `__cluster`, unless it is known to be dead.
    #[must_use]
    pub fn controller(&self, directory: &Directory) -> Option<v1::LeaderHint> {
        let hint = self.proposer.controller()?;
        let broker = BrokerId(hint.broker_id);
        directory.is_alive(broker).then(|| v1::LeaderHint {
            address: directory.client_address(broker),
            ..hint
        })
    }
}
