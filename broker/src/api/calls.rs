//! Who may make each call, which size its request messages may have, and how much memory requests and answers take on the way.
//!
//! Sizes are checked before a message is decoded, because a decoded message can take 70 times as much
//! memory as its bytes on the wire.

mod body;
mod running;

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper::{Request, Response};
use qute_proto::access::Resource;
use qute_proto::streaming::SharedBody;
use qute_proto::v1::Operation;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use self::body::{AnswerBody, Messages};
pub(super) use self::body::{OwnBody, Unread};
use self::running::RunningCall;
use super::audit::AuditEvent;
use super::call_metrics::CallMetrics;
use super::login;
use super::rights::{AccessControl, Rights};
use super::server::MESSAGE_BYTES_MAX;
use crate::net::{Caller, ConnectionInfo};

const SMALL: MessageLimits = MessageLimits::bytes(64 << 10);

/// Who may make each call, and its largest request message. Calls that name many partitions get room for the number that their
/// service accepts. A call without a line is refused.
const CALLS: &[(&str, Needs, MessageLimits)] = &[
    ("/qute.v1.Cluster/Hello", Needs::Nothing, SMALL),
    // 10,000 names of topics.
    (
        "/qute.v1.Cluster/Metadata",
        Needs::Caller,
        MessageLimits::bytes(2560 << 10),
    ),
    (
        "/qute.v1.Cluster/WatchMetadata",
        Needs::Caller,
        MessageLimits::bytes(2560 << 10),
    ),
    (
        "/qute.v1.Cluster/DescribeCluster",
        Needs::Cluster(Operation::Describe),
        SMALL,
    ),
    ("/qute.v1.Cluster/CreateTopic", Needs::Caller, SMALL),
    ("/qute.v1.Cluster/DeleteTopic", Needs::Caller, SMALL),
    ("/qute.v1.Cluster/AlterTopic", Needs::Caller, SMALL),
    ("/qute.v1.Cluster/AddPartitions", Needs::Caller, SMALL),
    // 10,000 partitions.
    (
        "/qute.v1.Cluster/PreferLeaders",
        Needs::Cluster(Operation::Alter),
        MessageLimits::bytes(512 << 10),
    ),
    (
        "/qute.v1.Cluster/TransferLeaders",
        Needs::Cluster(Operation::Alter),
        MessageLimits::bytes(512 << 10),
    ),
    (
        "/qute.v1.Cluster/MoveReplicas",
        Needs::Cluster(Operation::Alter),
        MessageLimits::bytes(1 << 20),
    ),
    (
        "/qute.v1.Cluster/RecreatePartition",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Cluster/PlanMoves",
        Needs::Cluster(Operation::Describe),
        SMALL,
    ),
    (
        "/qute.v1.Cluster/DrainBroker",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Cluster/RemoveBroker",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Cluster/Finalize",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Cluster/RotateGossipKey",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Log/Produce",
        Needs::Caller,
        MessageLimits::bytes(MESSAGE_BYTES_MAX),
    ),
    ("/qute.v1.Log/Fetch", Needs::Caller, SMALL),
    // 10,000 queries.
    (
        "/qute.v1.Log/ListOffsets",
        Needs::Caller,
        MessageLimits::bytes(512 << 10),
    ),
    (
        "/qute.v1.Log/Copy",
        Needs::Caller,
        MessageLimits::bytes(MESSAGE_BYTES_MAX),
    ),
    ("/qute.v1.Log/Trim", Needs::Caller, SMALL),
    (
        "/qute.v1.Log/AppendIf",
        Needs::Caller,
        MessageLimits::bytes(MESSAGE_BYTES_MAX),
    ),
    ("/qute.v1.Groups/FindCoordinator", Needs::Caller, SMALL),
    // A join with 10,000 topics, then the assignment of a whole group.
    (
        "/qute.v1.Groups/Session",
        Needs::Caller,
        MessageLimits {
            first_bytes_max: 320 << 10,
            ..MessageLimits::bytes(1 << 20)
        },
    ),
    // 10,000 offsets, with 64 bytes of metadata each.
    (
        "/qute.v1.Groups/CommitOffsets",
        Needs::Caller,
        MessageLimits::bytes(1 << 20),
    ),
    (
        "/qute.v1.Groups/FetchOffsets",
        Needs::Caller,
        MessageLimits::bytes(512 << 10),
    ),
    ("/qute.v1.Groups/ListGroups", Needs::Caller, SMALL),
    ("/qute.v1.Groups/DescribeGroup", Needs::Caller, SMALL),
    (
        "/qute.v1.Groups/ResetOffsets",
        Needs::Caller,
        MessageLimits::bytes(512 << 10),
    ),
    ("/qute.v1.Groups/DeleteGroup", Needs::Caller, SMALL),
    // 4,096 settlements, and as many ends.
    (
        "/qute.v1.Groups/Exchange",
        Needs::Caller,
        MessageLimits::bytes(1 << 20),
    ),
    (
        "/qute.v1.Groups/AwaitLoans",
        Needs::Caller,
        MessageLimits::bytes(512 << 10),
    ),
    (
        "/qute.v1.Groups/DescribeQueue",
        Needs::Caller,
        MessageLimits::bytes(512 << 10),
    ),
    // 10,000 restored jobs.
    (
        "/qute.v1.Groups/ControlQueue",
        Needs::Caller,
        MessageLimits::bytes(1 << 20),
    ),
    // 4,096 changes.
    (
        "/qute.v1.Groups/ChangeLeases",
        Needs::Caller,
        MessageLimits::bytes(256 << 10),
    ),
    (
        "/qute.v1.Groups/ReportTasks",
        Needs::Caller,
        MessageLimits::bytes(qute_proto::task::REQUEST_BYTES_MAX),
    ),
    ("/qute.v1.Groups/ListTasks", Needs::Caller, SMALL),
    ("/qute.v1.Groups/ForgetTask", Needs::Caller, SMALL),
    ("/qute.v1.Groups/RegisterProducer", Needs::Caller, SMALL),
    // 10,000 participants, and 4,096 jobs.
    (
        "/qute.v1.Groups/EndTransaction",
        Needs::Caller,
        MessageLimits::bytes(1 << 20),
    ),
    ("/qute.v1.Groups/ResolveTransaction", Needs::Caller, SMALL),
    (
        "/qute.v1.Groups/ControlTransaction",
        Needs::Caller,
        MessageLimits::bytes(1 << 20),
    ),
    ("/qute.v1.Groups/ListProducers", Needs::Caller, SMALL),
    ("/qute.v1.Groups/ReadEntries", Needs::Caller, SMALL),
    (
        "/qute.v1.Groups/WriteEntries",
        Needs::Caller,
        MessageLimits::bytes(qute_proto::group_state::entry_list::BYTES_MAX + (64 << 10)),
    ),
    // The first message only says who the other broker is. Snapshots can follow it.
    (
        "/qute.internal.v1.Peer/Stream",
        Needs::Broker,
        MessageLimits {
            first_bytes_max: 64 << 10,
            bytes_max: qute_raft::MESSAGE_BYTES_MAX,
            is_counted: false,
        },
    ),
    ("/qute.internal.v1.Peer/Probe", Needs::Broker, SMALL),
    // 100 founding brokers with their addresses.
    (
        "/qute.internal.v1.Peer/Promise",
        Needs::Broker,
        MessageLimits::bytes(512 << 10),
    ),
    (
        "/qute.internal.v1.Peer/Found",
        Needs::Broker,
        MessageLimits::bytes(512 << 10),
    ),
    ("/qute.internal.v1.Peer/Join", Needs::Broker, SMALL),
    ("/qute.internal.v1.Peer/Report", Needs::Broker, SMALL),
    ("/qute.internal.v1.Participants/Close", Needs::Broker, SMALL),
    (
        "/qute.internal.v1.MisplacedGroups/Fetch",
        Needs::Broker,
        SMALL,
    ),
    (
        "/qute.internal.v1.MisplacedGroups/Remove",
        Needs::Broker,
        SMALL,
    ),
    // A report about all replicas of a broker.
    (
        "/qute.internal.v1.Peer/Propose",
        Needs::Broker,
        MessageLimits::bytes(1 << 20),
    ),
    (
        "/qute.v1.Access/AddUser",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Access/RotateToken",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Access/ImportUser",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Access/RemoveUser",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    // 1,000 rules.
    (
        "/qute.v1.Access/ChangeRules",
        Needs::Cluster(Operation::Alter),
        MessageLimits::bytes(512 << 10),
    ),
    (
        "/qute.v1.Access/SetQuota",
        Needs::Cluster(Operation::Alter),
        SMALL,
    ),
    (
        "/qute.v1.Access/DescribeAccess",
        Needs::Cluster(Operation::Describe),
        SMALL,
    ),
    ("/grpc.health.v1.Health/Check", Needs::Nothing, SMALL),
    ("/grpc.health.v1.Health/Watch", Needs::Nothing, SMALL),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Needs::Caller,
        SMALL,
    ),
    (
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Needs::Caller,
        SMALL,
    ),
];

