//! The lifecycle of one replica: a pure function from events to actions.
//!
//! ```text
//!              .---------------- retry is due ----------------.
//!              v                                              |
//!   new --> opening --opened--> running --stopped--> closing -+-> failed
//!              |                   |                              ^
//!              '------------- could not be opened ----------------'
//!   opening --no space, no file handle--> obstructed --retry is due--> opening
//!   running --needs reopening--> opening
//!
//!   any state --tombstone--> removing --> removed
//! ```
//!
//! A running replica can have *impairments*: reasons why it should not lead. It goes on voting,
//! following and serving what it can read. It transfers leadership, and does not stand for election
//! while others can lead (S7).
//!
//! Invariants:
//! - At most one of [`Action::Open`], [`Action::Reopen`], [`Action::Close`] and [`Action::Remove`] is under way.
//! - Nothing is opened after a tombstone has arrived (S22).
//! - A replica that failed is closed before it is opened again, because only an opening with full
//!   recovery shows what of a failed write is on the disk (S4).

use std::collections::BTreeMap;
use std::time::Duration;

use qute_env::Threshold;
use tokio::time::Instant;

/// A replica that failed is opened again after these times; the last one is repeated.
const REOPEN_AFTER: Threshold<[Duration; 3]> = Threshold::new(
    "replicas.reopen_after",
    [
        Duration::from_secs(5),
        Duration::from_secs(30),
        Duration::from_secs(300),
    ],
    &[
        [
            Duration::from_secs(1),
            Duration::from_secs(2),
            Duration::from_secs(4),
        ],
        [
            Duration::from_secs(2),
            Duration::from_secs(5),
            Duration::from_secs(15),
        ],
    ],
);
/// Failures that are older do not lengthen the wait.
const FAILURES_COUNT_FOR: Threshold<Duration> = Threshold::new(
    "replicas.failures_count_for",
    Duration::from_secs(3600),
    &[Duration::from_secs(20), Duration::from_secs(60)],
);
/// An obstacle that can go away by itself is tried again after this time, doubled each time.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Threshold<Duration> = Threshold::new(
    "replicas.retry_max",
    Duration::from_secs(30),
    &[Duration::from_secs(2), Duration::from_secs(8)],
);
/// An impairment ends this long after its cause has gone.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);
/// A pause that is shorter costs no change of leader.
const PAUSE_TOLERATED: Duration = Duration::from_secs(1);
/// An impaired replica stands for election once nobody has led for this long.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);
/// An impaired replica that is elected again keeps leadership for this long. If several replicas are
/// impaired, for instance because they share a slow disk, leadership does not circulate.
const TRANSFER_INTERVAL: Threshold<Duration> = Threshold::new(
    "replicas.transfer_interval",
    Duration::from_secs(60),
    &[Duration::from_secs(10), Duration::from_secs(20)],
);
/// A damaged replica asks the others for what it lacks after this time again.
const REPAIR_RETRY: Threshold<Duration> = Threshold::new(
    "replicas.repair_retry",
    Duration::from_secs(60),
    &[Duration::from_secs(5), Duration::from_secs(15)],
);
/// A transfer that nobody accepted is tried again after this time, doubled each time. It interrupts
/// writing, and does not help while the others are impaired, too.
const TRANSFER_RETRY: Duration = Duration::from_secs(5);
const TRANSFER_RETRY_MAX: Threshold<Duration> = Threshold::new(
    "replicas.transfer_retry_max",
    Duration::from_secs(300),
    &[Duration::from_secs(10), Duration::from_secs(20)],
);

/// Why a running replica should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impairment {
    /// Some of its entries cannot be read back.
    Damaged,
    /// Its disk has no room for records.
    Full,
    /// It cannot write at present, for instance because there is no file handle.
    Paused,
    /// Its disk takes seconds for a sync.
    Slow,
    /// Most other brokers cannot connect to this one, and clients probably neither.
    Unreachable,
    /// As the leader it could not commit, although a majority was alive.
    Stalled,
    /// Its broker has not had a current view since its start, and so takes no writes (S40).
    Unregistered,
}

impl Impairment {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Damaged,
        Self::Full,
        Self::Paused,
        Self::Slow,
        Self::Unreachable,
        Self::Stalled,
        Self::Unregistered,
    ];

    /// Its name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Full => "full",
            Self::Paused => "paused",
            Self::Slow => "slow",
            Self::Unreachable => "unreachable",
            Self::Stalled => "stalled",
            Self::Unregistered => "unregistered",
        }
    }
}

