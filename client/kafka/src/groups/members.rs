//! The requests by which members find, join and leave their group.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use qute_client::raw;
use qute_proto::ids::MemberId;
use tracing::warn;

use super::classic::{Answer, Joined, Profile, Sender};
use super::{Groups, Outcome, check_name, code, each, group_error, subscription, text};
use crate::budget::Reservation;
use crate::context::Context;
use crate::error::{ResponseError, message};
use crate::gateways::Node;

const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 1000..=30 * 60 * 1000;
/// The memory of a member, and of each of its protocols, besides their texts and metadata.
const MEMBER_BYTES: usize = 1024;
const PROTOCOL_BYTES: usize = 256;
/// So much of the client id begins a member's id.
const ID_PREFIX_BYTES_MAX: usize = 200;
const KEY_OF_GROUP: i8 = 0;
const KEY_OF_TRANSACTION: i8 = 1;

impl Groups {
    pub(crate) async fn find_coordinator(
        &self,
        cx: &Context,
        request: FindCoordinatorRequest,
    ) -> FindCoordinatorResponse {
        let (response, kind) = (FindCoordinatorResponse::default(), request.key_type);
        if kind == KEY_OF_TRANSACTION && cx.names_software {
            warn!(client = &*cx.client_id, peer = %cx.peer, "a client asks for transactions, which are not offered");
        }
        if cx.version >= 4 {
            let found = each(&request.coordinator_keys, |key| {
                self.coordinator(cx, kind, key)
            });
            return response.with_coordinators(found.await);
        }
        let found = self.coordinator(cx, kind, &request.key).await;
        response
            .with_error_code(found.error_code)
            .with_error_message(found.error_message)
            .with_node_id(found.node_id)
            .with_host(found.host)
            .with_port(found.port)
    }

    async fn coordinator(&self, cx: &Context, kind: i8, key: &StrBytes) -> Coordinator {
        let answer = || Coordinator::default().with_key(key.clone());
        let refused = |error: ResponseError, cause: &str| {
            answer()
                .with_error_code(error.code())
                .with_error_message(Some(message(cause)))
                .with_node_id((-1).into())
                .with_port(-1)
        };
        let found = |node: &Node| {
            answer()
                .with_error_message(None)
                .with_node_id(node.id.into())
                .with_host(text(&*node.host))
                .with_port(node.port.into())
        };
        if kind == KEY_OF_TRANSACTION {
            // Only this answer has a text, but kafkajs hides its error from the program. So InitProducerId refuses such old clients.
            if !cx.names_software {
                return found(self.gateways.me());
            }
            let cause = "Qute does not offer transactions: remove transactional.id";
            return refused(ResponseError::TransactionalIdAuthorizationFailed, cause);
        }
        if kind != KEY_OF_GROUP {
            return refused(
                ResponseError::InvalidRequest,
                "Qute coordinates only classic groups",
            );
        }
        // A bad name is refused by the request that follows, where clients expect it.
        if cx.config().has_logins()
            && check_name(key).is_ok()
            && let Err(error) = raw::Group::new(cx.client(), key).check_describe().await
        {
            return refused(group_error(error.clone()), error.message());
        }
        let living = self.gateways.living();
        let node = living.coordinator(key);
        if node.id == cx.config().id && self.handing_over.is_cancelled() {
            return refused(
                ResponseError::CoordinatorNotAvailable,
                "the gateway is stopping",
            );
        }
        found(node)
    }

    pub(crate) async fn join_group(
        &self,
        cx: &Context,
        request: JoinGroupRequest,
    ) -> JoinGroupResponse {
        let (sent_id, protocol_type) = (text(&*request.member_id), text(&*request.protocol_type));
        let id = if sent_id.is_empty() {
            new_id(cx, &request)
        } else {
            sent_id.clone()
        };
        let response = JoinGroupResponse::default();
        let joined = match answered(self.join(cx, request, &id).await).await {
            Ok(joined) => joined,
            Err(error) => {
                let is_promised = error == ResponseError::MemberIdRequired;
                return response
                    .with_error_code(error.code())
                    .with_member_id(if is_promised { id } else { sent_id });
            }
        };
        let members = joined.members.into_iter().map(|(id, instance, metadata)| {
            JoinGroupResponseMember::default()
                .with_member_id(text(id))
                .with_group_instance_id(instance.map(text))
                .with_metadata(metadata)
        });
        response
            .with_member_id(id)
            .with_generation_id(joined.generation)
            .with_protocol_type(Some(protocol_type))
            .with_protocol_name(Some(text(joined.protocol)))
            .with_leader(text(joined.leader))
            .with_members(members.collect())
    }

