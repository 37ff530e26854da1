//! CheckQuorum: a leader that reaches only a minority steps down (S15).
//!
//! The voters that still hear it refuse every candidate (S14), and a majority without the leader can depend on them. That takes
//! more than three voters, or a change of the voters. A leader that reaches no voter hinders nobody, and goes on serving reads.

use openraft::async_runtime::WatchReceiver;

use super::handle::RaftReplica;
use crate::types::{Alive, is_quorum};

/// Seconds in a row. Brokers connect again in less.
const MINORITY_LOOKS_MAX: u32 = 4;

impl RaftReplica {
    /// Takes one look of the driver at a leader.
    pub(crate) fn check_quorum(&self, alive: &Alive) {
        let (Some(follower), Some(led)) = (self.voter_in_minority(alive), self.led_group()) else {
            return self.inner.progress.lock().end_minority();
        };
        if self.inner.progress.lock().note_minority(led.term) != MINORITY_LOOKS_MAX {
            return;
        }
        qute_env::reached("raft.leader_in_minority");
        tracing::warn!(
            group = %self.id(), term = led.term,
            "the leader reaches only a minority of the voters: it steps down"
        );
        let replica = self.clone();
        self.spawn_while_open(async move { replica.resign(led, follower).await });
    }

    /// Another voter that this replica reaches, if it reaches no quorum.
    fn voter_in_minority(&self, alive: &Alive) -> Option<u64> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let counts = |voter| voter == metrics.id || self.reaches(members, voter, alive);
        if is_quorum(members, counts) {
            return None;
        }
        // The other voters may not know the newest membership.
        [members, &metrics.committed_membership_config]
            .into_iter()
            .find_map(|members| {
                let mut others = members.voter_ids().filter(|it| *it != metrics.id);
                others.find(|it| self.reaches(members, *it, alive))
            })
    }
}
