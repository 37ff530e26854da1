//! The `Session` stream of one group member. It begins with a join; then the member sends heartbeats and
//! commands, and gets acknowledgements and updates.
//!
//! One task runs per stream:
//!
//! ```text
//!   Join           find the coordinator,        a ReadIndex round
//!   ----> joining  wait for the stable name --> confirms the session --> Joined --> updates, results
//!            |                                                                          |
//!            '--> refused, or the coordinator stops: Error, end <-----------------------+
//!                                                                 Leave: Done, end <----'
//! ```
//!
//! Memory is bounded. Commands wait in a short queue, and while it is full no request is read. Of the
//! coordinator's messages only the latest of each kind is kept
//! ([`crate::consumer_groups::coordinator::session_updates`]). Heartbeats do not wait for the member's
//! commands, because a slow command would otherwise end the session.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use prost::Message as _;
use qute_env::Threshold;
use qute_proto::access::Resource;
use qute_proto::v1::session_request::Request;
use qute_proto::v1::session_response::Response;
use qute_proto::v1::{self, ErrorCode, Operation};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::member_rights::MemberRights;
use super::{Inner, MESSAGE_BYTES_MAX, RESPONSE_BYTES_MAX, check};
use crate::api::call_metrics::CallMetrics;
use crate::api::rights::Rights;
use crate::consumer_groups::coordinator::session_updates::SessionUpdates;
use crate::consumer_groups::{CommandResult, MemberSession};

/// How long a stream may stay open without a join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Commands and results that one stream may hold. No request is read while there are more, or while the requests of
/// the commands have [`MESSAGE_BYTES_MAX`].
const COMMANDS_MAX: Threshold<usize> = Threshold::new("groups.session_commands_max", 32, &[2, 4]);

type Responses = mpsc::Sender<Result<v1::SessionResponse, Status>>;
type Requests = Streaming<v1::SessionRequest>;

/// Serves one stream until the session ends, the client disconnects, or the broker stops.
pub(super) async fn run(
    service: Arc<Inner>,
    mut rights: Rights,
    mut requests: Requests,
    responses: Responses,
) {
    let stop = service.stop.clone();
    let session = async {
        let (member, member_rights) = match join(&service, &rights, &mut requests).await {
            Ok(Some(joined)) => joined,
            Ok(None) => return,
            Err(JoinError::Refused(refused)) => {
                return send(&responses, Response::Error(refused)).await;
            }
            Err(JoinError::Broken(status)) => return fail(&responses, status).await,
        };
        let denied = rights.denied(Operation::Read, Resource::Group(&member_rights.group));
        let stream = MemberStream::new(member, Arc::clone(&member_rights));
        tokio::select! {
            () = stream.serve(&mut requests, &responses) => {}
            denied = denied => send(&responses, Response::Error(denied)).await,
            refused = member_rights.worker_refused() => send(&responses, Response::Error(refused)).await,
        }
    };
    tokio::select! {
        () = session => {}
        () = stop.cancelled() => {
            let text = "this broker is stopping: look for the group's new coordinator";
            let last = message(Response::Error(v1::Error::new(ErrorCode::NotReady, text)));
            // If the queue is full, the end of the stream has to suffice.
            let _ = responses.try_send(Ok(last));
        }
    }
}

fn message(response: Response) -> v1::SessionResponse {
    if let Response::Error(error) = &response {
        CallMetrics::SESSION.count(error);
    }
    v1::SessionResponse {
        response: Some(response),
    }
}

async fn send(responses: &Responses, response: Response) {
    // The client may have disconnected.
    let _ = responses.send(Ok(message(response))).await;
}

/// Ends a stream that cannot be read any further.
async fn fail(responses: &Responses, status: Status) {
    let _ = responses.send(Err(status)).await;
}

enum JoinError {
    Refused(v1::Error),
    /// The stream cannot be read.
    Broken(Status),
}

impl From<v1::Error> for JoinError {
    fn from(refused: v1::Error) -> Self {
        Self::Refused(refused)
    }
}

