//! The records that a queue has lent to this member, and what became of them. No lock, no I/O.
//!
//! ```text
//!  response --> unread --fill--> ready --take--> with the program --settle--> settlements --> next exchange
//!                  '---------------'-- not due, paused, unreadable, stopping -------^
//! ```
//!
//! Invariants (S33):
//! - Each grant is started once: a response adds only the loans above the revision of the one before it.
//! - Each lent record is settled once, or is dropped with the membership.
//! - No record is ready before its time, by a lower bound of the cluster's clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::{MemberId, PartitionId, TopicId};
use qute_proto::queue::SLOTS_MAX;
use qute_proto::v1::{self, settlement::Outcome};
use tokio::time::Instant;

use super::{AssignmentId, Claim};
use crate::error::{Code, Error};
use crate::record::ConsumedRecord;

const SLOTS_DEFAULT: usize = 16;
/// A worker that meets delayed records asks for up to so many more than it has slots, so that it gets past them quickly.
const SURPLUS_MAX: usize = 1024;
/// After a response, settlements wait so long for the other records. Otherwise the first quick job would get an exchange of
/// its own.
const LINGER: Duration = Duration::from_millis(1);

/// A member's id and epoch.
pub(crate) type Membership = (MemberId, u64);

/// A record for the program.
#[derive(Debug)]
pub(crate) struct LentRecord {
    /// Names its loan.
    pub(crate) id: AssignmentId,
    pub(crate) record: ConsumedRecord,
    /// Why it has to become a dead letter.
    pub(crate) refusal: Option<Error>,
}

/// Offsets that have to be fetched for a loan.
#[derive(Debug)]
pub(crate) struct Unread {
    pub(crate) id: AssignmentId,
    pub(crate) claim: Claim,
    pub(crate) offsets: Range<u64>,
}

#[derive(Debug)]
pub(super) struct Loan {
    /// Its epoch is the grant.
    pub(super) claim: Claim,
    unread: Range<u64>,
    /// Ready, or with the program.
    open: BTreeSet<u64>,
    attempts: u32,
    crashes: u32,
    pub(super) failing_since: Option<Instant>,
}

/// Why a member wants nothing of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Skip {
    Paused,
    Unreadable,
}

/// What belongs to one membership.
#[derive(Debug, Default)]
struct Held {
    /// Of the newest response.
    coordinator_epoch: u64,
    revision: u64,
    /// The cluster time in the newest response, and when that has arrived.
    clock: Option<(u64, Instant)>,
    loans: BTreeMap<AssignmentId, Loan>,
    /// How many records in a row were not due.
    surplus: usize,
    ready: VecDeque<LentRecord>,
    /// Those that no exchange has taken: the partition, the grant and the offsets.
    settlements: Vec<(PartitionId, u64, Range<u64>, Outcome)>,
}

/// See the module header.
#[derive(Debug, Default)]
pub(super) struct Loans {
    pub(super) membership: Option<Membership>,
    held: Held,
    slots: Option<usize>,
    /// The program has asked for a record.
    has_begun: bool,
    /// It wants no more.
    is_draining: bool,
    /// Set by a run.
    crashes_max: Option<u32>,
    skipped: BTreeSet<(PartitionId, Skip)>,
    /// Watched partitions whose ends have to be reported.
    pub(super) moved: BTreeSet<AssignmentId>,
    /// Counts the settlements that were made, and those that are stored or lost.
    pub(super) settled: u64,
    pub(super) confirmed: u64,
    /// Settlements were lost since the last `commit`.
    pub(super) has_unreported_loss: bool,
    /// The worker's task has something to do.
    pub(super) has_news: bool,
}