/// Where the leader of the group is, as this replica knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLocation {
    /// This replica leads.
    Here,
    /// On another broker.
    Elsewhere,
    /// Nobody leads, or this replica has not heard who.
    Unknown,
}

/// What happened to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// The cluster has placed it on this broker.
    Assigned,
    /// Its log is recovered and Raft runs.
    Opened,
    /// Something is in the way that can go away by itself: no space, no file handle.
    Obstructed(String),
    /// Its files contradict what was promised, or it could not start.
    NotOpened {
        /// What was found.
        reason: String,
        /// The files are damaged.
        is_damaged: bool,
    },
    /// It was removed earlier. A broker that starts sees former states of the cluster first, which still had the replica.
    AlreadyRemoved,
    /// A write or a sync failed, an invariant broke, or Raft stopped.
    Stopped(String),
    /// The same while its log is damaged. An opening need not read the damaged entry, so it would not tell.
    StoppedDamaged(String),
    /// It has not failed, but needs a new Raft instance.
    NeedsReopening,
    /// The files of a stopped replica are closed.
    Closed,
    /// It should not lead.
    Impaired(Impairment, String),
    /// The cause of an impairment has gone.
    Recovered(Impairment),
    /// Looked at now and then.
    Observed(LeaderLocation),
    /// Nobody has accepted leadership.
    NotTransferred,
    /// S22: the cluster permits its deletion.
    Tombstone,
    /// Its files are gone.
    Removed,
    /// Its files could not be deleted.
    NotRemoved,
}

/// What the worker has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Recover the log and start Raft. Ends with `Opened`, `Obstructed`, `NotOpened` or `AlreadyRemoved`.
    Open,
    /// Close it and open it at once. Ends as `Open` does.
    Reopen,
    /// Stop Raft and close the log. Ends with `Closed`.
    Close,
    /// Close it if it is open, and delete its files. Ends with `Removed` or `NotRemoved`.
    Remove,
    /// Let it stand for election, or not.
    StandForElection(bool),
    /// Have another voter elected. Ends with `NotTransferred` if none accepts.
    TransferLeadership,
    /// Mend it with the entries of other replicas. Ends with `Recovered`, or with `Stopped` if it has to be closed for that.
    Repair,
}

/// The state of a replica, for everybody else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// Its log is being recovered, or waits for its turn.
    Opening,
    /// It cannot be opened at present, for instance because the disk is full. It is tried again soon.
    Obstructed {
        /// What is in the way.
        reason: String,
    },
    /// It votes, follows or leads.
    Running {
        /// Why it should not lead; empty for a healthy replica.
        impairments: BTreeMap<Impairment, String>,
    },
    /// It is closed, its files are kept, and it will be opened again.
    Failed {
        /// What went wrong.
        reason: String,
        /// The files are damaged: opening it again will hardly help.
        is_damaged: bool,
    },
    /// Its files are being deleted.
    Removing,
    /// Its files are gone.
    Removed,
}

#[derive(Debug)]
enum State {
    New,
    /// Its log may be open already, and report impairments.
    Opening(Running),
    Obstructed {
        reason: String,
        retry_at: Instant,
    },
    Running(Running),
    Closing(Failure),
    Failed {
        failure: Failure,
        retry_at: Instant,
    },
    Removing,
    NotRemoved {
        retry_at: Instant,
    },
    Removed,
}

#[derive(Clone, Debug)]
struct Failure {
    reason: String,
    is_damaged: bool,
}

/// See the module.
#[derive(Debug)]
pub struct Lifecycle {
    state: State,
    has_tombstone: bool,
    /// When it failed within the last hour.
    failures: Vec<Instant>,
    /// The next wait for an obstacle.
    retry_after: Duration,
}

impl Lifecycle {
    /// A replica of which nothing is known yet.
    #[must_use]
    pub fn new() -> Self {
        Self {
            state: State::New,
            has_tombstone: false,
            failures: Vec::new(),
            retry_after: RETRY_FIRST,
        }
    }

