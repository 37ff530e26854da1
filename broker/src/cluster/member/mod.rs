//! What every broker of a cluster does. It reaches the controller only by commands and reports.
//!
//! | module | holds |
//! | --- | --- |
//! | `startup` | starts the tasks below, in their order |
//! | `own_view` | wakes `reconciler`, `moves` and `barriers` for the changes that concern this broker, and names their topics |
//! | `reconciler` | which replicas this broker shall have, and what became of them |
//! | `spent_ids` | lets the store summarize its removed replicas |
//! | `moves` | changes the members of the partitions that it leads |
//! | `barriers` | fences those that have given keys to added partitions (S36) |
//! | `directory_sync` | passes the view on to the directory and the peer connections |
//! | `failure_detector` | runs gossip |
//! | `reconnect` | finds members again that it is not connected to |
//! | `registration` | registers this process, and stops it if the cluster excludes it |
//! | `replacement` | replaces its failed replica of `__cluster` |
//! | `survivors` | which replicas survive a forced recovery (S24) |
//! | `transfers` | leadership transfers for operators |
//! | `report` | what the controller is told |
//! | `health` | what operators are told: faults, progress, free space |
//! | `readiness` | whether it is safe to go on to the next broker (S30) |

mod barriers;
mod directory_sync;
mod failure_detector;
pub mod health;
mod moves;
mod own_view;
pub mod readiness;
mod reconciler;
mod reconnect;
mod registration;
mod replacement;
mod report;
mod spent_ids;
mod startup;
mod survivors;
mod transfers;

use std::sync::Arc;

use qute_proto::internal::{ReportRequest, ReportResponse};
use qute_proto::v1;
use tokio::sync::watch;

use self::failure_detector::FailureDetector;
use self::health::Health;
use self::readiness::Readiness;
use self::reconnect::Reconnect;
use self::report::Reporter;
use self::startup::Startup;
use super::bootstrap::ClusterBootstrap;
use super::calls::Calls;
use super::config::{ClusterConfig, Dependencies};
use super::metadata::Metadata;
use crate::directory::Directory;
use crate::replicas::Replicas;
use crate::tasks::Tasks;

/// The parts of a member that answer calls.
pub struct Member {
    pub(super) health: Arc<Health>,
    pub(super) readiness: Readiness,
    pub(super) reporter: Arc<Reporter>,
    detector: Arc<FailureDetector>,
    replicas: Replicas,
    tasks: Tasks,
}

impl Member {
    /// Starts the bootstrap, and after it the tasks of a member. Returns at once.
    pub(super) fn start(
        config: &ClusterConfig,
        base: Dependencies,
        metadata: Metadata,
        bootstrap: Arc<ClusterBootstrap>,
        directory: Arc<Directory>,
        calls: Arc<Calls>,
        tasks: &Tasks,
    ) -> Self {
        let unknown = watch::Sender::default();
        let health = Arc::new(Health::new(&base, unknown.subscribe(), config.insecure));
        let reporter = Reporter::new(
            base.store.clone(),
            base.replicas.clone(),
            config.replicas_max,
        );
        let detector = FailureDetector::new(Arc::clone(&directory), base.view.clone());
        let member = Self {
            readiness: Readiness::new(
                &base,
                metadata.clone(),
                Arc::clone(&bootstrap),
                Arc::clone(&directory),
                Arc::clone(&health),
                tasks.watch_fatal(),
            ),
            health,
            reporter: Arc::new(reporter),
            detector: Arc::new(detector),
            replicas: base.replicas.clone(),
            tasks: tasks.clone(),
        };
        let startup = Startup {
            reconnect: Reconnect {
                me: bootstrap.me().clone(),
                seeds: config.seeds.clone(),
                peers: base.peers.clone(),
                calls,
                addresses: Arc::clone(&directory.addresses),
                view: base.view.clone(),
                refusal: member.readiness.probe_refusal.clone(),
            },
            metadata,
            bootstrap,
            directory,
            detector: Arc::clone(&member.detector),
            segment_bytes: config.segment_bytes,
            unknown,
            tasks: tasks.clone(),
        };
        tasks.spawn(member.readiness.persist(base.store.clone()));
        tasks.spawn_critical(startup.run(base));
        member
    }

    /// What the controller needs to know about this broker.
    #[must_use]
    pub fn report(&self, request: ReportRequest) -> ReportResponse {
        self.reporter.report(request)
    }

    /// Transfers leadership at once. See [`transfers::transfer`].
    pub async fn transfer_leaders(&self, leaders: Vec<v1::PreferredLeader>) -> Option<v1::Error> {
        let replicas = self.replicas.clone();
        // In a task, because a dropped transfer leaves a partition that accepts no writes.
        let transfer = async move { transfers::transfer(&replicas, leaders).await };
        let transferred = self.tasks.spawn_to_completion(transfer).await;
        transferred.unwrap_or_else(|error| {
            let text = format!("transferring leadership failed: {error}");
            Some(v1::Error::new(v1::ErrorCode::Internal, text))
        })
    }

    /// Ends gossip, if it runs.
    pub(super) async fn stop_gossip(&self, says_goodbye: bool) {
        self.detector.stop(says_goodbye).await;
    }
}
