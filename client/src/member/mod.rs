//! A member of a consumer group. [`Member`] does no I/O: it gets the time and the messages of the coordinator, and
//! gives the requests to send.
//!
//! ```text
//!  claim granted             no target any more          the program has finished, or the deadline has passed
//!       |                            |                            |
//!       '--> assigned: being read ---'--> revoked: finishing -----'--> released, with its final offset
//!                       |                         |
//!                       '------ claim lost -------'--> removed
//! ```
//!
//! The partitions of the consumer ([`Partitions`]) own all offsets. This module only decides which of them are read.
//!
//! - S26: nothing is assigned before the coordinator has confirmed the session. When the [`Lease`] ends, the partitions are
//!   removed, and the member joins again under a higher epoch.
//! - S27: one request releases a claim and commits its final offset.
//! - S28: an update of an older coordinator, or with a lower revision, changes nothing.
//! - The coordinator carries out the requests of a stream in their order, so a commit never arrives after the release
//!   of its claim. Whatever has no answer when a stream ends is sent again on the next one.
//!
//! | file | owns |
//! | --- | --- |
//! | `mod.rs` | the membership: the requests of a stream, and what follows from the answers (pure) |
//! | `lease.rs` | the epoch, heartbeats and the lease, and which coordinator counts (pure) |
//! | `claims.rs` | the claims: what is read, committed and released (pure) |
//! | `start.rs` | where a new claim begins (pure) |
//! | `start_wait.rs` | whether the group has committed its start, before `open` returns |
//! | `others.rs` | whether a crashed member has unread records, before a stream ends |
//! | `assignor.rs` | which member gets which partition (pure) |
//! | `session.rs` | the task that keeps the member in its group |
//! | `starvation.rs` | whether that task runs late |
//! | `stream.rs` | the stream to the coordinator |

pub(crate) mod assignor;
mod claims;
pub(crate) mod lease;
mod others;
mod session;
mod start;
mod start_wait;
mod starvation;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::{MemberId, PartitionId, TopicId};
use qute_proto::v1::session_request::{Request, Subscribed};
use qute_proto::v1::session_response::Response;
use qute_proto::v1::{self, ErrorCode};
use tokio::time::Instant;

use crate::env;
use crate::error::Error;
use crate::partitions::{AssignmentId, Commit, Partitions};
use crate::record::{Position, TopicPartition};
use claims::MemberClaim;
use lease::{Confirmation, Deposed, Due, Lease};
pub(crate) use session::{SelectTopics, Session, SessionConfig, SessionHandle, fetch_offsets};
use start::OffsetLookup;
pub(crate) use start_wait::StartWait;
#[cfg(feature = "raw")]
pub(crate) use {session::by_partition, stream::SessionEvent, stream::SessionStream};

/// Partitions change hands much sooner, unless their former member has crashed.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// The offsets of one request. Each one can have 3 KiB of metadata.
pub(crate) const OFFSETS_MAX: Threshold<usize> = Threshold::new("client.offsets_max", 500, &[2, 5]);

/// How a member behaves.
#[derive(Debug, Clone)]
pub(crate) struct MemberSettings {
    pub(crate) group: String,
    /// The stable name, or an empty text.
    pub(crate) instance: String,
    pub(crate) rack: String,
    /// The name of the client, for people.
    pub(crate) client: String,
    pub(crate) assignor: v1::AssignorVersion,
    pub(crate) session_timeout: Duration,
    /// How long the program may take to finish the records of a revoked partition.
    pub(crate) revoke_timeout: Duration,
    /// Where a partition begins that the group has stored no offset of. Partitions that appear later begin at their
    /// start.
    pub(crate) start: Position,
    /// The same for single partitions.
    pub(crate) start_at: BTreeMap<TopicPartition, Position>,
    /// Where reading ends, if it does.
    pub(crate) until: Option<Position>,
}

/// A topic that the member reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberTopic {
    pub(crate) name: Arc<str>,
    pub(crate) partitions: u32,
}

/// What the session has to do next.
#[derive(Debug)]
pub(crate) enum SessionStep {
    Continue,
    /// Another broker may coordinate the group. The session looks for it, and opens another stream.
    Reconnect,
    /// The member has left, as it wanted.
    Left,
    /// The member cannot belong to the group.
    Fatal(Error),
}

/// A request whose result matters.
#[derive(Debug)]
enum PendingRequest {
    Commit(Vec<Commit>),
    /// The claims that end with it, each with its epoch and what the partitions call it.
    Release(Vec<(PartitionId, u64, Option<AssignmentId>)>),
    /// Other topics. The next update says what holds.
    Subscribe,
    Publish,
    Leave,
}

/// The requests on the stream to a coordinator.
#[derive(Debug, Default)]
struct MemberStream {
    /// The topics have changed since the join was sent.
    has_new_topics: bool,
    /// By correlation id.
    pending: BTreeMap<u64, PendingRequest>,
    /// The generation whose assignment the member computes.
    computing: Option<u64>,
}

