//! The age of a data directory: how far it has come within one start (S23).
//!
//! The start counter cannot tell a restart from a snapshot that was taken during the last run. So each process also raises its
//! age while it runs, and syncs it before it sends it. Its peers store the newest age that they have heard. A hello lists the
//! last age of each earlier process, and a directory that has gone back in time lists a lower one than its peers know.
//!
//! Every process counts from 1, so a restored directory cannot catch up by running. `recovery/ages.rs` does the storing.
//!
//! A machine that is reverted with its memory keeps its process. Peers cannot judge that, since a later age can overtake a hello
//! on another connection. So their hellos say what they have heard, and the process compares that with its own age. It cannot
//! catch up in isolation, because its age rises only while it hears others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use qute_proto::ids::BrokerId;
use qute_proto::internal::{HeardAge, PeerHello, PeerHistory};
use tokio_util::sync::CancellationToken;

use super::identity::{AcceptedPeer, continues, earlier_position, is_restored_since};

/// The age of this process, and those of the other brokers.
#[derive(Default)]
pub(crate) struct Ages {
    /// Synced. 0 before the first one is.
    pub(crate) own: AtomicU64,
    /// What this broker's hellos say.
    pub(crate) history: OnceLock<PeerHistory>,
    /// Cancelled once a peer has heard a later state of this data directory. No connection is made from then on.
    pub(crate) outdated: CancellationToken,
    heard: Mutex<BTreeMap<BrokerId, HeardAge>>,
    has_news: AtomicBool,
}

impl Ages {
    pub(crate) fn own(&self) -> u64 {
        self.own.load(Ordering::Relaxed)
    }

    /// Notes the age in a message. Older releases send 0.
    pub(super) fn hear(&self, peer: &AcceptedPeer, age: u64) {
        if age > 0 {
            self.remember(HeardAge {
                broker_id: peer.broker.0,
                boot: peer.boot,
                process_id: peer.process,
                age,
            });
        }
    }

    pub(crate) fn remember(&self, age: HeardAge) {
        let mut heard = self.heard.lock();
        let known = heard.entry(BrokerId(age.broker_id)).or_default();
        if (age.boot, age.age) > (known.boot, known.age) {
            *known = age;
            self.has_news.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn forget(&self, removed: &BTreeSet<BrokerId>) {
        self.heard.lock().retain(|id, _| !removed.contains(id));
    }

    pub(crate) fn heard(&self) -> Vec<HeardAge> {
        self.heard.lock().values().copied().collect()
    }

    /// Whether a newer age was heard since the last call.
    pub(crate) fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::Relaxed)
    }

    /// The history for a hello that is sent now.
    pub(super) fn present_history(&self) -> Option<PeerHistory> {
        Some(PeerHistory {
            heard: self.heard(),
            ..self.history.get()?.clone()
        })
    }

    /// Whether the sender has heard an age of this `process` that it has not reached.
    pub(super) fn is_reverted(&self, process: u64, hello: &PeerHello) -> bool {
        let mut heard = hello.history.iter().flat_map(|it| &it.heard);
        heard.any(|it| it.process_id == process && it.age > self.own())
    }

    /// What this broker has heard of the sender's data directory, if the directory is older than that.
    pub(super) fn missed_by(&self, hello: &PeerHello) -> Option<HeardAge> {
        let heard = *self.heard.lock().get(&BrokerId(hello.broker_id))?;
        (!has_reached(hello, heard)).then_some(heard)
    }
}

fn has_reached(hello: &PeerHello, heard: HeardAge) -> bool {
    if hello.process_id == heard.process_id || is_restored_since(hello, heard.boot) {
        return true;
    }
    // An older release lists no ages, and no hello lists those of a thousand starts ago.
    let listed = earlier_position(hello, heard.boot)
        .and_then(|at| hello.history.as_ref()?.earlier_ages.get(at));
    hello.boot > heard.boot
        && continues(hello, heard.boot, heard.process_id)
        && listed.is_none_or(|age| *age >= heard.age)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARD: HeardAge = HeardAge {
        broker_id: 1,
        boot: 2,
        process_id: 20,
        age: 7,
    };

    /// `earlier` has processes and their ages, the newest first.
    fn hello(earlier: &[(u64, u64)], restored_boot: u64) -> PeerHello {
        PeerHello {
            boot: restored_boot.max(earlier.len() as u64) + 1,
            process_id: 99,
            earlier_process_ids: earlier.iter().map(|it| it.0).collect(),
            history: Some(PeerHistory {
                earlier_ages: earlier.iter().map(|it| it.1).collect(),
                restored_boot,
                ..PeerHistory::default()
            }),
            ..PeerHello::default()
        }
    }

    #[test]
    fn s23_directory_has_to_show_the_age_that_was_heard() {
        let passes = |earlier| has_reached(&hello(earlier, 0), HEARD);
        assert!(passes(&[(20, 7), (10, 1)]));
        assert!(passes(&[(30, 0), (20, 8), (10, 1)]));
        assert!(!passes(&[(20, 6), (10, 100)]));
        // Neither running nor restarting makes up for it.
        assert!(!passes(&[(30, 1000), (20, 6), (10, 1)]));
        assert!(!passes(&[(21, 1000), (10, 1)]));
        assert!(!passes(&[(10, 1000)]));
    }

    #[test]
    fn restore_covers_only_what_was_heard_before_it() {
        assert!(has_reached(&hello(&[(10, 1)], 500), HEARD));
        assert!(!has_reached(&hello(&[(20, 6), (10, 1)], 1), HEARD));
    }

    #[test]
    fn release_without_ages_is_judged_by_its_starts() {
        let older = |earlier| PeerHello {
            history: None,
            ..hello(earlier, 0)
        };
        assert!(has_reached(&older(&[(20, 0), (10, 0)]), HEARD));
        assert!(!has_reached(&older(&[(21, 0), (10, 0)]), HEARD));
    }
}
