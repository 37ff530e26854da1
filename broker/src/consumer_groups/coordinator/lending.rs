//! The exchanges of queues, and the members that wait for work.
//!
//! An exchange is proposed only if it settles or lends something, so an idle queue writes nothing. Reported ends stay in
//! memory until the next proposal of any member takes them along.
//!
//! Waiting calls get a turn one at a time, the oldest first, so that a new record leads to one proposal however many
//! members are idle. Turns are offered after each exchange, and at each tick for what time or an expiry has freed.
//!
//! One member watches each partition for new records. Besides, any member is asked for the bounds now and then, so that the queue
//! follows the log start, and does not depend on a watcher that has crashed or is cut off.
//!
//! Lock order: `queues`, the sessions, the applied groups.

use std::sync::Arc;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::group_state::{Group, Groups};
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::internal::groups_command::Command;
use qute_proto::internal::{ControlJobs, ExchangeLoans};
use qute_proto::queue::SLOTS_MAX;
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::partition::Coordinator;
use super::waiting_calls::{Ends, Turn};
use crate::cluster::metadata::features;
use crate::consumer_groups::replica::STATE_BYTES_NEW_MAX;

/// A queue with so many unfinished records lends no new ones.
const UNFINISHED_MAX: Threshold<u64> = Threshold::new(
    "queue.unfinished_max",
    qute_proto::queue::JOBS_MAX,
    &[8, 64],
);
/// Shorter than clients wait for an answer.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// How often a member is asked for the bounds of a topic, and how often while the stream of another one is broken.
const POLL_INTERVAL: Duration = Duration::from_millis(2500);
const URGENT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Queues leave room for other groups to join.
const STATE_BYTES_MAX: usize = STATE_BYTES_NEW_MAX - (2 << 20);
/// Only the failures of delayed records lead beyond this: a retry takes much more memory than a due time.
const RETRIES_ONLY_BYTES: usize = STATE_BYTES_MAX + (1 << 20);

impl Coordinator {
    /// Settles records, and fills the member's free slots.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`]; `UNKNOWN_MEMBER`.
    ///
    /// # Cancel safety
    /// A dropped call may have been carried out.
    pub async fn exchange(
        self: &Arc<Self>,
        request: v1::ExchangeRequest,
    ) -> Result<v1::ExchangeResponse, v1::Error> {
        let request = self.within_memory(request);
        self.collect_ends(&request)?;
        let dropped = self
            .read(|groups| Ok::<_, v1::Error>(group_of(groups, &request)?.dropped_by(&request)))?;
        let proposed = self.propose_exchange(&request).await;
        self.offer(&request.group);
        proposed?;
        Ok(v1::ExchangeResponse {
            dropped,
            ..self.answer(&request)?
        })
    }

    /// The same, once there is something to lend or [`WAIT_MAX`] has passed.
    ///
    /// # Errors
    /// As [`Self::exchange`].
    ///
    /// # Cancel safety
    /// As [`Self::exchange`].
    pub async fn await_loans(
        self: &Arc<Self>,
        request: v1::ExchangeRequest,
    ) -> Result<v1::ExchangeResponse, v1::Error> {
        let request = self.within_memory(request);
        self.collect_ends(&request)?;
        let held = self.loans(&request)?;
        // An earlier answer is lost.
        if held.loans.iter().any(|it| it.grant > request.revision) {
            return Ok(held);
        }
        let (request, (sender, turn)) = (Arc::new(request), oneshot::channel());
        {
            let mut queues = self.queues.lock();
            let calls = &mut queues.entry(request.group.clone()).or_default().calls;
            calls.push_back((Arc::clone(&request), sender));
        }
        self.offer(&request.group);
        match tokio::time::timeout(WAIT_MAX, turn).await {
            Ok(Ok(_turn)) => self.propose_exchange(&request).await?,
            Ok(Err(_)) if self.is_stopped() => return Err(self.stop_reason()),
            Ok(Err(_)) | Err(_) => {}
        }
        self.answer(&request)
    }

