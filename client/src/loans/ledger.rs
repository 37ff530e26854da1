//! The records that a queue has lent to this member, and what became of them. No lock, no I/O.
//!
//! ```text
//!  response --> unread --fill--> ready --take--> with the program --settle--> settlements --> next exchange
//!                  '---------------'-- not due, paused, unreadable, stopping -------^
//! ```
//!
//! Invariants (S33):
//! - Each grant is started once: a response adds only the loans above the revision of the one before it.
//! - Each lent record is settled once, or is dropped when a response no longer lists it.
//! - No record is ready before its time, by a lower bound of the cluster's clock.

mod exchange;
mod leases;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use qute_proto::ids::PartitionId;
use qute_proto::queue::SLOTS_MAX;
use qute_proto::v1::settlement::Outcome;
use qute_proto::v1::{Fingerprint, Settlement};
use tokio::time::Instant;

use super::TopicRules;
use crate::error::{Code, Error};
use crate::partitions::{AssignmentId, Claim, LentRecord, Membership};
use crate::record::ConsumedRecord;
use crate::retry_share::RetryShare;

const SLOTS_DEFAULT: usize = 16;
/// A worker that meets delayed records asks for up to so many more than it has slots, so that it gets past them quickly.
const SURPLUS_MAX: usize = 1024;
/// So many records of higher ranks can pass one that is ready.
const OVERTAKEN_MAX: u8 = 9;
/// A worker with full slots listens for stops once it has had a loan so long. Quick jobs then cost no further call.
const LISTENS_AFTER: Duration = Duration::from_millis(50);

/// Who has answered. Restoring one snapshot twice repeats the epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Coordinator {
    epoch: u64,
    incarnation: u64,
}

/// S38: while these stay the same, the queue has not gone back in a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LoanEpochs {
    /// It rises with a fork or a reset.
    pub(crate) claim: u64,
    /// Claim epochs go back with `__groups`, which changes one of these two.
    coordinator: Coordinator,
    member: u64,
}

/// Offsets that have to be fetched for a loan.
#[derive(Debug)]
pub(crate) struct Unread {
    pub(crate) id: AssignmentId,
    pub(crate) claim: Claim,
    pub(crate) offsets: Range<u64>,
    /// The log that they are read from has to have it.
    pub(crate) seen: Option<Fingerprint>,
    pub(crate) epochs: LoanEpochs,
}

#[derive(Debug)]
pub(crate) struct Loan {
    /// Its epoch is the grant.
    pub(crate) claim: Claim,
    unread: Range<u64>,
    seen: Option<Fingerprint>,
    epochs: LoanEpochs,
    /// Ready, or with the program.
    open: BTreeSet<u64>,
    attempts: u32,
    pub(crate) crashes: u32,
    shared_crash: bool,
    run_now: bool,
    /// Its records are only read for their due times.
    is_scan: bool,
    lent_at: Instant,
    pub(crate) failing_since: Option<Instant>,
}

/// A record that waits for the program.
#[derive(Debug)]
struct Ready {
    lent: LentRecord,
    rank: i32,
    overtaken: u8,
}

/// Why a member wants nothing of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Skip {
    Paused,
    Unreadable,
}

/// What a run has chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunTerms {
    pub(crate) slots: usize,
    pub(crate) crashes_max: u32,
    /// Handlers go on after the session is lost.
    pub(crate) outlasts_session: bool,
}

/// Who has to be woken.
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) for_worker: bool,
    pub(crate) for_program: bool,
    pub(crate) for_watchers: bool,
    pub(crate) has_stops: bool,
    /// Partitions of which records cannot be acknowledged any more.
    pub(crate) lost: BTreeMap<PartitionId, Claim>,
}