impl Loans {
    pub(super) fn new(slots: Option<usize>) -> Self {
        Self {
            slots,
            ..Self::default()
        }
    }

    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// The program asks for a record. True the first time.
    pub(super) fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.has_begun, true)
    }

    pub(super) fn lend_to_run(&mut self, slots: usize, crashes_max: u32) {
        self.slots.get_or_insert(slots.min(SLOTS_MAX));
        (self.crashes_max, self.has_news) = (Some(crashes_max), true);
    }

    /// Whether a dropped record has had an attempt. A run reports its failures itself.
    pub(super) fn counts_drops(&self) -> bool {
        self.crashes_max.is_none() && !self.is_draining
    }

    /// Wants nothing more, and returns what the program has not got.
    pub(super) fn drain(&mut self) {
        (self.is_draining, self.has_news) = (true, true);
        self.return_unwanted();
    }

    pub(super) fn skip(&mut self, partitions: &[PartitionId], why: Skip, is_skipped: bool) {
        for id in partitions {
            self.has_news |= match is_skipped {
                true => self.skipped.insert((*id, why)),
                false => self.skipped.remove(&(*id, why)),
            };
        }
        self.return_unwanted();
    }

    fn return_unwanted(&mut self) {
        if !self.is_draining && self.skipped.is_empty() {
            return;
        }
        let is_paused =
            |loan: &Loan| self.is_draining || self.skipped.contains(&(loan.claim.id, Skip::Paused));
        let is_unreadable = |loan: &Loan| self.skipped.contains(&(loan.claim.id, Skip::Unreadable));
        let loans = &self.held.loans;
        let unread = loans
            .iter()
            .filter(|(_, it)| is_paused(it) || is_unreadable(it));
        let unread: Vec<_> = unread.map(|(id, _)| *id).collect();
        let ready = self
            .held
            .ready
            .iter()
            .filter(|it| loans.get(&it.id).is_some_and(is_paused));
        let ready: Vec<_> = ready.map(|it| (it.id, it.record.offset)).collect();
        for id in unread {
            self.settle_unread(id, Outcome::Untouched(true));
        }
        for (id, offset) in ready {
            self.settle(id, offset, Outcome::Untouched(true));
        }
    }

    /// Forgets everything that was lent. Returns those loans.
    pub(super) fn end(&mut self) -> Vec<Claim> {
        self.has_unreported_loss |= self.confirmed < self.settled;
        (self.membership, self.confirmed, self.has_news) = (None, self.settled, true);
        let loans = std::mem::take(&mut self.held).loans;
        loans.into_values().map(|loan| loan.claim).collect()
    }

    fn slots(&self) -> usize {
        match self.has_begun && !self.is_draining {
            true => (self.slots.unwrap_or(SLOTS_DEFAULT) + self.held.surplus).min(SLOTS_MAX),
            false => 0,
        }
    }

    pub(super) fn has_free_slots(&self) -> bool {
        let unread =
            |loan: &Loan| usize::try_from(loan.unread.end - loan.unread.start).unwrap_or(SLOTS_MAX);
        self.held
            .loans
            .values()
            .map(|it| unread(it) + it.open.len())
            .sum::<usize>()
            < self.slots()
    }

    /// A request without the group, settlements and ends. `None` without a membership.
    pub(super) fn demand(&self) -> Option<v1::ExchangeRequest> {
        let (member, member_epoch) = self.membership?;
        let skipped = Vec::from_iter(self.skipped.iter().map(|(id, _)| *id));
        let skipped = skipped
            .chunk_by(|a, b| a.topic == b.topic)
            .filter_map(|of_topic| {
                Some(v1::TopicPartitions {
                    topic_id: of_topic.first()?.topic.to_wire(),
                    partitions: of_topic.iter().map(|id| id.partition).collect(),
                })
            });
        Some(v1::ExchangeRequest {
            member_id: member.to_wire(),
            member_epoch,
            slots: u32::try_from(self.slots()).unwrap_or(u32::MAX),
            skipped: skipped.collect(),
            revision: self.held.revision,
            ..v1::ExchangeRequest::default()
        })
    }

    /// Until when the settlements wait for more.
    pub(super) fn lingers_until(&self) -> Option<Instant> {
        let is_partial = !self.held.settlements.is_empty() && !self.held.loans.is_empty();
        self.held
            .clock
            .filter(|_| is_partial)
            .map(|(_, at)| at + LINGER)
    }

    /// Takes the oldest settlements, with neighbours joined. Also returns what `confirmed` is once they are stored.
    pub(super) fn take_settlements(&mut self) -> (Vec<v1::Settlement>, u64) {
        let waiting = &mut self.held.settlements;
        let mut taken: Vec<_> = waiting.drain(..waiting.len().min(SLOTS_MAX)).collect();
        let confirmed = self.settled - u64::try_from(waiting.len()).unwrap_or(0);
        taken.sort_unstable_by_key(|(id, _, offsets, _)| (*id, offsets.start));
        taken.dedup_by(|next, last| {
            let joins =
                (last.0, last.1, last.2.end, last.3) == (next.0, next.1, next.2.start, next.3);
            if joins {
                last.2.end = next.2.end;
            }
            joins
        });
        let settlements = taken
            .into_iter()
            .map(|(id, grant, offsets, outcome)| v1::Settlement {
                topic_id: id.topic.to_wire(),
                partition: id.partition,
                start: offsets.start,
                end: offsets.end,
                grant,
                outcome: Some(outcome),
            });
        (settlements.collect(), confirmed)
    }

    /// Takes a response, unless a newer one has come before. Returns the loans that a reset or a deletion has ended.
    pub(super) fn receive(
        &mut self,
        response: &v1::ExchangeResponse,
        now: Instant,
        name_of: impl Fn(TopicId) -> Option<Arc<str>>,
        last_id: &mut u64,
    ) -> Vec<Claim> {
        if (response.coordinator_epoch, response.revision)
            < (self.held.coordinator_epoch, self.held.revision)
        {
            return Vec::new();
        }
        let is_successor =
            std::mem::replace(&mut self.held.coordinator_epoch, response.coordinator_epoch)
                < response.coordinator_epoch;
        let seen = std::mem::replace(&mut self.held.revision, response.revision);
        self.held.clock = Some((response.time_ms, now));
        let mut listed = BTreeSet::new();
        for loan in response.loans.iter().filter(|it| it.start < it.end) {
            let Some(id) = PartitionId::from_wire(&loan.topic_id, loan.partition) else {
                continue;
            };
            listed.insert((id, loan.grant));
            if loan.grant <= seen {
                if is_successor {
                    self.return_forgotten(id, loan);
                }
                continue;
            }
            *last_id += 1;
            let failing = loan.failing_ms.map(Duration::from_millis);
            let loan = Loan {
                claim: Claim {
                    // The topic is deleted: reading fails until the coordinator has noticed that.
                    topic: name_of(id.topic).unwrap_or_else(|| id.topic.to_string().into()),
                    id,
                    epoch: loan.grant,
                },
                unread: loan.start..loan.end,
                open: BTreeSet::new(),
                attempts: loan.attempts,
                crashes: loan.crashes,
                failing_since: failing.map(|failing| now.checked_sub(failing).unwrap_or(now)),
            };
            self.held.loans.insert(AssignmentId(*last_id), loan);
        }
        let ended = self
            .held
            .loans
            .extract_if(.., |_, it| !listed.contains(&(it.claim.id, it.claim.epoch)));
        let ended = ended.map(|(_, loan)| loan.claim).collect();
        if self.held.loans.is_empty() && self.confirmed == self.settled {
            self.held.surplus = 0;
        }
        self.return_unwanted();
        ended
    }

    /// After a forced recovery, a coordinator can list records that were settled, or whose grant seems old. They go back.
    /// If their settlement is only under way, this one comes later and does not count.
    fn return_forgotten(&mut self, id: PartitionId, listed: &v1::Loan) {
        let mut forgotten = BTreeSet::from_iter((listed.start..listed.end).take(SLOTS_MAX));
        let loans = self.held.loans.values();
        for loan in loans.filter(|it| (it.claim.id, it.claim.epoch) == (id, listed.grant)) {
            forgotten.retain(|it| !loan.unread.contains(it) && !loan.open.contains(it));
        }
        let waiting = self.held.settlements.iter();
        for (_, _, offsets, _) in waiting.filter(|it| (it.0, it.1) == (id, listed.grant)) {
            forgotten
                .extract_if(offsets.clone(), |_| true)
                .for_each(drop);
        }
        for offset in forgotten {
            self.held.settlements.push((
                id,
                listed.grant,
                offset..offset + 1,
                Outcome::Untouched(true),
            ));
            (self.settled, self.has_news) = (self.settled + 1, true);
        }
    }

    pub(super) fn unread(&self) -> Vec<Unread> {
        let loans = self
            .held
            .loans
            .iter()
            .filter(|(_, it)| !it.unread.is_empty());
        let unread = loans.map(|(id, loan)| Unread {
            id: *id,
            claim: loan.claim.clone(),
            offsets: loan.unread.clone(),
        });
        unread.collect()
    }

    /// Takes the next records of a loan.
    pub(super) fn fill(
        &mut self,
        id: AssignmentId,
        records: Vec<ConsumedRecord>,
        retention_ms: Option<u64>,
        now: Instant,
    ) {
        let now_ms = self.held.clock.map_or(0, |(time_ms, at)| {
            time_ms.saturating_add(u64::try_from((now - at).as_millis()).unwrap_or(0))
        });
        let open: usize = self.held.loans.values().map(|it| it.open.len()).sum();
        let mut free = self.slots.unwrap_or(SLOTS_DEFAULT).saturating_sub(open);
        for mut record in records {
            let loan = self.held.loans.get_mut(&id);
            let Some(loan) =
                loan.filter(|it| !it.unread.is_empty() && it.unread.start == record.offset)
            else {
                return;
            };
            loan.unread.start += 1;
            loan.open.insert(record.offset);
            record.attempt = loan.attempts.saturating_add(1);
            let deleted_ms = retention_ms.map(|it| record.broker_time_ms.saturating_add(it));
            let refusal = match record.due_ms().filter(|due_ms| *due_ms > now_ms) {
                None => None,
                Some(due_ms) if deleted_ms.is_some_and(|it| it <= due_ms) => {
                    let cause =
                        "the record is due after the topic's retention would have deleted it";
                    Some(refusal(&record, Code::DueAfterRetention, cause.to_owned()))
                }
                Some(due_ms) => {
                    qute_env::reached("queue.record_not_due");
                    self.held.surplus = SURPLUS_MAX.min(self.held.surplus + 1);
                    self.settle(id, record.offset, Outcome::DueMs(due_ms));
                    continue;
                }
            };
            self.held.surplus = 0;
            if free == 0 {
                qute_env::reached("queue.surplus_returned");
                self.settle(id, record.offset, Outcome::Untouched(true));
                return self.settle_unread(id, Outcome::Untouched(true));
            }
            free -= 1;
            self.held.ready.push_back(LentRecord {
                id,
                record,
                refusal,
            });
        }
    }

    /// The next record for the program.
    pub(super) fn take(&mut self) -> Option<LentRecord> {
        loop {
            let mut lent = self.held.ready.pop_front()?;
            let loan = self.held.loans.get(&lent.id);
            let Some(loan) = loan.filter(|it| it.open.contains(&lent.record.offset)) else {
                continue;
            };
            if self.crashes_max.is_some_and(|most| loan.crashes >= most) {
                qute_env::reached("queue.crashes_exceeded");
                let cause = format!(
                    "{} workers have crashed or lost their session with the record",
                    loan.crashes
                );
                lent.refusal = Some(refusal(&lent.record, Code::Crashed, cause));
            }
            return Some(lent);
        }
    }

    pub(super) fn loan(&self, id: AssignmentId) -> Option<&Loan> {
        self.held.loans.get(&id)
    }

    pub(super) fn is_open(&self, id: AssignmentId, offset: u64) -> bool {
        self.loan(id)
            .is_some_and(|loan| loan.open.contains(&offset))
    }

    /// False if the record is not open.
    pub(super) fn settle(&mut self, id: AssignmentId, offset: u64, outcome: Outcome) -> bool {
        let is_open = self
            .held
            .loans
            .get_mut(&id)
            .is_some_and(|loan| loan.open.remove(&offset));
        if is_open {
            self.note(id, offset..offset + 1, outcome);
        }
        is_open
    }

    /// Settles what is not fetched of a loan.
    pub(super) fn settle_unread(&mut self, id: AssignmentId, outcome: Outcome) {
        if let Some(loan) = self
            .held
            .loans
            .get_mut(&id)
            .filter(|it| !it.unread.is_empty())
        {
            let offsets = std::mem::take(&mut loan.unread);
            self.note(id, offsets, outcome);
        }
    }

    fn note(&mut self, id: AssignmentId, offsets: Range<u64>, outcome: Outcome) {
        let Some(loan) = self.held.loans.get(&id) else {
            return;
        };
        self.held
            .settlements
            .push((loan.claim.id, loan.claim.epoch, offsets, outcome));
        (self.settled, self.has_news) = (self.settled + 1, true);
        if loan.open.is_empty() && loan.unread.is_empty() {
            self.held.loans.remove(&id);
        }
    }
}

