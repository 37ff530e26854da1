//! The checks of a hello that need no memory of earlier ones: protocol versions, cluster, ranges.

use std::ops::RangeInclusive;

use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::PeerHello;
use qute_proto::v1;

/// The versions of the protocol between brokers that this release speaks.
pub const PROTOCOL_VERSIONS: RangeInclusive<u32> = 1..=1;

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

pub(super) fn check_cluster(
    cluster: Option<ClusterId>,
    hello: &PeerHello,
) -> Result<BrokerId, HelloRefusal> {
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
