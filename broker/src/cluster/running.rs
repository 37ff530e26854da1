//! What a member of a cluster runs: the tasks behind [`super::Cluster`], in the order in which
//! they start.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_env::Threshold;
use qute_env::net::UdpSocket;
use qute_log::ReplicaKey;
use qute_proto::ids::{BrokerId, ClusterId, PartitionId};
use qute_proto::internal::FoundingSet;
use tokio::sync::{mpsc, watch};

use super::bootstrap::record::ClusterMembership;
use super::bootstrap::replacement;
use super::controller;
use super::facade::{Inner, spawn};
use super::features;
use super::moves::Moves;
use super::planner;
use super::reconciler::Reconciler;
use super::reconnect::Reconnect;
use super::recovery::survivors;
use super::state::ClusterState;
use super::view::ClusterView;
use crate::directory::topics::TopicEntry;
use crate::directory::{Directory, leader_hints};
use crate::gossip::{self, Gossip, GossipMembers};
use crate::replicas::{
    FirstPlacement, Prepared, ReplicaSettings, ReplicaSpec, ReplicaState, Service,
};
use qute_raft::{LogUse, RaftReplica};

const CLUSTER_SEGMENT_BYTES: Threshold<u64> = Threshold::new(
    "cluster.metadata_segment_bytes",
    16 << 20,
    &[4 << 10, 16 << 10],
);
/// How much later each further founder initializes `__cluster`.
const INITIALIZE_DELAY: Duration = Duration::from_secs(1);

/// `__cluster` is read through the views that its state machine publishes.
struct ClusterReplica;

