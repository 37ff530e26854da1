//! Checks the hello of another broker: its protocol versions, its cluster, and which process may
//! use a broker id (S23).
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
//!   newer start otherwise                        -> accepted: the broker has restarted
//! ```
//!
//! A refusal ends a connection and never a process: the refused broker shows the reason and tries
//! again. Only the state of `__cluster` tells a broker that another process has taken its place.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::PeerHello;
use qute_proto::v1;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The versions of the protocol between brokers that this release speaks.
pub const PROTOCOL_VERSIONS: RangeInclusive<u32> = 1..=1;

/// A hello lists at least this many earlier processes before it leaves any out.
const EARLIER_PROCESSES_MIN: usize = 1023;

/// A process that was heard within this time is alive: another one with its broker id is a copy.
const ALIVE_WITHIN: Duration = Duration::from_secs(3);

/// A broker that is silent for longer counts as dead, and others are elected in place of its leaders.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// The clock of a broker that is silent for longer does not count.
const CLOCK_WITHIN: Duration = Duration::from_secs(10);

/// A broker that cannot connect says so every second.
const COMPLAINT_WITHIN: Duration = Duration::from_secs(5);

/// Remembered brokers that `__cluster` does not list, at most.
const UNREGISTERED_MAX: usize = 128;

/// Terms and start counters rise by single steps, so a number from a peer is at most this far above
/// the known one. A higher one is a fault, and could not be exceeded any more once it was accepted.
const RISE_MAX: u64 = 1 << 32;

/// Whether a term or a start counter from a peer can be right, given the highest known one.
#[must_use]
pub fn is_credible(number: u64, known: u64) -> bool {
    number
        .checked_sub(known)
        .is_none_or(|rise| rise <= RISE_MAX)
}

/// The clock of this machine, Unix milliseconds. It can jump in both directions.
#[must_use]
pub fn wall_ms() -> u64 {
    let now_ms = qute_env::time::unix_ms();
    // Tests give brokers wrong clocks. Builds for production have no such variable.
    #[cfg(debug_assertions)]
    let now_ms = now_ms.saturating_add_signed(*TEST_AHEAD_MS);
    now_ms
}

#[cfg(debug_assertions)]
static TEST_AHEAD_MS: std::sync::LazyLock<i64> = std::sync::LazyLock::new(|| {
    let ahead = std::env::var("TEST_QUTE_CLOCK_AHEAD_MS").ok();
    ahead.and_then(|ahead| ahead.parse().ok()).unwrap_or(0)
});

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The process that runs a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The broker id from the data directory.
    pub broker: BrokerId,
    /// The start counter: it rises at each start and is synced before it is used.
    pub boot: u64,
    /// A random number of this process.
    pub process: u64,
}

/// Why the hello of a broker was refused. Every refusal is retried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloRefusal {
    /// The hello is missing, or a field of it is invalid.
    #[error("no valid hello: {0}")]
    Malformed(&'static str),
    /// The two brokers have no protocol version in common.
    #[error(
        "it speaks the protocol versions {oldest} to {newest}, this broker {} to {}: upgrade the \
         older one",
        PROTOCOL_VERSIONS.start(),
        PROTOCOL_VERSIONS.end()
    )]
    ProtocolVersion {
        /// The oldest version that the other broker speaks.
        oldest: u32,
        /// The newest one.
        newest: u32,
    },
    /// The other broker belongs to another cluster.
    #[error("cluster {theirs} is not this broker's cluster {ours}")]
    WrongCluster {
        /// The cluster of this broker.
        ours: ClusterId,
        /// The cluster of the other one.
        theirs: ClusterId,
    },
    /// One of the two brokers does not belong to a cluster yet.
    #[error("not part of a cluster yet")]
    NotFormed,
    /// It was removed from the cluster.
    #[error("broker {0} was removed from the cluster: to return, it needs an empty data directory")]
    Removed(BrokerId),
    /// S23: another process has shown the same broker id, with this start or a newer one.
    #[error(
        "start {boot} of broker {broker} does not continue start {known}, which the cluster knows: \
         its data directory is a copy or an old backup. Stop that process and keep its directory: if \
         the newest one is lost, it may hold records that no other broker has"
    )]
    Copied {
        /// The broker id.
        broker: BrokerId,
        /// The refused start.
        boot: u64,
        /// The newest known start.
        known: u64,
    },
    /// S23: the process that showed the broker id first is still alive. It may end soon.
    #[error(
        "broker {broker} is still alive in another process (start {known}): stop one of the two; if \
         both were meant to run, one data directory is a copy"
    )]
    InUse {
        /// The broker id.
        broker: BrokerId,
        /// The start of the process that is alive.
        known: u64,
    },
}

