//! Raises the age of the data directory, and stores it with the ages of the other brokers (S23). `peer/age.rs` judges them.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use prost::Message;
use qute_log::Store;
use qute_proto::internal::{EarlierAges, PeerHistory, StoredAge};

use super::restored::restored_boot;
use crate::peer::Peers;

/// The name under which the [`StoredAge`] is stored.
const AGE: &str = "raft/age";
/// The name under which the [`EarlierAges`] are stored.
const EARLIER_AGES: &str = "raft/earlier_ages";

/// Why the replicas of an outdated data directory do not open.
pub(crate) const OUTDATED: &str = "this data directory is a copy or an old backup: another broker has heard a later state of it. \
    Start the broker with its newest directory, or see \"Restoring from snapshots\" in docs/OPERATIONS.md";

/// The meta log has checksums, so only an absent blob gives the default.
fn load<M: Message + Default>(store: &Store, name: &str) -> M {
    M::decode(store.get_blob(name).unwrap_or_default()).unwrap_or_default()
}

pub(crate) struct AgeStore {
    store: Store,
    peers: Peers,
    /// The earlier ages, until they are stored. It is held during a write, so that ages are stored in their order.
    unsaved: tokio::sync::Mutex<Option<Bytes>>,
}

impl AgeStore {
    /// Gives `peers` what earlier processes have stored.
    pub(crate) fn open(store: &Store, peers: &Peers) -> Self {
        let last: StoredAge = load(store, AGE);
        let mut earlier: EarlierAges = load(store, EARLIER_AGES);
        earlier.by_process.insert(last.process_id, last.age);
        let processes = peers.earlier_processes();
        earlier.by_process.retain(|id, _| processes.contains(id));
        let age_of = |id| earlier.by_process.get(id).copied().unwrap_or(0);
        let (ages, restored_boot) = (peers.ages(), restored_boot(store));
        ages.history.get_or_init(|| PeerHistory {
            earlier_ages: processes.iter().map(age_of).collect(),
            restored_boot,
            ..PeerHistory::default()
        });
        last.heard.into_iter().for_each(|it| ages.remember(it));
        if last.outdated_boot > restored_boot {
            ages.outdated.cancel();
        }
        Self {
            store: store.clone(),
            peers: peers.clone(),
            unsaved: Some(earlier.encode_to_vec().into()).into(),
        }
    }

    /// Whether an age can be stored without the ballast, which votes and deletions need.
    pub(crate) fn has_room(&self) -> bool {
        let space = self.store.free_space();
        space.available_bytes > space.reserve_bytes / 2
    }

    /// Syncs the next age, and then lets the peers hear it.
    ///
    /// # Cancel safety
    /// Safe: the stored age may be above the one that is sent.
    pub(crate) async fn raise(&self) -> Result<(), qute_log::Error> {
        let mut unsaved = self.unsaved.lock().await;
        // First, because the next blob replaces the age of the last process.
        if let Some(earlier) = unsaved.clone() {
            self.store.save_blob(EARLIER_AGES, earlier).await?;
            *unsaved = None;
        }
        let (ages, own) = (self.peers.ages(), self.peers.identity());
        let next = StoredAge {
            process_id: own.process,
            age: ages.own() + 1,
            heard: ages.heard(),
            outdated_boot: match ages.outdated.is_cancelled() {
                true => own.boot,
                false => 0,
            },
        };
        let bytes = next.encode_to_vec().into();
        self.store.save_blob(AGE, bytes).await?;
        ages.own.store(next.age, Ordering::Relaxed);
        Ok(())
    }
}
