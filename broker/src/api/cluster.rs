//! The `Cluster` service: metadata and administration.
//!
//! Every broker answers metadata requests from its own copy of the `__cluster` state. Only changes and
//! authoritative answers need the controller. Before the cluster has been founded, all calls except `Hello`
//! and `DescribeCluster` answer `NOT_READY`.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use prost::Message as _;
use qute_proto::access::Resource;
use qute_proto::batch::{BATCH_BYTES_MAX, RECORD_BYTES_MAX, UNCOMPRESSED_BYTES_MAX};
use qute_proto::ids::ClusterId;
use qute_proto::topic::{DEAD_LETTERS, has_dead_letters};
use qute_proto::v1::cluster_server::{self, ClusterServer};
use qute_proto::v1::{
    self, AddPartitionsRequest, AddPartitionsResponse, AlterTopicRequest, AlterTopicResponse,
    CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse,
    DescribeClusterRequest, DescribeClusterResponse, DrainBrokerRequest, DrainBrokerResponse,
    ErrorCode, FinalizeRequest, FinalizeResponse, HelloRequest, HelloResponse, Limits,
    MetadataRequest, MetadataResponse, MoveReplicasRequest, MoveReplicasResponse, PlanMovesRequest,
    PlanMovesResponse, PreferLeadersRequest, PreferLeadersResponse, RecreatePartitionRequest,
    RecreatePartitionResponse, RemoveBrokerRequest, RemoveBrokerResponse, RotateGossipKeyRequest,
    RotateGossipKeyResponse, TransferLeadersRequest, TransferLeadersResponse, WatchMetadataRequest,
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::announcements::Login;
use super::audit::objects;
use super::login::{self, HELLO};
use super::metadata::{
    MetadataCache, MetadataWatch, Selection, brokers, metadata, topic_info, visible,
};
use super::outcome::respond;
use super::rights::{AccessControl, Rights};
use super::server::MESSAGE_BYTES_MAX;
use super::service::{AnswerStream, service};
use crate::cluster::metadata::settings;
use crate::cluster::{Cluster, Overview};
use crate::net::{ConnectionInfo, Tls, Usage};

const DENIAL_REASONS_MAX: usize = 100;
const RIGHTS_OF_MAX: usize = 1000;
/// Within this time, a client asks three more brokers.
const CUT_OFF_DELAY: Duration = Duration::from_secs(1);

/// The cluster service of one broker.
#[derive(Clone)]
pub struct ClusterApi {
    cluster: Cluster,
    metadata: Arc<MetadataCache>,
    control: Arc<AccessControl>,
    tls: Option<Tls>,
    stop: CancellationToken,
}

impl ClusterApi {
    /// Creates the service. `stop` ends all watches.
    #[must_use]
    pub fn new(
        cluster: Cluster,
        control: AccessControl,
        tls: Option<Tls>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            cluster,
            metadata: Arc::default(),
            control: Arc::new(control),
            tls,
            stop,
        }
    }

    /// The tonic server, with its limits set.
    #[must_use]
    pub fn server(&self) -> ClusterServer<Self> {
        ClusterServer::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster
            .bootstrap()
            .membership()
            .borrow()
            .as_ref()
            .map(|membership| membership.cluster)
    }

    async fn answer_metadata(
        &self,
        request: MetadataRequest,
        rights: &Rights,
    ) -> Result<MetadataResponse, v1::Error> {
        let selection = Selection::new(request.selected, request.topics, request.names)?;
        check_can_answer(&self.cluster)?;
        self.reach(request.min_cluster_index).await?;
        if request.authoritative {
            self.cluster.metadata().proposer().confirm().await?;
        } else {
            self.delay_if_cut_off(selection.as_ref()).await;
        }
        if !request.check_write.is_empty() {
            rights.check(v1::Operation::Write, Resource::Topic(&request.check_write))?;
        }
        let whole = metadata(&self.cluster, selection.as_ref(), request.names);
        let mut response = visible(whole, selection.as_ref(), rights);
        // Clients report a refusal only by this answer, so it is the one that counts as such.
        if request.authoritative {
            let denied = response.denied.iter().take(DENIAL_REASONS_MAX);
            let refuse =
                |name: &String| rights.refuse(v1::Operation::Describe, Resource::Topic(name));
            response.denial_reasons = denied.map(refuse).collect();
        }
        response.rights = allowed_operations(rights, &request.rights_of)?;
        response.authoritative = request.authoritative;
        Ok(response)
    }

    /// S40: lets brokers answer first that may know of a deletion. A refusal would stop healthy partitions whenever `__cluster`
    /// has no quorum.
    async fn delay_if_cut_off(&self, selection: Option<&Selection>) {
        if selection.is_some_and(|it| self.cluster.readiness().is_cut_off_with(it.topics())) {
            tokio::time::sleep(CUT_OFF_DELAY).await;
        }
    }

    /// S28: waits until this broker knows what the client has seen elsewhere.
    async fn reach(&self, cluster_index: u64) -> Result<(), v1::Error> {
        if self.cluster.metadata().wait_index(cluster_index).await {
            return Ok(());
        }
        let text = format!(
            "this broker has not applied index {cluster_index} of `__cluster` yet: try again, or ask another \
             broker"
        );
        Err(v1::Error::new(ErrorCode::NotReady, text))
    }

    async fn start_watch(
        &self,
        request: WatchMetadataRequest,
        usage: &Usage,
        rights: Rights,
    ) -> Result<MetadataWatch, v1::Error> {
        let bytes = request.encoded_len();
        let selection = Selection::new(request.selected, request.topics, request.names)?;
        // The names of the topics are kept as long as the watch lasts.
        let held = usage.subscriptions.try_hold(bytes).ok_or_else(|| {
            let text = "too many subscriptions on one connection: watch these topics on another";
            v1::Error::new(ErrorCode::Overloaded, text)
        })?;
        self.reach(request.min_cluster_index).await?;
        self.delay_if_cut_off(selection.as_ref()).await;
        Ok(MetadataWatch::new(
            self.cluster.clone(),
            Arc::clone(&self.metadata),
            self.stop.clone(),
            selection,
            rights,
            held,
        ))
    }

    fn refuse_metadata(&self, error: v1::Error) -> MetadataResponse {
        MetadataResponse {
            cluster_id: self
                .cluster_id()
                .map(ClusterId::to_wire)
                .unwrap_or_default(),
            error: Some(error),
            ..MetadataResponse::default()
        }
    }
}

