//! Ends a leadership so that a follower with a shorter log can be elected (S14). [`UncommittedTail`] says which one.

use std::time::Duration;

use openraft::raft::VoteRequest;
use qute_proto::internal::GroupLeader;

use super::handle::RaftReplica;
use super::refused::Refused;
use super::state::UncommittedTail;
use crate::types::{TypeConfig, log_id, vote};

/// Followers are told so often, once a second, that their leader has resigned.
const TELL_TIMES: u32 = 5;

impl RaftReplica {
    /// Steps down, and has the followers give this leader up.
    pub(super) async fn resign(&self, led: GroupLeader, successor: u64) {
        // Followers are told even while Raft is blocked here. And they are told again, because an append that was still on
        // its way makes them believe in this leader.
        let tell_followers = async {
            for _ in 0..TELL_TIMES {
                self.peers().broadcast_closed(vec![led.clone()]);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        // If Raft has stopped, it does not lead.
        let _ = tokio::join!(self.step_down(led.term, successor), tell_followers);
        self.peers().request_review();
    }

    /// Ends the leadership of this replica, which has led in `term`. openraft has no call for that, so it votes for
    /// `successor` in the next term. The successor still has to ask for that vote, and its log is compared then.
    pub(super) async fn step_down(&self, term: u64, successor: u64) -> Result<(), Refused> {
        let whole_log = Some(log_id(term, u64::MAX));
        let mut request = VoteRequest::new(vote(term + 1, successor, false), whole_log);
        request.leadership_transfer_from = Some(vote(term, self.replica().0, true));
        self.raft()
            .vote(request)
            .await
            .map_err(|_| Refused::Stopped)?;
        qute_env::reached("raft.step_down");
        let earlier = *self.inner.uncommitted_tail.lock();
        let tail = self.raft().with_raft_state(move |state| {
            let last = *state.log_ids.last()?;
            let committed = state.local_committed().copied();
            let has_ended = state.vote_ref().leader_id.term > term;
            (has_ended && last.leader_id == term).then(|| {
                UncommittedTail::find(last, committed, earlier, |at| state.log_ids.get(at))
            })
        });
        if let Some(tail) = tail.await.map_err(|_| Refused::Stopped)? {
            *self.inner.uncommitted_tail.lock() = Some(tail);
        }
        Ok(())
    }

    /// Lets a candidate pass that lacks nothing but the uncommitted tail.
    pub(super) fn waive_tail(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> VoteRequest<TypeConfig> {
        if let Some(tail) = *self.inner.uncommitted_tail.lock() {
            request.last_log_id = tail.counted(request.last_log_id);
        }
        request
    }
}
