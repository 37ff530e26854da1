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

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use qute_log::{ReplicaKey, Store};
use qute_proto::internal::{FrameKind, LogEndResponse};
use rand::RngExt;

use super::codec::{log_id_from_wire, stored_membership_from_wire};
use super::log_store::log_id_at;
use super::peer::Peers;
use super::quorum::is_quorum;
use super::replica::RaftReplica;
use super::types::{GroupId, LogId};

/// Why a retired replica has stopped.
pub(super) const RETIRED: &str =
    "it has lost synced entries twice: its disk does not keep what fsync promises";

/// A voter keeps up if it has an entry so long after another replica had it.
const KEEP_UP_WITHIN: Duration = Duration::from_millis(500);
/// How often the opening of a retired replica asks the others. After a start, connections take a moment.
const OPENING_ROUNDS: usize = 8;
/// Between two attempts to retire, at least.
const RETIRE_RETRY: Duration = Duration::from_secs(2);

/// What is stored about a replica that has lost entries: one byte for the variant, and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The last index that it has lost.
    Lacks(u64),
    Refilled,
    LacksAgain(u64),
    /// How many brokers forced recoveries had given up by then.
    Retired(u64),
}

impl Stage {
    fn encode(self) -> Bytes {
        let (tag, number) = match self {
            Self::Lacks(index) => (1, index),
            Self::Refilled => (2, 0),
            Self::LacksAgain(index) => (3, index),
            Self::Retired(lost_brokers) => (4, lost_brokers),
        };
        [tag].into_iter().chain(number.to_le_bytes()).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (tag, number) = bytes.split_first()?;
        let number = u64::from_le_bytes(*number.first_chunk()?);
        match tag {
            1 => Some(Self::Lacks(number)),
            2 => Some(Self::Refilled),
            3 => Some(Self::LacksAgain(number)),
            4 => Some(Self::Retired(number)),
            _ => None,
        }
    }
}

/// The losses of one replica.
pub(super) struct Reversions {
    store: Store,
    blob: String,
    /// A loss is on record for this opening. Entries are lost only while a log is closed, so there is no other.
    is_noted: AtomicBool,
    /// While it asks where the other logs end, it does not answer that question: two replicas must not rely on each other.
    is_retiring: AtomicBool,
    is_retired: AtomicBool,
}

impl Reversions {
    /// `None`: the replica is retired, and its group does without it.
    pub(super) async fn load(store: &Store, peers: &Peers, key: ReplicaKey) -> Option<Self> {
        let ReplicaKey { partition, replica } = key;
        let loaded = Self {
            store: store.clone(),
            blob: format!(
                "raft/reversions/{}/{}-{}",
                partition.topic, partition.partition, replica.0
            ),
            is_noted: AtomicBool::new(false),
            is_retiring: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
        };
        // S24: a later forced recovery needs every survivor.
        let is_retired =
            loaded.stage() == Some(retired_now(peers)) && store.replicas().contains(&key);
        let stays_retired = is_retired && others_keep_up(peers, GroupId::new(partition)).await;
        (!stays_retired).then_some(loaded)
    }

    pub(super) fn is_retiring(&self) -> bool {
        self.is_retiring.load(Ordering::SeqCst)
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(super) fn is_refilled(&self) -> bool {
        self.stage() == Some(Stage::Refilled)
    }

    fn stage(&self) -> Option<Stage> {
        Stage::decode(&self.store.get_blob(&self.blob)?)
    }

    async fn save(&self, stage: Stage) {
        let (store, blob) = (self.store.clone(), self.blob.clone());
        let saved = qute_env::task::spawn_blocking(move || store.put_blob(&blob, stage.encode()));
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(blob = self.blob, %error, "a loss of synced entries is not on record");
        }
    }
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
                group = %self.id(), index, is_repeat = matches!(stage, Stage::LacksAgain(_)),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_have_fixed_bytes() {
        let stages = [
            (Stage::Lacks(258), [1, 2, 1, 0, 0, 0, 0, 0, 0]),
            (Stage::Refilled, [2, 0, 0, 0, 0, 0, 0, 0, 0]),
            (Stage::LacksAgain(7), [3, 7, 0, 0, 0, 0, 0, 0, 0]),
            (Stage::Retired(2), [4, 2, 0, 0, 0, 0, 0, 0, 0]),
        ];
        for (stage, bytes) in stages {
            assert_eq!(stage.encode(), bytes[..]);
            assert_eq!(Stage::decode(&bytes), Some(stage));
            assert_eq!(Stage::decode(&bytes[..8]), None);
        }
    }
}