/// For each resource, one bit for each operation that the caller is allowed.
fn allowed_operations(rights: &Rights, resources: &[String]) -> Result<Vec<u32>, v1::Error> {
    use v1::Operation::{Alter, Create, Delete, Describe, Read, Reset, Write};
    let invalid = || {
        let text = "rights_of takes 1,000 resources at most: topic:NAME, group:NAME or cluster";
        v1::Error::new(ErrorCode::InvalidArgument, text)
    };
    if resources.len() > RIGHTS_OF_MAX {
        return Err(invalid());
    }
    let mut all = Vec::with_capacity(resources.len());
    for text in resources {
        let resource = match text.split_once(':') {
            Some(("topic", name)) => Resource::Topic(name),
            Some(("group", name)) => Resource::Group(name),
            None if text == "cluster" => Resource::Cluster,
            _ => return Err(invalid()),
        };
        let operations = [Create, Delete, Alter, Describe, Read, Write, Reset].into_iter();
        let allowed = operations.filter(|it| rights.allow(*it, resource));
        all.push(allowed.map(|it| 1_u32 << (it as u32)).sum());
    }
    Ok(all)
}

/// Refuses to show the cluster before this broker knows it, and while it may run on a copy of a data
/// directory: clients would write to replicas that the cluster does not count (S23).
fn check_can_answer(cluster: &Cluster) -> Result<(), v1::Error> {
    if cluster.view().cluster_id.is_some() && !cluster.readiness().is_refused() {
        return Ok(());
    }
    let waits = cluster.readiness().waits().join("; ");
    let text = format!("this broker cannot answer yet, try again: {waits}");
    Err(v1::Error::new(ErrorCode::NotReady, text))
}