    /// Pauses or resumes a queue, or changes its jobs.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`].
    pub async fn control_queue(
        self: &Arc<Self>,
        request: v1::ControlQueueRequest,
    ) -> Result<v1::ControlQueueResponse, v1::Error> {
        let name = request.group.clone();
        if request.action() == v1::QueueAction::Restore {
            self.check_offsets(
                &name,
                request
                    .ranges
                    .iter()
                    .map(|it| (&*it.topic_id, it.partition)),
            )?;
        }
        let command = ControlJobs {
            request: Some(request),
            now_ms: self.now_ms(),
        };
        let reply = self.command(Command::ControlJobs(command)).await?;
        self.offer(&name);
        Ok(v1::ControlQueueResponse {
            error: None,
            changed: reply.changed,
            running: reply.running,
        })
    }

    fn within_memory(&self, mut request: v1::ExchangeRequest) -> v1::ExchangeRequest {
        // A queue with few retries has to go on, or a state that others have filled would keep its due records for ever.
        let has_retries = |it: &Group| it.queue().is_some_and(|it| it.has_retries(SLOTS_MAX));
        if self.read(|groups| {
            groups.totals().bytes > RETRIES_ONLY_BYTES
                && groups.get(&request.group).is_some_and(has_retries)
        }) {
            request.policy.get_or_insert_default().retries_only = true;
        }
        request
    }

    fn has_level_4(&self) -> bool {
        self.context.metadata.view().feature_level >= features::QUEUE_CONTROL
    }

    /// While the groups of the partition take too much memory, queues only finish what they have begun.
    pub fn unfinished_max(&self, groups: &Groups) -> u64 {
        match groups.totals().bytes > STATE_BYTES_MAX {
            true => 0,
            false if self.has_level_4() => UNFINISHED_MAX.get(),
            false => UNFINISHED_MAX.get().min(qute_proto::queue::UNFINISHED_MAX),
        }
    }

    fn has_work(
        &self,
        groups: &Groups,
        request: &v1::ExchangeRequest,
        ends: &Ends,
        now_ms: u64,
    ) -> bool {
        let group = groups.get(&request.group);
        group.is_some_and(|it| it.would_lend(request, ends, now_ms, self.unfinished_max(groups)))
    }

    /// The member's loans, and the partitions that it has to poll.
    fn answer(&self, request: &v1::ExchangeRequest) -> Result<v1::ExchangeResponse, v1::Error> {
        let (mut response, mut queues) = (self.loans(request)?, self.queues.lock());
        let polled = &mut queues.entry(request.group.clone()).or_default().polled;
        self.read(|groups| {
            let group = group_of(groups, request)?;
            let (_, member) = group.worker(request)?;
            if request.policy.is_some()
                && member
                    .topics
                    .iter()
                    .any(|it| !polled.contains_key(&it.topic))
            {
                let is_due = |it: &v1::PartitionEnd| {
                    TopicId::from_wire(&it.topic_id).is_some_and(|id| !polled.contains_key(&id))
                };
                response.polls.extend(group.polls(member).filter(is_due));
                for it in &member.topics {
                    polled.entry(it.topic).or_insert_with(Instant::now);
                }
            }
            Ok(response)
        })
    }

    fn collect_ends(&self, request: &v1::ExchangeRequest) -> Result<(), v1::Error> {
        let mut queues = self.queues.lock();
        self.read(|groups| {
            let group = group_of(groups, request)?;
            group.worker(request)?;
            for end in request.ends.iter().filter(|end| group.is_new_end(end)) {
                let Some(id) = PartitionId::from_wire(&end.topic_id, end.partition) else {
                    continue;
                };
                let ends = &mut queues.entry(request.group.clone()).or_default().ends;
                let age =
                    |it: &v1::PartitionEnd| (it.claim_epoch, it.leader_epoch, it.high_watermark);
                let known = ends.entry(id).or_insert_with(|| end.clone());
                if (known.claim_epoch, known.leader_epoch) == (end.claim_epoch, end.leader_epoch) {
                    known.high_watermark = known.high_watermark.max(end.high_watermark);
                    known.log_start = known.log_start.max(end.log_start);
                } else if age(known) < age(end) {
                    known.clone_from(end);
                }
            }
            Ok(())
        })
    }

