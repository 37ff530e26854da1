//! Which process may use a broker id (S23), and what was last heard of it.
//!
//! A data directory that was copied, or restored from an old backup, gives two processes the same
//! broker id. Each start of a broker therefore raises a start counter (`boot`) that is synced before
//! it is used, and each process draws a random id. Every broker remembers the newest start that it
//! has seen of each other broker, and the process that showed it:
//!
//! ```text
//!   older start                                  -> refused: a copy or an old backup
//!   same start, another process                  -> refused: a copy
//!   newer start, the known process is still heard -> refused: a copy, or started too early
//!   newer start, the known process is not among its earlier ones
//!                                                -> refused: a copy or an old backup, started again
//!   restored, and the known process has run on beside it
//!                                                -> refused for good: a copy
//!   newer start otherwise                        -> accepted: the broker has restarted
//! ```
//!
//! A directory that has gone back in time within one start passes these checks; `age.rs` finds it.
//!
//! A refusal ends a connection and never a process: the refused broker shows the reason and tries
//! again. Only the state of `__cluster` tells a broker that another process has taken its place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::PeerHello;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::clock::millis;
use super::hello::{HelloRefusal, Identity, check_cluster, common_version, is_credible};

/// A hello lists at least this many earlier processes before it leaves any out.
const EARLIER_PROCESSES_MIN: usize = 1023;

/// A process that was heard within this time is alive: another one with its broker id is a copy.
const ALIVE_WITHIN: Duration = Duration::from_secs(3);

/// What a process has sent before its end arrives within this time.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);

/// Restored copies of one broker that are remembered, at most.
const COPIES_MAX: usize = 16;

/// A broker that is silent for longer counts as dead, and others are elected in place of its leaders.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// The clock of a broker that is silent for longer does not count.
const CLOCK_WITHIN: Duration = Duration::from_secs(10);

/// A broker that cannot connect says so every second.
const COMPLAINT_WITHIN: Duration = Duration::from_secs(5);

/// Remembered brokers that `__cluster` does not list, at most.
const UNREGISTERED_MAX: usize = 128;

/// The newest known start of another broker.
struct KnownStart {
    boot: u64,
    /// 0 if only the start counter is known.
    process: u64,
    heard: Instant,
    /// What its clock showed, and when that was heard.
    clock: Option<(u64, Instant)>,
    /// When it said last that it cannot connect to this broker.
    cannot_connect: Option<Instant>,
    /// One of its connections broke, so the process has probably ended.
    may_have_ended: bool,
    /// Nobody listens at its address.
    is_unreachable: bool,
    /// `__cluster` lists this broker.
    is_registered: bool,
    /// Cancelled when another process takes over; the connections of the old one then end.
    superseded: CancellationToken,
    /// When each restored copy was first refused because its original was alive, by the start of its restore.
    copies: BTreeMap<u64, Instant>,
}

impl KnownStart {
    fn note_copy(&mut self, hello: &PeerHello, now: Instant) {
        if is_restored_since(hello, self.boot) {
            self.copies.entry(restored_boot(hello)).or_insert(now);
        }
        if self.copies.len() > COPIES_MAX {
            self.copies.pop_first();
        }
    }

    /// S34: a restore accepts the loss of what came before it, not of what its original has acknowledged since.
    fn has_run_beside(&self, hello: &PeerHello) -> bool {
        let refused = self.copies.get(&restored_boot(hello));
        is_restored_since(hello, self.boot)
            && refused.is_some_and(|at| self.heard > *at + IN_FLIGHT_MAX)
    }

    fn replace(&mut self, boot: u64, process: u64, heard: Instant) {
        self.superseded.cancel();
        self.superseded = CancellationToken::new();
        self.boot = boot;
        self.process = process;
        self.heard = heard;
        (self.clock, self.cannot_connect) = (None, None);
        (self.may_have_ended, self.is_unreachable) = (false, false);
    }
}

/// The newest known start of every other broker.
#[derive(Default)]
pub(crate) struct KnownPeers {
    // Held for look-ups and inserts only, never across an await.
    starts: Mutex<HashMap<BrokerId, KnownStart>>,
    /// Former members of the cluster.
    removed: Mutex<BTreeSet<BrokerId>>,
    /// S24: brokers that a forced recovery has given up.
    lost_brokers: OnceLock<Arc<BTreeSet<BrokerId>>>,
}

/// A peer whose hello was accepted.
#[derive(Clone, Debug)]
pub(crate) struct AcceptedPeer {
    pub(crate) broker: BrokerId,
    pub(super) boot: u64,
    pub(super) process: u64,
    /// The highest protocol version that both brokers speak.
    pub(crate) protocol_version: u32,
    /// Cancelled when another process takes over the broker id.
    pub(crate) superseded: CancellationToken,
}

