//! Runs gossip with the brokers and keys of the view, and tells the directory which brokers are alive.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::net::UdpSocket;
use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::BrokerAddress;
use tokio::sync::watch;

use crate::cluster::metadata::view::ClusterView;
use crate::directory::Directory;
use crate::gossip::{self, Gossip, GossipMembers};

/// The DNS record of a restarted pod or machine appears or changes after its broker has registered.
const RESOLVE_PERIOD: Duration = Duration::from_secs(5);

/// The last address that each `HOST:PORT` has resolved to.
type Resolved = BTreeMap<String, SocketAddr>;

pub(super) struct FailureDetector {
    directory: Arc<Directory>,
    view: watch::Receiver<Arc<ClusterView>>,
    // Set while gossip runs. Never held across an await.
    gossip: Mutex<Option<Gossip>>,
}

impl FailureDetector {
    pub(super) fn new(directory: Arc<Directory>, view: watch::Receiver<Arc<ClusterView>>) -> Self {
        Self {
            directory,
            view,
            gossip: Mutex::default(),
        }
    }

    /// Starts gossip when `__cluster` lists this process. A process that runs on a copied data directory
    /// never gets there (S23), and must not speak in the name of the broker that it was copied from.
    pub(super) async fn run(
        self: Arc<Self>,
        me: BrokerAddress,
        cluster: ClusterId,
        socket: UdpSocket,
    ) {
        let is_ready =
            |view: &Arc<ClusterView>| view.lists_process(&me) && !view.gossip_keys.is_empty();
        if self.view.clone().wait_for(is_ready).await.is_err() {
            return;
        }
        let bound = match socket.local_addr() {
            Ok(address) => address,
            Err(error) => {
                tracing::error!(%error, "gossip does not run");
                return;
            }
        };
        let address = resolve(&me.gossip_address, bound).await.unwrap_or(bound);
        let local = gossip::Local {
            cluster,
            broker: BrokerId(me.broker_id),
            boot: me.boot,
            address,
        };
        let keys = self.view.borrow().gossip_keys.clone();
        let running = Gossip::start(socket, local, &keys);
        let members = running.members();
        *self.gossip.lock() = Some(running);
        let resolved = watch::Sender::default();
        tokio::join!(
            self.keep_liveness(members),
            self.keep_resolved(&resolved, bound),
            self.introduce(resolved.subscribe())
        );
    }

    /// Ends gossip, if it runs.
    pub(super) async fn stop(&self, says_goodbye: bool) {
        let gossip = self.gossip.lock().take();
        match gossip {
            Some(gossip) if says_goodbye => gossip.leave().await,
            Some(gossip) => gossip.abort().await,
            None => {}
        }
    }

    /// Passes on to the directory what gossip says about the other brokers.
    async fn keep_liveness(&self, mut members: watch::Receiver<Arc<GossipMembers>>) {
        let mut view = self.view.clone();
        loop {
            let now = Arc::clone(&view.borrow_and_update());
            let heard = Arc::clone(&members.borrow_and_update());
            // S23: gossip about another start than the registered one is about a copy, or out of date.
            let is_current = |id: &BrokerId, boot| {
                let registered = now.brokers.get(id);
                registered.is_none_or(|known| known.boot == boot)
            };
            let current = heard.iter().filter(|(id, it)| is_current(id, it.boot));
            let liveness = current.map(|(id, member)| (*id, member.liveness));
            self.directory.set_liveness(liveness.collect());
            tokio::select! {
                changed = members.changed() => if changed.is_err() {
                    return;
                },
                changed = view.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    /// Runs beside [`Self::introduce`], so that slow DNS holds up no new key.
    async fn keep_resolved(&self, resolved: &watch::Sender<Resolved>, bound: SocketAddr) {
        let mut changes = self.directory.addresses.changes();
        loop {
            changes.borrow_and_update();
            let brokers = self.directory.addresses.all();
            let names = Vec::from_iter(brokers.into_iter().map(|it| it.gossip_address));
            resolved.send_if_modified(|known| {
                known.retain(|name, _| names.contains(name));
                false
            });
            let lookups = names.iter().map(|name| async move {
                if let Some(address) = resolve(name, bound).await {
                    resolved
                        .send_if_modified(|it| it.insert(name.clone(), address) != Some(address));
                }
            });
            futures::future::join_all(lookups).await;
            if let Ok(Err(_)) = tokio::time::timeout(RESOLVE_PERIOD, changes.changed()).await {
                return;
            }
        }
    }

    /// Tells gossip where brokers are, and which keys they have.
    async fn introduce(&self, mut resolved: watch::Receiver<Resolved>) {
        let mut changes = self.directory.addresses.changes();
        let mut view = self.view.clone();
        loop {
            changes.borrow_and_update();
            let keys = view.borrow_and_update().gossip_keys.clone();
            let addresses = resolved.borrow_and_update().clone();
            let mut peers = Vec::new();
            for broker in self.directory.addresses.all() {
                if let Some(&address) = addresses.get(&broker.gossip_address) {
                    peers.push(gossip::Peer {
                        broker: BrokerId(broker.broker_id),
                        boot: broker.boot,
                        address,
                    });
                }
            }
            let hosts = peers.iter().map(|peer| peer.address.ip().to_canonical());
            self.directory.set_broker_hosts(hosts.collect());
            let told = self
                .gossip
                .lock()
                .as_ref()
                .map(|gossip| gossip.introducer());
            if let Some(introducer) = told {
                introducer.introduce(peers, keys.clone()).await;
            }
            let has_new_key = view.wait_for(|view| view.gossip_keys != keys);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                changed = resolved.changed() => if changed.is_err() {
                    return;
                },
                changed = has_new_key => if changed.is_err() {
                    return;
                },
            }
        }
    }
}

/// The resolver's first address that the socket can send to. One on `[::]` can send to all.
async fn resolve(address: &str, bound: SocketAddr) -> Option<SocketAddr> {
    let is_dual_stack = bound.is_ipv6() && bound.ip().is_unspecified();
    let found = qute_env::net::resolve(address).await.ok()?.into_iter();
    found.min_by_key(|it| !is_dual_stack && it.is_ipv4() != bound.is_ipv4())
}