/// Whether the program takes records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Intake {
    #[default]
    NotBegun,
    Open,
    Draining,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    membership: Option<Membership>,
    /// A session was lost, and no response has said since which loans are left.
    is_rejoining: bool,
    intake: Intake,
    slots: Option<usize>,
    /// Slots that a run's late handlers occupy.
    withheld: usize,
    /// How many more records a run with a rate limit takes for now.
    allowance: Option<usize>,
    run: Option<RunTerms>,
    /// Set if the program turns its loans into leases.
    leases: Option<leases::Leases>,
    skipped: BTreeSet<(PartitionId, Skip)>,
    /// Of the newest response.
    coordinator: Coordinator,
    revision: u64,
    can_park: bool,
    /// The cluster time in the newest response, and when that has arrived.
    clock: Option<(u64, Instant)>,
    loans: BTreeMap<AssignmentId, Loan>,
    last_id: u64,
    /// Records that other members have got or a transaction has finished, while their handlers still take slots here.
    orphans: BTreeSet<(AssignmentId, u64)>,
    /// Records whose handlers have ended, and whose outcomes are being stored.
    concluding: BTreeSet<(AssignmentId, u64)>,
    /// Records that a transaction may have finished, and whether that is known. A response without them is no loss.
    committing: BTreeMap<(AssignmentId, u64), bool>,
    /// One of them has freed a slot since the last exchange.
    has_freed: bool,
    /// How many records in a row were not due.
    surplus: usize,
    /// The same for each partition, in its place if there are rules: further slots would take places of a limit, and would go
    /// to the wrong rank.
    scans: BTreeMap<PartitionId, usize>,
    rules: TopicRules,
    /// What the newest response has marked: the partition, the grant and the offsets.
    stopping: Vec<(PartitionId, u64, Range<u64>)>,
    ready: VecDeque<Ready>,
    share: RetryShare,
    /// Those that are not confirmed, the oldest first: the partition, the grant and the offsets.
    settlements: Vec<(PartitionId, u64, Range<u64>, Outcome)>,
    /// Of those that park a record, by the value that `confirmed` has once they are stored.
    causes: BTreeMap<u64, String>,
    /// Counts the settlements that are stored or lost.
    pub(crate) confirmed: u64,
    /// Acknowledgements were lost, and the program has not gone on since.
    has_lost: bool,
    /// The same since the last `commit`.
    pub(crate) has_unreported_loss: bool,
    news: News,
}

impl Ledger {
    pub(crate) fn new(slots: Option<usize>, rules: TopicRules) -> Self {
        Self {
            slots,
            rules,
            ..Self::default()
        }
    }

    pub(crate) fn take_news(&mut self) -> News {
        std::mem::take(&mut self.news)
    }

    pub(crate) fn can_park(&self) -> bool {
        self.can_park
    }

    /// Counts the settlements that were made.
    pub(crate) fn settled(&self) -> u64 {
        self.confirmed + self.settlements.len() as u64
    }

    /// A run handles the records from now on.
    pub(crate) fn lend_to_run(&mut self, terms: RunTerms) {
        self.slots.get_or_insert(terms.slots.min(SLOTS_MAX));
        (self.run, self.news.for_worker) = (Some(terms), true);
    }

    pub(crate) fn withhold(&mut self, slots: usize) {
        (self.withheld, self.news.for_worker) = (slots, true);
    }

    pub(crate) fn withholds_all(&self) -> bool {
        self.withheld >= self.slots.unwrap_or(SLOTS_DEFAULT)
    }

    pub(crate) fn allow(&mut self, records: usize) {
        self.news.for_worker |= self.allowance.replace(records) != Some(records);
    }

    /// How many records may be open under a rate limit. It falls with each settlement, so no freed slot is filled early.
    fn open_max(&self) -> usize {
        self.allowance.map_or(SLOTS_MAX, |allowance| {
            let open: usize = self.loans.values().map(|it| it.open.len()).sum();
            let ready = self
                .ready
                .iter()
                .filter(|it| self.is_open(it.lent.id, it.lent.record.offset));
            open - ready.count() + allowance.min(SLOTS_MAX)
        })
    }

    /// Whether a dropped record has had an attempt. A run reports its failures itself.
    pub(crate) fn counts_drops(&self) -> bool {
        self.run.is_none() && self.leases.is_none() && self.intake != Intake::Draining
    }

    /// Wants nothing more, and returns what the program has not got.
    pub(crate) fn drain(&mut self) {
        (self.intake, self.news.for_worker) = (Intake::Draining, true);
        self.return_unwanted();
    }

    pub(crate) fn skip(&mut self, partitions: &[PartitionId], why: Skip, is_skipped: bool) {
        for id in partitions {
            self.news.for_worker |= match is_skipped {
                true => self.skipped.insert((*id, why)),
                false => self.skipped.remove(&(*id, why)),
            };
        }
        self.return_unwanted();
    }

