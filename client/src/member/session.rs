//! The task that keeps a member in its group, whatever the program does.
//!
//! ```text
//!  views, timers, Partitions ---> Session <---> Member (what to do, pure)
//!                                    ^
//!                                    '--- SessionStream <--- gRPC ---> coordinator
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use qute_env::task::{spawn_blocking, spawn_in};
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::v1;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::assignor::{assign, racks};
use super::others::EndCheck;
use super::start::{CommittedOffsets, OffsetLookup};
use super::starvation::Starvation;
use super::stream::{SessionEvent, SessionStream};
use super::{LONG_WAIT, Member, MemberSettings, MemberTopic, OFFSETS_MAX, SessionStep};
use crate::client::Shared;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::until;
use crate::partitions::{Commit, Partitions};
use crate::routing::{CoordinatorWarnings, Destination, Routing, View};
use crate::trace::{self, WarningLimit};

/// Limit of looking up the racks of replicas. An assignment does without them.
const RACKS_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit of finding out whether a final commit without an answer is stored.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The topics that a member reads, by id.
pub(crate) type MemberTopics = BTreeMap<TopicId, MemberTopic>;

/// Selects the topics of a view that the member reads. `None` if the view does not have all of them yet.
pub(crate) type SelectTopics = Box<dyn FnMut(&View) -> Option<MemberTopics> + Send>;

/// How a member is kept in its group.
pub(crate) struct SessionConfig {
    pub(crate) settings: MemberSettings,
    pub(crate) commit_interval: Duration,
    pub(crate) topics: MemberTopics,
    pub(crate) select_topics: SelectTopics,
    /// Notified when the view of these topics changes.
    pub(crate) views: watch::Receiver<u64>,
}

#[derive(Debug, Clone)]
enum SessionState {
    Joining,
    Joined,
    Ended(Option<Error>),
}

/// The program's part of a session.
pub(crate) struct SessionHandle {
    group: String,
    leave: CancellationToken,
    state: watch::Receiver<SessionState>,
}

impl SessionHandle {
    /// Waits until the member belongs to its group.
    ///
    /// # Errors
    /// Why it cannot.
    pub(crate) async fn joined(&self) -> Result<()> {
        let is_over = |state: &SessionState| !matches!(state, SessionState::Joining);
        let mut state = self.state.clone();
        let state = state.wait_for(is_over).await;
        match state.as_deref() {
            Ok(SessionState::Ended(Some(error))) => Err(error.clone()),
            Ok(SessionState::Ended(None)) => Err(Error::closed("consumer")),
            Ok(_) => Ok(()),
            Err(_) => Err(Error::task_ended("consumer")),
        }
    }

    /// Has the member commit what is acknowledged, and leave the group.
    pub(crate) fn leave(&self) {
        self.leave.cancel();
    }

    /// Waits until the member has left.
    ///
    /// # Errors
    /// The last commit is not known to be stored, or the session has failed.
    pub(crate) async fn left(&self) -> Result<()> {
        let mut state = self.state.clone();
        let has_ended = |state: &SessionState| matches!(state, SessionState::Ended(_));
        match state.wait_for(has_ended).await.as_deref() {
            Ok(SessionState::Ended(Some(error))) => Err(error.clone()),
            Ok(_) => Ok(()),
            Err(_) => Err(Error::task_ended("consumer")),
        }
    }

    /// As [`Self::left`], with a limit.
    pub(crate) async fn left_within(&self, limit: Duration) -> Result<()> {
        let left = timeout_at(env::deadline(limit), self.left()).await;
        left.unwrap_or_else(|_| Err(commit_unconfirmed(&self.group)))
    }
}

fn commit_unconfirmed(group: &str) -> Error {
    let cause = format!(
        "the coordinator has not confirmed the last commit of group {group}, so records may be redelivered"
    );
    Error::new(Code::Timeout, cause)
}

/// Stops the consumer when the session's task ends, also by a panic.
struct StopOnDrop(Arc<Partitions>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop(Error::task_ended("consumer"));
    }
}

/// What a task of the session has found out.
enum Finding {
    /// An assignment for a generation.
    Assignment(u64, Result<Vec<v1::MemberAssignment>>),
    /// Committed offsets that an update of this revision lacks.
    Offsets(u64, Result<CommittedOffsets>),
}

