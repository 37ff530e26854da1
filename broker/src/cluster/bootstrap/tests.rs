//! The bootstrap over real sockets: a gRPC server per broker that answers as the peer service does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex as SyncMutex;
use qute_proto::internal::peer_server::{Peer, PeerServer};
use qute_proto::internal::{
    FoundRequest, FoundResponse, JoinResponse, PeerMessage, ProbeRequest, ProbeResponse,
    PromiseRequest, PromiseResponse, ProposeRequest, ProposeResponse, ReportRequest,
    ReportResponse,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming};

use super::*;

#[derive(Default)]
struct Memory {
    blobs: SyncMutex<BTreeMap<String, Bytes>>,
}

impl RecordStore for Memory {
    fn get(&self, name: &str) -> Result<Option<Bytes>, String> {
        Ok(self.blobs.lock().get(name).cloned())
    }

    fn put(&self, name: &'static str, bytes: Bytes) -> BoxFuture<'_, Result<(), String>> {
        self.blobs.lock().insert(name.to_owned(), bytes);
        Box::pin(std::future::ready(Ok(())))
    }
}

struct BootstrapPeer {
    bootstrap: Arc<ClusterBootstrap>,
}

#[tonic::async_trait]
impl Peer for BootstrapPeer {
    type StreamStream = tokio_stream::Empty<Result<PeerMessage, Status>>;

