//! One request to whoever serves it: any broker, or the leader that decides. Tries again until the deadline.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use qute_proto::v1::{self, ErrorCode};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::transport::Channel;
use tonic::{Response, Status};
use tracing::warn;

use super::search::LeaderSearch;
use super::{Routing, Topic};
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::{
    Address, Backoff, FailedCall, Lane, STAGGER, access_client, cluster_client, groups_client,
    log_client, race,
};
use crate::trace::{self, WarningLimit};

/// Limit of one answer, before another broker is asked. A change may be made nevertheless, as if the answer
/// had been lost. A leader gives a partition without a quorum less time, so that it can answer for the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// Who can serve a request.
#[derive(Debug, Clone)]
pub(crate) enum Destination {
    Any,
    /// The leader of `__cluster`, which decides about topics.
    Controller,
    /// The leader of a partition.
    Leader(Arc<Topic>, u32),
    /// The coordinator of a group.
    Coordinator(Arc<str>),
}

/// A request with one answer.
pub(crate) trait RoutedRequest: Clone + Send + Sync + 'static {
    type Answer: Send + 'static;

    /// The connection to a leader that it takes.
    const LANE: Lane = Lane::Control;
    /// Limit of one answer of a leader.
    const TIMEOUT: Duration = ANSWER_TIMEOUT;

    fn send(self, channel: Channel) -> Answering<Self::Answer>;

    /// Why the whole request was refused.
    fn refusal(answer: &Self::Answer) -> Option<&v1::Error>;
}

pub(crate) type Answering<A> = BoxFuture<'static, Result<Response<A>, Status>>;

macro_rules! requests {
    ($($client:ident.$call:ident: $request:ident -> $answer:ident, $refusal:expr;)*) => {
        $(
            impl RoutedRequest for v1::$request {
                type Answer = v1::$answer;

                fn send(self, channel: Channel) -> Answering<v1::$answer> {
                    Box::pin(async move { $client(channel).$call(self).await })
                }

                fn refusal(answer: &v1::$answer) -> Option<&v1::Error> {
                    let refusal: fn(&v1::$answer) -> Option<&v1::Error> = $refusal;
                    refusal(answer)
                }
            }
        )*
    };
}

requests! {
    cluster_client.hello: HelloRequest -> HelloResponse, |_| None;
    cluster_client.metadata: MetadataRequest -> MetadataResponse, |it| it.error.as_ref();
    cluster_client.create_topic: CreateTopicRequest -> CreateTopicResponse, |it| it.error.as_ref();
    cluster_client.delete_topic: DeleteTopicRequest -> DeleteTopicResponse, |it| it.error.as_ref();
    cluster_client.alter_topic: AlterTopicRequest -> AlterTopicResponse, |it| it.error.as_ref();
    cluster_client.add_partitions: AddPartitionsRequest -> AddPartitionsResponse, |it| it.error.as_ref();
    cluster_client.prefer_leaders: PreferLeadersRequest -> PreferLeadersResponse, |it| it.error.as_ref();
    cluster_client.transfer_leaders: TransferLeadersRequest -> TransferLeadersResponse, |it| it.error.as_ref();
    cluster_client.recreate_partition: RecreatePartitionRequest -> RecreatePartitionResponse, |it| it.error.as_ref();
    cluster_client.move_replicas: MoveReplicasRequest -> MoveReplicasResponse, |it| it.error.as_ref();
    cluster_client.plan_moves: PlanMovesRequest -> PlanMovesResponse, |it| it.error.as_ref();
    cluster_client.drain_broker: DrainBrokerRequest -> DrainBrokerResponse, |it| it.error.as_ref();
    cluster_client.remove_broker: RemoveBrokerRequest -> RemoveBrokerResponse, |it| it.error.as_ref();
    cluster_client.finalize: FinalizeRequest -> FinalizeResponse, |it| it.error.as_ref();
    cluster_client.rotate_gossip_key: RotateGossipKeyRequest -> RotateGossipKeyResponse, |it| it.error.as_ref();
    access_client.add_user: AddUserRequest -> AddUserResponse, |it| it.error.as_ref();
    access_client.rotate_token: RotateTokenRequest -> AddUserResponse, |it| it.error.as_ref();
    access_client.import_user: UserInfo -> AddUserResponse, |it| it.error.as_ref();
    access_client.remove_user: RemoveUserRequest -> RemoveUserResponse, |it| it.error.as_ref();
    access_client.change_rules: ChangeRulesRequest -> ChangeRulesResponse, |it| it.error.as_ref();
    access_client.set_quota: SetQuotaRequest -> SetQuotaResponse, |it| it.error.as_ref();
    access_client.describe_access: DescribeAccessRequest -> DescribeAccessResponse, |_| None;
    log_client.trim: TrimRequest -> TrimResponse, |it| it.error.as_ref();
    // Each query has an answer of its own: with several, no refusal is one of the whole.
    log_client.list_offsets: ListOffsetsRequest -> ListOffsetsResponse, |it| match it.answers.as_slice() {
        [one] => one.error.as_ref(),
        _ => None,
    };
    groups_client.find_coordinator: FindCoordinatorRequest -> FindCoordinatorResponse, |it| it.error.as_ref();
    groups_client.commit_offsets: CommitOffsetsRequest -> CommitOffsetsResponse, |it| it.error.as_ref();
    groups_client.fetch_offsets: FetchOffsetsRequest -> FetchOffsetsResponse, |it| it.error.as_ref();
    groups_client.list_groups: ListGroupsRequest -> ListGroupsResponse, |it| it.error.as_ref();
    groups_client.describe_group: DescribeGroupRequest -> DescribeGroupResponse, |it| it.error.as_ref();
    groups_client.reset_offsets: ResetOffsetsRequest -> ResetOffsetsResponse, |it| it.error.as_ref();
    groups_client.delete_group: DeleteGroupRequest -> DeleteGroupResponse, |it| it.error.as_ref();
    groups_client.describe_queue: DescribeQueueRequest -> DescribeQueueResponse, |it| it.error.as_ref();
    groups_client.control_queue: ControlQueueRequest -> ControlQueueResponse, |it| it.error.as_ref();
    groups_client.exchange: ExchangeRequest -> ExchangeResponse, |it| it.error.as_ref();
}

