//! The steps of a run, for a caller that has programs and recoveries of its own.
//!
//! The names of the caller's topics begin with `feature.`. The operator moves them, and the work and the checkers leave them alone.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::{BoxFuture, LocalBoxFuture};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::deployment::Deployment;
use crate::plan::Plan;
use crate::report::{Report, Violation};
use crate::run;
use crate::storm::Storm;
use crate::work::Load;

/// All steps have to run within [`Self::supervise`]. Their errors are violations.
pub struct Driver(Cluster);

impl Driver {
    /// # Errors
    /// The address of a machine is invalid.
    pub fn new(deployment: Arc<dyn Deployment>, plan: Plan) -> Result<Self> {
        Cluster::new(deployment, plan).map(Self)
    }

    pub fn plan(&self) -> &Plan {
        &self.0.plan
    }

    pub fn load(&self) -> &Load {
        &self.0.load
    }

    /// Adds one to a count of the report.
    pub fn count(&self, name: String) {
        self.0.count(name);
    }

    /// Keeps the brokers running until `main` has ended.
    pub async fn supervise(&self, main: LocalBoxFuture<'_, Result<Vec<Violation>>>) -> Report {
        run::supervised(&self.0, main).await
    }

    /// Carries out the plan with its work, and runs all checkers. It can be called once.
    pub fn run_plan(&self) -> BoxFuture<'_, Result<Vec<Violation>>> {
        Box::pin(run::phases(&self.0))
    }

    /// Waits until the cluster has healed, and reports the truth.
    pub fn settle(&self) -> BoxFuture<'_, Result<(), Violation>> {
        Box::pin(run::settle(&self.0))
    }

    /// Causes the faults of the plan without its operations, and heals them.
    pub fn storm(&self, length: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let _minority = run::cause_faults(&self.0, &Storm::default(), length).await?;
            self.0.heal_where(|_| true).await
        })
    }

    /// Destroys two machines of a settled cluster amid faults. Returns when the recovery of the others was forced.
    pub fn lose_majority(&self) -> BoxFuture<'_, Result<Instant>> {
        Box::pin(run::disaster(&self.0))
    }

    /// No broker is started until the result is dropped.
    pub async fn hold_all(&self) -> impl Sized {
        self.0.hold_all().await
    }

    /// Afterwards, no damage is left that nobody has noticed.
    pub async fn replace_damaged_disk(&self) -> Result<()> {
        let damaged = self.0.truth.lock().unreliable();
        for hold in self.0.hold_all().await {
            if damaged.contains(&hold.machine) {
                hold.stop().await?;
                self.0.replace_disk(hold.machine).await?;
            }
        }
        Ok(())
    }

    /// The brokers found a new cluster on empty disks.
    pub async fn replace_all_disks(&self) -> Result<()> {
        let holds = self.0.hold_all().await;
        for hold in &holds {
            hold.crash().await?;
            self.0.replace_disk(hold.machine).await?;
        }
        self.0.truth.lock().former.clear();
        self.0.reconnect()
    }

    /// Whether all brokers have a cause to report damaged replicas.
    pub fn set_damaged(&self, is_damaged: bool) {
        for machine in self.0.all() {
            self.0.truth.lock().machines[machine].disk.is_damaged = is_damaged;
        }
    }

    /// Gives the operator a client that knows nothing yet, as each command has.
    pub fn reconnect(&self) -> Result<()> {
        self.0.reconnect()
    }
}
