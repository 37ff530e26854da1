//! Brokers without their client side, over real stores and sockets.

use std::collections::HashMap;
use std::path::Path;

use qute_env::net::UdpSocket;
use qute_proto::ids::{BrokerId, TopicId};
use qute_proto::v1::TopicInfo;
use qute_proto::v1::cluster_client::ClusterClient;
use tonic::transport::Channel;

use crate::api::cluster::*;
use crate::api::peer::PeerApi;
use crate::api::server::{accept_all, serve};
use crate::cluster::{ClusterConfig, Dependencies};
use crate::records::replica::Replica;
use crate::replicas::Replicas;
use crate::wait::{LONG, found, until};
use qute_log::{Store, StoreConfig};
use qute_raft::{Identity, Peers, RaftGroups};

pub(super) struct Node {
    pub(super) cluster: Cluster,
    pub(super) replicas: Replicas,
    pub(super) peers: Peers,
    pub(super) store: Store,
    pub(super) api: ClusterApi,
    pub(super) stop: CancellationToken,
    pub(super) server: tokio::task::JoinHandle<()>,
}

/// Listening, but not started: so that all addresses are known first.
pub(super) struct Seat {
    pub(super) listener: std::net::TcpListener,
    pub(super) address: String,
}

pub(super) fn seat() -> Seat {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    Seat { listener, address }
}

pub(super) async fn start(dir: &Path, seat: Seat, seeds: &[String], expect: u32) -> Node {
    start_over(StoreConfig::new(dir), seat, seeds, expect).await
}

pub(super) async fn start_over(
    store: StoreConfig,
    seat: Seat,
    seeds: &[String],
    expect: u32,
) -> Node {
    let store = tokio::task::spawn_blocking(move || Store::open(store))
        .await
        .unwrap()
        .unwrap();
    let peers = Peers::new(
        Identity {
            broker: store.identity(),
            boot: store.boot(),
            process: store.process(),
        },
        store.earlier_processes(),
        qute_raft::dial_unencrypted(),
    );
    let groups = RaftGroups::new(store.clone(), peers.clone());
    let clock: Arc<dyn crate::clock::Clock> = Arc::new(crate::clock::ManualClock::new(1));
    let (views, view) = tokio::sync::watch::channel(Arc::default());
    let state_clock = Arc::clone(&clock);
    let (replicas, opened) = Replicas::start(
        groups.clone(),
        usize::MAX,
        Box::new(move |partition, settings| match partition.topic {
            TopicId::CLUSTER => crate::cluster::metadata::prepare(&views),
            _ => Replica::prepare(settings, &state_clock),
        }),
    );
    let gossip_socket = UdpSocket::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let config = ClusterConfig {
        name: seat.address.clone(),
        client_address: seat.address.clone(),
        peer_address: seat.address.clone(),
        gossip_address: gossip_socket.local_addr().unwrap().to_string(),
        rack: String::new(),
        seeds: seeds.to_vec(),
        expect,
        segment_bytes: 1 << 20,
        replicas_max: 1000,
        lost_after: std::time::Duration::from_secs(900),
        insecure: false,
    };
    let base = Dependencies {
        store: store.clone(),
        peers: peers.clone(),
        groups,
        replicas: replicas.clone(),
        opened,
        view,
        gossip_socket,
        clock,
    };
    let cluster = Cluster::start(config, base).unwrap();
    let stop = CancellationToken::new();
    let listener = tokio::net::TcpListener::from_std(seat.listener).unwrap();
    let api = ClusterApi::new(
        cluster.clone(),
        crate::api::rights::AccessControl::new(cluster.watch_view(), Default::default()),
        None,
        stop.clone(),
    );
    let control = crate::api::rights::AccessControl::new(
        cluster.watch_view(),
        crate::api::audit::AuditLog::default(),
    );
    let routes = tonic::service::Routes::new(PeerApi::new(cluster.clone()).server())
        .add_service(api.server());
    let stopped = stop.clone();
    let server = tokio::spawn(async move {
        // Streams of a dead test node must not hold it up: dropped, not drained.
        tokio::select! {
            () = serve(accept_all(listener), routes, control, std::future::pending()) => {}
            () = stopped.cancelled() => {}
        }
    });
    Node {
        cluster,
        replicas,
        peers,
        store,
        api,
        stop,
        server,
    }
}

impl Node {
    pub(super) async fn ready(&self) {
        let is_ready = until("the broker to be ready", || {
            self.cluster.readiness().waits().is_empty()
        });
        let ended = tokio::time::timeout(LONG / 2, is_ready).await;
        ended.unwrap_or_else(|_| {
            panic!(
                "the broker waits for: {:?}",
                self.cluster.readiness().waits()
            )
        });
    }

