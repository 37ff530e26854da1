//! What a running broker does about data directories that go back in time, its own and those of others (S23, S34).

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use qute_proto::ids::PartitionId;
use qute_proto::internal::FrameKind;
use tokio::time::{sleep, timeout};

use super::RaftGroups;
use crate::peer::Peers;
use crate::recovery::{AgeStore, OUTDATED, is_catching_up, mark_caught_up};
use crate::types::GroupId;

/// Each new age costs an fsync of the meta log. A peer has stored it within two intervals.
const AGE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a stopping broker waits for the new ages of the others, and then for its own disk.
const EXCHANGE_WAIT: Duration = Duration::from_millis(500);
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the groups are dropped, or the directory is marked as outdated.
pub(super) async fn raise_ages(ages: Weak<AgeStore>, peers: Peers) {
    loop {
        let outdated = peers.ages().outdated.cancelled();
        let is_outdated = timeout(AGE_INTERVAL, outdated).await.is_ok();
        let Some(ages) = ages.upgrade() else {
            return;
        };
        // A broker that is alone leaves its disk idle, and makes up for no reverted ages. The store reports its own failures.
        let has_peers = peers.ages().take_news() || peers.alive().len() > 1;
        if is_outdated || has_peers && ages.has_room() {
            let _ = ages.raise().await;
        }
        if is_outdated {
            qute_env::reached("raft.outdated_directory");
            return tracing::error!("{OUTDATED}");
        }
    }
}

impl RaftGroups {
    /// Why no replica may run, if the data directory has gone back in time.
    #[must_use]
    pub fn outdated(&self) -> Option<&'static str> {
        let is_outdated = self.peers().ages().outdated.is_cancelled();
        is_outdated.then_some(OUTDATED)
    }

    /// Has all brokers raise their ages, and stores them. After a clean stop, this broker thus knows of every snapshot that
    /// was taken before it.
    pub async fn exchange_ages(&self) {
        let group = GroupId::new(PartitionId::CLUSTER);
        let asked = self
            .peers()
            .ask_all(group, FrameKind::AgeRequest, Bytes::new());
        // What has not arrived by then is missed, as after a crash.
        let _ = timeout(EXCHANGE_WAIT, asked).await;
        let _ = timeout(EXCHANGE_WAIT, self.inner.ages.raise()).await;
    }

    /// After `qute-broker restore`: waits until all replicas have caught up, and lets them vote as any others from then on.
    /// `is_ready` says whether the broker has all replicas that the cluster has placed on it.
    pub async fn finish_restore(&self, is_ready: impl Fn() -> bool) {
        let mut was_complete = false;
        while is_catching_up(self.store()) {
            let replicas = self.inner.table.handles().into_iter();
            let doubtful = replicas.filter(|it| it.may_lack_entries()).count();
            let is_complete = doubtful == 0 && is_ready();
            // Twice, because new replicas open a moment after the view has changed.
            if is_complete && was_complete && mark_caught_up(self.store()).await.is_ok() {
                qute_env::reached("raft.restore_finished");
                tracing::info!("all replicas have caught up after the restore");
            }
            was_complete = is_complete;
            sleep(CATCH_UP_INTERVAL).await;
        }
    }
}
