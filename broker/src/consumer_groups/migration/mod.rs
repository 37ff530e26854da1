//! Moves misplaced groups to their partition of `__groups`.
//!
//! Release 6d508cb stores a group in the partition that the remainder of its hash selects: its *source*. Later releases
//! look for it by ranges. The group's coordinator pulls it from the leader of the source:
//!
//! ```text
//!   fetch offsets from the source --> store those that the group lacks --> remove it from the source --> serve it
//! ```
//!
//! - The copy in the source is the only record that a migration is pending. Each step can be repeated after a crash.
//! - No call is served before the copy is gone. So no consumer starts without its offsets, and what is deleted or
//!   reset afterwards does not come back.
//! - The logs get only commands that f1082da knows. A source that f1082da leads can be listed but not fetched from:
//!   until it has another leader, calls that need the copy are refused retriably.
//! - Nothing adds misplaced groups, so a list of them never lacks one, however old it is.
//!
//! Calls migrate the groups that they need. One task for each broker migrates the rest, and ends when all sources are
//! empty. Clusters that a later release has founded skip all of this.

mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_proto::group_state::Group;
use qute_proto::ids::TopicId;
use qute_proto::partition::{partition_of, remainder_partition_of};
use qute_proto::v1::{self, ErrorCode};

pub use sources::LIST_MISPLACED_HEADER;

use super::{Coordinator, Coordinators};
use crate::cluster::Cluster;
use sources::SourceClient;

/// The pause between two passes of the background task.
const PASS_PAUSE: Duration = Duration::from_secs(2);

/// Why a migration is still pending.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("its leader runs an older release: upgrade that broker")]
    OlderRelease,
    #[error("{0}")]
    Unreachable(String),
    #[error("{}", .0.message)]
    Refused(v1::Error),
}

impl From<v1::Error> for Error {
    fn from(refused: v1::Error) -> Self {
        Self::Refused(refused)
    }
}

impl Error {
    /// The client's own request has not been proposed, and the leader hint of a source would mislead it.
    fn into_wire(self, source: u32) -> v1::Error {
        let code = match &self {
            Self::Refused(it) if it.code() == ErrorCode::GroupLimit => ErrorCode::GroupLimit,
            _ => ErrorCode::NotReady,
        };
        let text = format!("waiting to migrate offsets from `__groups` partition {source}: {self}");
        v1::Error::new(code, text)
    }
}

/// What this broker knows about one source.
#[derive(Default)]
struct SourceState {
    /// The misplaced groups, and perhaps some that have been migrated since. `None` until they are listed.
    names: Mutex<Option<BTreeSet<String>>>,
    /// Held from the fetch to the removal. Otherwise a slower migration of the same group could store its offsets
    /// after a client has deleted them.
    migrating: tokio::sync::Mutex<()>,
}

/// The migrations of one broker.
pub struct GroupMigration {
    cluster: Cluster,
    coordinators: Coordinators,
    client: SourceClient,
    sources: Mutex<BTreeMap<u32, Arc<SourceState>>>,
    /// Lets tests misplace groups in a cluster that this release has founded.
    #[cfg(test)]
    pub is_forced: std::sync::atomic::AtomicBool,
    /// Lets tests pretend that f1082da leads all sources.
    #[cfg(test)]
    pub has_older_sources: std::sync::atomic::AtomicBool,
}

impl GroupMigration {
    /// Starts the background task, which stops with the coordinators.
    #[must_use]
    pub fn start(cluster: Cluster, coordinators: Coordinators) -> Arc<Self> {
        let migration = Arc::new(Self {
            client: SourceClient::new(cluster.clone(), coordinators.clone()),
            cluster,
            coordinators,
            sources: Mutex::default(),
            #[cfg(test)]
            is_forced: false.into(),
            #[cfg(test)]
            has_older_sources: false.into(),
        });
        migration.coordinators.spawn(Arc::clone(&migration).run());
        migration
    }

    /// Migrates a group of this coordinator if it is misplaced. If f1082da leads its source, `can_do_without` decides
    /// from the group's present state whether the call goes on without the migration.
    ///
    /// # Errors
    /// `NOT_READY` while the migration is pending; `GROUP_LIMIT` if the coordinator's partition is full.
    ///
    /// # Cancel safety
    /// Safe: the next call repeats the steps.
    pub async fn ensure(
        &self,
        coordinator: &Coordinator,
        group: &str,
        can_do_without: impl FnOnce(Option<&Group>) -> bool,
    ) -> Result<(), v1::Error> {
        let Some(partitions) = self.partitions() else {
            return Ok(());
        };
        let source = remainder_partition_of(group.as_bytes(), partitions);
        if source == coordinator.partition().partition {
            return Ok(());
        }
        match self.migrate(source, coordinator, group).await {
            Err(Error::OlderRelease) if coordinator.read(|all| can_do_without(all.get(group))) => {
                Ok(())
            }
            result => result.map_err(|error| error.into_wire(source)),
        }
    }