    /// The state for everybody else.
    #[must_use]
    pub fn state(&self) -> ReplicaState {
        match &self.state {
            State::New | State::Opening(_) => ReplicaState::Opening,
            State::Obstructed { reason, .. } => ReplicaState::Obstructed {
                reason: reason.clone(),
            },
            State::Running(running) => ReplicaState::Running {
                impairments: running.reasons(),
            },
            State::Closing(failure) | State::Failed { failure, .. } => ReplicaState::Failed {
                reason: failure.reason.clone(),
                is_damaged: failure.is_damaged,
            },
            State::Removing | State::NotRemoved { .. } => ReplicaState::Removing,
            State::Removed => ReplicaState::Removed,
        }
    }

    /// Whether it runs and nothing is wrong with it.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        matches!(&self.state, State::Running(running) if running.impairments.is_empty() && running.stands_for_election)
    }

    /// Takes an event and returns what has to be done now.
    pub fn on(&mut self, event: ReplicaEvent, now: Instant) -> Vec<Action> {
        if event == ReplicaEvent::Tombstone {
            self.has_tombstone = true;
        }
        // Each arm names the only events that mean something in its state. Others are late.
        match (&mut self.state, event) {
            (State::New, ReplicaEvent::Assigned) => {
                self.state = State::Opening(Running::new(now));
                return vec![Action::Open];
            }
            (State::Opening(running), ReplicaEvent::Opened) => {
                self.retry_after = RETRY_FIRST;
                self.state = State::Running(std::mem::replace(running, Running::new(now)));
            }
            (State::Opening(_), ReplicaEvent::Obstructed(reason)) => {
                let retry_at = now + self.next_retry();
                self.state = State::Obstructed { reason, retry_at };
            }
            (
                State::Opening(running),
                event @ (ReplicaEvent::Impaired(..) | ReplicaEvent::Recovered(_)),
            ) => {
                return running.on(event, now);
            }
            (State::Opening(_), ReplicaEvent::NotOpened { reason, is_damaged }) => {
                let failure = Failure { reason, is_damaged };
                self.fail(failure, now);
            }
            (State::Running(_), ReplicaEvent::Stopped(reason)) => return self.close(reason, false),
            (State::Running(_), ReplicaEvent::StoppedDamaged(reason)) => {
                return self.close(reason, true);
            }
            (State::Running(_), ReplicaEvent::NeedsReopening) => {
                self.state = State::Opening(Running::new(now));
                return vec![Action::Reopen];
            }
            (State::Closing(failure), ReplicaEvent::Closed) => {
                let failure = failure.clone();
                self.fail(failure, now);
            }
            (State::Running(running), event) if !self.has_tombstone => {
                return running.on(event, now);
            }
            (State::Removing, ReplicaEvent::Removed)
            | (State::Opening(_), ReplicaEvent::AlreadyRemoved) => self.state = State::Removed,
            (State::Removing, ReplicaEvent::NotRemoved) => {
                let retry_at = now + self.next_retry();
                self.state = State::NotRemoved { retry_at };
            }
            _ => {}
        }
        self.next_step(now)
    }

    /// What follows from the state alone: a removal or an opening that is due.
    fn next_step(&mut self, now: Instant) -> Vec<Action> {
        let due = |retry_at: Instant| retry_at <= now;
        let is_at_rest = match &self.state {
            State::New | State::Obstructed { .. } | State::Running(_) | State::Failed { .. } => {
                true
            }
            State::NotRemoved { retry_at } => due(*retry_at),
            State::Opening(_) | State::Closing(_) | State::Removing | State::Removed => false,
        };
        match &self.state {
            _ if self.has_tombstone && is_at_rest => {
                self.state = State::Removing;
                vec![Action::Remove]
            }
            State::Obstructed { retry_at, .. } | State::Failed { retry_at, .. }
                if !self.has_tombstone && due(*retry_at) =>
            {
                qute_env::reached("replicas.reopened");
                self.state = State::Opening(Running::new(now));
                vec![Action::Open]
            }
            _ => Vec::new(),
        }
    }

    fn close(&mut self, reason: String, is_damaged: bool) -> Vec<Action> {
        self.state = State::Closing(Failure { reason, is_damaged });
        vec![Action::Close]
    }

    fn fail(&mut self, failure: Failure, now: Instant) {
        self.failures
            .retain(|failed| now.duration_since(*failed) < FAILURES_COUNT_FOR.get());
        let wait = match self.failures.len() {
            0 => REOPEN_AFTER.get()[0],
            1 => REOPEN_AFTER.get()[1],
            _ => REOPEN_AFTER.get()[2],
        };
        qute_env::reached("replicas.failed");
        self.failures.push(now);
        let retry_at = now + wait;
        self.state = State::Failed { failure, retry_at };
    }

    fn next_retry(&mut self) -> Duration {
        let after = self.retry_after;
        self.retry_after = (after * 2).min(RETRY_MAX.get());
        after
    }
}