    async fn stream(
        &self,
        _: Request<Streaming<PeerMessage>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn probe(
        &self,
        request: Request<ProbeRequest>,
    ) -> Result<Response<ProbeResponse>, Status> {
        let caller = request.into_inner().caller.unwrap();
        self.bootstrap.addresses.learn(&caller);
        let (state, promised, expect) = self.bootstrap.state().await;
        let mut hello = self.bootstrap.hello.clone();
        let membership = self.bootstrap.membership.borrow().clone();
        hello.cluster_id = membership
            .map(|it| it.cluster.to_wire())
            .unwrap_or_default();
        Ok(Response::new(ProbeResponse {
            hello: Some(hello),
            state: state.into(),
            broker: Some(self.bootstrap.me.clone()),
            promised,
            expect,
            known: self.bootstrap.addresses.all(),
            ..ProbeResponse::default()
        }))
    }

    async fn promise(
        &self,
        request: Request<PromiseRequest>,
    ) -> Result<Response<PromiseResponse>, Status> {
        let set = request.into_inner().set.unwrap();
        Ok(Response::new(self.bootstrap.promise(&set).await.unwrap()))
    }

    async fn found(
        &self,
        request: Request<FoundRequest>,
    ) -> Result<Response<FoundResponse>, Status> {
        let set = request.into_inner().set.unwrap();
        Ok(Response::new(self.bootstrap.found(&set).await.unwrap()))
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let membership = self.bootstrap.membership.borrow().clone().unwrap();
        Ok(Response::new(JoinResponse {
            cluster_id: membership.cluster.to_wire(),
            cluster_replica_id: 9,
            ..JoinResponse::default()
        }))
    }

    async fn propose(
        &self,
        _: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportResponse>, Status> {
        Err(Status::unimplemented("report"))
    }
}

struct Host {
    listener: Option<std::net::TcpListener>,
    address: String,
    records: Arc<Memory>,
}

impl Host {
    fn new() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self {
            address: listener.local_addr().unwrap().to_string(),
            listener: Some(listener),
            records: Arc::default(),
        }
    }

    fn start(
        &mut self,
        id: u64,
        process: u64,
        seeds: &[&str],
        expect: u32,
    ) -> Arc<ClusterBootstrap> {
        let me = BrokerAddress {
            broker_id: id,
            peer_address: self.address.clone(),
            boot: 1,
            process_id: process,
            ..BrokerAddress::default()
        };
        let hello = PeerHello {
            broker_id: id,
            boot: 1,
            process_id: process,
            newest_protocol_version: 1,
            ..PeerHello::default()
        };
        let bootstrap = ClusterBootstrap::open(
            me,
            hello,
            seeds.iter().map(|s| (*s).to_owned()).collect(),
            expect,
            Arc::clone(&self.records) as Arc<dyn RecordStore>,
            Arc::new(Calls::new(qute_raft::dial_unencrypted())),
            Arc::new(Addresses::new(BrokerId(id))),
        )
        .unwrap();
        let bootstrap = Arc::new(bootstrap);
        if let Some(listener) = self.listener.take() {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let service = PeerServer::new(BootstrapPeer {
                bootstrap: Arc::clone(&bootstrap),
            });
            tokio::spawn(
                tonic::transport::Server::builder()
                    .add_service(service)
                    .serve_with_incoming(TcpListenerStream::new(listener)),
            );
        }
        bootstrap
    }
}

async fn run(bootstrap: &ClusterBootstrap) -> Result<ClusterMembership, Error> {
    tokio::time::timeout(Duration::from_secs(60), bootstrap.run())
        .await
        .unwrap_or_else(|_| panic!("still waiting: {}", bootstrap.waiting_for()))
}

#[tokio::test]
async fn three_brokers_with_one_seed_found_one_cluster() {
    let mut hosts = [Host::new(), Host::new(), Host::new()];
    let seed = hosts[1].address.clone();
    let brokers: Vec<_> = (1..)
        .zip(hosts.iter_mut())
        .map(|(id, host)| host.start(id, id, &[&seed], 3))
        .collect();
    let formed = futures::future::join_all(brokers.iter().map(|f| run(f))).await;
    let clusters: BTreeSet<_> = formed.iter().map(|f| f.as_ref().unwrap().cluster).collect();
    assert_eq!(clusters.len(), 1);
    let ranks: Vec<_> = formed
        .iter()
        .map(|f| f.as_ref().unwrap().replica.0)
        .collect();
    assert_eq!(ranks, [1, 2, 3]);
    // A fourth one, told the same, joins.
    let mut host = Host::new();
    let fourth = host.start(4, 4, &[&seed], 3);
    assert_eq!(run(&fourth).await.unwrap().replica, ReplicaId(9));
    // And all remember after a restart, without asking anybody.
    let again = host.start(4, 5, &[&seed], 3);
    assert_eq!(run(&again).await.unwrap().replica, ReplicaId(9));
}

#[tokio::test]
async fn unreachable_seed_blocks_founding_and_is_named() {
    let mut host = Host::new();
    let gone = Host::new().address;
    let own = host.address.clone();
    let bootstrap = host.start(1, 1, &[&own, &gone], 1);
    let mut log = WaitLog::default();
    bootstrap.round(&mut log).await.unwrap();
    assert!(
        bootstrap.waiting_for().contains(&gone),
        "{}",
        bootstrap.waiting_for()
    );
    assert!(bootstrap.membership.borrow().is_none());
}

#[tokio::test]
async fn s23_second_process_with_the_same_id_waits_and_names_the_first() {
    let mut original = Host::new();
    let own = original.address.clone();
    let _running = original.start(1, 1, &[&own], 3);
    let mut copy = Host::new();
    let bootstrap = copy.start(1, 2, &[&own], 3);
    bootstrap.round(&mut WaitLog::default()).await.unwrap();
    let reason = bootstrap.waiting_for();
    assert!(reason.contains("copy") && reason.contains(&own), "{reason}");
    assert!(bootstrap.membership.borrow().is_none());
}

#[tokio::test]
async fn broker_without_seeds_needs_nobody() {
    let mut host = Host::new();
    let bootstrap = host.start(1, 1, &[], 0);
    let formed = run(&bootstrap).await.unwrap();
    assert_eq!(formed.replica, ReplicaId(1));
    assert!(host.records.blobs.lock().contains_key("cluster"));
}
