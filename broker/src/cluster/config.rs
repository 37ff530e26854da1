//! What a broker passes to its part of the cluster at the start.

use std::sync::Arc;
use std::time::Duration;

use qute_env::net::UdpSocket;
use qute_log::Store;
use qute_raft::{Peers, RaftGroups, RaftReplica};
use tokio::sync::{mpsc, watch};

use super::metadata::view::ClusterView;
use crate::clock::Clock;
use crate::replicas::Replicas;

/// Who this broker is and whom it looks for.
#[derive(Clone, Debug, Default)]
pub struct ClusterConfig {
    /// The name people see.
    pub name: String,
    /// Where clients reach this broker, `host:port`.
    pub client_address: String,
    /// Where brokers reach it over TCP.
    pub peer_address: String,
    /// Where gossip reaches it over UDP.
    pub gossip_address: String,
    /// Failure domain; may be empty.
    pub rack: String,
    /// TCP addresses of peers.
    pub seeds: Vec<String>,
    /// How many brokers found the cluster; 0: join only (with seeds).
    pub expect: u32,
    /// The size of a segment where the topic does not set it.
    pub segment_bytes: u64,
    /// The largest number of replicas on this broker.
    pub replicas_max: u64,
    /// The replicas of a broker that is out of reach for so long are replaced.
    pub lost_after: Duration,
    /// Others need no encryption to reach this broker.
    pub insecure: bool,
}

/// The lower layers of the broker.
pub struct Dependencies {
    /// The data directory.
    pub store: Store,
    /// The other brokers.
    pub peers: Peers,
    /// The Raft groups.
    pub groups: RaftGroups,
    /// The replicas on this broker.
    pub replicas: Replicas,
    /// Gets every replica that has been opened.
    pub opened: mpsc::Receiver<RaftReplica>,
    /// Where the replica of `__cluster` publishes what it has applied.
    pub view: watch::Receiver<Arc<ClusterView>>,
    /// Bound already.
    pub gossip_socket: UdpSocket,
    /// Time.
    pub clock: Arc<dyn Clock>,
}
