//! Kafka's classic groups and their offsets.
//!
//! Members, generations and assignments live in the memory of the coordinating gateway. Offsets are those of the Qute group with
//! the same name.
//!
//! | file | owns |
//! | --- | --- |
//! | `mod.rs` | which groups this gateway holds, and who may enter them |
//! | `held.rs` | one such group: its Qute member, its timers, and its move to another gateway |
//! | `classic/` | the rebalance protocol (pure) |
//! | `members.rs` | FindCoordinator, JoinGroup, SyncGroup, Heartbeat, LeaveGroup |
//! | `commit.rs` | OffsetCommit |
//! | `resets.rs` | which commits without a member would undo a reset |
//! | `offsets.rs` | OffsetFetch, OffsetDelete |
//! | `describe.rs` | DescribeGroups, ListGroups, DeleteGroups |
//! | `subscription.rs` | the bytes of subscriptions and assignments (pure) |

mod classic;
mod commit;
mod describe;
mod held;
mod members;
mod offsets;
mod resets;
mod subscription;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use qute_client::raw::{self, Code};
use qute_proto::group_state::has_plan;
use qute_proto::ids::PartitionId;
use qute_proto::v1::CommittedOffset;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::context::{Context, Shared};
use crate::error::{Resource, ResponseError, kafka_error};
use crate::gateways::{self, Gateways};
use held::{Held, Visit};
use resets::ResetReaders;

/// So many groups or topics of one request are asked for at a time.
const CALLS_AT_ONCE: usize = 32;

type Outcome<T> = Result<T, ResponseError>;
type Offsets = BTreeMap<PartitionId, CommittedOffset>;

/// The groups of one gateway. Clones share them.
#[derive(Clone)]
pub(crate) struct Groups {
    shared: Arc<Shared>,
    gateways: Gateways,
    held: Arc<Mutex<BTreeMap<String, Arc<Held>>>>,
    reset_readers: Arc<ResetReaders>,
    handing_over: CancellationToken,
}

impl Groups {
    pub(crate) fn new(shared: &Arc<Shared>, gateways: Gateways) -> Self {
        Self {
            shared: Arc::clone(shared),
            gateways,
            held: Arc::default(),
            reset_readers: Arc::default(),
            handing_over: shared.stopping.child_token(),
        }
    }

    /// Has the members of all groups commit and go, within a few seconds. Their connections have to be served meanwhile.
    pub(crate) async fn hand_over(&self) {
        self.handing_over.cancel();
        let all = Vec::from_iter(self.held.lock().values().cloned());
        for held in all {
            held.ended.cancelled().await;
        }
    }

    fn find(&self, name: &str) -> Option<Arc<Held>> {
        self.held.lock().get(name).cloned()
    }

    fn check_coordinator(&self, name: &str) -> Outcome<()> {
        let is_mine = self.gateways.coordinates(name) && !self.handing_over.is_cancelled();
        is_mine.then_some(()).ok_or(ResponseError::NotCoordinator)
    }

    /// Checks that the caller may read the group and has come to its coordinator. `None`: the group has no members here.
    async fn enter(&self, cx: &Context, name: &str) -> Outcome<Option<Visit>> {
        check_name(name)?;
        if cx.config().has_logins() && !self.find(name).is_some_and(|it| it.vouches_for(&cx.caller))
        {
            let group = raw::Group::new(cx.client(), name);
            group.check_read().await.map_err(group_error)?;
        }
        let visit = self.find(name).and_then(|it| it.visit());
        match &visit {
            Some(visit) => visit.note(&cx.caller),
            None => self.check_coordinator(name)?,
        }
        Ok(visit)
    }

    /// As [`Self::enter`], for a request that only a member can make.
    async fn enter_as_member(&self, cx: &Context, name: &str) -> Outcome<Visit> {
        self.enter(cx, name)
            .await?
            .ok_or(ResponseError::UnknownMemberId)
    }