    async fn join(
        &self,
        cx: &Context,
        request: JoinGroupRequest,
        id: &str,
    ) -> Outcome<Answer<Joined>> {
        let (name, is_new) = (request.group_id.as_str(), request.member_id.is_empty());
        let entered = self.enter(cx, name).await?;
        let mut profile = profile(cx, &request)?;
        let visit = match is_new {
            true => self.open(cx, name).await?,
            false => entered.ok_or(ResponseError::UnknownMemberId)?,
        };
        if is_new && profile.instance.is_none() && cx.version >= 4 {
            visit.serve(|group, now| group.promise(id, profile, now))?;
            return Err(ResponseError::MemberIdRequired);
        }
        let topics = subscribed(cx, &profile).await;
        profile.topics = topics.iter().map(raw::Topic::id).collect();
        let answer = visit.serve(|group, now| match is_new {
            true => group.join_new(id, profile, now),
            false => group.join(id, profile, now),
        })?;
        // Without the claims, a reset before the first commit would go unnoticed.
        visit.claim(&topics);
        Ok(answer)
    }

    pub(crate) async fn sync_group(
        &self,
        cx: &Context,
        request: SyncGroupRequest,
    ) -> SyncGroupResponse {
        let mut response = SyncGroupResponse::default();
        let assignment = answered(self.sync(cx, request, &mut response).await).await;
        response
            .with_error_code(code(&assignment))
            .with_assignment(assignment.unwrap_or_default())
    }

    async fn sync(
        &self,
        cx: &Context,
        request: SyncGroupRequest,
        response: &mut SyncGroupResponse,
    ) -> Outcome<Answer<Bytes>> {
        let visit = self.enter_as_member(cx, &request.group_id).await?;
        let sender = Sender {
            id: &request.member_id,
            instance: request.group_instance_id.as_deref(),
            generation: request.generation_id,
        };
        let listed = request.assignments.iter();
        let memory = reserve(
            cx,
            &request.group_id,
            listed.clone().map(|it| it.assignment.len()).sum(),
        )?;
        let assignments = listed.map(|it| {
            (
                it.member_id.as_str(),
                Bytes::copy_from_slice(&it.assignment),
            )
        });
        let answer = visit.serve(|group, now| {
            group.heartbeat(sender, now)?;
            let differs = |sent: Option<&str>, own: &str| sent.is_some_and(|it| it != own);
            if differs(request.protocol_type.as_deref(), group.protocol_type())
                || differs(request.protocol_name.as_deref(), group.protocol())
            {
                return Err(ResponseError::InconsistentGroupProtocol);
            }
            response.protocol_type = Some(text(group.protocol_type()));
            response.protocol_name = Some(text(group.protocol()));
            group.sync(sender, assignments.collect(), memory, now)
        })?;
        if !request.assignments.is_empty() {
            visit.release_unsubscribed();
        }
        Ok(answer)
    }

    pub(crate) async fn heartbeat(
        &self,
        cx: &Context,
        request: HeartbeatRequest,
    ) -> HeartbeatResponse {
        let sender = Sender {
            id: &request.member_id,
            instance: request.group_instance_id.as_deref(),
            generation: request.generation_id,
        };
        let visit = self.enter_as_member(cx, &request.group_id).await;
        let outcome = visit.and_then(|it| it.serve(|group, now| group.heartbeat(sender, now)));
        HeartbeatResponse::default().with_error_code(code(&outcome))
    }

