//! What has become of a replica's requests for votes. openraft does not tell a slow election from a lost one.
//!
//! This decides only when the replica stands again, never who is elected. A pre-vote and its vote count as one election.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::elections::Elections;
use crate::types::{Alive, StoredMembership, Vote, is_alive, is_quorum};

/// One replica and its network clients share it.
#[derive(Default)]
pub(crate) struct Ballot {
    pub(crate) elections: Arc<Elections>,
    round: Mutex<Round>,
    /// The term of the last other candidate that has got a vote or a pre-vote here, and when.
    supported: Mutex<Option<(u64, Instant)>>,
    /// Notified when a voter refuses, or cannot be asked.
    pub(crate) refused: Notify,
}

#[derive(Default)]
struct Round {
    term: u64,
    /// When it began, or has last got a vote.
    progress_at: Option<Instant>,
    last_request: u64,
    answers: BTreeMap<u64, Answer>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// With the number of the newest request.
    Awaited(u64),
    Granted,
    Refused,
}

impl Round {
    fn begin(&mut self, term: u64) {
        self.term = term;
        self.progress_at = Some(Instant::now());
        self.answers.clear();
    }
}

/// Whether a replica with this vote knows that the election of `term` is over.
fn is_decided(term: u64, vote: &Vote) -> bool {
    (vote.leader_id.term, vote.committed) > (term, false)
}

impl Ballot {
    pub(crate) fn new(elections: Arc<Elections>) -> Self {
        Self {
            elections,
            round: Mutex::default(),
            supported: Mutex::default(),
            refused: Notify::new(),
        }
    }

    pub(crate) fn begin(&self, term: u64) {
        self.round.lock().begin(term);
    }

    /// For an election that openraft has begun by itself.
    pub(crate) fn begin_once(&self, term: u64) {
        let mut round = self.round.lock();
        if term > round.term {
            round.begin(term);
        }
    }

    /// Returns the number of the request.
    pub(super) fn note_request(&self, voter: u64, term: u64) -> u64 {
        self.begin_once(term);
        let mut round = self.round.lock();
        round.last_request += 1;
        let request = round.last_request;
        round.answers.insert(voter, Answer::Awaited(request));
        request
    }

    pub(super) fn note_answer(&self, voter: u64, request: u64, is_granted: bool) {
        let mut round = self.round.lock();
        if round.answers.get(&voter) != Some(&Answer::Awaited(request)) {
            return;
        }
        if is_granted {
            round.answers.insert(voter, Answer::Granted);
            round.progress_at = Some(Instant::now());
        } else {
            round.answers.insert(voter, Answer::Refused);
            self.refused.notify_waiters();
        }
    }

    /// Whether the election of the replica `own` can still be won, and is worth waiting for. After a refusal it has to make
    /// progress within `timeout`: that voter may have changed its mind, while the awaited one is stuck.
    pub(crate) fn is_open(
        &self,
        own: u64,
        vote: &Vote,
        members: &StoredMembership,
        alive: &Alive,
        timeout: Duration,
    ) -> bool {
        let round = self.round.lock();
        let may_grant = |voter: u64| {
            voter == own
                || is_alive(members, voter, alive)
                    && round.answers.get(&voter) != Some(&Answer::Refused)
        };
        // The first members are published a moment after the first election has begun.
        let can_win = members.log_id().is_none() || is_quorum(members, may_grant);
        let mut live = round
            .answers
            .iter()
            .filter(|(voter, _)| is_alive(members, **voter, alive));
        let is_awaited = live.clone().any(|(_, it)| matches!(it, Answer::Awaited(_)))
            && live.all(|(_, it)| *it != Answer::Refused);
        let has_progress = round.progress_at.is_some_and(|at| at.elapsed() < timeout);
        !is_decided(round.term, vote) && can_win && (is_awaited || has_progress)
    }

    pub(crate) fn note_support(&self, term: u64) {
        *self.supported.lock() = Some((term, Instant::now()));
    }

    /// How long another candidate still has to win with the vote of this replica.
    pub(crate) fn support_left(&self, vote: &Vote) -> Duration {
        let supported = *self.supported.lock();
        match supported {
            Some((term, at)) if !is_decided(term, vote) => {
                self.elections.timeout().saturating_sub(at.elapsed())
            }
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::ids::BrokerId;

    use super::*;
    use crate::tests::members;
    use crate::types::{log_id, vote};

    #[tokio::test(start_paused = true)]
    async fn election_is_open_until_it_is_decided_lost_or_stuck_after_a_refusal() {
        let (ballot, timeout) = (Ballot::default(), Duration::from_secs(1));
        let voters = StoredMembership::new(Some(log_id(0, 0)), members(&[&[1, 2, 3]], &[]));
        let is_open = |has_won: bool, brokers: u64| {
            let alive: Alive = (1..=brokers).map(|id| (BrokerId(id), 1)).collect();
            ballot.is_open(1, &vote(5, 1, has_won), &voters, &alive, timeout)
        };
        let outdated = ballot.note_request(2, 5);
        let [second, third] = [2, 3].map(|voter| ballot.note_request(voter, 5));
        ballot.note_answer(2, outdated, false);
        tokio::time::advance(timeout).await;
        assert!(is_open(false, 3), "the voters are slow");
        assert!(!is_open(true, 3), "it is decided");
        assert!(!is_open(false, 1), "the voters are lost");
        ballot.note_answer(3, third, false);
        assert!(!is_open(false, 3), "the third voter is to be asked again");
        assert!(is_open(false, 2), "only the slow voter is left");
        ballot.note_answer(2, second, true);
        assert!(is_open(false, 3), "it makes progress");
    }
}