/// Who may make a call, where connections are encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// Everybody.
    Nothing,
    /// Whoever is known. The service checks the topics and groups that the request names.
    Caller,
    /// Whoever may do this with the cluster.
    Cluster(Operation),
    /// Brokers.
    Broker,
}

/// The size limits of one call's request messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MessageLimits {
    first_bytes_max: usize,
    /// Of every message after the first one.
    bytes_max: usize,
    /// Whether its messages count for what may arrive on the connection at the same time. Messages
    /// between brokers do not: a large one must not make the others fail.
    is_counted: bool,
}

impl MessageLimits {
    const fn bytes(bytes_max: usize) -> Self {
        Self {
            first_bytes_max: bytes_max,
            bytes_max,
            is_counted: true,
        }
    }
}

/// A service whose callers are known, and whose requests and answers are limited.
#[derive(Clone)]
pub struct Limited<S> {
    service: S,
    control: Arc<AccessControl>,
}

impl<S> Limited<S> {
    pub(super) fn new(service: S, control: Arc<AccessControl>) -> Self {
        Self { service, control }
    }
}

impl<S> Service<Request<Body>> for Limited<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        // Only the connections of unit tests come without it.
        let info = request.extensions_mut().remove::<ConnectionInfo>();
        let mut info = info.unwrap_or_default();
        let found = CALLS
            .iter()
            .find(|(call, ..)| *call == request.uri().path());
        let Some(&(call, needs, limits)) = found else {
            return Box::pin(async {
                Ok(Status::unimplemented("there is no such call").into_http())
            });
        };
        let mut running = RunningCall::begin(call);
        let admitted = login::with_bearer(request.headers(), call, &mut info, &self.control)
            .and_then(|()| admit(call, needs, &info, &self.control));
        let rights = match admitted {
            Ok(rights) => rights,
            Err(refused) => {
                let response = refused.into_http();
                running.end(&response);
                return Box::pin(async { Ok(response) });
            }
        };
        let usage = Arc::clone(&info.usage);
        let extensions = request.extensions_mut();
        extensions.insert(Arc::clone(&usage));
        extensions.insert(info);
        if let Some(rights) = rights {
            running.audit(rights.clone());
            extensions.insert(rights);
        }
        let arriving = limits.is_counted.then(|| usage.arriving.clone());
        let (mut head, body) = request.into_parts();
        let body = Body::new(Messages::new(body, limits, arriving));
        let body = SharedBody::share(body, &mut head.extensions);
        let answered = self.service.call(Request::from_parts(head, body));
        Box::pin(async move {
            let mut response = answered.await?;
            running.end(&response);
            let own = response.extensions_mut().remove::<OwnBody>();
            Ok(response.map(|body| match own {
                Some(own) => own.into_body(),
                None => Body::new(AnswerBody::new(body, usage.unread.clone())),
            }))
        })
    }
}

