//! The lease of a member (S26), and the coordinator that it rests on (S28). No clock, no lock, no I/O.
//!
//! Consumers, the workers of queues and raw memberships all keep their sessions with this.
//!
//! ```text
//!  session   Unknown --join--> Unconfirmed --extend--> Confirmed --extend--.
//!               ^                   |                    |   ^-------------'
//!               '---- next epoch ---'------- end --------'
//!
//!  stream    Closed --join--> Joining --joined--> Joined --disconnect, end--> Closed
//! ```
//!
//! A session outlasts its streams. Invariants:
//! - **The lease ends one session timeout after the last acknowledged heartbeat was *sent*.**
//! - **An ended lease is never extended.** The member joins again under the next epoch, which fences what it has in flight.
//! - Within a session, no update is accepted from an older coordinator, or with a lower revision.

use std::collections::VecDeque;
use std::time::Duration;

use qute_proto::v1;
use tokio::time::Instant;

/// Heartbeats are sent at this fraction of the session timeout, and at this interval at least.
const HEARTBEATS_PER_TIMEOUT: u32 = 3;
pub(super) const HEARTBEAT_MAX: Duration = Duration::from_secs(3);
/// How much longer than a session timeout the first join may take.
const JOIN_PATIENCE: Duration = Duration::from_secs(30);

/// What the coordinator knows of the present epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Session {
    /// No join has named the epoch.
    Unknown,
    Unconfirmed,
    Confirmed {
        until: Instant,
    },
}

/// The stream to the coordinator.
#[derive(Debug)]
enum Stream {
    Closed,
    Joining {
        sent_at: Instant,
        /// No other stream has asked for this epoch before.
        is_first: bool,
    },
    Joined(Joined),
}

#[derive(Debug)]
struct Joined {
    coordinator_epoch: u64,
    last_sequence: u64,
    /// The heartbeats without an acknowledgement, and when they were sent.
    unanswered: VecDeque<(u64, Instant)>,
    next_heartbeat: Instant,
    /// The coordinator has said which claims the member has. Before that, it can have fewer than it knows.
    has_update: bool,
}

/// Orders updates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    coordinator_epoch: u64,
    revision: u64,
}

/// The coordinator's word that the session lasts. The member publishes it, and then passes it to [`Lease::extend`].
#[derive(Debug)]
#[must_use]
pub(crate) struct Confirmation {
    until: Instant,
}

impl Confirmation {
    pub(crate) fn until(&self) -> Instant {
        self.until
    }
}

/// Another broker has replaced the coordinator that has answered.
#[derive(Debug)]
pub(crate) struct Deposed;

/// What the member has to do now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// It sends this.
    Heartbeat(v1::Heartbeat),
    /// It gives up a silent coordinator, early enough to find the successor before the lease ends.
    Reconnect,
    /// It gives up its claims, which others can have now, and calls [`Lease::end`].
    Expiry,
}

/// See the module header.
#[derive(Debug)]
pub(crate) struct Lease {
    epoch: u64,
    ended_sessions: u64,
    /// As the coordinator has accepted it.
    timeout: Duration,
    session: Session,
    stream: Stream,
    /// Of the last accepted update.
    floor: Version,
}

impl Lease {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            epoch: 1,
            ended_sessions: 0,
            timeout,
            session: Session::Unknown,
            stream: Stream::Closed,
            floor: Version::default(),
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn ended_sessions(&self) -> u64 {
        self.ended_sessions
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// When the lease ends. `None` until the session of this epoch is confirmed.
    pub(crate) fn until(&self) -> Option<Instant> {
        match self.session {
            Session::Confirmed { until } => Some(until),
            Session::Unknown | Session::Unconfirmed => None,
        }
    }

    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.until().is_some_and(|until| until <= now)
    }

    /// Whether the coordinator may know the member under its present epoch.
    pub(crate) fn is_known(&self) -> bool {
        self.session != Session::Unknown
    }

    pub(crate) fn is_connected(&self) -> bool {
        !matches!(self.stream, Stream::Closed)
    }

    /// Whether the coordinator has answered the join of the present stream.
    pub(crate) fn is_joined(&self) -> bool {
        matches!(self.stream, Stream::Joined(_))
    }

    /// Whether an update of the present stream has been accepted.
    pub(crate) fn has_update(&self) -> bool {
        matches!(&self.stream, Stream::Joined(joined) if joined.has_update)
    }

    // The stream.

    /// Another stream begins with a join under [`Self::epoch`].
    pub(crate) fn join(&mut self, now: Instant) {
        let is_first = !self.is_known();
        if is_first {
            self.session = Session::Unconfirmed;
        }
        self.stream = Stream::Joining {
            sent_at: now,
            is_first,
        };
    }

