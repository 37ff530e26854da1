//! CheckQuorum: a leader without a quorum steps down if it may keep others from electing one (S15).
//!
//! A voter that still hears the leader refuses every candidate (S14). A voter that the leader cannot connect to lacks the
//! newest entries, and so does not get its vote. A leader whose other voters are all down or silent hinders nobody: it stays,
//! and serves reads.

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;

use super::handle::RaftReplica;
use super::state::SILENCE_MAX;
use crate::types::{Alive, StoredMembership, is_alive, is_quorum};

/// Seconds in a row. Brokers connect again in less.
const MINORITY_LOOKS_MAX: u32 = 4;

impl RaftReplica {
    /// Takes one look of the driver at a leader.
    pub(crate) fn check_quorum(&self, alive: &Alive) {
        let term = self.leadership().term;
        let led_for = self.inner.progress.lock().led_for(term);
        let hindered = self.hindered_voter(alive, led_for);
        let looks = self
            .inner
            .progress
            .lock()
            .count_minority(hindered.is_some());
        if looks == MINORITY_LOOKS_MAX
            && let Some(successor) = hindered
            && let Some(led) = self.led_group().filter(|it| it.term == term)
        {
            qute_env::reached("raft.leader_in_minority");
            tracing::warn!(group = %self.id(), term, "the leader reaches only a minority of the voters: it steps down");
            let replica = self.clone();
            self.spawn_while_open(async move { replica.resign(led, successor).await });
        }
    }

    /// If no quorum answers this leader: another voter that may be running.
    fn hindered_voter(&self, alive: &Alive, led_for: Duration) -> Option<u64> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let heard = metrics.heartbeat.as_ref()?;
        // Its replica can have failed, although its broker is alive.
        let is_silent = |voter| {
            let answered = heard.get(&voter).copied().flatten();
            answered.map_or(led_for, |at| at.elapsed()) > SILENCE_MAX
        };
        let members = &metrics.membership_config;
        let answers = |voter| self.reaches(members, voter, alive) && !is_silent(voter);
        if is_quorum(members, |voter| voter == metrics.id || answers(voter)) {
            return None;
        }
        let running = |members: &StoredMembership| {
            members.voter_ids().find(|&voter| {
                voter != metrics.id
                    && is_alive(members, voter, alive)
                    && !(self.reaches(members, voter, alive) && is_silent(voter))
            })
        };
        // The other voters may not know the newest membership.
        running(members).or_else(|| running(&metrics.committed_membership_config))
    }
}