/// See the module header.
pub(crate) struct Session {
    shared: Arc<Shared>,
    group: String,
    partitions: Arc<Partitions>,
    member: Member,
    stream: SessionStream,
    select_topics: SelectTopics,
    views: watch::Receiver<u64>,
    commit_interval: Duration,
    commit_at: Instant,
    wait_warnings: WarningLimit,
    coordinator_warnings: CoordinatorWarnings,
    starvation: Starvation,
    /// The member is leaving, and is given up then.
    leave_by: Option<Instant>,
    /// Acknowledgements were lost before the member began to leave.
    has_lost_acknowledgements: bool,
    /// A running [`EndCheck`], and the generation that it holds for.
    end_check: Option<(u64, BoxFuture<'static, Result<()>>)>,
    tasks: JoinSet<Finding>,
    state: watch::Sender<SessionState>,
    _stop_on_drop: StopOnDrop,
}

impl Session {
    /// Starts the session's task.
    pub(crate) fn spawn(
        shared: &Arc<Shared>,
        partitions: &Arc<Partitions>,
        config: SessionConfig,
    ) -> SessionHandle {
        let (state, receiver) = watch::channel(SessionState::Joining);
        let group = config.settings.group.clone();
        let name = group.clone();
        let session = Self {
            stream: SessionStream::new(shared, &group),
            shared: Arc::clone(shared),
            group,
            partitions: Arc::clone(partitions),
            member: Member::new(config.settings, config.topics, Arc::clone(partitions)),
            select_topics: config.select_topics,
            views: config.views,
            commit_interval: config.commit_interval,
            commit_at: env::deadline(config.commit_interval),
            wait_warnings: WarningLimit::default(),
            coordinator_warnings: CoordinatorWarnings::default(),
            starvation: Starvation::default(),
            leave_by: None,
            has_lost_acknowledgements: false,
            end_check: None,
            tasks: JoinSet::new(),
            state,
            _stop_on_drop: StopOnDrop(Arc::clone(partitions)),
        };
        let leave = CancellationToken::new();
        shared.runtime.spawn(session.run(leave.clone()));
        SessionHandle {
            group: name,
            leave,
            state: receiver,
        }
    }

    async fn run(mut self, leave: CancellationToken) {
        let partitions = Arc::clone(&self.partitions);
        // A view that came meanwhile.
        self.on_view();
        let failure = loop {
            self.send_requests();
            if let Some(task) = self.member.take_task() {
                self.compute(task);
            }
            if let Some(lookup) = self.member.take_lookup() {
                self.look_up(lookup);
            }
            let generation = self.member.complete_generation;
            self.end_check.take_if(|check| Some(check.0) != generation);
            if self.leave_by.is_some() && !self.member.lease.is_known() {
                break None;
            }
            self.stream.find();
            let due = [
                self.member.lease.next_due(),
                Some(self.commit_at),
                self.leave_by,
            ];
            let due = due.into_iter().flatten().min();
            let ended = self.member.lease.ended_sessions();
            self.starvation.expect(due);
            let step = tokio::select! {
                biased;
                () = leave.cancelled(), if self.leave_by.is_none() => self.on_leave(),
                event = self.stream.next() => self.on_stream(event),
                () = partitions.released() => {
                    self.member.release();
                    SessionStep::Continue
                }
                () = partitions.commit_wanted() => {
                    self.member.commit();
                    SessionStep::Continue
                }
                () = partitions.end_reached() => self.on_end_reached(),
                Some(checked) = OptionFuture::from(self.end_check.as_mut().map(|check| &mut check.1)) => {
                    self.on_end_checked(checked)
                }
                Some(Ok(finding)) = self.tasks.join_next() => self.on_finding(finding),
                Ok(()) = self.views.changed() => self.on_view(),
                () = until(due) => self.on_time(),
            };
            self.check_starvation();
            if self.member.lease.ended_sessions() != ended {
                self.shared.stats.sessions_lost.increment();
            }
            match step {
                SessionStep::Continue => {}
                SessionStep::Reconnect => self.member.close(),
                SessionStep::Left => break None,
                SessionStep::Fatal(error) => break Some(error),
            }
        };
        self.end(failure).await;
    }

    async fn end(mut self, mut failure: Option<Error>) {
        if failure.is_none() {
            failure = self.verify_last_commit().await.err();
        }
        match &failure {
            Some(error) => self.partitions.stop(error.clone()),
            None => self.partitions.close(),
        }
        self.state.send_replace(SessionState::Ended(failure));
    }