    /// Takes the answer to the join. A heartbeat is due at once.
    ///
    /// The first join of an epoch was committed after it was sent, so it confirms the session like a heartbeat. A repeated join
    /// confirms nothing, because its coordinator can be deposed.
    pub(crate) fn joined(
        &mut self,
        answer: v1::Joined,
        now: Instant,
    ) -> Result<Option<Confirmation>, Deposed> {
        let Stream::Joining { sent_at, is_first } = self.stream else {
            return Ok(None);
        };
        if answer.coordinator_epoch < self.floor.coordinator_epoch {
            return Err(Deposed);
        }
        if answer.session_timeout_ms > 0 {
            self.timeout = Duration::from_millis(answer.session_timeout_ms.into());
        }
        self.stream = Stream::Joined(Joined {
            coordinator_epoch: answer.coordinator_epoch,
            last_sequence: 0,
            unanswered: VecDeque::new(),
            next_heartbeat: now,
            has_update: false,
        });
        Ok(self.confirmation(sent_at, now).filter(|_| is_first))
    }

    /// The stream has ended.
    pub(crate) fn disconnect(&mut self) {
        self.stream = Stream::Closed;
    }

    // The session.

    /// Takes the acknowledgement of this heartbeat and all earlier ones. `None` if it does not prolong the lease.
    pub(crate) fn acknowledged(&mut self, sequence: u64, now: Instant) -> Option<Confirmation> {
        let Stream::Joined(joined) = &mut self.stream else {
            return None;
        };
        let mut newest = None;
        let unanswered = &mut joined.unanswered;
        while let Some((_, sent_at)) = unanswered.pop_front_if(|(sent, _)| *sent <= sequence) {
            newest = Some(sent_at);
        }
        self.confirmation(newest?, now)
    }

    fn confirmation(&self, sent_at: Instant, now: Instant) -> Option<Confirmation> {
        let until = sent_at + self.timeout;
        let is_longer = self.until() < Some(until);
        (is_longer && !self.has_expired(now)).then_some(Confirmation { until })
    }

    pub(crate) fn extend(&mut self, confirmation: Confirmation) {
        let Confirmation { until } = confirmation;
        debug_assert!(self.is_joined(), "the confirmation is of another stream");
        debug_assert!(self.until() < Some(until), "the lease becomes shorter");
        self.session = Session::Confirmed { until };
    }

    /// The session has expired, or the coordinator does not know it. The stream ends with it.
    pub(crate) fn end(&mut self) {
        // The floor goes, too: a recovery can bring a coordinator with a lower epoch, and a deposed one cannot confirm the next
        // session.
        *self = Self {
            epoch: self.epoch + 1,
            ended_sessions: self.ended_sessions + 1,
            ..Self::new(self.timeout)
        };
    }

    /// S33: a queue returns the jobs of an expired worker only to a later epoch. A join without an answer can have been applied,
    /// and have expired in turn, so a worker that returns names no epoch twice.
    pub(crate) fn pass_unconfirmed_epoch(&mut self) {
        if self.session == Session::Unconfirmed && self.ended_sessions > 0 {
            *self = Self {
                epoch: self.epoch + 1,
                ended_sessions: self.ended_sessions,
                ..Self::new(self.timeout)
            };
        }
    }

    // Updates.

    /// Whether a stream begins with an older state in the known coordinator epoch. Then a restore has repeated that epoch, and
    /// will repeat those of claims, so the session has to end.
    pub(crate) fn has_gone_back(&self, revision: u64) -> bool {
        let Stream::Joined(joined) = &self.stream else {
            return false;
        };
        !joined.has_update
            && joined.coordinator_epoch == self.floor.coordinator_epoch
            && revision < self.floor.revision
    }

    /// False if the member has to ignore the update of this revision.
    pub(crate) fn accept_update(&mut self, revision: u64) -> bool {
        let Stream::Joined(joined) = &mut self.stream else {
            return false;
        };
        let version = Version {
            coordinator_epoch: joined.coordinator_epoch,
            revision,
        };
        if version < self.floor {
            return false;
        }
        self.floor = version;
        joined.has_update = true;
        true
    }

    // Time.

