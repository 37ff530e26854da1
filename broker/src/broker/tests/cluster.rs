//! A cluster of whole brokers for the tests beside this file.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::PathBuf;

use parking_lot::Mutex;
use qute_proto::v1::cluster_client::ClusterClient;
use qute_proto::v1::{self, CreateTopicRequest, ErrorCode, MetadataRequest, TopicInfo};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use super::super::Broker;
use crate::config::Settings;
use crate::wait::{LONG, found};

/// Below the ports that the kernel gives to outgoing connections, above those of `tests/kit/src/ports.rs`.
const PORTS: std::ops::Range<u16> = 31_000..32_700;

/// A port that is free for TCP and UDP and that no other test of this process was given.
fn free_port() -> u16 {
    static GIVEN: Mutex<Option<HashSet<u16>>> = Mutex::new(None);
    loop {
        let port = rand::random_range(PORTS);
        let is_free = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
            && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        if is_free && GIVEN.lock().get_or_insert_default().insert(port) {
            return port;
        }
    }
}

/// A client's connection to an address.
pub(super) async fn connect(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    found("a connection", async || endpoint.connect().await.ok()).await
}

/// The brokers of one cluster; `None` while one is stopped.
pub(super) struct TestCluster {
    pub(super) brokers: Vec<Option<Broker>>,
    pub(super) configs: Vec<Settings>,
    _dir: TempDir,
}

impl TestCluster {
    /// Three brokers, formed and ready. `adjust` changes the settings of each before it starts.
    pub(super) async fn start(adjust: impl Fn(usize, &mut Settings)) -> Self {
        Self::of_size(3, adjust).await
    }

    /// As [`start`](Self::start), with another number of brokers.
    pub(super) async fn of_size(brokers: u32, adjust: impl Fn(usize, &mut Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports: Vec<u16> = (0..brokers).map(|_| free_port()).collect();
        let seeds: Vec<String> = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let config = |(at, address): (usize, &String)| {
            let mut config = Settings {
                name: format!("b{at}"),
                data_dir: data_dir(&dir, at),
                listen: address.clone(),
                http: String::new(),
                seeds: seeds.clone(),
                expect: brokers,
                ..Settings::default()
            };
            adjust(at, &mut config);
            config
        };
        let configs: Vec<Settings> = seeds.iter().enumerate().map(config).collect();
        let starting = configs.iter().cloned().map(Broker::start_with);
        let started = futures::future::join_all(starting).await;
        let cluster = Self {
            brokers: started.into_iter().map(Result::ok).collect(),
            configs,
            _dir: dir,
        };
        cluster.ready().await;
        cluster
    }

    /// Until all that run are ready.
    pub(super) async fn ready(&self) {
        for broker in self.brokers.iter().flatten() {
            broker.ready(LONG).await.unwrap();
        }
    }

    pub(super) fn broker(&self, at: usize) -> &Broker {
        self.brokers[at].as_ref().unwrap()
    }

    /// Where a broker listens, whether or not it runs.
    pub(super) fn address(&self, at: usize) -> &str {
        &self.configs[at].listen
    }

    /// Administration through one broker.
    pub(super) async fn admin(&self, at: usize) -> ClusterClient<Channel> {
        ClusterClient::new(connect(self.address(at)).await)
    }

    /// The broker that leads `__cluster`, as `at` sees it.
    pub(super) fn controller_seen_by(&self, at: usize) -> Option<usize> {
        let leader = self.broker(at).cluster.controller()?.broker_id;
        let is_leader = |broker: &Option<Broker>| {
            let broker = broker.as_ref();
            broker.is_some_and(|broker| broker.broker_id().0 == leader)
        };
        self.brokers.iter().position(is_leader)
    }

    /// The broker that leads `__cluster`, once the first broker knows one.
    pub(super) async fn controller(&self) -> usize {
        found("a controller", async || self.controller_seen_by(0)).await
    }

    /// The controller's answer. On a busy machine, it can change, or miss its quorum for a moment.
    pub(super) async fn ask_controller<T>(
        &self,
        call: impl AsyncFn(ClusterClient<Channel>) -> tonic::Result<tonic::Response<T>>,
        error: impl Fn(&T) -> &Option<v1::Error>,
    ) -> T {
        found("an answer of the controller", async || {
            let admin = self.admin(self.controller().await).await;
            let answer = call(admin).await.unwrap().into_inner();
            match error(&answer).as_ref().map(v1::Error::code) {
                Some(ErrorCode::NotLeader | ErrorCode::NotReady) => None,
                _ => Some(answer),
            }
        })
        .await
    }

    /// A topic with three replicas, once all of its partitions have a leader in every view.
    pub(super) async fn create_topic(&self, name: &str, partitions: u32) -> TopicInfo {
        let end = tokio::time::Instant::now() + LONG;
        let index = loop {
            let leader = self.controller_seen_by(0).unwrap_or(0);
            let request = CreateTopicRequest {
                name: name.to_owned(),
                partitions,
                replicas: 3,
                config: HashMap::from([("segment_bytes".to_owned(), "65536".to_owned())]),
                ..Default::default()
            };
            let answer = self.admin(leader).await.create_topic(request).await;
            let answer = answer.unwrap().into_inner();
            match answer.error {
                None => break answer.cluster_index,
                Some(error) => assert!(tokio::time::Instant::now() < end, "{error:?}"),
            }
        };
        let mut led = None;
        for at in 0..self.brokers.len() {
            led = Some(self.led_topic(at, name, index).await);
        }
        led.unwrap()
    }

    /// The topic as one broker sees it from that index on, once all partitions have leaders.
    pub(super) async fn led_topic(&self, at: usize, name: &str, index: u64) -> TopicInfo {
        let mut admin = self.admin(at).await;
        let request = MetadataRequest {
            min_cluster_index: index,
            topics: vec![name.to_owned()],
            ..Default::default()
        };
        found("a leader of each partition", async || {
            let view = admin.metadata(request.clone()).await.unwrap().into_inner();
            let topic = view.topics.into_iter().next()?;
            let is_led = topic.partitions.iter().all(|one| one.leader != 0);
            is_led.then_some(topic)
        })
        .await
    }

    pub(super) async fn abort(&mut self, at: usize) {
        self.brokers[at].take().unwrap().abort().await;
    }

    /// Starts a stopped broker again, with the same settings.
    pub(super) async fn restart(&mut self, at: usize) {
        let broker = Broker::start_with(self.configs[at].clone()).await.unwrap();
        self.brokers[at] = Some(broker);
    }

    pub(super) async fn shutdown(self) {
        let running = self.brokers.into_iter().flatten();
        futures::future::join_all(running.map(Broker::shutdown)).await;
    }
}

fn data_dir(dir: &TempDir, at: usize) -> PathBuf {
    dir.path().join(at.to_string())
}
