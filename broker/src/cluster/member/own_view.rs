//! Passes the view on to the tasks that go through this broker's replicas, and wakes them only if these are concerned.

use std::sync::Arc;

use qute_proto::ids::BrokerId;
use tokio::sync::watch;

use crate::cluster::metadata::view::ClusterView;

/// Runs until `view` closes.
pub(super) async fn run(
    own: BrokerId,
    mut view: watch::Receiver<Arc<ClusterView>>,
    passed_on: watch::Sender<Arc<ClusterView>>,
) {
    loop {
        let now = Arc::clone(&view.borrow_and_update());
        passed_on.send_if_modified(|current| {
            let before = std::mem::replace(current, now);
            current.concerns(own, &before)
        });
        if view.changed().await.is_err() {
            return;
        }
    }
}