/// Why nobody has served a request.
#[derive(Debug)]
pub(crate) struct AskError {
    pub(crate) error: Error,
    /// An earlier attempt may have been carried out.
    pub(crate) may_be_done: bool,
}

impl From<AskError> for Error {
    fn from(failed: AskError) -> Self {
        failed.error
    }
}

impl Routing {
    /// The answer of whoever serves the request. Leaders that move are followed. Requests are repeated, which
    /// does no harm: what is created, set or deleted twice is so once.
    ///
    /// # Errors
    /// A final refusal as the broker gave it; [`ErrorKind::Timeout`] with the last failure at the deadline.
    ///
    /// # Cancel safety
    /// Cancelled, the request may have been carried out.
    pub(crate) async fn ask<R: RoutedRequest>(
        self: &Arc<Self>,
        destination: &Destination,
        deadline: Instant,
        request: R,
    ) -> Result<R::Answer, AskError> {
        let mut may_be_done = false;
        let answer = self
            .ask_noting(destination, deadline, request, &mut may_be_done)
            .await;
        answer.map_err(|error| AskError { error, may_be_done })
    }

    /// As [`Self::ask`]. It sets `may_be_done` if an attempt has ended without an answer, even if a later one has one.
    pub(crate) async fn ask_noting<R: RoutedRequest>(
        self: &Arc<Self>,
        destination: &Destination,
        deadline: Instant,
        request: R,
        may_be_done: &mut bool,
    ) -> Result<R::Answer> {
        if matches!(destination, Destination::Any) {
            return self.ask_any(deadline, &request).await;
        }
        let mut search = LeaderSearch::new(self, destination.clone());
        loop {
            self.connections.check_open()?;
            let (_, address) = search.next(deadline).await?;
            let limit = deadline.min(env::deadline(R::TIMEOUT));
            let request = request.clone();
            let send = move |channel| request.send(channel);
            let asked = self.connections.call(&address, R::LANE, limit, send);
            let answer = tokio::select! {
                answer = asked => answer,
                () = search.deposed() => Err(FailedCall {
                    error: Error::new(Code::NoLeader, "it lost leadership before replying"),
                    unsent: false,
                }),
            };
            match answer {
                Ok(answer) => match R::refusal(&answer) {
                    None => {
                        search.succeeded();
                        return Ok(answer);
                    }
                    Some(refusal) if is_final(refusal) => {
                        // The view still has a deleted topic, whose name another one may have by now.
                        if refusal.code() == ErrorCode::UnknownTopic
                            && matches!(destination, Destination::Leader(..))
                        {
                            self.request_refresh();
                        }
                        return Err(Error::from_wire(refusal));
                    }
                    Some(refusal) => {
                        *may_be_done |= refusal.code() == ErrorCode::OutcomeUnknown;
                        search.refused(refusal);
                    }
                },
                // Neither a version without this call nor a rule changes by being asked again.
                Err(FailedCall { error, .. })
                    if error.exact() == Code::Protocol || error.is_denial() =>
                {
                    return Err(error);
                }
                Err(FailedCall { error, unsent }) => {
                    *may_be_done |= !unsent;
                    search.failed(error);
                }
            }
        }
    }