    fn return_unwanted(&mut self) {
        let wants_none = self.intake == Intake::Draining || self.is_rejoining;
        if !wants_none && self.skipped.is_empty() {
            return;
        }
        let is_paused =
            |loan: &Loan| wants_none || self.skipped.contains(&(loan.claim.id, Skip::Paused));
        let is_unreadable = |loan: &Loan| self.skipped.contains(&(loan.claim.id, Skip::Unreadable));
        let loans = &self.loans;
        let unread = loans
            .iter()
            .filter(|(_, it)| is_paused(it) || is_unreadable(it));
        let unread: Vec<_> = unread.map(|(id, _)| *id).collect();
        let ready = self
            .ready
            .iter()
            .map(|it| &it.lent)
            .filter(|it| loans.get(&it.id).is_some_and(is_paused));
        let ready: Vec<_> = ready.map(|it| (it.id, it.record.offset)).collect();
        for id in unread {
            self.settle_unread(id, Outcome::Untouched(true));
        }
        for (id, offset) in ready {
            self.settle(id, offset, Outcome::Untouched(true));
        }
    }

    /// The record stays open, but only waits until its outcome is stored. So another one can be borrowed meanwhile.
    pub(crate) fn free_slot(&mut self, id: AssignmentId, offset: u64) {
        if self.is_open(id, offset) && self.concluding.insert((id, offset)) {
            self.has_freed |= !self.has_free_slots();
            self.news.for_worker |= self.has_freed;
        }
    }

    fn freed_slots(&self) -> usize {
        (self.concluding.len()).min(self.slots.unwrap_or(SLOTS_DEFAULT))
    }

    /// The slots for an exchange. A waiting call lacks the freed ones, since each change of them would end it.
    pub(crate) fn take_slots(&mut self) -> u32 {
        self.has_freed = false;
        u32::try_from(self.slots_with(self.freed_slots())).unwrap_or(u32::MAX)
    }

    fn slots(&self) -> usize {
        self.slots_with(0)
    }

    fn slots_with(&self, freed: usize) -> usize {
        match self.intake == Intake::Open && !self.is_rejoining {
            true => (self.slots.unwrap_or(SLOTS_DEFAULT) + self.surplus + freed)
                .saturating_sub(self.orphans.len() + self.withheld)
                .min(self.open_max() + self.surplus)
                .min(SLOTS_MAX),
            false => 0,
        }
    }

    /// Under a rate limit it always does: a loan whose answer is lost must not wait for the next turn.
    pub(crate) fn awaits_loans(&self) -> bool {
        self.allowance.is_some() || self.has_free_slots()
    }

    /// From when the member needs a waiting call, to hear that a job has to stop.
    pub(crate) fn listens_at(&self) -> Option<Instant> {
        Some(self.loans.values().next()?.lent_at + LISTENS_AFTER)
    }

    pub(crate) fn is_stopped(&self, id: AssignmentId, offset: u64) -> bool {
        self.stopping.iter().any(|(partition, grant, offsets)| {
            let is_marked = |it: &Loan| (it.claim.id, it.claim.epoch) == (*partition, *grant);
            offsets.contains(&offset) && self.loan(id).is_some_and(is_marked)
        })
    }

    fn has_free_slots(&self) -> bool {
        let unread =
            |loan: &Loan| usize::try_from(loan.unread.end - loan.unread.start).unwrap_or(SLOTS_MAX);
        self.loans
            .values()
            .map(|it| unread(it) + it.open.len())
            .sum::<usize>()
            < self.slots()
    }

    pub(crate) fn unread(&self) -> Vec<Unread> {
        let loans = self.loans.iter().filter(|(_, it)| !it.unread.is_empty());
        let unread = loans.map(|(id, loan)| Unread {
            id: *id,
            claim: loan.claim.clone(),
            offsets: loan.unread.clone(),
            seen: loan.seen,
            epochs: loan.epochs,
        });
        unread.collect()
    }

    /// A lower bound.
    pub(crate) fn cluster_time_ms(&self, now: Instant) -> u64 {
        self.clock.map_or(0, |(time_ms, at)| {
            time_ms.saturating_add(u64::try_from((now - at).as_millis()).unwrap_or(0))
        })
    }