service! {
    impl cluster_server::Cluster for ClusterApi {
        type WatchMetadataStream = AnswerStream<MetadataResponse>;
        fn hello(HelloRequest) -> HelloResponse;
        fn metadata(MetadataRequest) -> MetadataResponse;
        fn watch_metadata(WatchMetadataRequest) -> AnswerStream<MetadataResponse>;
        fn describe_cluster(DescribeClusterRequest) -> DescribeClusterResponse;
        fn create_topic(CreateTopicRequest) -> CreateTopicResponse;
        fn add_partitions(AddPartitionsRequest) -> AddPartitionsResponse;
        fn alter_topic(AlterTopicRequest) -> AlterTopicResponse;
        fn prefer_leaders(PreferLeadersRequest) -> PreferLeadersResponse;
        fn transfer_leaders(TransferLeadersRequest) -> TransferLeadersResponse;
        fn move_replicas(MoveReplicasRequest) -> MoveReplicasResponse;
        fn recreate_partition(RecreatePartitionRequest) -> RecreatePartitionResponse;
        fn drain_broker(DrainBrokerRequest) -> DrainBrokerResponse;
        fn remove_broker(RemoveBrokerRequest) -> RemoveBrokerResponse;
        fn plan_moves(PlanMovesRequest) -> PlanMovesResponse;
        fn finalize(FinalizeRequest) -> FinalizeResponse;
        fn rotate_gossip_key(RotateGossipKeyRequest) -> RotateGossipKeyResponse;
        fn delete_topic(DeleteTopicRequest) -> DeleteTopicResponse;
    }
}

impl ClusterApi {
    async fn hello(
        &self,
        request: Request<HelloRequest>,
    ) -> Result<Response<HelloResponse>, Status> {
        let info = request.extensions().get::<ConnectionInfo>().cloned();
        let (info, request) = (info.unwrap_or_default(), request.into_inner());
        if !request.token.is_empty() {
            login::with_token(&self.cluster, &self.control, &info, &request.token).await?;
        }
        let rights = Rights::of_connection(&info, HELLO, &self.control);
        if let Some(service) = request.service.as_ref().filter(|_| rights.is_some()) {
            self.control.announcements.note(&info, service);
        }
        let rights = rights.filter(|it| !it.allow_everything());
        let (describe, cluster) = (v1::Operation::Describe, Resource::Cluster);
        let denied = rights
            .as_ref()
            .filter(|it| self.control.knows_rules() && !it.allow(describe, cluster));
        tracing::debug!(client = request.client, "client connected");
        let me = self.cluster.me();
        // S28: a client that expects another cluster compares the id.
        Ok(Response::new(HelloResponse {
            cluster_id: self
                .cluster_id()
                .map(ClusterId::to_wire)
                .unwrap_or_default(),
            broker_id: me.broker_id,
            broker_name: me.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            principal: rights
                .as_ref()
                .map(|it| it.name().to_owned())
                .unwrap_or_default(),
            describe_cluster_denial: denied
                .map(|it| it.denial(describe, cluster))
                .unwrap_or_default(),
            certificate_expires_ms: self.tls.as_ref().map_or(0, Tls::expires_ms),
            credential: Login::of(&info).credential(&self.control.table()),
            limits: Some(Limits {
                record_bytes_max: wide(RECORD_BYTES_MAX),
                batch_bytes_max: wide(BATCH_BYTES_MAX),
                uncompressed_batch_bytes_max: wide(UNCOMPRESSED_BYTES_MAX),
                message_bytes_max: wide(MESSAGE_BYTES_MAX),
            }),
        }))
    }

    async fn metadata(
        &self,
        request: Request<MetadataRequest>,
    ) -> Result<Response<MetadataResponse>, Status> {
        let rights = Rights::of(&request)?;
        let outcome = self.answer_metadata(request.into_inner(), &rights).await;
        Ok(respond(
            outcome.unwrap_or_else(|error| self.refuse_metadata(error)),
        ))
    }

    async fn watch_metadata(
        &self,
        request: Request<WatchMetadataRequest>,
    ) -> Result<Response<AnswerStream<MetadataResponse>>, Status> {
        let usage = request.extensions().get::<Arc<Usage>>();
        let usage = usage.cloned().unwrap_or_default();
        let rights = Rights::of(&request)?;
        Ok(Response::new(
            match self.start_watch(request.into_inner(), &usage, rights).await {
                Ok(watch) => Box::pin(watch.stream()),
                Err(error) => Box::pin(stream::once(ready(Ok(self.refuse_metadata(error))))),
            },
        ))
    }