    /// When [`Self::take_due`] has something.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let heartbeat = match &self.stream {
            Stream::Joined(joined) => Some(joined.next_heartbeat),
            Stream::Closed | Stream::Joining { .. } => None,
        };
        let times = [self.until(), self.reconnect_at(), heartbeat];
        times.into_iter().flatten().min()
    }

    /// The most urgent thing that is due. A heartbeat counts as sent now.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Due> {
        if self.has_expired(now) {
            return Some(Due::Expiry);
        }
        if self.reconnect_at().is_some_and(|at| at <= now) {
            return Some(Due::Reconnect);
        }
        match &mut self.stream {
            Stream::Joined(joined) if joined.next_heartbeat <= now => {
                let sequence = joined.last_sequence + 1;
                joined.last_sequence = sequence;
                joined.unanswered.push_back((sequence, now));
                joined.next_heartbeat =
                    now + HEARTBEAT_MAX.min(self.timeout / HEARTBEATS_PER_TIMEOUT);
                Some(Due::Heartbeat(v1::Heartbeat { sequence }))
            }
            _ => None,
        }
    }

    fn reconnect_at(&self) -> Option<Instant> {
        let patience = self.timeout / 2;
        match (&self.stream, self.session) {
            (Stream::Closed, _) => None,
            (Stream::Joined(joined), _) => {
                let (_, sent_at) = joined.unanswered.front()?;
                Some(*sent_at + patience)
            }
            (Stream::Joining { sent_at, .. }, Session::Confirmed { .. }) => {
                Some(*sent_at + patience)
            }
            // The first join waits for the end of an older session with the same stable name.
            (Stream::Joining { sent_at, .. }, _) => Some(*sent_at + self.timeout + JOIN_PATIENCE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(6);

    /// Opens a stream to the coordinator of this epoch, which answers at once.
    fn join(
        lease: &mut Lease,
        coordinator_epoch: u64,
        now: Instant,
    ) -> Result<Option<Confirmation>, Deposed> {
        lease.join(now);
        let answer = v1::Joined {
            coordinator_epoch,
            session_timeout_ms: 0,
        };
        lease.joined(answer, now)
    }

    fn confirmed(now: Instant) -> Lease {
        let mut lease = Lease::new(TIMEOUT);
        let confirmation = join(&mut lease, 5, now).unwrap().unwrap();
        lease.extend(confirmation);
        lease
    }

    fn heartbeat(sequence: u64) -> Option<Due> {
        Some(Due::Heartbeat(v1::Heartbeat { sequence }))
    }

    #[test]
    fn s26_lease_counts_from_the_sending_of_the_acknowledged_heartbeat() {
        let start = env::now();
        let mut lease = confirmed(start);
        assert_eq!(lease.take_due(start + SECOND), heartbeat(1));
        assert_eq!(lease.next_due(), Some(start + 3 * SECOND));
        assert_eq!(lease.take_due(start + 3 * SECOND), heartbeat(2));
        let confirmation = lease.acknowledged(1, start + 3 * SECOND).unwrap();
        lease.extend(confirmation);
        assert_eq!(lease.until(), Some(start + SECOND + TIMEOUT));
        assert!(lease.acknowledged(1, start + 4 * SECOND).is_none());
    }

    #[test]
    fn s26_ended_lease_is_not_extended_and_only_the_first_join_of_an_epoch_confirms() {
        let start = env::now();
        let mut lease = confirmed(start);
        assert!(join(&mut lease, 5, start + SECOND).unwrap().is_none());
        assert_eq!(lease.take_due(start + SECOND), heartbeat(1));
        assert_eq!(lease.take_due(start + 4 * SECOND), Some(Due::Reconnect));
        assert!(lease.acknowledged(1, start + TIMEOUT).is_none());
        assert_eq!(lease.take_due(start + TIMEOUT), Some(Due::Expiry));
        lease.end();
        assert_eq!((lease.epoch(), lease.next_due()), (2, None));
        assert!(join(&mut lease, 5, start + TIMEOUT).unwrap().is_some());
    }

    #[test]
    fn s33_worker_that_returns_repeats_no_unanswered_join() {
        let now = env::now();
        let next_join = |lease: &mut Lease| {
            lease.pass_unconfirmed_epoch();
            lease.join(now);
            lease.epoch()
        };
        let mut lease = Lease::new(TIMEOUT);
        assert_eq!([next_join(&mut lease), next_join(&mut lease)], [1, 1]);
        lease.end();
        assert_eq!([next_join(&mut lease), next_join(&mut lease)], [2, 3]);
        lease.pass_unconfirmed_epoch();
        let confirmation = join(&mut lease, 5, now).unwrap().unwrap();
        lease.extend(confirmation);
        assert_eq!((next_join(&mut lease), lease.ended_sessions()), (4, 1));
    }

    #[test]
    fn s28_older_coordinator_or_revision_counts_only_in_the_next_session() {
        let now = env::now();
        let mut lease = confirmed(now);
        assert!(lease.accept_update(10));
        assert!(!lease.accept_update(9) && !lease.has_gone_back(9));
        assert!(join(&mut lease, 4, now).is_err());
        join(&mut lease, 5, now).unwrap();
        assert!(lease.has_gone_back(9) && !lease.has_gone_back(10));
        lease.end();
        join(&mut lease, 4, now).unwrap();
        assert!(lease.accept_update(1));
    }
}