    /// Proposes the exchange, unless it would change nothing for its member.
    async fn propose_exchange(&self, request: &v1::ExchangeRequest) -> Result<(), v1::Error> {
        // Its expiry would count a crash for jobs that nobody has begun.
        if self.has_departed(&request.member_id, request.member_epoch) {
            return Ok(());
        }
        let command = {
            let (queues, none) = (self.queues.lock(), Ends::new());
            let ends = queues.get(&request.group).map_or(&none, |it| &it.ends);
            self.read(|groups| {
                let (group, now_ms) = (groups.get(&request.group)?, self.now_ms());
                let level_4 = self.has_level_4();
                let is_needed = !request.settlements.is_empty()
                    || level_4 && !group.queue()?.has_level_4()
                    || self.has_work(groups, request, ends, now_ms);
                let ends = ends.values().filter(|end| group.is_new_end(end));
                is_needed.then(|| ExchangeLoans {
                    request: Some(v1::ExchangeRequest {
                        ends: ends.take(SLOTS_MAX).cloned().collect(),
                        ..request.clone()
                    }),
                    now_ms,
                    unfinished_max: self.unfinished_max(groups),
                    level_4,
                })
            })
        };
        if let Some(command) = command {
            qute_metrics::broker::QUEUE_EXCHANGES.increment(1);
            self.command(Command::Exchange(command)).await?;
        }
        Ok(())
    }

    fn loans(&self, request: &v1::ExchangeRequest) -> Result<v1::ExchangeResponse, v1::Error> {
        self.read(|groups| {
            let (queue, member) = group_of(groups, request)?.worker(request)?;
            Ok(v1::ExchangeResponse {
                coordinator_epoch: self.term(),
                ..queue.response(member.id, self.now_ms())
            })
        })
    }

    /// Gives the turn to the oldest waiting call that would get something.
    fn offer(self: &Arc<Self>, name: &str) {
        let call = {
            let mut queues = self.queues.lock();
            let Some(waiting) = queues.get_mut(name).filter(|it| !it.has_turn) else {
                return;
            };
            waiting.calls.retain(|(_, call)| !call.is_closed());
            let place = self.read(|groups| {
                let (group, now_ms) = (groups.get(name), self.now_ms());
                waiting
                    .ends
                    .retain(|_, end| group.is_some_and(|it| it.is_new_end(end)));
                if waiting.ends.is_empty() && !group?.queue()?.has_work(now_ms) {
                    return None;
                }
                let mut calls = waiting.calls.iter();
                calls.position(|(request, _)| self.has_work(groups, request, &waiting.ends, now_ms))
            });
            let call = place.and_then(|place| waiting.calls.remove(place));
            waiting.has_turn = call.is_some();
            call
        };
        if let Some((_, call)) = call {
            let (coordinator, name) = (Arc::clone(self), name.to_owned());
            // If the call has ended meanwhile, the turn is dropped here.
            let _ = call.send(Turn(Box::new(move || coordinator.pass_turn(&name))));
        }
    }

    fn pass_turn(self: &Arc<Self>, name: &str) {
        if let Some(waiting) = self.queues.lock().get_mut(name) {
            waiting.has_turn = false;
        }
        self.offer(name);
    }

    /// Called at each tick.
    pub(super) fn offer_all(self: &Arc<Self>) {
        let names: Vec<String> = {
            let mut queues = self.queues.lock();
            for (name, it) in queues.iter_mut() {
                let is_urgent = self.has_disconnected(name);
                let interval = if is_urgent {
                    URGENT_POLL_INTERVAL
                } else {
                    POLL_INTERVAL
                };
                it.polled.retain(|_, at| at.elapsed() < interval);
                if is_urgent
                    && it.polled.is_empty()
                    && let Some(place) = it
                        .calls
                        .iter()
                        .position(|(request, _)| request.policy.is_some())
                {
                    // The call ends, and its answer has the polls.
                    it.calls.remove(place);
                }
            }
            queues.retain(|_, it| {
                it.has_turn || !it.calls.is_empty() || !it.ends.is_empty() || !it.polled.is_empty()
            });
            queues.keys().cloned().collect()
        };
        for name in names {
            self.offer(&name);
        }
    }
}

fn group_of<'a>(groups: &'a Groups, request: &v1::ExchangeRequest) -> Result<&'a Group, v1::Error> {
    groups.get(&request.group).ok_or_else(|| {
        let text = format!("there is no group `{}`", request.group);
        v1::Error::new(ErrorCode::UnknownMember, text)
    })
}