    async fn describe_cluster(
        &self,
        _request: Request<DescribeClusterRequest>,
    ) -> Result<Response<DescribeClusterResponse>, Status> {
        let mut controller = self.cluster.controller();
        let is_own = |hint: &v1::LeaderHint| hint.broker_id == self.cluster.me().broker_id;
        // A leader that has lost its majority does not notice that by itself.
        if controller.as_ref().is_some_and(is_own)
            && self.cluster.metadata().proposer().confirm().await.is_err()
        {
            controller = None;
        }
        let overview = self
            .cluster
            .admin()
            .overview()
            .filter(|_| controller.as_ref().is_some_and(is_own));
        let needed = match controller.as_ref().is_some_and(is_own) {
            true => self.cluster.admin().needed_leavers(),
            false => Vec::new(),
        };
        let lost = overview
            .as_ref()
            .and_then(|_| self.cluster.readiness().lost_partitions());
        let mut overview = overview.map(|it| Overview::clone(&it)).unwrap_or_default();
        overview.waits.extend(lost);
        let view = self.cluster.view();
        let (topics, partitions) = view.counts();
        let given_up = self.cluster.peers().lost_brokers();
        let issuer = self.tls.as_ref().and_then(Tls::expiring_issuer);
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Ok(Response::new(DescribeClusterResponse {
            cluster_id: self
                .cluster_id()
                .map(ClusterId::to_wire)
                .unwrap_or_default(),
            formed: view.cluster_id.is_some(),
            controller,
            brokers: brokers(self.cluster.directory(), &view),
            founding_brokers: count(view.founders().count()),
            cluster_index: view.index,
            topics: count(topics),
            partitions: count(partitions),
            broker_id: self.cluster.me().broker_id,
            faults: self.cluster.health().faults(),
            time_ms: qute_raft::wall_ms(),
            storage: Some(self.cluster.health().storage_status()),
            disk_load: Some(self.cluster.health().disk_load()),
            given_up: Some(v1::GivenUpBrokers {
                broker_ids: given_up.iter().map(|id| id.0).collect(),
            }),
            services: self.control.announcements.list(&view.access),
            expiring_issuer: issuer.unwrap_or_default(),
            producer_memory: Some(self.cluster.health().producer_memory()),
            replicas: Some(self.cluster.health().replica_status()),
            topic_defaults: settings::defaults(self.cluster.segment_bytes(), view.auto_compact)
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            feature_level: view.feature_level,
            feature_level_max: view.feature_level_max(),
            partition_status: overview.partitions,
            waits: overview.waits,
            not_ready: self.cluster.readiness().waits(),
            needed_broker_ids: needed.iter().map(|id| id.0).collect(),
            voting_broker_ids: self
                .cluster
                .readiness()
                .voting_brokers()
                .iter()
                .map(|id| id.0)
                .collect(),
        }))
    }

    async fn create_topic(
        &self,
        request: Request<CreateTopicRequest>,
    ) -> Result<Response<CreateTopicResponse>, Status> {
        let rights = Rights::of(&request)?;
        let request = request.into_inner();
        let check = |operation| rights.check(operation, Resource::Topic(&request.name));
        let allowed = match request.first_offsets.is_empty() {
            true => Ok(()),
            false => check(v1::Operation::Copy),
        };
        let allowed = allowed.and_then(|()| check(v1::Operation::Create));
        let outcome = match allowed {
            Ok(()) if request.mode() == v1::CreationMode::Refused => {
                rights.add_to_object(|| " refused".to_owned());
                let noted = self.cluster.admin().refuse_topic(request.name).await;
                noted.map(|index| (None, index))
            }
            Ok(()) => {
                let is_trial = request.mode() == v1::CreationMode::ValidateOnly;
                let count = request.partitions;
                let created = self.cluster.admin().create_topic(request);
                let created = if is_trial {
                    rights.forget_change();
                    created.await
                } else {
                    rights.make_partitions(count, created).await
                };
                created.map(|(topic, index)| (Some(topic), index))
            }
            Err(denied) => Err(denied),
        };
        Ok(respond(match outcome {
            Ok((topic, cluster_index)) => CreateTopicResponse {
                topic: topic.map(|it| topic_info(self.cluster.directory(), &it)),
                cluster_index,
                error: None,
            },
            Err(error) => CreateTopicResponse {
                error: Some(error),
                ..CreateTopicResponse::default()
            },
        }))
    }

