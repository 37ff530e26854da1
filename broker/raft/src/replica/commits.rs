//! How soon a follower learns what is committed: at once if it has readers, and otherwise in rounds.

use openraft::raft::AppendEntriesRequest;
use qute_proto::internal::{FrameKind, PeerFrame};
use tokio::time::Instant;

use super::handle::RaftReplica;
use crate::peer::Traffic;
use crate::storage::LogUse;
use crate::types::{LogId, TypeConfig, position};

impl RaftReplica {
    /// Notes that somebody reads from this follower, or waits for its next records. A reader calls it every few seconds at least.
    pub fn note_reader(&self) {
        let is_first = self.inner.lazy_commits.lock().note_reader(Instant::now());
        if is_first
            && let Some(leader) = self.leadership().leader
            && leader.replica != self.replica()
        {
            let frame = PeerFrame {
                group: Some(self.id().to_wire()),
                target: leader.replica.0,
                kind: FrameKind::CommitWanted.into(),
                ..Default::default()
            };
            // Without a connection, the commit comes when its wait ends.
            let connection = self.peers().connection(leader.broker, Traffic::Control);
            connection.notify(frame);
        }
    }

    /// A follower has a new reader.
    pub(super) async fn tell_commit(&self) {
        self.inner.commit_wanted.note(Instant::now());
        self.send_heartbeat().await;
    }

    /// Takes the commit out of an append if a later one will do. Returns whether the leader may let that one wait.
    pub(super) fn pace_commit(&self, request: &mut AppendEntriesRequest<TypeConfig>) -> bool {
        // Every broker acts on `__cluster` as soon as it knows what is committed.
        if self.inner.log_use == LogUse::Commands {
            return false;
        }
        let (applied_end, now) = (self.applied().next_index, Instant::now());
        let mut lazy = self.inner.lazy_commits.lock();
        let pace = lazy.on_append(&request.entries, request.leader_commit, applied_end, now);
        if pace.is_skipped {
            qute_env::reached("raft.commit_skipped");
            if let Some(commit) = request.leader_commit.take() {
                self.mark_committed(commit);
            }
        }
        pace.may_wait
    }

    /// S2, S35: only applying waits. The commit mark decides what counts as damage, and what is compared with the next leader.
    fn mark_committed(&self, commit: LogId) {
        let (log, term) = (self.log(), commit.leader_id);
        let is_followed = log.vote().is_some_and(|it| it.committed && it.term == term);
        if is_followed && log.term_at(commit.index) == Some(term) {
            log.save_committed(position(commit));
        }
    }

    /// Asks the leader for the commit, and waits until this follower has applied what it has now. It needs a deadline.
    pub(crate) async fn learn_commit(&self) {
        let (end, mut applied) = (self.log().next_index(), self.watch_applied());
        if self.inner.log_use == LogUse::Records && self.applied().next_index < end {
            self.note_reader();
            // A replica that has stopped learns nothing any more.
            let _ = applied.wait_for(|it| it.next_index >= end).await;
        }
    }
}