    /// Takes the next records of a loan.
    pub(crate) fn fill(
        &mut self,
        id: AssignmentId,
        records: Vec<ConsumedRecord>,
        retention_ms: Option<u64>,
        now: Instant,
    ) {
        let now_ms = self.cluster_time_ms(now);
        let open: usize = self.loans.values().map(|it| it.open.len()).sum();
        let mut free = (self.slots.unwrap_or(SLOTS_DEFAULT) + self.freed_slots())
            .min(self.open_max())
            .saturating_sub(open);
        for mut record in records {
            let loan = self.loans.get_mut(&id);
            let Some(loan) =
                loan.filter(|it| !it.unread.is_empty() && it.unread.start == record.offset)
            else {
                return;
            };
            let (partition, is_scan) = (loan.claim.id, loan.is_scan);
            loan.unread.start += 1;
            loan.open.insert(record.offset);
            record.attempt = loan.attempts.saturating_add(1);
            let deleted_ms = retention_ms.map(|it| record.broker_time_ms.saturating_add(it));
            let refusal = match record.due_ms().filter(|due_ms| *due_ms > now_ms) {
                _ if loan.run_now => None,
                _ if record.has_unreadable_due() => {
                    let cause = "the record's header `qute-deliver-at` is no whole number of Unix milliseconds";
                    Some(refusal(&record, Code::InvalidArgument, cause.to_owned()))
                }
                None => None,
                Some(due_ms) if deleted_ms.is_some_and(|it| it <= due_ms) => {
                    let cause =
                        "the record is due after the topic's retention would have deleted it";
                    Some(refusal(&record, Code::DueAfterRetention, cause.to_owned()))
                }
                Some(due_ms) => {
                    qute_env::reached("queue.record_not_due");
                    let more = match self.rules.is_empty() {
                        true => &mut self.surplus,
                        false => self.scans.entry(partition).or_default(),
                    };
                    *more = SURPLUS_MAX.min(*more + 1);
                    self.settle(id, record.offset, Outcome::DueMs(due_ms));
                    continue;
                }
            };
            self.surplus = 0;
            self.scans.remove(&partition);
            if free == 0 || is_scan {
                qute_env::reached("queue.surplus_returned");
                self.settle(id, record.offset, Outcome::Untouched(true));
                return self.settle_unread(id, Outcome::Untouched(true));
            }
            (free, self.news.for_program) = (free - 1, true);
            self.push_ready(LentRecord {
                id,
                record,
                refusal,
            });
        }
    }

    fn push_ready(&mut self, lent: LentRecord) {
        let rank = self.rules.rank(&lent.record.topic);
        let mut place = self.ready.len();
        for earlier in self.ready.iter_mut().rev() {
            if earlier.rank >= rank || earlier.overtaken == OVERTAKEN_MAX {
                break;
            }
            earlier.overtaken += 1;
            place -= 1;
        }
        let ready = Ready {
            lent,
            rank,
            overtaken: 0,
        };
        self.ready.insert(place, ready);
    }

    /// The next record for the program.
    pub(crate) fn take(&mut self, has_lease: bool) -> Option<LentRecord> {
        if self.intake == Intake::NotBegun {
            (self.intake, self.news.for_worker) = (Intake::Open, true);
        }
        if !has_lease || self.is_rejoining {
            return None;
        }
        // The program reads on, and the records come again here or at another member.
        self.has_lost = false;
        loop {
            let mut lent = self.ready.pop_front()?.lent;
            if self.is_stopped(lent.id, lent.record.offset) {
                self.settle(lent.id, lent.record.offset, Outcome::Untouched(true));
            }
            let loan = self.loans.get(&lent.id);
            let Some(loan) = loan.filter(|it| it.open.contains(&lent.record.offset)) else {
                continue;
            };
            if !loan.shared_crash && self.run.is_some_and(|it| loan.crashes >= it.crashes_max) {
                qute_env::reached("queue.crashes_exceeded");
                let cause = format!(
                    "{} workers have crashed or lost their session with the record",
                    loan.crashes
                );
                lent.refusal = Some(refusal(&lent.record, Code::Crashed, cause));
            }
            self.allowance = self.allowance.map(|it| it.saturating_sub(1));
            return Some(lent);
        }
    }

    pub(crate) fn loan(&self, id: AssignmentId) -> Option<&Loan> {
        self.loans.get(&id)
    }

    pub(crate) fn is_open(&self, id: AssignmentId, offset: u64) -> bool {
        self.loan(id)
            .is_some_and(|loan| loan.open.contains(&offset))
    }

    /// Whether a handler may begin with it.
    pub(crate) fn is_wanted(&self, id: AssignmentId, offset: u64) -> bool {
        !self.is_rejoining && self.is_open(id, offset) && !self.is_stopped(id, offset)
    }