    /// Migrates all groups of this coordinator. Returns those that stay in a source that f1082da leads.
    ///
    /// # Errors
    /// As [`Self::ensure`].
    pub async fn ensure_all(
        &self,
        coordinator: &Coordinator,
    ) -> Result<BTreeSet<String>, v1::Error> {
        let mut left = BTreeSet::new();
        let Some(partitions) = self.partitions() else {
            return Ok(left);
        };
        let own = coordinator.partition().partition;
        for source in (0..partitions).filter(|source| *source != own) {
            let state = self
                .listed(source)
                .await
                .map_err(|error| error.into_wire(source))?;
            let mut names = state.names.lock().clone().unwrap_or_default();
            names.retain(|name| partition_of(name.as_bytes(), partitions) == own);
            for name in &names {
                match self.migrate(source, coordinator, name).await {
                    Ok(()) => {}
                    Err(Error::OlderRelease) => {
                        left.extend(state.names.lock().iter().flatten().cloned());
                        break;
                    }
                    Err(error) => return Err(error.into_wire(source)),
                }
            }
        }
        Ok(left)
    }

    /// The number of partitions of `__groups`. `None`: they cannot have misplaced groups.
    fn partitions(&self) -> Option<u32> {
        let view = self.cluster.view();
        let is_needed = view.may_have_misplaced_groups;
        #[cfg(test)]
        let is_needed = is_needed || self.is_forced.load(std::sync::atomic::Ordering::Relaxed);
        is_needed.then_some(view.groups_partitions)
    }

    fn state(&self, source: u32) -> Arc<SourceState> {
        Arc::clone(self.sources.lock().entry(source).or_default())
    }

    /// The state of a source that has been listed at least once.
    async fn listed(&self, source: u32) -> Result<Arc<SourceState>, Error> {
        let state = self.state(source);
        if state.names.lock().is_none() {
            let names = self.client.list(source).await?;
            state.names.lock().get_or_insert(names);
        }
        Ok(state)
    }

    /// The coordinator predates the fetch and proposes only in its term, so no other one serves the group in between.
    async fn migrate(
        &self,
        source: u32,
        coordinator: &Coordinator,
        group: &str,
    ) -> Result<(), Error> {
        let state = self.listed(source).await?;
        if state
            .names
            .lock()
            .as_ref()
            .is_some_and(|it| !it.contains(group))
        {
            return Ok(());
        }
        #[cfg(test)]
        if self
            .has_older_sources
            .load(std::sync::atomic::Ordering::Relaxed)
        {
            return Err(Error::OlderRelease);
        }
        let _migrating = state.migrating.lock().await;
        let (mut after, mut stored) = (None, 0);
        loop {
            let page = self.client.fetch(source, group, after).await?;
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
            stored += coordinator.store_missing_offsets(group, page).await?;
        }
        self.client.remove(source, group).await?;
        if state
            .names
            .lock()
            .as_mut()
            .is_some_and(|it| it.remove(group))
        {
            tracing::info!(group, source, offsets = stored, "group migrated");
        }
        Ok(())
    }

    /// Also lists the sources on brokers that coordinate nothing, so that a later failover does not wait for that.
    async fn run(self: Arc<Self>) {
        let mut view = self.cluster.watch_view();
        let has_groups = view.wait_for(|view| view.topics_by_id.contains_key(&TopicId::GROUPS));
        if has_groups.await.is_err() {
            return;
        }
        let Some(partitions) = self.partitions() else {
            return;
        };
        let mut pending: Vec<u32> = (0..partitions).collect();
        while !pending.is_empty() {
            tokio::time::sleep(PASS_PAUSE).await;
            for source in std::mem::take(&mut pending) {
                match self.pass(source, partitions).await {
                    Ok(0) => continue,
                    Ok(_) => {}
                    Err(error) => tracing::debug!(source, %error, "groups are not migrated yet"),
                }
                pending.push(source);
            }
        }
        tracing::info!("no groups are left to migrate");
    }

    /// Lists a source, and migrates the groups that this broker coordinates. Returns the length of the list.
    async fn pass(&self, source: u32, partitions: u32) -> Result<usize, Error> {
        let names = self.client.list(source).await?;
        *self.state(source).names.lock() = Some(names.clone());
        for name in &names {
            let partition = partition_of(name.as_bytes(), partitions);
            let Some(coordinator) = self.coordinators.running(partition) else {
                continue;
            };
            match self.migrate(source, &coordinator, name).await {
                // A full partition must not hold up the groups of the others.
                Err(Error::Refused(it)) if it.code() == ErrorCode::GroupLimit => {}
                result => result?,
            }
        }
        Ok(names.len())
    }
}