    async fn add_partitions(
        &self,
        request: Request<AddPartitionsRequest>,
    ) -> Result<Response<AddPartitionsResponse>, Status> {
        let rights = Rights::of(&request)?;
        let mut request = request.into_inner();
        if request.partitions_in_order != 0 {
            request.partitions = request.partitions_in_order;
        }
        let view = self.cluster.view();
        let present = view
            .topic(&request.name)
            .map_or(0, |it| it.partitions.len());
        let added = request
            .partitions
            .saturating_sub(u32::try_from(present).unwrap_or(u32::MAX));
        let allowed = rights.check(v1::Operation::Alter, Resource::Topic(&request.name));
        rights.name_object(|| format!("topic:{} partitions={}", request.name, request.partitions));
        let outcome = match allowed {
            Ok(()) if request.validate_only => {
                rights.forget_change();
                self.cluster.admin().add_partitions(request).await
            }
            Ok(()) => {
                let made = self.cluster.admin().add_partitions(request);
                rights.make_partitions(added, made).await
            }
            Err(denied) => Err(denied),
        };
        Ok(respond(match outcome {
            Ok((topic, cluster_index)) => AddPartitionsResponse {
                topic: Some(topic_info(self.cluster.directory(), &topic)),
                cluster_index,
                error: None,
            },
            Err(error) => AddPartitionsResponse {
                error: Some(error),
                ..AddPartitionsResponse::default()
            },
        }))
    }

    /// Whether the request only sets `dead_letters=true`, and overrules no operator. Whoever writes the letters may do that.
    fn registers_dead_letters(&self, request: &AlterTopicRequest) -> bool {
        let mut registration = AlterTopicRequest {
            name: request.name.clone(),
            topic_id: request.topic_id.clone(),
            ..Default::default()
        };
        registration
            .set
            .insert(DEAD_LETTERS.to_owned(), true.to_string());
        let view = self.cluster.view();
        let present = view
            .topic(&request.name)
            .and_then(|it| has_dead_letters(&it.config));
        *request == registration && present != Some(false)
    }

    async fn alter_topic(
        &self,
        request: Request<AlterTopicRequest>,
    ) -> Result<Response<AlterTopicResponse>, Status> {
        let rights = Rights::of(&request)?;
        let request = request.into_inner();
        let resource = Resource::Topic(&request.name);
        let allowed = if self.registers_dead_letters(&request)
            && rights.allow(v1::Operation::Write, resource)
        {
            rights.note_change(v1::Operation::Alter, resource);
            Ok(())
        } else {
            rights.check(v1::Operation::Alter, resource)
        };
        rights.name_object(|| objects::settings(&request));
        if request.validate_only {
            rights.forget_change();
        }
        let outcome = match allowed {
            Ok(()) => self.cluster.admin().alter_topic(request).await,
            Err(denied) => Err(denied),
        };
        Ok(respond(match outcome {
            Ok((topic, cluster_index)) => AlterTopicResponse {
                topic: Some(topic_info(self.cluster.directory(), &topic)),
                cluster_index,
                error: None,
            },
            Err(error) => AlterTopicResponse {
                error: Some(error),
                ..AlterTopicResponse::default()
            },
        }))
    }

    async fn prefer_leaders(
        &self,
        request: Request<PreferLeadersRequest>,
    ) -> Result<Response<PreferLeadersResponse>, Status> {
        Rights::of(&request)?
            .name_object(|| objects::leaders(&self.cluster.view(), &request.get_ref().leaders));
        let outcome = self
            .cluster
            .admin()
            .prefer_leaders(request.into_inner())
            .await;
        Ok(respond(match outcome {
            Ok(cluster_index) => PreferLeadersResponse {
                cluster_index,
                error: None,
            },
            Err(error) => PreferLeadersResponse {
                error: Some(error),
                ..PreferLeadersResponse::default()
            },
        }))
    }

    async fn transfer_leaders(
        &self,
        request: Request<TransferLeadersRequest>,
    ) -> Result<Response<TransferLeadersResponse>, Status> {
        Rights::of(&request)?
            .name_object(|| objects::leaders(&self.cluster.view(), &request.get_ref().leaders));
        let leaders = request.into_inner().leaders;
        let error = self.cluster.member().transfer_leaders(leaders).await;
        Ok(respond(TransferLeadersResponse { error }))
    }