/// Waits until the member has joined. `None`: the client has disconnected.
async fn join(
    service: &Arc<Inner>,
    rights: &Rights,
    requests: &mut Requests,
) -> Result<Option<(MemberSession, Arc<MemberRights>)>, JoinError> {
    let Some(join) = first_join(requests).await? else {
        return Ok(None);
    };
    check::join(&join, service.coordinators.limits())?;
    rights.check(Operation::Read, Resource::Group(&join.group))?;
    let member_rights = Arc::new(MemberRights::new(
        Arc::clone(service),
        rights.clone(),
        &join,
    ));
    let joining = async {
        if join.queue {
            service.require_queues().await?;
            member_rights.check_worker().await?;
        }
        let coordinator = service
            .coordinator_of(&join.group, super::has_members)
            .await?;
        coordinator.join(&join).await
    };
    tokio::pin!(joining);
    loop {
        tokio::select! {
            joined = &mut joining => return Ok(Some((joined?, Arc::clone(&member_rights)))),
            // S27: a client that disconnects no longer waits for its stable name.
            request = requests.next() => match request.transpose().map_err(JoinError::Broken)? {
                None => return Ok(None),
                Some(request) => match request.request {
                    Some(Request::Leave(_)) => return Ok(None),
                    Some(Request::Heartbeat(_)) | None => {}
                    Some(_) => return Err(not_joined("the member has not joined yet").into()),
                },
            },
        }
    }
}

/// Waits for the first request, which has to be a join. `None`: the client has disconnected.
async fn first_join(
    requests: &mut (impl Stream<Item = Result<v1::SessionRequest, Status>> + Unpin),
) -> Result<Option<v1::Join>, JoinError> {
    let Ok(first) = tokio::time::timeout(JOIN_TIMEOUT, requests.next()).await else {
        // A slow network can cause this, so the client may try again.
        let text = "no join has arrived in time: open another stream";
        return Err(v1::Error::new(ErrorCode::NotReady, text).into());
    };
    let Some(first) = first else {
        return Ok(None);
    };
    match first.map_err(JoinError::Broken)?.request {
        Some(Request::Join(join)) => Ok(Some(join)),
        _ => Err(not_joined("another message came first").into()),
    }
}

fn not_joined(reason: &str) -> v1::Error {
    let text = format!("a session begins with a join, and waits for its answer: {reason}");
    v1::Error::new(ErrorCode::InvalidArgument, text)
}

struct FinishedCommand {
    done: v1::Done,
    is_leave: bool,
    request_bytes: usize,
}

/// The member's commands. All of them are carried out, also if the client disconnects.
#[derive(Default)]
struct CommandQueue {
    /// In the order of their arrival. One runs at a time.
    waiting: VecDeque<BoxFuture<'static, FinishedCommand>>,
    running: FuturesUnordered<BoxFuture<'static, FinishedCommand>>,
    /// The size of their requests.
    request_bytes: usize,
    /// Results that have not been sent.
    results: VecDeque<v1::Done>,
    /// The client has disconnected, so results are dropped.
    is_disconnected: bool,
    has_left: bool,
}

impl CommandQueue {
    /// Waits until the next command has been carried out. Never returns if there is none.
    ///
    /// # Cancel safety
    /// Safe: the next call continues the command that is running.
    async fn run_next(&mut self) {
        if self.running.is_empty()
            && let Some(next) = self.waiting.pop_front()
        {
            self.running.push(next);
        }
        let Some(result) = self.running.next().await else {
            return std::future::pending().await;
        };
        self.request_bytes -= result.request_bytes;
        self.has_left |= result.is_leave;
        if !self.is_disconnected {
            self.results.push_back(result.done);
        }
    }

    fn disconnect(&mut self) {
        self.is_disconnected = true;
        self.results.clear();
    }

    fn is_empty(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty() && self.results.is_empty()
    }
}

struct MemberStream {
    member: MemberSession,
    rights: Arc<MemberRights>,
    /// The member has got `Joined`. Updates and heartbeats follow only then.
    is_joined: bool,
    updates: SessionUpdates,
    commands: CommandQueue,
    /// No more requests are read: the member has left, or its side of the stream has ended.
    is_input_ended: bool,
    read_error: Option<Status>,
}

impl MemberStream {
    fn new(member: MemberSession, rights: Arc<MemberRights>) -> Self {
        Self {
            member,
            rights,
            is_joined: false,
            updates: SessionUpdates::default(),
            commands: CommandQueue::default(),
            is_input_ended: false,
            read_error: None,
        }
    }