    /// Takes the lock of a group that the caller has entered.
    async fn open(&self, cx: &Context, name: &str) -> Outcome<Visit> {
        loop {
            self.check_coordinator(name)?;
            match self.visit_or_start(cx, name) {
                Ok(visit) => return visit.acquire(cx).await.map(|()| visit),
                Err(leaving) => leaving.ended.cancelled().await,
            }
        }
    }

    fn visit_or_start(&self, cx: &Context, name: &str) -> Result<Visit, Arc<Held>> {
        let mut all = self.held.lock();
        if let Some(held) = all.get(name) {
            return held.visit().ok_or_else(|| Arc::clone(held));
        }
        let visit = Held::start(cx, name);
        let (groups, held, name) = (self.clone(), visit.held(), name.to_owned());
        all.insert(name.clone(), visit.held());
        self.shared.metrics.groups.add(1);
        qute_env::task::spawn_tracked(&self.shared.tasks, async move {
            held.keep(&groups.gateways, &groups.handing_over).await;
            groups.held.lock().remove(&name);
            groups.shared.metrics.groups.sub(1);
            held.ended.cancel();
        });
        Ok(visit)
    }
}

fn check_name(name: &str) -> Outcome<()> {
    let is_valid = qute_proto::group::check_name(name).is_ok() && name != gateways::GROUP;
    is_valid.then_some(()).ok_or(ResponseError::InvalidGroupId)
}

async fn all_offsets(cx: &Context, name: &str) -> Outcome<Offsets> {
    let offsets = raw::Group::new(cx.client(), name).offsets().await;
    offsets.map_err(group_error)
}

/// A commit would erase the plan of a transform, which would then store its results again (S32).
fn refuse_transform(name: &str, offsets: &Offsets) -> Outcome<()> {
    if offsets.values().any(|it| has_plan(&it.metadata)) {
        warn!(
            group = name,
            "Kafka's clients cannot use the group of a transform"
        );
        return Err(ResponseError::InconsistentGroupProtocol);
    }
    Ok(())
}

/// The code for a failed join or commit. Their answers have no text, so a lasting cause is logged.
fn refusal(group: &str, error: &qute_client::Error) -> ResponseError {
    let code = raw::code(error);
    if matches!(
        code,
        Code::InvalidArgument | Code::InconsistentAssignor | Code::GroupLimit
    ) {
        warn!(group, %error, "Kafka's clients cannot use the group");
    }
    match code {
        // The group is a queue.
        Code::InvalidArgument => ResponseError::InconsistentGroupProtocol,
        // The right to the group was checked when the request entered it.
        Code::Denied => ResponseError::TopicAuthorizationFailed,
        _ => kafka_error(error, Resource::Group),
    }
}

fn group_error(error: qute_client::Error) -> ResponseError {
    kafka_error(&error, Resource::Group)
}

/// The code for a failed lookup of a topic. Clients repeat a group's request only after a coordinator's error.
fn topic_error(error: qute_client::Error) -> ResponseError {
    match raw::code(&error) {
        Code::InvalidTopicName => ResponseError::UnknownTopicOrPartition,
        Code::Denied => ResponseError::TopicAuthorizationFailed,
        _ => group_error(error),
    }
}

fn partition_of(topic: &Outcome<raw::Topic>, index: i32) -> Outcome<PartitionId> {
    let topic = topic.as_ref().map_err(|it| *it)?;
    let number = u32::try_from(index)
        .ok()
        .filter(|it| *it < topic.partitions());
    Ok(PartitionId {
        topic: topic.id(),
        partition: number.ok_or(ResponseError::UnknownTopicOrPartition)?,
    })
}

/// Makes a call for each item, several at a time, and returns the results in order.
async fn each<'a, T, F: Future>(items: &'a [T], call: impl Fn(&'a T) -> F) -> Vec<F::Output> {
    let mut results = Vec::with_capacity(items.len());
    for some in items.chunks(CALLS_AT_ONCE) {
        let calls = Vec::from_iter(some.iter().map(&call));
        results.extend(join_all(calls).await);
    }
    results
}

fn code<T>(outcome: &Outcome<T>) -> i16 {
    outcome.as_ref().err().map_or(0, |it| it.code())
}

fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}