/// See the module header.
pub(crate) struct Member {
    settings: MemberSettings,
    partitions: Arc<Partitions>,
    id: MemberId,
    lease: Lease,
    /// Empty while there is no stream.
    stream: MemberStream,
    last_correlation: u64,
    /// The latest update, if it still waits for the lease, or for [`Self::add_offsets`].
    update: Option<v1::GroupUpdate>,
    awaits_offsets: bool,
    lookup: Option<OffsetLookup>,
    /// The generation of the group, while the member reads all partitions that it has in it.
    complete_generation: Option<u64>,
    topics: BTreeMap<TopicId, MemberTopic>,
    /// The partitions that each topic had when the member was created.
    first_partitions: BTreeMap<TopicId, u32>,
    /// The partitions that each topic had when the group began to read it, as far as that was looked up.
    group_partitions: BTreeMap<TopicId, u32>,
    claims: BTreeMap<PartitionId, MemberClaim>,
    is_leaving: bool,
    /// Set if the coordinator has denied an offset of the leaving member.
    final_denial: Option<Error>,
    created_at: Instant,
    /// The targets that another member still has, and since when.
    awaited: BTreeMap<PartitionId, Instant>,
    /// A commit is wanted as soon as the present one has an answer.
    wants_commit: bool,
    /// The first partition that did not fit into the last commit.
    next_to_commit: Option<AssignmentId>,
    requests: Vec<Request>,
    task: Option<v1::AssignTask>,
}

impl Member {
    pub(crate) fn new(
        settings: MemberSettings,
        topics: BTreeMap<TopicId, MemberTopic>,
        partitions: Arc<Partitions>,
    ) -> Self {
        let first_partitions = topics.iter().map(|(id, topic)| (*id, topic.partitions));
        Self {
            lease: Lease::new(settings.session_timeout),
            settings,
            partitions,
            id: MemberId::random(),
            stream: MemberStream::default(),
            last_correlation: 0,
            update: None,
            awaits_offsets: false,
            lookup: None,
            complete_generation: None,
            first_partitions: first_partitions.collect(),
            topics,
            group_partitions: BTreeMap::new(),
            claims: BTreeMap::new(),
            is_leaving: false,
            final_denial: None,
            created_at: env::now(),
            awaited: BTreeMap::new(),
            wants_commit: false,
            next_to_commit: None,
            requests: Vec::new(),
            task: None,
        }
    }