    async fn serve(mut self, requests: &mut Requests, responses: &Responses) {
        let mailbox = Arc::clone(self.member.mailbox());
        loop {
            if self.is_finished() {
                if let Some(status) = self.read_error.take() {
                    fail(responses, status).await;
                }
                return;
            }
            tokio::select! {
                request = requests.next(), if self.may_read() => match request {
                    Some(Ok(request)) => {
                        if let Err(refused) = self.on_request(request) {
                            return send(responses, Response::Error(refused)).await;
                        }
                    }
                    Some(Err(status)) => {
                        (self.is_input_ended, self.read_error) = (true, Some(status));
                    }
                    None => self.is_input_ended = true,
                },
                () = self.commands.run_next() => {}
                () = mailbox.changed() => self.add_updates(mailbox.take()),
                slot = responses.reserve(), if self.has_response() => {
                    let Ok(slot) = slot else {
                        // S27: the commands still have to be carried out, above all a leave.
                        self.is_input_ended = true;
                        self.commands.disconnect();
                        continue;
                    };
                    let Some(next) = self.next_response() else { continue };
                    let is_last = matches!(next, Response::Error(_));
                    slot.send(Ok(message(next)));
                    if is_last {
                        return;
                    }
                }
            }
        }
    }

    fn may_read(&self) -> bool {
        let commands = self.commands.waiting.len() + self.commands.results.len();
        let has_space =
            commands < COMMANDS_MAX.get() && self.commands.request_bytes < MESSAGE_BYTES_MAX;
        !self.is_input_ended && has_space
    }

    fn is_finished(&self) -> bool {
        self.commands.is_empty() && (self.commands.has_left || self.is_input_ended)
    }

    fn add_updates(&mut self, new: SessionUpdates) {
        let updates = &mut self.updates;
        updates.joined |= new.joined;
        updates.group_changed |= new.group_changed;
        updates.heartbeat = new.heartbeat.or(updates.heartbeat);
        updates.ended = updates.ended.take().or(new.ended);
    }

    fn has_response(&self) -> bool {
        if self.commands.is_disconnected {
            return false;
        }
        let updates = &self.updates;
        !self.commands.results.is_empty()
            || updates.joined
            || (self.is_joined && (updates.group_changed || updates.heartbeat.is_some()))
            || (updates.ended.is_some() && !self.is_input_ended)
    }

    fn next_response(&mut self) -> Option<Response> {
        if std::mem::take(&mut self.updates.joined) {
            self.is_joined = true;
            return Some(Response::Joined(self.member.joined()));
        }
        if let Some(done) = self.commands.results.pop_front() {
            return Some(Response::Done(done));
        }
        if self.is_joined {
            if let Some(sequence) = self.updates.heartbeat.take() {
                return Some(Response::Heartbeat(v1::HeartbeatAck { sequence }));
            }
            if std::mem::take(&mut self.updates.group_changed)
                && let Some(update) = self.member.next_update()
            {
                return Some(Response::Update(limit_size(update)));
            }
        }
        if self.is_input_ended {
            // The stream ends after the last result, which is more useful than the error.
            return None;
        }
        self.updates.ended.take().map(Response::Error)
    }

    /// # Errors
    /// The request makes no sense here, and the stream has to end.
    fn on_request(&mut self, request: v1::SessionRequest) -> Result<(), v1::Error> {
        let request_bytes = request.encoded_len();
        let Some(request) = request.request else {
            // A newer client has sent a kind of request that this broker does not know.
            return Ok(());
        };
        let member = self.member.member().clone();
        let rights = Arc::clone(&self.rights);
        match request {
            Request::Join(_) => {
                let text = "a stream has one join: open another one for another membership";
                return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
            }
            Request::Heartbeat(heartbeat) => self.member.heartbeat(heartbeat.sequence),
            Request::Topics(subscription) => {
                let command = check::subscriptions(&subscription.topics).map(|()| async move {
                    rights.subscribe(&subscription.topics);
                    member.subscribe(subscription.topics).await
                });
                self.enqueue(subscription.correlation_id, request_bytes, command);
            }
            Request::Commit(commit) => {
                let command = check::commits(&commit.offsets)
                    .map(|()| async move { rights.commit(member, commit.offsets).await });
                self.enqueue(commit.correlation_id, request_bytes, command);
            }
            Request::Publish(publish) => {
                let command = check::publish(&publish).map(|()| async move {
                    member.publish(publish.generation, publish.assignment).await
                });
                self.enqueue(publish.correlation_id, request_bytes, command);
            }
            Request::Release(release) => {
                let command = check::releases(&release.claims)
                    .map(|()| async move { rights.release(member, release.claims).await });
                self.enqueue(release.correlation_id, request_bytes, command);
            }
            Request::Leave(request) => {
                self.is_input_ended = true;
                let correlation_id = request.correlation_id;
                let command = async move { rights.leave(member, request).await };
                self.enqueue(correlation_id, request_bytes, Ok(command));
            }
        }
        Ok(())
    }