    pub(crate) async fn leave_group(
        &self,
        cx: &Context,
        mut request: LeaveGroupRequest,
    ) -> LeaveGroupResponse {
        let mut response = LeaveGroupResponse::default();
        let visit = match self.enter(cx, &request.group_id).await {
            Ok(visit) => visit,
            Err(error) => return response.with_error_code(error.code()),
        };
        if cx.version < 3 {
            request.members = vec![MemberIdentity::default().with_member_id(request.member_id)];
        }
        for member in request.members {
            let (id, instance) = (member.member_id, member.group_instance_id);
            let held = visit.as_ref().ok_or(ResponseError::UnknownMemberId);
            let left = held
                .and_then(|it| it.serve(|group, now| group.leave(&id, instance.as_deref(), now)));
            if cx.version < 3 || left == Err(ResponseError::NotCoordinator) {
                response.error_code = code(&left);
                break;
            }
            let answer = MemberResponse::default()
                .with_member_id(id)
                .with_group_instance_id(instance);
            response.members.push(answer.with_error_code(code(&left)));
        }
        if let Some(visit) = visit {
            visit.finish().await;
        }
        response
    }
}

async fn answered<T>(answer: Outcome<Answer<T>>) -> Outcome<T> {
    answer?.await.unwrap_or(Err(ResponseError::NotCoordinator))
}

/// Assignors sort members by their ids, so each begins with a name that outlasts a restart.
fn new_id(cx: &Context, request: &JoinGroupRequest) -> StrBytes {
    let name = request
        .group_instance_id
        .as_deref()
        .unwrap_or(&cx.client_id);
    let (prefix, _) = name.split_at(name.floor_char_boundary(ID_PREFIX_BYTES_MAX));
    text(format!("{prefix}-{}", MemberId::random()))
}

/// Copies what is kept, so that it does not pin the request's frame.
fn profile(cx: &Context, request: &JoinGroupRequest) -> Outcome<Profile> {
    if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
        return Err(ResponseError::InvalidSessionTimeout);
    }
    let (group, instance) = (
        request.group_id.as_str(),
        request.group_instance_id.as_deref(),
    );
    let protocols = request.protocols.iter();
    let sizes = protocols
        .clone()
        .map(|it| PROTOCOL_BYTES + it.name.len() + it.metadata.len());
    let texts = cx.client_id.len() + request.protocol_type.len() + instance.map_or(0, str::len);
    let (bytes, limit) = (
        sizes.sum::<usize>() + texts,
        cx.config().limits.member_bytes_max,
    );
    if bytes > limit {
        warn!(
            group,
            bytes, limit, "a member is refused, because its subscriptions are too large"
        );
        return Err(ResponseError::MessageTooLarge);
    }
    let duration = |ms: i32| Duration::from_millis(ms.unsigned_abs().into());
    let rebalance_ms = Some(request.rebalance_timeout_ms).filter(|it| *it > 0);
    Ok(Profile {
        _memory: reserve(cx, group, MEMBER_BYTES + bytes)?,
        instance: instance.map(str::to_owned),
        client_id: cx.client_id.to_string(),
        host: format!("/{}", cx.peer.ip().to_canonical()),
        session_timeout: duration(request.session_timeout_ms),
        rebalance_timeout: duration(rebalance_ms.unwrap_or(request.session_timeout_ms)),
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols
            .map(|it| (it.name.to_string(), Bytes::copy_from_slice(&it.metadata)))
            .collect(),
        ..Profile::default()
    })
}

fn reserve(cx: &Context, group: &str, bytes: usize) -> Outcome<Reservation> {
    cx.shared.memory.groups.try_reserve(bytes).ok_or_else(|| {
        warn!(
            group,
            bytes, "a member is refused, because the gateway's memory for groups is used up"
        );
        ResponseError::GroupMaxSizeReached
    })
}

/// The topics of a consumer that can be found now. A commit claims the others.
async fn subscribed(cx: &Context, profile: &Profile) -> Vec<raw::Topic> {
    let first = profile
        .protocols
        .first()
        .filter(|_| profile.protocol_type == subscription::CONSUMER);
    let names = Vec::from_iter(
        first
            .and_then(|it| subscription::topics(&it.1))
            .unwrap_or_default(),
    );
    let found = each(&names, |name| raw::Topic::cached(cx.client(), name)).await;
    found.into_iter().flatten().collect()
}