fn refusal(record: &ConsumedRecord, code: Code, cause: String) -> Error {
    let error = Error::new(code, cause).at(&record.topic, record.partition);
    error.with_offset(record.offset).with_record(record.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s24_settled_record_that_a_recovered_coordinator_lists_goes_back() {
        let (mut loans, now) = (Loans::new(None), crate::env::now());
        let topic_id = TopicId::random().to_wire();
        let response = |coordinator_epoch, revision, end| v1::ExchangeResponse {
            loans: vec![v1::Loan {
                topic_id: topic_id.clone(),
                start: 8,
                end,
                grant: 5,
                ..v1::Loan::default()
            }],
            coordinator_epoch,
            revision,
            ..v1::ExchangeResponse::default()
        };
        loans.receive(&response(1, 5, 9), now, |_| None, &mut 0);
        loans.settle_unread(AssignmentId(1), Outcome::Done(true));
        loans.receive(&response(2, 6, 9), now, |_| None, &mut 1);
        let outcomes = |loans: &mut Loans| {
            Vec::from_iter(
                loans
                    .take_settlements()
                    .0
                    .iter()
                    .map(|it| (it.start, it.end, it.outcome)),
            )
        };
        assert_eq!(outcomes(&mut loans), [(8, 9, Some(Outcome::Done(true)))]);
        loans.receive(&response(3, 5, 10), now, |_| None, &mut 1);
        assert_eq!(
            outcomes(&mut loans),
            [(8, 10, Some(Outcome::Untouched(true)))]
        );
    }
}
