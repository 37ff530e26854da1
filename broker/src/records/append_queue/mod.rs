//! The append queue of a partition: the only way by which batches get into its log.
//!
//! It owns the order of the batches and the result of each one. It does not own the log and its
//! replication ([`qute_raft`]), nor the table of the applied batches ([`super::producers`]).
//!
//! ```text
//!                  .- refused <-.  The leader's lease had expired, so Raft has stored nothing.
//!                  v            |
//!  submit() --> waiting --> proposed --> in_log --> applied: the producer gets an Ack
//!                  |
//!                  '--> answered at once: a duplicate, or out of order
//! ```
//!
//! `queue.rs` is the public side and runs on the tasks of its callers. Everything else runs on one
//! task per open replica: `AppendWorker::run`, with its steps in `steps.rs`. The pure code in
//! `in_flight.rs` decides which batches may be proposed, `condition.rs` adds the conditions, `copy.rs` those
//! of copied batches, and `fence.rs` keeps out the keys that have moved to added partitions.
//!
//! Invariants:
//! - **Every batch is checked before it is proposed (S11)**, and the proposal is valid only in the
//!   term of the check. After the proposal it is too late: the log contains the duplicate.
//! - **No batch overtakes the one before it (S11).** Raft can refuse a proposal and accept the next
//!   one. So a producer's next batch is proposed only when the one before it is in the log.
//! - **A refusal drains the queue (S11).** Nothing is proposed until no batch is in flight. Then a
//!   ReadIndex round confirms the leader (S15), and the refused batches go first, in their order.
//! - **The first batch after a quiet time waits for a confirmation (S15).** The leader's lease has run out meanwhile.
//! - **A batch that may be in a log ends as `OutcomeUnknown` (S11)**, never as refused. Otherwise
//!   the program would send its records a second time.
//! - **A new leader first applies an entry of its own term (S11).** Before that, the table can lack
//!   batches that earlier leaders have stored.

mod batch;
mod condition;
mod copy;
mod fence;
mod in_flight;
mod queue;
mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{BoxFuture, OptionFuture};
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use qute_env::seldom;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::machine::RecordsState;
use crate::clock::Clock;
use batch::{ProposedBatch, QueuedBatch};
pub use condition::Condition;
use copy::CopyFence;
use fence::Fencing;
use in_flight::{InFlightSequences, ProposalId, QueueState};
pub(crate) use queue::AppendQueue;
pub use queue::{AppendResult, Appended, PendingAppend};
use qute_raft::{RaftReplica, Refused};

/// The task that proposes batches and answers their producers.
struct AppendWorker {
    raft: RaftReplica,
    records: RecordsState,
    fencing: Arc<Mutex<Fencing>>,
    copy_fence: Arc<Mutex<CopyFence>>,
    clock: Arc<dyn Clock>,
    submitted: mpsc::Receiver<QueuedBatch>,
    /// The next batches. The others stay in `submitted`, which limits their number.
    waiting: VecDeque<QueuedBatch>,
    /// Raft can still refuse these batches.
    proposed: VecDeque<ProposedBatch>,
    in_log: VecDeque<ProposedBatch>,
    refused: BTreeMap<ProposalId, QueuedBatch>,
    in_flight: InFlightSequences,
    /// Completes when Raft has processed all proposals up to this one. `None`: Raft has stopped.
    acceptance: Option<BoxFuture<'static, Option<ProposalId>>>,
    /// A ReadIndex round. Its result says whether this replica still leads.
    confirmation: Option<BoxFuture<'static, bool>>,
    /// S15: Raft has refused a proposal. The next one has to wait for a confirmation.
    needs_confirmation: bool,
    /// Until then, a batch is proposed without a ReadIndex round.
    confirmed_until: Option<Instant>,
    /// The last batch was proposed while another one was in flight.
    is_busy: bool,
}

impl AppendWorker {
    /// Runs until `stop` is cancelled or Raft has stopped.
    async fn run(mut self, stop: CancellationToken) {
        let leadership = self.raft.watch_leadership();
        let mut applied = self.raft.watch_applied();
        let mut stall_check = tokio::time::interval(steps::STALL_CHECK_INTERVAL);
        stall_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.on_leadership(leadership.current());
        // Kept from one pass to the next: each new wait would register itself again.
        let mut stopped = pin!(seldom(stop.cancelled()));
        let mut changes = pin!(stream::unfold(leadership, async |mut watch| {
            Some((watch.changed().await?, watch))
        }));
        let mut next_change = seldom(poll_fn(|context| changes.poll_next_unpin(context)));
        // Each pass does what the state allows, and then waits for one event.
        loop {
            match self.in_flight.state() {
                QueueState::Closed => self.refuse_waiting(Refused::NotLeader(None)),
                QueueState::Elected { .. } | QueueState::Draining { .. } => {}
                QueueState::Open { .. } if self.needs_confirmation || self.is_quiet() => {
                    self.confirm_leadership();
                }
                QueueState::Open { term } => self.propose_waiting(term),
            }
            let is_elected = matches!(self.in_flight.state(), QueueState::Elected { .. });
            let is_idle = self.batches().next().is_none();
            tokio::select! {
                biased; // Results come first: after a change of leadership, the others are unknown.
                () = &mut stopped => break,
                Some((batch, result)) = steps::next_result(&mut self.in_log, &mut self.proposed) =>
                    self.on_result(batch, result),
                Some(accepted) = OptionFuture::from(self.acceptance.as_mut()) => match accepted {
                    Some(last) => self.on_accepted(last),
                    None => break,
                },
                Some(is_leader) = OptionFuture::from(self.confirmation.as_mut()) =>
                    self.on_confirmation(is_leader),
                change = &mut next_change => match change {
                    Some(now) => self.on_leadership(now),
                    None => break,
                },
                Ok(()) = applied.changed(), if is_elected => self.open_if_applied(),
                // After a change of leadership: a new leader does not refuse its first batches.
                Some(batch) = self.submitted.recv(), if self.waiting.is_empty() => {
                    self.waiting.push_back(batch);
                    self.gather().await;
                }
                _ = stall_check.tick(), if !is_idle => self.check_for_stall(),
            }
        }
        self.restart(QueueState::Closed);
        self.submitted.close();
        self.refuse_waiting(Refused::Stopped);
    }
}