pub(super) fn register_metrics() {
    for (call, ..) in CALLS {
        CallMetrics::of(call).register();
    }
}

/// The rights of a caller who may make this call.
fn admit(
    call: &'static str,
    needs: Needs,
    info: &ConnectionInfo,
    control: &Arc<AccessControl>,
) -> Result<Option<Rights>, Status> {
    let is_judged = matches!(info.caller, Caller::Client { .. }) || info.login.get().is_some();
    if is_judged && matches!(needs, Needs::Caller | Needs::Cluster(_)) {
        control.check_knows_rules(&info.caller)?;
    }
    let rights = Rights::of_connection(info, call, control);
    let refuse = |who: &str, needed: &str| {
        qute_metrics::broker::CALLS_DENIED.increment(1);
        control
            .audit
            .write(|| AuditEvent::wrong_caller(who, info.address, call, needed));
    };
    match (needs, &rights) {
        (Needs::Nothing, _) => {}
        (_, None) => {
            let who = info.login.get().map(|(name, _)| name);
            // Whoever has a new token connects again, and is not refused.
            if !info.close.is_cancelled() {
                refuse(who.map_or("nobody", |it| it), "a known caller");
            }
            return Err(Status::unauthenticated(match who {
                Some(name) => format!("the user {name} was removed, or the token has expired"),
                None => "authentication required: present a certificate (`qute cert client NAME` makes one) or the token of a \
                 user (`qute user add NAME` makes one)".to_owned(),
            }));
        }
        (Needs::Broker, Some(rights)) if !rights.allow_everything() => {
            refuse(rights.name(), "a broker");
            return Err(Status::permission_denied(format!(
                "{} is no broker: this call needs the certificate of a broker (setting broker_names), and no token",
                rights.name()
            )));
        }
        (Needs::Cluster(operation), Some(rights)) => {
            let checked = rights.check(operation, Resource::Cluster);
            checked.map_err(|denied| Status::permission_denied(denied.message))?;
        }
        (Needs::Caller | Needs::Broker, Some(_)) => {}
    }
    Ok(rights)
}

/// Counts and limits the messages in these frames, as those of a call.
#[cfg(any(test, fuzzing))]
pub(crate) fn pass_messages<'a>(frames: impl Iterator<Item = &'a [u8]>) {
    let mut messages = Messages::new(Body::empty(), SMALL, None);
    for frame in frames {
        if messages.check(frame).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn calls_have_a_size_limit_each() {
        let descriptors = FileDescriptorSet::decode(qute_proto::DESCRIPTORS).unwrap();
        let mut served = BTreeSet::new();
        for file in &descriptors.file {
            for service in &file.service {
                for method in &service.method {
                    served.insert(format!(
                        "/{}.{}/{}",
                        file.package(),
                        service.name(),
                        method.name()
                    ));
                }
            }
        }
        let own = CALLS.iter().filter(|(call, ..)| call.starts_with("/qute"));
        let limited: BTreeSet<String> = own.map(|(call, ..)| (*call).to_owned()).collect();
        assert_eq!(served, limited);
        let calls: BTreeSet<&str> = CALLS.iter().map(|(call, ..)| *call).collect();
        assert_eq!(calls.len(), CALLS.len(), "a call has two lines");
    }
}