    pub(super) async fn stop(self) {
        self.stop.cancel();
        self.server.await.unwrap();
        self.cluster.shutdown().await;
        self.replicas.shutdown().await;
        self.peers.shutdown().await;
        self.store.shutdown().await;
    }

    /// Waits until `other` is registered in the view of this broker.
    pub(super) async fn knows(&self, other: &Self) {
        let mut view = self.cluster.watch_view();
        let registered = view.wait_for(|view| view.is_registered(BrokerId(other.id())));
        drop(
            tokio::time::timeout(LONG, registered)
                .await
                .unwrap()
                .unwrap(),
        );
    }

    pub(super) fn id(&self) -> u64 {
        self.cluster.me().broker_id
    }

    pub(super) async fn client(&self) -> ClusterClient<Channel> {
        let address = &self.cluster.me().client_address;
        ClusterClient::connect(format!("http://{address}"))
            .await
            .unwrap()
    }

    pub(super) async fn described(&self) -> DescribeClusterResponse {
        let mut client = self.client().await;
        let described = client.describe_cluster(DescribeClusterRequest {}).await;
        described.unwrap().into_inner()
    }

    /// What it says of itself.
    pub(super) async fn faults(&self) -> Vec<String> {
        self.described().await.faults
    }

    pub(super) async fn metadata(&self, request: MetadataRequest) -> MetadataResponse {
        self.client()
            .await
            .metadata(request)
            .await
            .unwrap()
            .into_inner()
    }

    /// Waits until every partition of the topic has a leader, as this broker sees it.
    pub(super) async fn leaders(&self, topic: &str) -> Vec<u64> {
        found("a leader of each partition", async || {
            let metadata = self.metadata(MetadataRequest::default()).await;
            let topic = metadata.topics.iter().find(|it| it.name == topic)?;
            let leaders: Vec<u64> = topic.partitions.iter().map(|it| it.leader).collect();
            (!leaders.contains(&0)).then_some(leaders)
        })
        .await
    }
}

pub(super) struct Trio {
    pub(super) dirs: Vec<tempfile::TempDir>,
    pub(super) nodes: Vec<Node>,
}

pub(super) async fn three() -> Trio {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut trio = Trio {
        dirs,
        nodes: Vec::new(),
    };
    trio.start_all(3).await;
    trio
}

impl Trio {
    /// Starts all on new ports; seeds name the new ones.
    pub(super) async fn start_all(&mut self, expect: u32) {
        let seats: Vec<_> = self.dirs.iter().map(|_| seat()).collect();
        let seeds: Vec<_> = seats.iter().map(|seat| seat.address.clone()).collect();
        for (dir, seat) in self.dirs.iter().zip(seats) {
            self.nodes
                .push(start(dir.path(), seat, &seeds, expect).await);
        }
        for node in &self.nodes {
            node.ready().await;
        }
    }

    pub(super) fn seeds(&self) -> Vec<String> {
        self.nodes
            .iter()
            .map(|n| n.cluster.me().peer_address.clone())
            .collect()
    }

    pub(super) async fn stop_all(&mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        futures::future::join_all(nodes.into_iter().map(Node::stop)).await;
    }

    /// At whichever broker leads the controller.
    pub(super) async fn at_leader<T>(
        &self,
        call: impl AsyncFn(ClusterClient<Channel>) -> Result<T, v1::Error>,
    ) -> T {
        found("the controller", async || {
            for node in &self.nodes {
                match call(node.client().await).await {
                    Ok(done) => return Some(done),
                    Err(error) => assert!(
                        matches!(error.code(), ErrorCode::NotLeader | ErrorCode::NotReady),
                        "{error:?}"
                    ),
                }
            }
            None
        })
        .await
    }

    pub(super) async fn create(&self, request: &CreateTopicRequest) -> (TopicInfo, u64) {
        self.at_leader(async |mut client| {
            let response = client
                .create_topic(request.clone())
                .await
                .unwrap()
                .into_inner();
            match response.error {
                Some(error) => Err(error),
                None => Ok((response.topic.unwrap(), response.cluster_index)),
            }
        })
        .await
    }
}

pub(super) fn topic(name: &str, partitions: u32, replicas: u32) -> CreateTopicRequest {
    CreateTopicRequest {
        name: name.to_owned(),
        partitions,
        replicas,
        config: HashMap::new(),
        ..Default::default()
    }
}