impl KnownPeers {
    /// Checks a hello and remembers the process that sent it.
    pub(crate) fn accept(
        &self,
        own: Identity,
        cluster: Option<ClusterId>,
        hello: &PeerHello,
    ) -> Result<AcceptedPeer, HelloRefusal> {
        // First: another version may give the other fields another meaning.
        let protocol_version = common_version(hello)?;
        let broker = check_cluster(cluster, hello)?;
        let accepted = |superseded| AcceptedPeer {
            broker,
            boot: hello.boot,
            process: hello.process_id,
            protocol_version,
            superseded,
        };
        let copied = |known| HelloRefusal::Copied {
            broker,
            boot: hello.boot,
            known,
        };
        if self.removed.lock().contains(&broker) || self.lost_brokers().contains(&broker) {
            return Err(HelloRefusal::Removed(broker));
        }
        if broker == own.broker {
            return if hello.process_id == own.process {
                Ok(accepted(CancellationToken::new()))
            } else {
                Err(copied(own.boot))
            };
        }
        let now = Instant::now();
        let mut starts = self.starts.lock();
        let known_boot = starts.get(&broker).map_or(0, |known| known.boot);
        if !is_credible(hello.boot, known_boot) {
            return Err(HelloRefusal::Malformed("the start counter is out of range"));
        }
        if !starts.contains_key(&broker) {
            forget_one_if_full(&mut starts);
        }
        let known = starts.entry(broker).or_insert_with(|| KnownStart {
            boot: hello.boot,
            process: hello.process_id,
            heard: now,
            clock: None,
            cannot_connect: None,
            may_have_ended: false,
            is_unreachable: false,
            is_registered: false,
            copies: BTreeMap::new(),
            superseded: CancellationToken::new(),
        });
        if known.process == 0 && hello.boot >= known.boot {
            known.process = hello.process_id;
            known.boot = hello.boot;
        }
        if hello.process_id != known.process || hello.boot != known.boot {
            if hello.boot <= known.boot || !continues(hello, known.boot, known.process) {
                return Err(copied(known.boot));
            }
            if known.has_run_beside(hello) {
                return Err(copied(known.boot));
            }
            let is_heard = now.duration_since(known.heard) < ALIVE_WITHIN;
            if is_heard && !known.may_have_ended && !known.superseded.is_cancelled() {
                known.note_copy(hello, now);
                return Err(HelloRefusal::InUse {
                    broker,
                    known: known.boot,
                });
            }
            known.replace(hello.boot, hello.process_id, now);
        }
        known.heard = now;
        (known.may_have_ended, known.is_unreachable) = (false, false);
        Ok(accepted(known.superseded.clone()))
    }

    /// Whether the hello is from a restored copy whose original has run on beside it.
    pub(super) fn has_run_beside(&self, hello: &PeerHello) -> bool {
        let starts = self.starts.lock();
        let known = starts.get(&BrokerId(hello.broker_id));
        known.is_some_and(|it| it.has_run_beside(hello))
    }

    /// New connections of these brokers are refused. Open ones last, so that the broker hears of it.
    pub(super) fn set_removed(&self, removed: BTreeSet<BrokerId>) {
        *self.removed.lock() = removed;
    }

    /// New connections of these brokers are refused, whatever `__cluster` says. Only the first call has an effect.
    pub(crate) fn set_lost_brokers(&self, lost: Arc<BTreeSet<BrokerId>>) {
        let _ = self.lost_brokers.set(lost);
    }

    pub(crate) fn lost_brokers(&self) -> Arc<BTreeSet<BrokerId>> {
        self.lost_brokers.get().cloned().unwrap_or_default()
    }

    /// Notes that the peer has sent something: it is alive. `time_ms` is what its clock shows, or 0.
    pub(crate) fn heard(&self, peer: &AcceptedPeer, time_ms: u64) {
        if let Some(known) = self.starts.lock().get_mut(&peer.broker)
            && !peer.superseded.is_cancelled()
        {
            known.heard = Instant::now();
            if time_ms != 0 {
                known.clock = Some((time_ms, known.heard));
            }
            (known.may_have_ended, known.is_unreachable) = (false, false);
        }
    }

    /// Notes that nobody listens at the peer's address: its process has ended.
    pub(super) fn unreachable(&self, broker: BrokerId) {
        if let Some(known) = self.starts.lock().get_mut(&broker) {
            known.is_unreachable = true;
        }
    }

    /// The brokers that are alive, with the start of each one.
    pub(crate) fn alive(&self) -> BTreeMap<BrokerId, u64> {
        let starts = self.starts.lock();
        let is_alive =
            |known: &KnownStart| !known.is_unreachable && known.heard.elapsed() < SILENCE_MAX;
        let alive = starts.iter().filter(|(_, known)| is_alive(known));
        alive.map(|(broker, known)| (*broker, known.boot)).collect()
    }

