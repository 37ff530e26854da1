//! Followers that have lost entries which they had synced and acknowledged (S9).
//!
//! A heartbeat names the last entry that the follower has acknowledged to this leader, so a conflict with it proves a loss.
//! The follower keeps the count in its meta log, where restarts and new leaders do not touch it.
//!
//! ```text
//!   loss --> Lacks --refilled--> Refilled --loss--> LacksAgain --refilled, and the others are a quorum--> Retired
//! ```
//!
//! A retired replica stops and opens as damaged, so it is replaced. But no replacement is possible without a quorum. So it
//! retires only while the other voters keep up without it, and an opening that finds otherwise takes it back to `LacksAgain`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use qute_log::{ReplicaKey, Store};
use qute_proto::internal::{FrameKind, LogEndResponse};
use rand::RngExt;

use super::handle::RaftReplica;
use super::state::{Reversions, Stage};
use crate::peer::Peers;
use crate::types::{
    GroupId, LogId, is_quorum, log_id_at, log_id_from_wire, stored_membership_from_wire,
};

/// A voter keeps up if it has an entry so long after another replica had it.
const KEEP_UP_WITHIN: Duration = Duration::from_millis(500);
/// How often the opening of a retired replica asks the others. After a start, connections take a moment.
const OPENING_ROUNDS: usize = 8;
/// Between two attempts to retire, at least.
const RETIRE_RETRY: Duration = Duration::from_secs(2);

/// `None`: the replica is retired, and its group does without it.
pub(super) async fn load_reversions(
    store: &Store,
    peers: &Peers,
    key: ReplicaKey,
) -> Option<Reversions> {
    let loaded = Reversions::new(store, key);
    // S24: a later forced recovery needs every survivor.
    let is_retired = loaded.stage() == Some(retired_now(peers)) && store.replicas().contains(&key);
    let stays_retired = is_retired && others_keep_up(peers, GroupId::new(key.partition)).await;
    (!stays_retired).then_some(loaded)
}

fn retired_now(peers: &Peers) -> Stage {
    Stage::Retired(peers.lost_brokers().len() as u64)
}

impl RaftReplica {
    /// Notes that this replica lacks the entry at `index`, which it has acknowledged.
    pub(super) fn note_reversion(&self, index: u64) {
        let stage = match self.inner.reversions.stage() {
            None => Stage::Lacks(index),
            Some(Stage::Refilled) => Stage::LacksAgain(index),
            // The same loss, after a restart.
            Some(_) => return,
        };
        if self.follow_up(stage) {
            qute_env::reached("raft.reversion");
            tracing::error!(
                group = %self.id(), data_loss = "local", index, is_repeat = matches!(stage, Stage::LacksAgain(_)),
                "a replica has lost synced entries: check its disk; it is refilled, and replaced after a repeat"
            );
        }
    }

    /// Goes on with a loss from before this opening.
    pub(super) fn resume_reversion(&self) {
        match self.inner.reversions.stage() {
            None | Some(Stage::Refilled) => {}
            Some(Stage::Retired(_)) => _ = self.follow_up(Stage::LacksAgain(0)),
            Some(stage) => _ = self.follow_up(stage),
        }
    }

    /// Takes a loss through its stages. `false`: that has begun already.
    fn follow_up(&self, stage: Stage) -> bool {
        let (Stage::Lacks(index) | Stage::LacksAgain(index)) = stage else {
            return false;
        };
        if self.inner.reversions.is_noted.swap(true, Ordering::Relaxed) {
            return false;
        }
        let replica = self.clone();
        self.spawn_while_open(async move {
            let reversions = &replica.inner.reversions;
            reversions.save(stage).await;
            let mut applied = replica.watch_applied();
            if applied.wait_for(|it| it.next_index > index).await.is_err() {
                return;
            }
            match stage {
                Stage::Lacks(_) => reversions.save(Stage::Refilled).await,
                _ => replica.retire().await,
            }
        });
        true
    }

    async fn retire(&self) {
        let reversions = &self.inner.reversions;
        while !self.begin_retiring().await {
            let pause = RETIRE_RETRY.mul_f64(qute_env::random::rng().random_range(1.0..2.0));
            tokio::time::sleep(pause).await;
        }
        reversions.save(retired_now(self.peers())).await;
        reversions.is_retired.store(true, Ordering::Relaxed);
        self.peers()
            .broadcast_closed(Vec::from_iter(self.led_group()));
        self.stop_raft().await;
    }

    /// `false`: the group cannot do without this replica.
    async fn begin_retiring(&self) -> bool {
        let own = self.log().last().map(log_id_at);
        let before = OtherLogs::ask(self.peers(), self.id()).await;
        if !self.members().is_committed || !before.quorum_has(None) {
            return false;
        }
        tokio::time::sleep(KEEP_UP_WITHIN).await;
        let is_retiring = &self.inner.reversions.is_retiring;
        is_retiring.store(true, Ordering::SeqCst);
        let now = OtherLogs::ask(self.peers(), self.id()).await;
        let suffice = now.quorum_has(before.newest().max(own));
        is_retiring.store(suffice, Ordering::SeqCst);
        suffice
    }
}

/// Where the logs of the other open replicas of a group end.
struct OtherLogs(Vec<LogEndResponse>);

fn last_of(log: &LogEndResponse) -> Option<LogId> {
    log.last_log_id.map(log_id_from_wire)
}

impl OtherLogs {
    async fn ask(peers: &Peers, group: GroupId) -> Self {
        let answers = peers.ask_all(group, FrameKind::LogEndRequest, Bytes::new());
        let answers = answers.await.into_iter();
        let logs = answers.filter_map(|(_, answer)| LogEndResponse::decode(answer.ok()?).ok());
        Self(logs.filter(|log| log.last_log_id.is_some()).collect())
    }

    fn newest(&self) -> Option<LogId> {
        self.0.iter().filter_map(last_of).max()
    }

    /// Whether those that have `entry` are a quorum, by the members of the longest log.
    fn quorum_has(&self, entry: Option<LogId>) -> bool {
        let longest = self.0.iter().max_by_key(|log| last_of(log));
        let members =
            longest.and_then(|log| stored_membership_from_wire(log.membership.as_ref()?).ok());
        let has_entry = |voter| {
            self.0
                .iter()
                .any(|log| log.replica_id == voter && last_of(log) >= entry)
        };
        members.is_some_and(|members| is_quorum(&members, has_entry))
    }
}

/// Whether a quorum keeps up with the leader while the replica here is closed.
async fn others_keep_up(peers: &Peers, group: GroupId) -> bool {
    let mut newest = None;
    for _ in 0..OPENING_ROUNDS {
        let logs = OtherLogs::ask(peers, group).await;
        if newest.is_some() && logs.quorum_has(newest) {
            return true;
        }
        newest = logs.newest();
        tokio::time::sleep(KEEP_UP_WITHIN).await;
    }
    false
}
