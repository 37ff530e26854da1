//! A broker that stores nothing: it acknowledges every batch at once, and sends consumers the batches that it was started
//! with. So only the client's work remains to be measured. It runs on a thread of its own and serves one topic.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::vec;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use qute_proto::batch::BatchHeader;
use qute_proto::ids::{ClusterId, TopicId};
use qute_proto::partition::KeyRanges;
use qute_proto::v1::cluster_server::{Cluster, ClusterServer};
use qute_proto::v1::fetch_request::Request as FetchRequest;
use qute_proto::v1::fetch_response::Response as FetchResponse;
use qute_proto::v1::log_server::{Log, LogServer};
use qute_proto::v1::produce_response::Result as ProduceResult;
use qute_proto::v1::{self, BrokerState};
use tokio::sync::oneshot;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

const BROKER_ID: u64 = 1;
/// A batch and the message around it.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Batches of one message to a consumer: with 88 KiB each, about as much as real brokers send at once.
const FETCHED_BATCHES: usize = 11;

/// A running broker; it stops when this is dropped.
pub struct AcknowledgingBroker {
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl AcknowledgingBroker {
    /// Starts a broker on a free port, with this topic. Consumers of any partition get `stored`.
    ///
    /// # Errors
    /// The system gives no port or no thread.
    pub fn start(topic: &str, partitions: u32, stored: Vec<Bytes>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = {
            let _context = runtime.enter();
            TcpIncoming::bind(SocketAddr::from(([127, 0, 0, 1], 0)))?.with_nodelay(Some(true))
        };
        let address = listener.local_addr().context("the port of the broker")?;
        let service = Service {
            view: view(address, topic, partitions),
            stored,
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let serve = async move {
            let log = LogServer::new(service.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let serving = tonic::transport::Server::builder()
                .add_service(ClusterServer::new(service))
                .add_service(log)
                .serve_with_incoming(listener);
            tokio::select! {
                served = serving => if let Err(error) = served {
                    eprintln!("the acknowledging broker has failed: {error}");
                },
                _ = stopped => {}
            }
        };
        let thread = std::thread::Builder::new()
            .name("acknowledging-broker".to_owned())
            .spawn(move || runtime.block_on(serve))?;
        Ok(Self {
            address,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// Its address, `HOST:PORT`.
    #[must_use]
    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for AcknowledgingBroker {
    fn drop(&mut self) {
        // The sender that is dropped ends the thread.
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
    }
}

/// The cluster that the broker describes: itself, leading every partition.
fn view(address: SocketAddr, topic: &str, partitions: u32) -> v1::MetadataResponse {
    let leader = |(partition, first_key_hash)| v1::PartitionInfo {
        partition,
        first_key_hash,
        leader: BROKER_ID,
        leader_epoch: 1,
        ..Default::default()
    };
    v1::MetadataResponse {
        cluster_id: ClusterId::random().to_wire(),
        cluster_index: 1,
        brokers: vec![v1::BrokerInfo {
            broker_id: BROKER_ID,
            address: address.to_string(),
            state: BrokerState::Alive.into(),
            ..Default::default()
        }],
        topics: vec![v1::TopicInfo {
            name: topic.to_owned(),
            topic_id: TopicId::random().to_wire(),
            partitions: (0..)
                .zip(KeyRanges::equal(partitions).first_hashes())
                .map(leader)
                .collect(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

#[derive(Clone)]
struct Service {
    view: v1::MetadataResponse,
    stored: Vec<Bytes>,
}

/// The offsets that one stream has acknowledged.
#[derive(Default)]
struct Offsets {
    next: HashMap<u32, u64>,
}

impl Offsets {
    fn acknowledge(&mut self, request: &v1::ProduceRequest) -> Result<v1::ProduceResponse, Status> {
        let records = records_of(&request.batch)?;
        let next = self.next.entry(request.partition).or_default();
        let base_offset = *next;
        *next += records;
        Ok(v1::ProduceResponse {
            correlation_id: request.correlation_id,
            result: Some(ProduceResult::Ack(v1::ProduceAck {
                base_offset,
                leader_epoch: 1,
                duplicate: false,
                stale_ranges: false,
            })),
        })
    }
}

/// One fetch stream with one subscription, which begins at the first record.
struct Fetch {
    requests: Streaming<v1::FetchRequest>,
    batches: vec::IntoIter<Bytes>,
    /// 0 until there is one.
    subscription_id: u64,
    next_offset: u64,
    high_watermark: u64,
    /// Bytes that may be sent.
    credit: u64,
}

impl Fetch {
    /// `None` at the end of the requests.
    async fn next(&mut self) -> Result<Option<v1::FetchResponse>, Status> {
        while self.subscription_id == 0 || self.credit == 0 || self.batches.len() == 0 {
            let Some(request) = self.requests.message().await? else {
                return Ok(None);
            };
            match request.request {
                Some(FetchRequest::Subscribe(subscribe)) => {
                    self.subscription_id = subscribe.subscription_id;
                    return Ok(Some(self.response(FetchResponse::Subscribed(
                        v1::Subscribed {
                            high_watermark: self.high_watermark,
                            leader_epoch: 1,
                            ..Default::default()
                        },
                    ))));
                }
                Some(FetchRequest::Credit(credit)) => self.credit += credit.bytes,
                Some(FetchRequest::Unsubscribe(_)) | None => return Ok(None),
            }
        }
        let mut batches = Vec::new();
        for batch in self.batches.by_ref().take(FETCHED_BATCHES) {
            let base_offset = self.next_offset;
            self.next_offset += records_of(&batch)?;
            self.credit = self.credit.saturating_sub(batch.len() as u64);
            batches.push(v1::FetchedBatch {
                base_offset,
                broker_time_ms: 1,
                recoveries: 0,
                batch,
            });
        }
        Ok(Some(self.response(FetchResponse::Batches(v1::Batches {
            batches,
            high_watermark: self.high_watermark,
            ..Default::default()
        }))))
    }

    fn response(&self, response: FetchResponse) -> v1::FetchResponse {
        v1::FetchResponse {
            subscription_id: self.subscription_id,
            response: Some(response),
        }
    }
}

fn records_of(batch: &[u8]) -> Result<u64, Status> {
    let header = BatchHeader::parse(batch);
    let header = header.map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(header.record_count.into())
}

#[tonic::async_trait]
impl Log for Service {
    type ProduceStream = BoxStream<'static, Result<v1::ProduceResponse, Status>>;
    type FetchStream = BoxStream<'static, Result<v1::FetchResponse, Status>>;

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let mut offsets = Offsets::default();
        let answers = request
            .into_inner()
            .map(move |request| offsets.acknowledge(&request?));
        Ok(Response::new(answers.boxed()))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let records = self.stored.iter().map(|batch| records_of(batch));
        let fetch = Fetch {
            requests: request.into_inner(),
            high_watermark: records.sum::<Result<_, _>>()?,
            batches: self.stored.clone().into_iter(),
            subscription_id: 0,
            next_offset: 0,
            credit: 0,
        };
        let answers = stream::try_unfold(fetch, async |mut fetch| {
            let response = fetch.next().await?;
            Ok(response.map(|response| (response, fetch)))
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn list_offsets(
        &self,
        _: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        Err(not_served())
    }

    async fn trim(
        &self,
        _: Request<v1::TrimRequest>,
    ) -> Result<Response<v1::TrimResponse>, Status> {
        Err(not_served())
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    type WatchMetadataStream = BoxStream<'static, Result<v1::MetadataResponse, Status>>;

    async fn hello(
        &self,
        _: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloResponse>, Status> {
        Ok(Response::new(v1::HelloResponse {
            cluster_id: self.view.cluster_id.clone(),
            broker_id: BROKER_ID,
            ..Default::default()
        }))
    }

    async fn metadata(
        &self,
        _: Request<v1::MetadataRequest>,
    ) -> Result<Response<v1::MetadataResponse>, Status> {
        Ok(Response::new(self.view.clone()))
    }

    async fn watch_metadata(
        &self,
        _: Request<v1::WatchMetadataRequest>,
    ) -> Result<Response<Self::WatchMetadataStream>, Status> {
        // The view never changes, and the stream stays open.
        let views = stream::iter([Ok(self.view.clone())]).chain(stream::pending());
        Ok(Response::new(views.boxed()))
    }

    async fn describe_cluster(
        &self,
        _: Request<v1::DescribeClusterRequest>,
    ) -> Result<Response<v1::DescribeClusterResponse>, Status> {
        Err(not_served())
    }

    async fn create_topic(
        &self,
        _: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        Err(not_served())
    }

    async fn delete_topic(
        &self,
        _: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        Err(not_served())
    }

    async fn alter_topic(
        &self,
        _: Request<v1::AlterTopicRequest>,
    ) -> Result<Response<v1::AlterTopicResponse>, Status> {
        Err(not_served())
    }

    async fn add_partitions(
        &self,
        _: Request<v1::AddPartitionsRequest>,
    ) -> Result<Response<v1::AddPartitionsResponse>, Status> {
        Err(not_served())
    }

    async fn rotate_gossip_key(
        &self,
        _: Request<v1::RotateGossipKeyRequest>,
    ) -> Result<Response<v1::RotateGossipKeyResponse>, Status> {
        Err(not_served())
    }

    async fn transfer_leaders(
        &self,
        _: Request<v1::TransferLeadersRequest>,
    ) -> Result<Response<v1::TransferLeadersResponse>, Status> {
        Err(not_served())
    }

    async fn prefer_leaders(
        &self,
        _: Request<v1::PreferLeadersRequest>,
    ) -> Result<Response<v1::PreferLeadersResponse>, Status> {
        Err(not_served())
    }

    async fn move_replicas(
        &self,
        _: Request<v1::MoveReplicasRequest>,
    ) -> Result<Response<v1::MoveReplicasResponse>, Status> {
        Err(not_served())
    }

    async fn plan_moves(
        &self,
        _: Request<v1::PlanMovesRequest>,
    ) -> Result<Response<v1::PlanMovesResponse>, Status> {
        Err(not_served())
    }

    async fn drain_broker(
        &self,
        _: Request<v1::DrainBrokerRequest>,
    ) -> Result<Response<v1::DrainBrokerResponse>, Status> {
        Err(not_served())
    }

    async fn remove_broker(
        &self,
        _: Request<v1::RemoveBrokerRequest>,
    ) -> Result<Response<v1::RemoveBrokerResponse>, Status> {
        Err(not_served())
    }

    async fn finalize(
        &self,
        _: Request<v1::FinalizeRequest>,
    ) -> Result<Response<v1::FinalizeResponse>, Status> {
        Err(not_served())
    }
}

fn not_served() -> Status {
    Status::unimplemented("this broker only acknowledges batches")
}
