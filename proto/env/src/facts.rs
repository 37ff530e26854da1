//! What replicas tell a simulation, which sees all of them at once and checks the safety rules at each step.
//!
//! Outside of a simulation, a fact is not even computed.

use std::cell::RefCell;

use tokio::time::Instant;

type Monitor = Box<dyn FnMut(Replica, Fact)>;

thread_local! {
    static MONITOR: RefCell<Option<Monitor>> = const { RefCell::new(None) };
}

/// Whom a fact is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The topic's id and the partition.
    pub group: (u128, u32),
    /// The replica id.
    pub id: u64,
}

/// An entry of a Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// A checksum of its payload.
    pub digest: u32,
}

/// What a replica has done.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Fact {
    /// It has recovered a vote in `term`, and the entries below `next_index`, which end in `last_term`.
    Opened {
        term: u64,
        next_index: u64,
        last_term: u64,
    },
    /// It has synced its vote for `candidate`, which `has_won` or not yet.
    Voted {
        term: u64,
        candidate: u64,
        has_won: bool,
    },
    /// It has put an entry into its log.
    Appended(Entry),
    /// It acknowledges the entries below `next_index` as synced.
    Synced { next_index: u64 },
    /// It is about to drop the entries from `next_index` on.
    Truncating { next_index: u64 },
    /// It has applied an entry with this time, and has a state with this checksum, if that was computed.
    Applied {
        entry: Entry,
        time_ms: u64,
        state: Option<u32>,
    },
    /// The entry at `index`, which it has applied, has these sets of voters.
    Members { index: u64, voters: Vec<Vec<u64>> },
    /// It has got an append, a heartbeat or a snapshot of the leader of `term`.
    Heard { term: u64 },
    /// It relies on having led in `term` after `since`, and on having applied all that was committed until then.
    Confirmed {
        term: u64,
        since: Instant,
        next_index: u64,
    },
    /// Its broker says that it is ready, and counts on it.
    Ready,
    /// It is about to be deleted, although its partition exists.
    Deleting,
}

/// Passes all facts of this thread to `monitor` from now on.
pub fn set_monitor(monitor: impl FnMut(Replica, Fact) + 'static) {
    MONITOR.set(Some(Box::new(monitor)));
}

/// Tells the monitor, if there is one.
pub fn tell(fact: impl FnOnce() -> (Replica, Fact)) {
    // The destructors of a thread's locals have no monitor.
    let _ = MONITOR.try_with(|monitor| {
        if let Some(monitor) = monitor.borrow_mut().as_mut() {
            let (replica, fact) = fact();
            monitor(replica, fact);
        }
    });
}