    /// Notes that the peer cannot connect to this broker.
    pub(super) fn cannot_connect(&self, peer: &AcceptedPeer) {
        if let Some(known) = self.starts.lock().get_mut(&peer.broker) {
            known.cannot_connect = Some(Instant::now());
        }
    }

    /// The brokers that keep saying that they cannot connect to this one.
    pub(crate) fn unable_to_connect(&self) -> Vec<BrokerId> {
        let starts = self.starts.lock();
        let says_so = |known: &KnownStart| {
            known
                .cannot_connect
                .is_some_and(|said| said.elapsed() < SILENCE_MAX)
        };
        let unable = starts.iter().filter(|(_, known)| says_so(known));
        unable.map(|(broker, _)| *broker).collect()
    }

    /// Whether most of the other brokers say that they cannot connect to this one.
    pub(super) fn is_unreachable(&self) -> bool {
        let starts = self.starts.lock();
        let says_so = |known: &&KnownStart| {
            let said = known.cannot_connect;
            said.is_some_and(|said| said.elapsed() < COMPLAINT_WITHIN)
        };
        let registered = starts.values().filter(|known| known.is_registered);
        let complaints = registered.clone().filter(says_so).count();
        complaints * 2 > registered.count()
    }

    /// What the clocks of the other brokers show now.
    pub(super) fn clocks(&self) -> Vec<u64> {
        let starts = self.starts.lock();
        let clocks = starts.values().filter_map(|known| known.clock);
        let recent = clocks.filter(|(_, heard)| heard.elapsed() < CLOCK_WITHIN);
        let now = recent.map(|(time_ms, heard)| time_ms.saturating_add(millis(heard.elapsed())));
        now.collect()
    }

    /// Notes that a connection of the peer broke. Its process has probably ended, so its next one
    /// need not wait.
    pub(crate) fn lost(&self, peer: &AcceptedPeer) {
        if let Some(known) = self.starts.lock().get_mut(&peer.broker)
            && !peer.superseded.is_cancelled()
        {
            known.may_have_ended = true;
        }
    }

    /// Takes over a start that `__cluster` shows. It is newer than what this broker has seen if
    /// others accepted the process first.
    pub(crate) fn learn_registered(&self, broker: BrokerId, boot: u64, process: u64) {
        let mut starts = self.starts.lock();
        let known = starts.entry(broker).or_insert_with(|| KnownStart {
            boot,
            process,
            heard: long_ago(),
            clock: None,
            cannot_connect: None,
            may_have_ended: false,
            is_unreachable: false,
            is_registered: true,
            copies: BTreeMap::new(),
            superseded: CancellationToken::new(),
        });
        known.is_registered = true;
        if boot > known.boot {
            known.replace(boot, process, long_ago());
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.starts.lock().len()
    }
}

/// A moment at which no process counts as alive any more.
fn long_ago() -> Instant {
    let now = Instant::now();
    now.checked_sub(ALIVE_WITHIN).unwrap_or(now)
}

/// Makes room for a broker that `__cluster` does not list, so that strangers cannot fill the memory.
fn forget_one_if_full(starts: &mut HashMap<BrokerId, KnownStart>) {
    let unregistered = || starts.iter().filter(|(_, known)| !known.is_registered);
    if unregistered().count() < UNREGISTERED_MAX {
        return;
    }
    let silent_longest = unregistered().min_by_key(|(_, known)| known.heard);
    if let Some(broker) = silent_longest.map(|(broker, _)| *broker) {
        starts.remove(&broker);
    }
}

/// Whether an operator has accepted, after the start `boot`, that the directory has gone back in time (S34).
pub(super) fn is_restored_since(hello: &PeerHello, boot: u64) -> bool {
    restored_boot(hello) > boot
}

fn restored_boot(hello: &PeerHello) -> u64 {
    hello.history.as_ref().map_or(0, |it| it.restored_boot)
}

/// Where the lists of a hello have the start `boot`. Their first entries belong to the start before its own.
pub(super) fn earlier_position(hello: &PeerHello, boot: u64) -> Option<usize> {
    usize::try_from(hello.boot.checked_sub(boot)?.checked_sub(1)?).ok()
}

/// Whether the `known` process is among the earlier ones of the hello, at its start. A hello that no
/// longer reaches back so far is believed.
pub(super) fn continues(hello: &PeerHello, boot: u64, known: u64) -> bool {
    match earlier_position(hello, boot).and_then(|at| hello.earlier_process_ids.get(at)) {
        _ if is_restored_since(hello, boot) => true,
        Some(process) => *process == known || known == 0,
        // Starts are counted from 1 and the newest are listed, so a shorter list belongs to another
        // directory.
        None => hello.earlier_process_ids.len() >= EARLIER_PROCESSES_MIN,
    }
}