    /// Of a command that was refused, only its answer is kept.
    fn enqueue(
        &mut self,
        correlation_id: u64,
        request_bytes: usize,
        command: Result<impl Future<Output = CommandResult> + Send + 'static, v1::Error>,
    ) {
        // Nothing is read after a leave, so it is the last command.
        let is_leave = self.is_input_ended;
        self.commands.request_bytes += request_bytes;
        self.commands.waiting.push_back(Box::pin(async move {
            let result = match command {
                Ok(command) => command.await,
                Err(refused) => Err(refused),
            };
            let (offsets, refused) = match result {
                Ok(offsets) => (offsets, None),
                Err(refused) => (Vec::new(), Some(refused)),
            };
            let first_refusal = || offsets.iter().find_map(|it| it.error.clone());
            FinishedCommand {
                done: v1::Done {
                    correlation_id,
                    error: refused.or_else(first_refusal),
                    offsets,
                },
                is_leave,
                request_bytes,
            }
        }));
    }
}

/// Removes the metadata of the offsets if the update would be too large for one message, and says so.
fn limit_size(mut update: v1::GroupUpdate) -> v1::GroupUpdate {
    if update.encoded_len() > RESPONSE_BYTES_MAX {
        update.metadata_omitted = true;
        let committed = update
            .claims
            .iter_mut()
            .filter_map(|it| it.committed.as_mut());
        for offset in committed {
            offset.metadata.clear();
            offset.seen = None;
        }
    }
    update
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use parking_lot::Mutex;

    use super::*;

    async fn refused(
        mut requests: impl Stream<Item = Result<v1::SessionRequest, Status>> + Unpin,
    ) -> ErrorCode {
        match first_join(&mut requests).await {
            Err(JoinError::Refused(refused)) => refused.code(),
            _ => panic!("the join was not refused"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn join_that_is_late_may_be_repeated_and_another_first_message_may_not() {
        assert_eq!(refused(stream::pending()).await, ErrorCode::NotReady);
        let heartbeat = v1::SessionRequest {
            request: Some(Request::Heartbeat(v1::Heartbeat { sequence: 1 })),
        };
        let first = stream::iter([Ok(heartbeat)]);
        assert_eq!(refused(first).await, ErrorCode::InvalidArgument);
    }

    #[test]
    fn update_that_is_too_large_says_that_it_has_no_metadata() {
        let update = |offsets: usize| {
            let claim = v1::Claim {
                committed: Some(v1::CommittedOffset {
                    metadata: "x".repeat(4096),
                    ..v1::CommittedOffset::default()
                }),
                ..v1::Claim::default()
            };
            limit_size(v1::GroupUpdate {
                claims: vec![claim; offsets],
                ..v1::GroupUpdate::default()
            })
        };
        let has_metadata = |update: &v1::GroupUpdate| {
            let committed = update.claims[0].committed.as_ref();
            committed.is_some_and(|it| !it.metadata.is_empty())
        };
        let small = update(10);
        assert!(has_metadata(&small) && !small.metadata_omitted);
        let large = update(RESPONSE_BYTES_MAX / 4096 + 1);
        assert!(!has_metadata(&large) && large.metadata_omitted);
    }

    fn commands(
        done: &Arc<Mutex<Vec<u64>>>,
        correlation_ids: std::ops::Range<u64>,
    ) -> CommandQueue {
        let mut commands = CommandQueue::default();
        for correlation_id in correlation_ids {
            let done = Arc::clone(done);
            commands.waiting.push_back(Box::pin(async move {
                // The command takes two polls.
                tokio::task::yield_now().await;
                done.lock().push(correlation_id);
                FinishedCommand {
                    done: v1::Done {
                        correlation_id,
                        ..v1::Done::default()
                    },
                    is_leave: false,
                    request_bytes: 0,
                }
            }));
        }
        commands
    }

    #[tokio::test]
    async fn s27_commands_are_carried_out_after_the_client_has_disconnected() {
        let done = Arc::default();
        let mut commands = commands(&done, 0..3);
        commands.run_next().await;
        assert_eq!(commands.results.len(), 1);
        commands.disconnect();
        while !commands.is_empty() {
            commands.run_next().await;
        }
        assert_eq!(*done.lock(), [0, 1, 2]);
        assert!(commands.results.is_empty());
    }

    #[tokio::test]
    async fn run_next_that_is_dropped_continues_with_the_next_call() {
        let done = Arc::default();
        let mut commands = commands(&done, 0..2);
        tokio::select! {
            biased;
            () = commands.run_next() => panic!("the command takes two polls"),
            () = std::future::ready(()) => {}
        }
        commands.run_next().await;
        commands.run_next().await;
        assert_eq!(*done.lock(), [0, 1]);
    }
}
