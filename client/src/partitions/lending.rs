//! The calls on the loans of a queue: by its worker's task, by its session, and by deliveries. In an ordinary consumer
//! they do nothing.

use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::queue::SLOTS_MAX;
use qute_proto::v1::{self, settlement::Outcome};
use tokio::time::Instant;
use tracing::warn;

use super::delivery::warn_dropped;
use super::loans::{Loans, Membership, Skip, Unread};
use super::{AssignmentId, Claim, Next, Partitions, ReadMode, State};
use crate::env;
use crate::error::{Error, Result};
use crate::record::ConsumedRecord;
use crate::trace;

impl State {
    pub(super) fn take_lent(&mut self) -> Option<Next> {
        self.loans.as_mut()?.take().map(Next::Lent)
    }

    /// The membership is over, and with it whatever the coordinator has not confirmed.
    pub(super) fn end_loans(&mut self) {
        if let Some(loans) = &mut self.loans {
            self.unstored.has_lost |= loans.confirmed < loans.settled;
            let lost = loans.end();
            self.tell_lost(lost);
        }
    }

    fn tell_lost(&mut self, mut claims: Vec<Claim>) {
        claims.sort_by_key(|claim| claim.id);
        claims.dedup_by_key(|claim| claim.id);
        if !claims.is_empty() && !self.has_stopped {
            self.events.push_back(Next::Lost(claims));
            self.wake_stream = true;
        }
    }

    /// The end of a watched partition goes into the next exchange.
    pub(super) fn report_end(&mut self, id: AssignmentId) {
        if let Some(loans) = &mut self.loans {
            loans.has_news |= loans.moved.insert(id);
        }
    }

    /// `None` until the partition's start is committed.
    fn end_of(&self, id: AssignmentId) -> Option<v1::PartitionEnd> {
        let partition = self.partitions.get(&id)?;
        let (claim, (leader_epoch, high_watermark)) = (partition.claim(), partition.watched_end?);
        partition.last_committed().map(|_| v1::PartitionEnd {
            topic_id: claim.id.topic.to_wire(),
            partition: claim.id.partition,
            claim_epoch: claim.epoch,
            high_watermark,
            leader_epoch,
        })
    }
}