    async fn move_replicas(
        &self,
        request: Request<MoveReplicasRequest>,
    ) -> Result<Response<MoveReplicasResponse>, Status> {
        Rights::of(&request)?
            .name_object(|| objects::moves(&self.cluster.view(), &request.get_ref().moves));
        let moved = self
            .cluster
            .admin()
            .move_replicas(request.into_inner())
            .await;
        Ok(respond(MoveReplicasResponse {
            error: moved.as_ref().err().cloned(),
            cluster_index: moved.unwrap_or_default(),
        }))
    }

    async fn recreate_partition(
        &self,
        request: Request<RecreatePartitionRequest>,
    ) -> Result<Response<RecreatePartitionResponse>, Status> {
        let lost = request.get_ref();
        Rights::of(&request)?.name_object(|| {
            objects::partition(&self.cluster.view(), &lost.topic_id, lost.partition)
        });
        let admin = self.cluster.admin();
        let decided = admin.recreate_partition(request.into_inner()).await;
        Ok(respond(RecreatePartitionResponse {
            error: decided.as_ref().err().cloned(),
            cluster_index: decided.unwrap_or_default(),
        }))
    }

    async fn drain_broker(
        &self,
        request: Request<DrainBrokerRequest>,
    ) -> Result<Response<DrainBrokerResponse>, Status> {
        Rights::of(&request)?
            .name_object(|| objects::drain(&self.cluster.view(), request.get_ref()));
        let decided = self
            .cluster
            .admin()
            .drain_broker(request.into_inner())
            .await;
        Ok(respond(DrainBrokerResponse {
            error: decided.as_ref().err().cloned(),
            cluster_index: decided.unwrap_or_default(),
        }))
    }

    async fn remove_broker(
        &self,
        request: Request<RemoveBrokerRequest>,
    ) -> Result<Response<RemoveBrokerResponse>, Status> {
        Rights::of(&request)?
            .name_object(|| objects::broker(&self.cluster.view(), request.get_ref().broker_id));
        let decided = self
            .cluster
            .admin()
            .remove_broker(request.into_inner())
            .await;
        Ok(respond(RemoveBrokerResponse {
            error: decided.as_ref().err().cloned(),
            cluster_index: decided.unwrap_or_default(),
        }))
    }

    async fn plan_moves(
        &self,
        _request: Request<PlanMovesRequest>,
    ) -> Result<Response<PlanMovesResponse>, Status> {
        let planned = self.cluster.admin().plan_moves().await;
        Ok(respond(PlanMovesResponse {
            error: planned.as_ref().err().cloned(),
            moves: planned.unwrap_or_default(),
        }))
    }

    async fn finalize(
        &self,
        _request: Request<FinalizeRequest>,
    ) -> Result<Response<FinalizeResponse>, Status> {
        Ok(respond(match self.cluster.admin().finalize().await {
            Ok((feature_level, cluster_index)) => FinalizeResponse {
                feature_level,
                cluster_index,
                error: None,
            },
            Err(error) => FinalizeResponse {
                error: Some(error),
                ..FinalizeResponse::default()
            },
        }))
    }

    async fn rotate_gossip_key(
        &self,
        _request: Request<RotateGossipKeyRequest>,
    ) -> Result<Response<RotateGossipKeyResponse>, Status> {
        let rotated = self.cluster.admin().rotate_gossip_key().await;
        Ok(respond(RotateGossipKeyResponse {
            error: rotated.as_ref().err().cloned(),
            cluster_index: rotated.unwrap_or_default(),
        }))
    }

    async fn delete_topic(
        &self,
        request: Request<DeleteTopicRequest>,
    ) -> Result<Response<DeleteTopicResponse>, Status> {
        let rights = Rights::of(&request)?;
        let request = request.into_inner();
        let allowed = rights.check(v1::Operation::Delete, Resource::Topic(&request.name));
        let outcome = match allowed {
            Ok(()) => self.cluster.admin().delete_topic(request).await,
            Err(denied) => Err(denied),
        };
        Ok(respond(match outcome {
            Ok(cluster_index) => DeleteTopicResponse {
                cluster_index,
                error: None,
            },
            Err(error) => DeleteTopicResponse {
                cluster_index: 0,
                error: Some(error),
            },
        }))
    }
}

fn wide(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