    /// A release whose answer is lost may be stored or not. The committed offsets say which.
    async fn verify_last_commit(&mut self) -> Result<()> {
        if self.has_lost_acknowledgements {
            return Err(Error::commit_fenced());
        }
        let commits = self.partitions.unconfirmed_releases();
        let (places, ids): (Vec<_>, Vec<_>) = commits.iter().map(|it| (it.claim.id, it.id)).unzip();
        let offsets =
            fetch_offsets(&self.shared.routing, &self.group, &places, VERIFY_TIMEOUT).await;
        let offsets =
            offsets.map_err(|error| commit_unconfirmed(&self.group).with_cause(&error))?;
        let is_stored = |commit: &Commit| {
            let stored = offsets.get(&commit.claim.id);
            stored.is_some_and(|it| commit.is_covered_by(it.offset, &it.metadata))
        };
        if !commits.iter().all(is_stored) {
            let denial = self.member.final_denial.take();
            return Err(denial.unwrap_or_else(Error::commit_fenced));
        }
        self.partitions.confirm_releases(&ids);
        Ok(())
    }

    fn on_leave(&mut self) -> SessionStep {
        self.leave_by = Some(env::deadline(self.member.session_timeout()));
        self.has_lost_acknowledgements = self.partitions.has_lost_acknowledgements();
        self.member.leave(env::now());
        SessionStep::Continue
    }

    fn on_end_reached(&mut self) -> SessionStep {
        // Other members at their ends wait for this commit.
        self.member.commit();
        if self.end_check.is_none()
            && let Some(check) = EndCheck::of(&self.member, &self.shared)
        {
            self.end_check = Some((check.generation, Box::pin(check.run())));
        }
        SessionStep::Continue
    }

    fn on_end_checked(&mut self, checked: Result<()>) -> SessionStep {
        self.end_check = None;
        match checked {
            Ok(()) => self.partitions.confirm_end(),
            Err(error) => self.partitions.stop_reading(error),
        }
        SessionStep::Continue
    }

    fn send_requests(&mut self) {
        for request in self.member.take_requests() {
            if !self.stream.send(request) {
                let cause = "the stream takes no requests";
                self.stream.fail(Error::new(Code::Unreachable, cause));
                return self.member.close();
            }
        }
    }

    fn on_stream(&mut self, event: SessionEvent) -> SessionStep {
        match event {
            SessionEvent::Connected => {
                let join = self.member.open(env::now());
                self.stream.join(join);
                SessionStep::Continue
            }
            SessionEvent::Response(response) => {
                let step = self.member.receive(response, env::now());
                if self.member.has_session() {
                    self.state.send_if_modified(|state| {
                        let is_first = matches!(state, SessionState::Joining);
                        if is_first {
                            *state = SessionState::Joined;
                        }
                        is_first
                    });
                }
                if matches!(step, SessionStep::Reconnect) {
                    let cause = "the coordinator does not keep the session";
                    self.stream.fail(Error::new(Code::NotReady, cause));
                }
                step
            }
            SessionEvent::Broken(error) => {
                if error.exact() == Code::Tls && self.wait_warnings.is_due() {
                    warn!(target: trace::GROUP, group = self.group, %error, "no encrypted connection to the coordinator: retrying");
                }
                debug!(target: trace::GROUP, group = self.group, %error, "no stream to the coordinator");
                SessionStep::Reconnect
            }
            SessionEvent::Refused(error) => SessionStep::Fatal(error),
        }
    }

    fn on_time(&mut self) -> SessionStep {
        let now = env::now();
        if self.leave_by.is_some_and(|at| at <= now) {
            // The coordinator ends the session by itself.
            self.shared.stats.sessions_lost.increment();
            return SessionStep::Left;
        }
        if self.commit_at <= now {
            self.commit_at = env::deadline(self.commit_interval);
            self.member.commit();
            self.explain_wait(now);
        }
        let step = self.member.advance(now);
        if matches!(step, SessionStep::Reconnect) {
            let cause = "the coordinator did not confirm the session in time";
            self.stream.fail(Error::new(Code::Timeout, cause));
        }
        step
    }

    fn check_starvation(&mut self) -> bool {
        let timeout = self.member.session_timeout();
        self.starvation.check(&self.group, timeout)
    }