/// A replica whose Raft instance runs.
#[derive(Debug)]
struct Running {
    impairments: BTreeMap<Impairment, Cause>,
    stands_for_election: bool,
    leaderless_since: Option<Instant>,
    /// Leadership stays here until then.
    transfer_from: Instant,
    transfer_retry: Duration,
    /// When it is mended, if it is damaged.
    repair_at: Instant,
}

#[derive(Debug)]
struct Cause {
    reason: String,
    /// Set once the cause has gone.
    ends_at: Option<Instant>,
}

impl Running {
    fn new(now: Instant) -> Self {
        Self {
            impairments: BTreeMap::new(),
            stands_for_election: true,
            leaderless_since: None,
            transfer_from: now,
            transfer_retry: TRANSFER_RETRY,
            repair_at: now,
        }
    }

    fn reasons(&self) -> BTreeMap<Impairment, String> {
        let causes = self.impairments.iter();
        causes
            .map(|(impairment, cause)| (*impairment, cause.reason.clone()))
            .collect()
    }

    fn on(&mut self, event: ReplicaEvent, now: Instant) -> Vec<Action> {
        match event {
            ReplicaEvent::Impaired(impairment, reason) => {
                let cause = Cause {
                    reason,
                    ends_at: None,
                };
                let is_new = self.impairments.insert(impairment, cause).is_none();
                if is_new && matches!(impairment, Impairment::Full | Impairment::Paused) {
                    self.transfer_from = self.transfer_from.max(now + PAUSE_TOLERATED);
                }
            }
            // This cause does not return.
            ReplicaEvent::Recovered(Impairment::Unregistered) => {
                self.impairments.remove(&Impairment::Unregistered);
            }
            ReplicaEvent::Recovered(impairment) => {
                if let Some(cause) = self.impairments.get_mut(&impairment) {
                    cause.ends_at.get_or_insert(now + RECOVERED_AFTER);
                }
            }
            ReplicaEvent::NotTransferred => {
                self.transfer_from = now + self.transfer_retry;
                self.transfer_retry = (self.transfer_retry * 2).min(TRANSFER_RETRY_MAX.get());
            }
            ReplicaEvent::Observed(leader) => return self.review(leader, now),
            _ => {}
        }
        Vec::new()
    }

    /// Compares what the replica does with what it should do.
    fn review(&mut self, leader: LeaderLocation, now: Instant) -> Vec<Action> {
        self.impairments
            .retain(|_, cause| cause.ends_at.is_none_or(|ends_at| now < ends_at));
        self.leaderless_since = match leader {
            LeaderLocation::Unknown => self.leaderless_since.or(Some(now)),
            LeaderLocation::Here | LeaderLocation::Elsewhere => None,
        };
        let is_impaired = !self.impairments.is_empty();
        if !is_impaired || leader == LeaderLocation::Elsewhere {
            self.transfer_retry = TRANSFER_RETRY;
        }
        let nobody_else_can = self
            .leaderless_since
            .is_some_and(|since| now >= since + LEADERLESS_MAX);
        let mut actions = Vec::new();
        let damage = self.impairments.get(&Impairment::Damaged);
        if damage.is_some_and(|cause| cause.ends_at.is_none()) && now >= self.repair_at {
            self.repair_at = now + REPAIR_RETRY.get();
            actions.push(Action::Repair);
        }
        let should_stand = !is_impaired || nobody_else_can;
        if should_stand != self.stands_for_election {
            self.stands_for_election = should_stand;
            actions.push(Action::StandForElection(should_stand));
        }
        // A stalled leader gives way by itself. If it leads again, no other replica could.
        let should_transfer = self.impairments.keys().any(|it| *it != Impairment::Stalled);
        if should_transfer && leader == LeaderLocation::Here && now >= self.transfer_from {
            self.transfer_from = now + TRANSFER_INTERVAL.get();
            actions.push(Action::TransferLeadership);
        }
        actions
    }
}

#[cfg(test)]
#[path = "lifecycle_tests.rs"]
mod tests;
