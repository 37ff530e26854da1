//! When a leader may serve, and the ReadIndex rounds that confirm it (S18).

use std::time::Duration;

use futures::FutureExt;
use openraft::ReadPolicy;
use qute_env::facts::Fact;
use tokio::time::Instant;

use super::handle::RaftReplica;
use super::refused::Refused;
use crate::types::tell;

/// A leader that has not been confirmed by then sends another heartbeat.
const HEARTBEAT_REPEAT: Duration = Duration::from_millis(250);

/// The result of a ReadIndex round: a quorum has confirmed, after the call, that this replica leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// The term in which it leads.
    pub term: u64,
    /// All entries that were committed before the call end at or before this index and are applied.
    pub read_index: u64,
}

impl RaftReplica {
    /// The term in which this replica serves. `None` if it does not lead, or has not applied the first
    /// entry of its term yet (S18).
    #[must_use]
    pub fn serving(&self) -> Option<u64> {
        let now = self.leadership();
        (now.is_local && self.applied().term == now.term).then_some(now.term)
    }

    /// Waits until this replica serves, and returns its term.
    ///
    /// # Errors
    /// [`Refused::NotLeader`] at once if it does not lead; [`Refused::NotReady`] after `wait_max`;
    /// [`Refused::Stopped`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait_serving(&self, wait_max: Duration) -> Result<u64, Refused> {
        let mut leadership = self.watch_leadership();
        let mut applied = self.watch_applied();
        let serving = async {
            loop {
                let now = leadership.current();
                if !now.is_local {
                    return Err(Refused::NotLeader(now.leader));
                }
                if applied.borrow_and_update().term == now.term {
                    return Ok(now.term);
                }
                let is_running = tokio::select! {
                    change = leadership.changed() => change.is_some(),
                    moved = applied.changed() => moved.is_ok(),
                };
                if !is_running {
                    return Err(Refused::Stopped);
                }
            }
        };
        tokio::time::timeout(wait_max, serving)
            .await
            .unwrap_or(Err(Refused::NotReady))
    }

    /// Waits until this replica serves, and then for a ReadIndex round in the same term (S18). Returns
    /// that term. The state machine now contains everything that was committed before the call.
    ///
    /// # Errors
    /// As [`wait_serving`](Self::wait_serving) and [`confirm`](Self::confirm).
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn confirm_serving(&self, wait_max: Duration) -> Result<u64, Refused> {
        let term = self.wait_serving(wait_max).await?;
        let confirmed = self.confirm(wait_max).await?;
        if confirmed.term == term {
            Ok(term)
        } else {
            Err(Refused::NotLeader(None))
        }
    }

    /// Has a simulation check that a ReadIndex round in `term` has begun `since` then, and ended.
    pub fn assert_confirmed(&self, term: u64, since: Instant) {
        tell(self.log().key(), || Fact::Confirmed {
            term,
            since,
            next_index: self.applied().next_index,
        });
    }

    /// A ReadIndex round: a quorum confirms that this replica leads, and all entries that were committed
    /// before the call are applied (S14: a lease does not prove that).
    ///
    /// # Errors
    /// [`Refused::NotLeader`], [`Refused::Stopped`]; [`Refused::NotReady`] if no majority answers
    /// within `deadline`.
    pub async fn confirm(&self, deadline: Duration) -> Result<Confirmed, Refused> {
        let confirmed = tokio::time::timeout(deadline, self.read_index_round()).await;
        confirmed.unwrap_or(Err(Refused::NotReady))
    }

    async fn read_index_round(&self) -> Result<Confirmed, Refused> {
        let round = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let mut round = round.boxed();
        let read = loop {
            match tokio::time::timeout(HEARTBEAT_REPEAT, &mut round).await {
                Ok(read) => break read?,
                // openraft sends one heartbeat for a round. A lost one would cost a second.
                Err(_elapsed) => {
                    self.inner.progress.lock().is_unconfirmed = true;
                    self.send_heartbeat().await;
                }
            }
        };
        Ok(Confirmed {
            term: *read.committed_leader_id(),
            read_index: read.index(),
        })
    }
}