impl HelloRefusal {
    /// The error that is sent to the refused broker.
    #[must_use]
    pub fn to_wire(&self) -> v1::Error {
        let code = match self {
            Self::ProtocolVersion { .. } => v1::ErrorCode::ProtocolVersion,
            Self::WrongCluster { .. } => v1::ErrorCode::WrongCluster,
            Self::NotFormed | Self::InUse { .. } => v1::ErrorCode::NotReady,
            Self::Malformed(_) | Self::Copied { .. } | Self::Removed(_) => {
                v1::ErrorCode::InvalidArgument
            }
        };
        v1::Error {
            code: code.into(),
            message: self.to_string(),
            ..Default::default()
        }
    }
}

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
}

impl KnownStart {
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
            superseded: CancellationToken::new(),
        });
        if known.process == 0 && hello.boot >= known.boot {
            known.process = hello.process_id;
            known.boot = hello.boot;
        }
        if hello.process_id != known.process || hello.boot != known.boot {
            if hello.boot <= known.boot || !continues(hello, known) {
                return Err(copied(known.boot));
            }
            let is_heard = now.duration_since(known.heard) < ALIVE_WITHIN;
            if is_heard && !known.may_have_ended && !known.superseded.is_cancelled() {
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

    /// New connections of these brokers are refused. Open ones last, so that the broker hears of it.
    pub(crate) fn set_removed(&self, removed: BTreeSet<BrokerId>) {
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
    pub(crate) fn unreachable(&self, broker: BrokerId) {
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
    pub(crate) fn cannot_connect(&self, peer: &AcceptedPeer) {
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
    pub(crate) fn is_unreachable(&self) -> bool {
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
    pub(crate) fn clocks(&self) -> Vec<u64> {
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

/// The highest protocol version that both brokers speak.
///
/// # Errors
/// [`HelloRefusal::ProtocolVersion`].
pub fn common_version(hello: &PeerHello) -> Result<u32, HelloRefusal> {
    let (oldest, newest) = (hello.oldest_protocol_version, hello.newest_protocol_version);
    let common = newest.min(*PROTOCOL_VERSIONS.end());
    if common < oldest || common < *PROTOCOL_VERSIONS.start() {
        return Err(HelloRefusal::ProtocolVersion { oldest, newest });
    }
    Ok(common)
}

/// Whether the known process is among the earlier ones of the hello, at its start. A hello that no
/// longer reaches back so far is believed.
fn continues(hello: &PeerHello, known: &KnownStart) -> bool {
    // The first entry belongs to the start before this one.
    let position = hello
        .boot
        .checked_sub(known.boot)
        .and_then(|n| n.checked_sub(1));
    let process = position
        .and_then(|position| usize::try_from(position).ok())
        .and_then(|position| hello.earlier_process_ids.get(position));
    match process {
        Some(process) => *process == known.process || known.process == 0,
        // Starts are counted from 1 and the newest are listed, so a shorter list belongs to another
        // directory.
        None => hello.earlier_process_ids.len() >= EARLIER_PROCESSES_MIN,
    }
}

fn check_cluster(cluster: Option<ClusterId>, hello: &PeerHello) -> Result<BrokerId, HelloRefusal> {
    if hello.broker_id == 0 || hello.process_id == 0 {
        return Err(HelloRefusal::Malformed(
            "the broker or the process is not named",
        ));
    }
    if hello.cluster_id.is_empty() {
        return Err(HelloRefusal::NotFormed);
    }
    let theirs = ClusterId::from_wire(&hello.cluster_id).ok_or(HelloRefusal::Malformed(
        "the cluster id does not have 16 bytes",
    ))?;
    match cluster {
        None => Err(HelloRefusal::NotFormed),
        Some(ours) if ours != theirs => Err(HelloRefusal::WrongCluster { ours, theirs }),
        Some(_) => Ok(BrokerId(hello.broker_id)),
    }
}