    /// Retries a call without a limit, each time with a new deadline. Its caller sees no retriable error, so this logs them.
    ///
    /// # Errors
    /// The first one that is not retriable.
    pub(crate) async fn retry_forever<T, F: Future<Output = Result<T>>>(
        &self,
        call: impl Fn(Instant) -> F,
    ) -> Result<T> {
        let mut backoff = Backoff::new(&self.config);
        let mut warning = WarningLimit::default();
        loop {
            let error = match call(env::deadline(self.config.call_timeout)).await {
                Err(error) if error.is_retriable() => error,
                result => return result,
            };
            if warning.is_due() {
                warn!(target: trace::METADATA, %error, "waiting for the cluster");
            }
            sleep(backoff.step()).await;
        }
    }

    /// Asks brokers until one of them has answered.
    ///
    /// # Errors
    /// With the cause of each broker that was asked last.
    pub(super) async fn ask_any<R: RoutedRequest>(
        &self,
        deadline: Instant,
        request: &R,
    ) -> Result<R::Answer> {
        let mut backoff = Backoff::new(&self.config);
        loop {
            self.connections.check_open()?;
            let answer = self.ask_one_of(self.endpoints(), deadline, request).await;
            let Err(error) = answer else { return answer };
            let now = env::now();
            let until = now + backoff.step_within(self.connections.budget(), now);
            if !error.is_retriable() || until >= deadline {
                return Err(error);
            }
            sleep_until(until).await;
        }
    }

    /// The first answer. Each broker is asked once, the next one when the last one fails or is slow.
    async fn ask_one_of<R: RoutedRequest>(
        &self,
        endpoints: Vec<Address>,
        deadline: Instant,
        request: &R,
    ) -> Result<R::Answer> {
        let ask = |address: Address| -> BoxFuture<'_, Result<R::Answer>> {
            Box::pin(async move { self.ask_broker(&address, deadline, request.clone()).await })
        };
        self.race_brokers(endpoints, deadline, ask).await
    }

    /// The controller's answer to a request that the other brokers refuse. It waits for no election.
    pub(crate) async fn ask_controller_once<R: RoutedRequest>(
        &self,
        deadline: Instant,
        request: &R,
    ) -> Result<R::Answer> {
        let mut endpoints = self.endpoints();
        if let Some((_, controller)) = self.view().leader_of(&Topic::cluster(), 0) {
            endpoints.sort_by_key(|it| it != controller);
        }
        self.ask_one_of(endpoints, deadline, request).await
    }

    /// As [`race`]. Once the client has reached its cluster, a TLS error is final only if every endpoint has one:
    /// a broker that is down may return, and be trusted.
    pub(super) async fn race_brokers<'a, T>(
        &self,
        endpoints: Vec<Address>,
        deadline: Instant,
        ask: impl Fn(Address) -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let is_connected = self.view().cluster_id.is_some();
        let trusted = AtomicUsize::new(endpoints.len());
        let classify = |error: Error| match error.exact() {
            Code::Tls if is_connected && trusted.fetch_sub(1, Ordering::Relaxed) > 1 => {
                Error::new(Code::Unreachable, error.message().to_owned())
                    .with_endpoints(error.endpoints().to_vec())
            }
            _ => error,
        };
        race(endpoints, STAGGER, deadline, |it| ask(it).map_err(classify)).await
    }

    /// Asks this broker, once.
    pub(crate) async fn ask_broker<R: RoutedRequest>(
        &self,
        address: &Address,
        deadline: Instant,
        request: R,
    ) -> Result<R::Answer> {
        let limit = deadline.min(env::deadline(ANSWER_TIMEOUT));
        let send = move |channel| request.send(channel);
        let asked = self.connections.call(address, Lane::Control, limit, send);
        let answer = asked.await?;
        match R::refusal(&answer) {
            Some(refusal) => Err(Error::from_wire(refusal)),
            None => Ok(answer),
        }
    }
}

/// Whether asking again would give the same refusal.
pub(crate) fn is_final(refusal: &v1::Error) -> bool {
    match refusal.code() {
        ErrorCode::NotLeader
        | ErrorCode::NotReady
        | ErrorCode::Overloaded
        | ErrorCode::OutcomeUnknown
        | ErrorCode::ReplicaDamaged => false,
        ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => refusal.authoritative,
        _ => true,
    }
}
