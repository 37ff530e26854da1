//! What all connections of a broker share, in both directions.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::{LeaderHints, PeerHello, PeerMessage};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::age::Ages;
use super::copying::CopyLimit;
use super::dial::Dial;
use super::hello::{HelloRefusal, Identity, PROTOCOL_VERSIONS, check_cluster, common_version};
use super::identity::{AcceptedPeer, KnownPeers};

/// Receives the hints of a peer about the groups that it leads. Must not block.
pub type HintSink = Arc<dyn Fn(LeaderHints) + Send + Sync>;

/// What all connections share.
pub(super) struct Context {
    pub(super) identity: Identity,
    pub(super) earlier_processes: Vec<u64>,
    pub(super) dial: Dial,
    pub(super) cluster: watch::Sender<Option<ClusterId>>,
    pub(super) addresses: watch::Sender<BTreeMap<BrokerId, String>>,
    pub(super) known: KnownPeers,
    pub(super) ages: Ages,
    pub(super) hints: OnceLock<HintSink>,
    pub(super) copy_limit: CopyLimit,
    /// Notified when a group may need another leader.
    pub(super) review_requested: Notify,
    pub(super) shutdown: CancellationToken,
}

impl Context {
    pub(super) fn address(&self, peer: BrokerId) -> Option<String> {
        self.addresses.borrow().get(&peer).cloned()
    }

    /// The hello of this broker, once it belongs to a cluster.
    pub(super) fn hello(&self) -> Option<PeerHello> {
        let cluster = (*self.cluster.borrow())?;
        Some(self.hello_in(Some(cluster)))
    }

    pub(super) fn hello_in(&self, cluster: Option<ClusterId>) -> PeerHello {
        // S23: without its past, an outdated directory continues no start. Otherwise a unary call to a broker that has not heard
        // as much would make it the newest one there, and the right directory would be refused.
        let (earlier_process_ids, history) = match self.ages.outdated.is_cancelled() {
            true => (Vec::new(), None),
            false => (self.earlier_processes.clone(), self.ages.present_history()),
        };
        PeerHello {
            cluster_id: cluster.map(ClusterId::to_wire).unwrap_or_default(),
            broker_id: self.identity.broker.0,
            boot: self.identity.boot,
            oldest_protocol_version: *PROTOCOL_VERSIONS.start(),
            newest_protocol_version: *PROTOCOL_VERSIONS.end(),
            process_id: self.identity.process,
            earlier_process_ids,
            history,
        }
    }

    pub(super) fn accept(&self, hello: &PeerHello) -> Result<AcceptedPeer, HelloRefusal> {
        let cluster = *self.cluster.borrow();
        common_version(hello)?;
        let broker = check_cluster(cluster, hello)?;
        if self.ages.outdated.is_cancelled() {
            return Err(HelloRefusal::NotFormed);
        }
        if let Some(heard) = self.ages.missed_by(hello) {
            return Err(HelloRefusal::Copied {
                broker,
                boot: hello.boot,
                known: heard.boot,
            });
        }
        let peer = self.known.accept(self.identity, cluster, hello)?;
        // S23. A stranger is no witness.
        if self.ages.is_reverted(self.identity.process, hello) && self.address(broker).is_some() {
            self.ages.outdated.cancel();
            return Err(HelloRefusal::NotFormed);
        }
        Ok(peer)
    }

    /// Notes what a message says about its sender.
    pub(super) fn heard(&self, peer: &AcceptedPeer, message: &PeerMessage) {
        self.known.heard(peer, message.time_ms);
        // Strangers must not fill the meta log.
        if self.addresses.borrow().contains_key(&peer.broker) {
            self.ages.hear(peer, message.age);
        }
    }
}
