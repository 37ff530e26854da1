//! What has to be fetched, and what has come: called by the fetcher.

use std::collections::BTreeSet;
use std::ops::Range;

use tracing::warn;

use super::partition::Partition;
use super::{AssignmentId, Claim, FetchPlan, FetchedBatch, Inserted, Next, Partitions};
use crate::error::Error;
use crate::record::Position;
use crate::trace;

impl Partitions {
    /// Waits until partitions have to be fetched differently, and gives them.
    ///
    /// # Cancel safety
    /// Safe: what is not taken stays.
    pub(crate) async fn changed(&self) -> BTreeSet<AssignmentId> {
        loop {
            let changed = std::mem::take(&mut self.state.lock().to_fetch);
            if !changed.is_empty() {
                return changed;
            }
            self.fetcher.notified().await;
        }
    }

    /// The claim, unless it is gone.
    pub(crate) fn claim(&self, id: AssignmentId) -> Option<Claim> {
        let state = self.state.lock();
        state
            .partitions
            .get(&id)
            .map(|partition| partition.claim().clone())
    }

    /// What has to be fetched of the partition now, if anything.
    pub(crate) fn fetch_plan(&self, id: AssignmentId) -> Option<FetchPlan> {
        self.state.lock().partitions.get(&id)?.fetch_plan()
    }

    /// Whether the program has everything that is fetched of the partition.
    pub(crate) fn is_drained(&self, id: AssignmentId) -> bool {
        let state = self.state.lock();
        state.partitions.get(&id).is_none_or(Partition::is_drained)
    }

    /// The time whose offset the leader has to look up, because reading begins or ends there.
    pub(crate) fn time_to_look_up(&self, id: AssignmentId) -> Option<Position> {
        self.state.lock().partitions.get(&id)?.time_to_look_up()
    }

    /// See [`Partition::ends_now`].
    pub(crate) fn ends_now(&self, id: AssignmentId) -> bool {
        self.state
            .lock()
            .partitions
            .get(&id)
            .is_some_and(Partition::ends_now)
    }

    /// The leader's answer. See [`Partition::found_time`].
    pub(crate) fn found_time(
        &self,
        id: AssignmentId,
        time: Position,
        offset: u64,
        high_watermark: u64,
    ) {
        self.locate(id, |partition| {
            partition.found_time(time, offset, high_watermark)
        });
        self.update(|state| state.to_fetch.insert(id));
    }

    /// Changes one partition. If that resolves its start, a group commits it at once: after a crash, a second lookup would
    /// skip the records in between.
    fn locate<T>(&self, id: AssignmentId, change: impl FnOnce(&mut Partition) -> T) -> Option<T> {
        let (result, is_resolved) = self.change(id, |partition| {
            let was_unknown = partition.position().is_none();
            let result = change(partition);
            (result, was_unknown && partition.position().is_some())
        })?;
        if is_resolved {
            self.commit_wanted.notify_one();
        }
        Some(result)
    }

    /// A broker serves the partition from the planned offset on.
    pub(crate) fn subscribed(&self, id: AssignmentId, generation: u64, high_watermark: u64) {
        self.change(id, |partition| {
            partition.subscribed(generation, high_watermark)
        });
    }

    /// The partition has at least so many records.
    pub(crate) fn saw(&self, id: AssignmentId, high_watermark: u64) {
        self.change(id, |partition| partition.saw(high_watermark));
    }

    /// Queues a batch that was fetched in this generation.
    pub(crate) fn insert(
        &self,
        id: AssignmentId,
        generation: u64,
        batch: FetchedBatch,
    ) -> Inserted {
        let inserted = self.change(id, |partition| partition.insert(generation, batch));
        inserted.unwrap_or(Inserted::Dropped)
    }

    /// The leader has confirmed that the planned offset is outside of its log. Reading continues at the nearest
    /// offset. Gives the one that does not exist, if the program wanted it.
    pub(crate) fn out_of_range(
        &self,
        id: AssignmentId,
        generation: u64,
        log_start: u64,
        high_watermark: u64,
    ) -> Option<u64> {
        let change = |partition: &mut Partition| {
            partition.out_of_range(generation, log_start, high_watermark)
        };
        self.locate(id, change).flatten()
    }

    /// The offset that the program wants, if a log with these bounds does not have it. Nothing moves.
    pub(crate) fn missing_offset(
        &self,
        id: AssignmentId,
        generation: u64,
        log_start: u64,
        high_watermark: u64,
    ) -> Option<u64> {
        let state = self.state.lock();
        state
            .partitions
            .get(&id)?
            .missing_offset(generation, log_start, high_watermark)
    }

    /// See [`Partition::pass_missing`].
    pub(crate) fn pass_missing(
        &self,
        id: AssignmentId,
        generation: u64,
        missing: Range<u64>,
    ) -> bool {
        self.change(id, |partition| partition.pass_missing(generation, missing)) == Some(true)
    }

    pub(crate) fn is_paused(&self, id: AssignmentId) -> bool {
        self.state
            .lock()
            .partitions
            .get(&id)
            .is_some_and(Partition::is_paused)
    }

    /// The partition cannot be read at present. The program is told once, until it can be read again.
    pub(crate) fn fail(&self, id: AssignmentId, error: Error) {
        // As long as it stayed, no worker would learn of the partition's new records.
        if self.only_watches() && error.is_denial() {
            return self.stop_reading(error);
        }
        self.update(|state| {
            if let Some(partition) = state.partitions.get_mut(&id)
                && partition.fail()
            {
                let claim = partition.claim().clone();
                if state.failure_warnings.is_due() {
                    warn!(target: trace::FETCH, %error, "a partition cannot be read at present: retrying");
                }
                state.growth.is_stale = true;
                state.tell(Next::Failed(claim, error));
            }
        });
    }
}