    /// Takes what the program says of a record. False if it is too late. Only a run settles without a lease, as it acts on no answer.
    pub(crate) fn finish(
        &mut self,
        id: AssignmentId,
        offset: u64,
        outcome: Outcome,
        has_lease: bool,
        now: Instant,
    ) -> bool {
        if let Some(loan) = self
            .loans
            .get(&id)
            .filter(|_| outcome != Outcome::Untouched(true))
        {
            let was_alone = self
                .run
                .is_some_and(|it| loan.crashes >= (it.crashes_max - 1).max(1));
            let slots = self
                .slots
                .filter(|_| was_alone)
                .and_then(|it| u32::try_from(it).ok());
            // Under a rate limit, retries share the turns instead of the time.
            let took = match self.allowance {
                Some(_) => Duration::from_secs(1),
                None => (now - loan.lent_at) * slots.unwrap_or(1),
            };
            self.share.count(loan.attempts > 0, took);
        }
        self.concluding.remove(&(id, offset));
        let is_committed = self.committing.remove(&(id, offset)) == Some(true);
        self.news.for_worker |= self.orphans.remove(&(id, offset));
        if is_committed {
            // The coordinator ignores it, and the exchange fills the slot. Losing it loses nothing.
            self.settle(id, offset, Outcome::Untouched(true));
            return true;
        }
        let is_settled = (has_lease || self.run.is_some()) && self.settle(id, offset, outcome);
        if outcome == Outcome::Done(true) {
            self.has_lost = !is_settled;
        }
        is_settled
    }

    /// S46: the job under its grant, for a transaction that is about to finish it. `None` if it is not held any more.
    pub(crate) fn begin_transaction(
        &mut self,
        id: AssignmentId,
        offset: u64,
    ) -> Option<Settlement> {
        let loan = self.loans.get(&id).filter(|it| it.open.contains(&offset))?;
        self.committing.entry((id, offset)).or_default();
        Some(Settlement {
            topic_id: loan.claim.id.topic.to_wire(),
            partition: loan.claim.id.partition,
            start: offset,
            end: offset + 1,
            grant: loan.claim.epoch,
            ..Settlement::default()
        })
    }

    /// A transaction has finished the job.
    pub(crate) fn end_transaction(&mut self, id: AssignmentId, offset: u64) {
        if let Some(is_committed) = self.committing.get_mut(&(id, offset)) {
            *is_committed = true;
        }
    }

    /// The next offsets of a loan are in void batches, which reach up to `end`.
    pub(crate) fn pass_void(&mut self, id: AssignmentId, from: u64, end: u64) {
        let loan = self.loans.get_mut(&id);
        if let Some(loan) = loan.filter(|it| !it.unread.is_empty() && it.unread.start == from) {
            qute_env::reached("queue.void_passed");
            loan.unread.start = end.min(loan.unread.end);
            let passed = from..loan.unread.start;
            self.note(id, passed, Outcome::VoidEnd(end));
        }
    }

    /// The records of a partition below its log start are deleted. Returns the first of them that a loan has.
    pub(crate) fn give_up_deleted(
        &mut self,
        partition: PartitionId,
        log_start: u64,
    ) -> Option<u64> {
        let mut deleted = self.unread();
        deleted.retain(|it| it.claim.id == partition && it.offsets.start < log_start);
        for one in &deleted {
            self.settle_unread(one.id, Outcome::LogStart(log_start));
        }
        deleted.iter().map(|it| it.offsets.start).min()
    }

    /// False if the record is not open.
    fn settle(&mut self, id: AssignmentId, offset: u64, outcome: Outcome) -> bool {
        let is_open = self
            .loans
            .get_mut(&id)
            .is_some_and(|loan| loan.open.remove(&offset));
        if is_open {
            self.note(id, offset..offset + 1, outcome);
        }
        is_open
    }

    /// Settles what is not fetched of a loan.
    fn settle_unread(&mut self, id: AssignmentId, outcome: Outcome) {
        if let Some(loan) = self.loans.get_mut(&id).filter(|it| !it.unread.is_empty()) {
            let offsets = std::mem::take(&mut loan.unread);
            self.note(id, offsets, outcome);
        }
    }

    fn note(&mut self, id: AssignmentId, offsets: Range<u64>, outcome: Outcome) {
        let Some(loan) = self.loans.get(&id) else {
            return;
        };
        self.settlements
            .push((loan.claim.id, loan.claim.epoch, offsets, outcome));
        self.news.for_worker = true;
        if loan.open.is_empty() && loan.unread.is_empty() {
            self.loans.remove(&id);
        }
    }
}

fn refusal(record: &ConsumedRecord, code: Code, cause: String) -> Error {
    let error = Error::new(code, cause).at(&record.topic, record.partition);
    error.with_offset(record.offset).with_record(record.clone())
}