    /// The requests to send, in this order.
    pub(crate) fn take_requests(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.requests)
    }

    /// The assignment that the member has to compute. [`Self::publish`] gets the result.
    pub(crate) fn take_task(&mut self) -> Option<v1::AssignTask> {
        self.task.take()
    }

    /// What the session has to ask the coordinator for. [`Self::add_offsets`] gets the answer.
    fn take_lookup(&mut self) -> Option<OffsetLookup> {
        self.lookup.take()
    }

    /// Whether the coordinator has confirmed the session.
    pub(crate) fn has_session(&self) -> bool {
        self.lease.until().is_some()
    }

    /// Whether the member has waited for its session or for one partition for so long that a person would wonder. A worker gets
    /// jobs without partitions.
    pub(crate) fn has_waited_long(&self, now: Instant) -> bool {
        let is_long = |since: &Instant| now >= *since + LONG_WAIT;
        match self.has_session() {
            true => self.awaited.values().any(is_long) && !self.partitions.only_watches(),
            false => is_long(&self.created_at),
        }
    }

    pub(crate) fn session_timeout(&self) -> Duration {
        self.lease.timeout()
    }

    /// Does what is due. The session calls this at [`Lease::next_due`].
    pub(crate) fn advance(&mut self, now: Instant) -> SessionStep {
        match self.lease.take_due(now) {
            Some(Due::Expiry) => return self.lose_session(),
            Some(Due::Reconnect) => return SessionStep::Reconnect,
            Some(Due::Heartbeat(heartbeat)) => self.requests.push(Request::Heartbeat(heartbeat)),
            None => {}
        }
        SessionStep::Continue
    }

    /// Begins another stream, whose first message is this join.
    pub(crate) fn open(&mut self, now: Instant) -> v1::Join {
        self.close();
        if self.partitions.only_watches() {
            self.lease.pass_unconfirmed_epoch();
        }
        self.lease.join(now);
        let timeout_ms = self.settings.session_timeout.as_millis();
        v1::Join {
            group: self.settings.group.clone(),
            member_id: self.id.to_wire(),
            member_epoch: self.lease.epoch(),
            instance: self.settings.instance.clone(),
            rack: self.settings.rack.clone(),
            client: self.settings.client.clone(),
            assignors: vec![self.settings.assignor.clone()],
            topics: self.topics_to_wire(),
            session_timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
            queue: self.partitions.only_watches(),
            keeps_loans: self.partitions.only_watches(),
            keeps_entries: false,
        }
    }

    /// The stream has ended.
    pub(crate) fn close(&mut self) {
        self.lease.disconnect();
        for pending in std::mem::take(&mut self.stream).pending.values() {
            if let PendingRequest::Commit(commits) = pending {
                self.unanswered(commits);
            }
        }
        self.requests.clear();
        self.task = None;
    }

    /// Takes a message of the coordinator.
    pub(crate) fn receive(&mut self, response: Response, now: Instant) -> SessionStep {
        match response {
            Response::Joined(joined) => match self.lease.joined(joined, now) {
                Ok(confirmation) => self.joined(confirmation),
                Err(Deposed) => return SessionStep::Reconnect,
            },
            Response::Heartbeat(ack) => {
                if let Some(confirmation) = self.lease.acknowledged(ack.sequence, now) {
                    self.extend_lease(confirmation);
                }
            }
            Response::Update(update) if self.lease.has_gone_back(update.revision) => {
                return self.lose_session();
            }
            Response::Update(update) => {
                self.lookup = self.lookup_for(&update);
                self.awaits_offsets = self.lookup.is_some();
                self.update = Some(update);
            }
            Response::Done(done) => match self.done(done) {
                SessionStep::Continue => {}
                step => return step,
            },
            Response::Error(error) => return self.refused(&error),
        }
        // S26: this message can have come too late.
        match self.advance(now) {
            SessionStep::Continue => self.apply_update(now),
            step => return step,
        }
        SessionStep::Continue
    }

    fn joined(&mut self, confirmation: Option<Confirmation>) {
        if self.stream.has_new_topics {
            self.send_topics();
        }
        if let Some(confirmation) = confirmation {
            self.extend_lease(confirmation);
        }
        // A coordinator that has begun anew in the same term lacks them, too.
        self.partitions.report_all_ends();
    }

    /// S26: the partitions can have seen the lease end a moment ago, and then it stays ended.
    fn extend_lease(&mut self, confirmation: Confirmation) {
        if !self.has_session() {
            self.partitions.set_lease(confirmation.until());
            let membership = (self.id, self.lease.epoch());
            self.partitions.set_membership(Some(membership));
        } else if !self.partitions.extend_lease(confirmation.until()) {
            return;
        }
        self.lease.extend(confirmation);
    }

    /// S26: others can have the partitions now.
    fn lose_session(&mut self) -> SessionStep {
        qute_env::reached("client.session_lost");
        let claims = std::mem::take(&mut self.claims);
        let ids: Vec<_> = claims.into_values().filter_map(|claim| claim.id).collect();
        self.complete_generation = None;
        self.partitions.set_complete(false);
        self.partitions.set_membership(None);
        self.lose(&ids);
        self.close();
        self.lease.end();
        self.update = None;
        self.awaited.clear();
        if self.is_leaving {
            SessionStep::Left
        } else {
            SessionStep::Reconnect
        }
    }

    fn refused(&mut self, error: &v1::Error) -> SessionStep {
        match error.code() {
            ErrorCode::UnknownMember => self.lose_session(),
            ErrorCode::NotLeader
            | ErrorCode::NotReady
            | ErrorCode::OutcomeUnknown
            | ErrorCode::Overloaded
            | ErrorCode::StorageFull
            | ErrorCode::ReplicaDamaged
            | ErrorCode::Internal
            | ErrorCode::Unspecified => SessionStep::Reconnect,
            _ => SessionStep::Fatal(Error::from_wire(error)),
        }
    }

    /// The member reads these topics from now on.
    pub(crate) fn subscribe(&mut self, topics: BTreeMap<TopicId, MemberTopic>) {
        if topics == self.topics {
            return;
        }
        self.topics = topics;
        self.stream.has_new_topics = true;
        self.send_topics();
    }

    fn send_topics(&mut self) {
        let topics = self.topics_to_wire();
        self.request(PendingRequest::Subscribe, |correlation_id| {
            Request::Topics(Subscribed {
                correlation_id,
                topics,
            })
        });
    }

    fn topics_to_wire(&self) -> Vec<v1::TopicSubscription> {
        let to_wire = |(id, topic): (&TopicId, &MemberTopic)| v1::TopicSubscription {
            topic_id: id.to_wire(),
            partitions: topic.partitions,
        };
        self.topics.iter().map(to_wire).collect()
    }

    /// Publishes the assignment that [`Self::take_task`] has asked for.
    pub(crate) fn publish(&mut self, generation: u64, assignment: Vec<v1::MemberAssignment>) {
        self.request(PendingRequest::Publish, |correlation_id| {
            Request::Publish(v1::Publish {
                correlation_id,
                generation,
                assignment,
            })
        });
    }

    /// Sends a request, if the coordinator has accepted the member on this stream.
    fn request(&mut self, pending: PendingRequest, request: impl FnOnce(u64) -> Request) {
        if self.lease.is_joined() {
            self.last_correlation += 1;
            self.stream.pending.insert(self.last_correlation, pending);
            self.requests.push(request(self.last_correlation));
        }
    }
}