    fn explain_wait(&mut self, now: Instant) {
        if self.check_starvation() {
            return;
        }
        let has_session = self.member.has_session();
        let is_lost = !has_session && matches!(*self.state.borrow(), SessionState::Joined);
        if !is_lost && !self.member.has_waited_long(now) {
            return;
        }
        // A coordinator without a quorum soon ends the stream, and one with a quorum lets a join wait for its stable name.
        let open_for = self.stream.open_for();
        let may_wait_for_name =
            !is_lost && !self.member.settings.instance.is_empty() && open_for >= LONG_WAIT / 2;
        if !has_session && !may_wait_for_name {
            if is_lost && self.wait_warnings.is_due() {
                warn!(target: trace::GROUP, group = self.group, "the member has lost its session, and waits for a coordinator");
            } else {
                self.coordinator_warnings
                    .warn(&self.shared.routing, &self.group);
            }
        } else if open_for >= LONG_WAIT && self.wait_warnings.is_due() {
            warn!(target: trace::GROUP, group = self.group, "the member waits for its partitions: another member is still finishing them, or has crashed and keeps them until its session expires");
        }
    }

    fn on_view(&mut self) -> SessionStep {
        if let Some(topics) = (self.select_topics)(&self.shared.routing.view()) {
            self.member.subscribe(topics);
        }
        SessionStep::Continue
    }

    fn compute(&mut self, task: v1::AssignTask) {
        let routing = Arc::clone(&self.shared.routing);
        spawn_in(&mut self.tasks, async move {
            // Other members may read topics that this one does not know.
            let has_racks = task.members.iter().any(|member| !member.rack.is_empty());
            let view = match has_racks {
                true => routing.all_topics(env::deadline(RACKS_TIMEOUT)).await,
                false => Ok(View::default()),
            };
            let view = view.unwrap_or_else(|_| View::clone(&routing.view()));
            let generation = task.generation;
            // Large groups take some time.
            let computed = spawn_blocking(move || assign(&task, &racks(&view)));
            let assignment = computed.await.unwrap_or_else(|error| {
                let message = format!("the assignment was not computed: {error}");
                Err(Error::new(Code::NotAssigned, message))
            });
            Finding::Assignment(generation, assignment)
        });
    }

    fn look_up(&mut self, lookup: OffsetLookup) {
        let routing = Arc::clone(&self.shared.routing);
        let (group, limit) = (self.group.clone(), self.shared.config.call_timeout);
        spawn_in(&mut self.tasks, async move {
            let offsets = fetch_offsets(&routing, &group, &lookup.partitions, limit).await;
            Finding::Offsets(lookup.revision, offsets)
        });
    }

    fn on_finding(&mut self, finding: Finding) -> SessionStep {
        match finding {
            Finding::Assignment(generation, Ok(assignment)) => {
                self.member.publish(generation, assignment);
            }
            Finding::Assignment(_, Err(error)) => {
                warn!(target: trace::GROUP, group = self.group, %error, "no assignment: the coordinator asks another member");
            }
            Finding::Offsets(revision, Ok(offsets)) => {
                self.member.add_offsets(revision, &offsets, env::now());
            }
            // A guess would skip or repeat records. The update of the next stream repeats the lookup.
            Finding::Offsets(_, Err(error))
                if error.is_retriable() || error.exact() == Code::Internal =>
            {
                warn!(target: trace::GROUP, group = self.group, %error, "the committed offsets cannot be fetched, so new partitions wait");
                self.stream.fail(error);
                return SessionStep::Reconnect;
            }
            Finding::Offsets(_, Err(error)) => return SessionStep::Fatal(error),
        }
        SessionStep::Continue
    }
}

pub(crate) async fn fetch_offsets(
    routing: &Arc<Routing>,
    group: &str,
    places: &[PartitionId],
    limit: Duration,
) -> Result<CommittedOffsets> {
    let coordinator = Destination::Coordinator(group.into());
    let mut offsets = Vec::new();
    for some in places.chunks(OFFSETS_MAX.get()) {
        let deadline = env::deadline(limit);
        let partitions = some.iter().map(|place| v1::TopicPartitions {
            topic_id: place.topic.to_wire(),
            partitions: vec![place.partition],
        });
        let request = v1::FetchOffsetsRequest {
            group: group.to_owned(),
            partitions: partitions.collect(),
        };
        offsets.extend(routing.ask(&coordinator, deadline, request).await?.offsets);
    }
    Ok(by_partition(offsets))
}

pub(crate) fn by_partition(offsets: Vec<v1::CommittedOffset>) -> CommittedOffsets {
    let keyed = offsets.into_iter().filter_map(|offset| {
        let (topic, partition) = (TopicId::from_wire(&offset.topic_id)?, offset.partition);
        Some((PartitionId { topic, partition }, offset))
    });
    keyed.collect()
}