fn ms(pause: Duration) -> u64 {
    u64::try_from(env::capped(pause).as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl Partitions {
    pub(crate) fn of_queue(buffer_bytes: usize, slots: Option<usize>) -> Self {
        let mode = ReadMode {
            acknowledges: true,
            ends: false,
        };
        let mut partitions = Self::new(mode, buffer_bytes);
        partitions.is_queue = true;
        partitions.state.get_mut().loans = Some(Loans::new(slots));
        partitions
    }

    pub(crate) fn is_queue(&self) -> bool {
        self.is_queue
    }

    fn with_loans<T>(&self, change: impl FnOnce(&mut Loans) -> T) -> Option<T> {
        self.update(|state| state.loans.as_mut().map(change))
    }

    // Called by the session and the fetcher.

    /// A session has begun or ended.
    pub(crate) fn set_membership(&self, membership: Option<Membership>) {
        self.update(|state| {
            state.end_loans();
            if let Some(loans) = &mut state.loans {
                loans.membership = membership;
            }
        });
    }

    /// A leader has named the high watermark. Its epoch comes with the first message of a subscription.
    pub(crate) fn watch_end(
        &self,
        id: AssignmentId,
        leader_epoch: Option<u64>,
        high_watermark: u64,
    ) {
        if !self.is_queue {
            return;
        }
        self.update(|state| {
            if let Some(partition) = state.partitions.get_mut(&id) {
                let epoch = leader_epoch.or(partition.watched_end.map(|(epoch, _)| epoch));
                partition.watched_end = epoch.map(|epoch| (epoch, high_watermark));
                state.report_end(id);
            }
        });
    }

    // Called for the program.

    /// A run handles the records from now on.
    pub(crate) fn lend_to_run(&self, slots: usize, crashes_max: u32) {
        self.with_loans(|loans| loans.lend_to_run(slots, crashes_max));
    }

    /// The program wants no more records. It can still settle those that it has.
    pub(crate) fn drain_loans(&self) {
        self.with_loans(Loans::drain);
    }

    pub(crate) fn pause_loans(&self, partitions: Vec<PartitionId>, is_paused: bool) {
        self.with_loans(|loans| loans.skip(&partitions, Skip::Paused, is_paused));
    }

    /// False if it is too late.
    pub(super) fn settle(&self, id: AssignmentId, offset: u64, outcome: Outcome) -> bool {
        self.update(|state| {
            let may_settle = state.has_lease() && !state.is_closing;
            let Some(loans) = &mut state.loans else {
                return false;
            };
            let is_settled = may_settle && loans.settle(id, offset, outcome);
            if outcome == Outcome::Done(true) && !state.is_closing {
                state.unstored.has_lost = !is_settled;
            }
            is_settled
        })
    }

    /// Counts a failed attempt, and has the record lent again after the pause.
    pub(crate) fn fail_lent(&self, id: AssignmentId, offset: u64, pause: Duration) {
        self.settle(id, offset, Outcome::FailedMs(ms(pause)));
    }

    /// As [`Self::give_back`].
    pub(super) fn return_lent(
        &self,
        id: AssignmentId,
        offset: u64,
        pause: Duration,
        is_dropped: bool,
    ) {
        let outcome = {
            let state = &mut *self.state.lock();
            let loans = state.loans.as_ref().filter(|loans| loans.counts_drops());
            match loans.and_then(|loans| loans.loan(id)) {
                _ if !is_dropped => Outcome::PostponedMs(ms(pause)),
                None => Outcome::Untouched(true),
                Some(loan) => {
                    if !std::mem::replace(&mut state.has_dropped, true) {
                        warn_dropped(&loan.claim, offset);
                    }
                    Outcome::FailedMs(ms(pause))
                }
            }
        };
        self.settle(id, offset, outcome);
    }

    /// Since when the records of a loan have been failing, at any worker.
    pub(crate) fn failing_since(&self, id: AssignmentId) -> Option<Instant> {
        self.state.lock().loans.as_ref()?.loan(id)?.failing_since
    }

    /// As [`Self::commit`].
    pub(super) async fn settled(&self) -> Result<()> {
        let wanted = self.with_loans(|loans| loans.settled);
        self.wait_for(|state| {
            (state.loans.as_ref().map(|it| it.confirmed) >= wanted).then_some(())
        })
        .await;
        self.update(|state| {
            let has_lost = state
                .loans
                .as_mut()
                .is_some_and(|it| std::mem::take(&mut it.has_unreported_loss));
            match has_lost {
                true => Err(Error::commit_fenced()),
                false if state.is_closing => Err(Error::closed("consumer")),
                false => Ok(()),
            }
        })
    }

    // Called by the worker's task.

    /// Waits until the worker may have something to do.
    ///
    /// # Cancel safety
    /// Safe: the notification remains for the next call.
    pub(crate) async fn loans_changed(&self) {
        self.worker.notified().await;
    }

    /// What the member wants now. `None` while it has no session.
    pub(crate) fn demand(&self) -> Option<v1::ExchangeRequest> {
        self.state.lock().loans.as_ref()?.demand()
    }

    /// Whether a call should wait at the coordinator: for records, or to learn of a successor that lacks the ends.
    pub(crate) fn wants_to_wait(&self) -> bool {
        let state = self.state.lock();
        let has_free_slots = state.loans.as_ref().is_some_and(Loans::has_free_slots);
        !state.is_closing && (has_free_slots || !state.partitions.is_empty())
    }

    /// `None` while the consumer is open; otherwise whether all settlements are confirmed or lost.
    pub(crate) fn is_closed_and_settled(&self) -> Option<bool> {
        let state = self.state.lock();
        let loans = state.loans.as_ref().filter(|_| state.is_closing)?;
        Some(loans.confirmed == loans.settled)
    }

    /// Whether an end waits to be reported.
    pub(crate) fn has_moved_ends(&self) -> bool {
        self.state
            .lock()
            .loans
            .as_ref()
            .is_some_and(|it| !it.moved.is_empty())
    }

    /// The next exchange has to wait until then.
    pub(crate) fn lingers_until(&self) -> Option<Instant> {
        let until = self.state.lock().loans.as_ref()?.lingers_until();
        until.filter(|until| env::now() < *until)
    }

    /// The next exchange, if there is anything to say, and the number for [`Self::receive_loans`]. Without `ends_alone`,
    /// ends only go along with settlements.
    pub(crate) fn take_exchange(&self, ends_alone: bool) -> Option<(v1::ExchangeRequest, u64)> {
        let mut state = self.state.lock();
        let loans = state.loans.as_mut()?;
        let mut request = loans.demand()?;
        let confirmed;
        (request.settlements, confirmed) = loans.take_settlements();
        if ends_alone || !request.settlements.is_empty() {
            let moved =
                Vec::from_iter(std::iter::from_fn(|| loans.moved.pop_first()).take(SLOTS_MAX));
            request.ends = moved
                .into_iter()
                .filter_map(|id| state.end_of(id))
                .collect();
        }
        (!request.settlements.is_empty() || !request.ends.is_empty())
            .then_some((request, confirmed))
    }

    /// A new coordinator needs all ends.
    pub(crate) fn report_all_ends(&self) {
        self.update(|state| {
            for id in Vec::from_iter(state.partitions.keys().copied()) {
                state.report_end(id);
            }
        });
    }

    /// Takes the response to a request of this membership.
    pub(crate) fn receive_loans(
        &self,
        membership: Membership,
        response: &v1::ExchangeResponse,
        confirmed: u64,
        name_of: impl Fn(TopicId) -> Option<Arc<str>>,
    ) {
        self.update(|state| {
            if let Some(loans) = state
                .loans
                .as_mut()
                .filter(|it| it.membership == Some(membership))
            {
                loans.confirmed = loans.confirmed.max(confirmed);
                let ended = loans.receive(response, env::now(), name_of, &mut state.last_id);
                state.tell_lost(ended);
            }
        });
    }

    /// What has to be fetched.
    pub(crate) fn unread(&self) -> Vec<Unread> {
        self.state
            .lock()
            .loans
            .as_ref()
            .map(Loans::unread)
            .unwrap_or_default()
    }

    /// Takes the next records of a loan.
    pub(crate) fn fill(
        &self,
        id: AssignmentId,
        records: Vec<ConsumedRecord>,
        retention_ms: Option<u64>,
    ) {
        self.update(|state| {
            if let Some(loans) = &mut state.loans {
                loans.fill(id, records, retention_ms, env::now());
                state.wake_stream = true;
            }
        });
    }

    /// While a partition cannot be read, its records go back, so that those of the others get the slots.
    pub(crate) fn set_unreadable(&self, partition: PartitionId, is_unreadable: bool) {
        self.with_loans(|loans| loans.skip(&[partition], Skip::Unreadable, is_unreadable));
    }

    /// Tells the program why a partition cannot be read.
    pub(crate) fn report_unreadable(&self, claim: Claim, error: Error) {
        self.update(|state| {
            if state.failure_warnings.is_due() {
                warn!(target: trace::FETCH, %error, "a partition cannot be read at present: retrying");
            }
            state.tell(Next::Failed(claim, error));
        });
    }

    /// The records of a partition below its log start are deleted. False if no loan has any of them.
    pub(crate) fn give_up_deleted(&self, claim: Claim, log_start: u64) -> bool {
        self.update(|state| {
            let Some(loans) = &mut state.loans else {
                return false;
            };
            let mut deleted = loans.unread();
            deleted.retain(|it| it.claim.id == claim.id && it.offsets.start < log_start);
            for one in &deleted {
                loans.settle_unread(one.id, Outcome::LogStart(log_start));
            }
            if let Some(from) = deleted.iter().map(|it| it.offsets.start).min() {
                qute_env::reached("queue.records_deleted");
                state.tell(Next::Reset {
                    claim,
                    from,
                    to: log_start,
                });
            }
            !deleted.is_empty()
        })
    }
}