impl Service for ClusterReplica {
    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// What a replica of `__cluster` needs to open.
#[must_use]
pub fn prepare(views: &watch::Sender<Arc<ClusterView>>) -> Prepared {
    Prepared {
        state_machine: Box::new(ClusterState::new(views)),
        log_use: LogUse::Commands,
        serve: Box::new(|_raft| Arc::new(ClusterReplica)),
    }
}

/// Founds or joins a cluster, then runs everything that a member does.
pub(super) async fn run(
    inner: Arc<Inner>,
    opened: mpsc::Receiver<RaftReplica>,
    gossip_socket: UdpSocket,
) {
    let membership = match inner.bootstrap.run().await {
        Ok(membership) => membership,
        Err(error) => {
            inner.fatal.send_replace(Some(error.to_string()));
            return;
        }
    };
    inner.peers.set_cluster(membership.cluster);
    let directory = Arc::clone(&inner.directory);
    inner.peers.on_hints(Arc::new(move |hints| {
        directory.leaders.learn_hints(&hints);
    }));
    let directory = Arc::clone(&inner.directory);
    spawn(
        &inner,
        leader_hints::run(directory, inner.peers.clone(), opened),
    );
    // What was known before the restart, for the first addresses.
    if let Some(set) = &membership.founding {
        set.brokers
            .iter()
            .for_each(|broker| inner.directory.addresses.learn(broker));
    }
    locate_replicas(&inner);
    let cluster = start_reconciler(&inner, &membership);
    cluster_settled(&inner, cluster).await;
    spawn(&inner, keep_directory(Arc::clone(&inner)));
    spawn(
        &inner,
        follow_cluster_replica(Arc::clone(&inner), membership.founding.clone()),
    );
    spawn(
        &inner,
        gossip_once_registered(Arc::clone(&inner), membership.cluster, gossip_socket),
    );
    start_member_tasks(&inner);
    let error = replacement::run(&inner, membership.replica).await;
    inner.fatal.send_replace(Some(error.to_string()));
}

/// S24: tells the replicas whom they have to ask before a forced election.
fn locate_replicas(inner: &Arc<Inner>) {
    let weak = Arc::downgrade(inner);
    inner.groups.locate_replicas(move |partition| {
        let inner = weak.upgrade()?;
        let view = Arc::clone(&inner.view.borrow());
        survivors::known_replicas(&view, inner.is_registered(&view), partition)
    });
}

/// Has the replicas opened that this broker shall have, the one of `__cluster` first.
fn start_reconciler(inner: &Arc<Inner>, membership: &ClusterMembership) -> ReplicaKey {
    let key = ReplicaKey {
        partition: PartitionId::CLUSTER,
        replica: membership.replica,
    };
    let voters = membership
        .founding
        .as_ref()
        .map(controller::founding_voters);
    // S10: the founders that vote make the group, with exactly the founding voters.
    let voters = voters.filter(|voters| voters.contains_key(&key.replica));
    let rank = u32::try_from(key.replica.0.saturating_sub(1)).unwrap_or(u32::MAX);
    let spec = ReplicaSpec {
        settings: ReplicaSettings {
            segment_bytes: CLUSTER_SEGMENT_BYTES.get(),
            ..ReplicaSettings::default()
        },
        first: voters.map(|voters| FirstPlacement {
            voters,
            delay: INITIALIZE_DELAY.saturating_mul(rank),
        }),
        ..ReplicaSpec::default()
    };
    let reconciler = Reconciler {
        own: inner.me_id(),
        cluster: (key, spec),
        membership: inner.bootstrap.membership(),
        store: inner.groups.store().clone(),
        lost: inner.peers.lost_brokers(),
        replicas: inner.replicas.clone(),
        segment_bytes: inner.segment_bytes,
        proposer: Arc::clone(&inner.proposer),
        unknown: inner.unknown.clone(),
    };
    let reconciling = reconciler.run(inner.view.clone(), inner.directory.leaders.changes());
    spawn(inner, reconciling);
    let moves = Moves::new(inner.replicas.clone(), Arc::clone(&inner.proposer));
    let moving = moves.run(inner.view.clone(), inner.directory.leaders.changes());
    spawn(inner, moving);
    key
}

/// Waits until the replica of `__cluster` has applied what it knew before the restart, or has failed.
async fn cluster_settled(inner: &Inner, cluster: ReplicaKey) {
    let mut changes = inner.replicas.watch();
    loop {
        changes.borrow_and_update();
        match inner.replicas.states().get(&cluster) {
            None | Some(ReplicaState::Opening) => {}
            Some(_) => return,
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Does the work of the controller while this broker's replica of `__cluster` leads. It can fail and be
/// opened again; the other replicas go on serving meanwhile.
async fn follow_cluster_replica(inner: Arc<Inner>, founding: Option<FoundingSet>) {
    let mut changes = inner.replicas.watch();
    loop {
        changes.borrow_and_update();
        if let Some(raft) = inner.replicas.raft(PartitionId::CLUSTER) {
            inner.cluster_replica.send_replace(Some(raft.clone()));
            let proposer = Arc::clone(&inner.proposer);
            let planning = planner::run(Arc::clone(&inner), raft.clone());
            let leading = controller::lead(raft, founding.clone(), proposer, inner.view.clone());
            tokio::join!(leading, planning);
            // Its log can be opened again once nobody holds it.
            inner.cluster_replica.send_replace(None);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

fn start_member_tasks(inner: &Arc<Inner>) {
    let reconnect = Reconnect {
        me: inner.me.clone(),
        seeds: inner.seeds.clone(),
        peers: inner.peers.clone(),
        calls: Arc::clone(&inner.calls),
        addresses: Arc::clone(&inner.directory.addresses),
        view: inner.view.clone(),
    };
    spawn(inner, reconnect.run());
    let register = controller::register(
        inner.me.clone(),
        Arc::clone(&inner.proposer),
        inner.view.clone(),
    );
    let fatal = inner.fatal.clone();
    spawn(inner, async move {
        let reason = register.await;
        fatal.send_replace(Some(reason));
    });
    let (fatal, mut view, me) = (inner.fatal.clone(), inner.view.clone(), inner.me_id());
    spawn(inner, async move {
        let is_removed = |view: &Arc<ClusterView>| view.removed_brokers.contains(&me);
        if view.wait_for(is_removed).await.is_ok() {
            let text =
                "this broker was removed from its cluster: its data directory is no longer needed";
            fatal.send_replace(Some(text.to_owned()));
        }
    });
    let (fatal, mut view) = (inner.fatal.clone(), inner.view.clone());
    spawn(inner, async move {
        let is_newer = |view: &Arc<ClusterView>| view.feature_level > features::level_max();
        if let Ok(view) = view.wait_for(is_newer).await {
            // S25: what the others write means nothing to this release, or something else.
            fatal.send_replace(Some(format!(
                "the cluster has feature level {}, and this release knows {} at most: install the release that the \
                 other brokers run",
                view.feature_level,
                features::level_max()
            )));
        }
    });
}

/// Starts gossip when `__cluster` lists this process. A process that runs on a copied data directory
/// never gets there (S23), and must not speak in the name of the broker that it was copied from.
async fn gossip_once_registered(inner: Arc<Inner>, cluster: ClusterId, socket: UdpSocket) {
    let mut view = inner.view.clone();
    let is_ready =
        |view: &Arc<ClusterView>| inner.is_registered(view) && !view.gossip_keys.is_empty();
    if view.wait_for(is_ready).await.is_ok() {
        start_gossip(&inner, cluster, socket).await;
    }
}

async fn start_gossip(inner: &Arc<Inner>, cluster: ClusterId, socket: UdpSocket) {
    let address = match resolve(&inner.me.gossip_address).await {
        Some(address) => address,
        None => match socket.local_addr() {
            Ok(address) => address,
            Err(error) => {
                tracing::error!(%error, "gossip does not run");
                return;
            }
        },
    };
    let local = gossip::Local {
        cluster,
        broker: inner.me_id(),
        boot: inner.me.boot,
        address,
    };
    let keys = inner.view.borrow().gossip_keys.clone();
    let running = Gossip::start(socket, local, &keys);
    let members = running.members();
    *inner.gossip.lock() = Some(running);
    spawn(inner, keep_liveness(Arc::clone(inner), members));
    spawn(inner, introduce(Arc::clone(inner)));
}

/// Passes on to the directory what gossip says about the other brokers.
async fn keep_liveness(inner: Arc<Inner>, mut members: watch::Receiver<Arc<GossipMembers>>) {
    let mut view = inner.view.clone();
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
        inner.directory.set_liveness(liveness.collect());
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

/// Tells gossip where brokers are, and which keys they have.
async fn introduce(inner: Arc<Inner>) {
    let mut changes = inner.directory.addresses.changes();
    let mut view = inner.view.clone();
    loop {
        changes.borrow_and_update();
        let keys = view.borrow_and_update().gossip_keys.clone();
        let mut peers = Vec::new();
        for broker in inner.directory.addresses.all() {
            if let Some(address) = resolve(&broker.gossip_address).await {
                peers.push(gossip::Peer {
                    broker: BrokerId(broker.broker_id),
                    boot: broker.boot,
                    address,
                });
            }
        }
        let hosts = peers.iter().map(|peer| peer.address.ip().to_canonical());
        inner.directory.set_broker_hosts(hosts.collect());
        let told = inner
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
            changed = has_new_key => if changed.is_err() {
                return;
            },
        }
    }
}

async fn resolve(address: &str) -> Option<SocketAddr> {
    qute_env::net::resolve(address).await.ok()?.first().copied()
}

/// Keeps the directory and the addresses of peers up to date with the view.
async fn keep_directory(inner: Arc<Inner>) {
    let mut view = inner.view.clone();
    let mut changes = inner.directory.addresses.changes();
    loop {
        let now = Arc::clone(&view.borrow_and_update());
        changes.borrow_and_update();
        update_directory(&inner.directory, &now);
        for broker in now
            .brokers
            .values()
            .filter(|broker| broker.id != inner.me_id())
        {
            // S23: the cluster's own record of starts.
            inner
                .peers
                .learn_registered(broker.id, broker.boot, broker.process_id);
        }
        inner.peers.set_removed(now.removed_brokers.clone());
        // S24: a survivor may have missed that others have joined.
        let is_recovering = !inner.peers.lost_brokers().is_empty() && !inner.is_registered(&now);
        let is_incomplete = now.cluster_id.is_none() || is_recovering;
        // Other brokers that were heard of during the bootstrap are not connected to.
        let is_member = |id: &BrokerId| is_incomplete || now.brokers.contains_key(id);
        let addresses = inner
            .directory
            .addresses
            .all()
            .into_iter()
            .map(|broker| (BrokerId(broker.broker_id), broker.peer_address))
            .filter(|(id, _)| is_member(id))
            .collect();
        inner.peers.set_addresses(addresses);
        tokio::select! {
            changed = view.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            Ok(()) = changes.changed() => {}
        }
    }
}

fn update_directory(directory: &Directory, view: &ClusterView) {
    let members = view.brokers.values();
    directory
        .addresses
        .learn_members(members.map(|broker| broker.as_ref().into()));
    if view.cluster_id.is_none() {
        return;
    }
    let topics = view.topics_by_id.iter().map(|(id, topic)| {
        let entry = TopicEntry {
            name: topic.name.clone(),
            partitions: topic.partitions.len(),
        };
        (*id, entry)
    });
    let deleted = view.tombstones.values().map(|it| it.partition.topic);
    directory.set_topics(topics.collect(), deleted);
}
