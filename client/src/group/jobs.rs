//! Lists and changes the jobs of a queue, and pauses it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use qute_proto::ids::{MemberId, PartitionId};
use qute_proto::queue::SLOTS_MAX;
use qute_proto::v1::{self, QueueAction};
use tracing::warn;

use super::lag::{key, unmeasured};
use super::{GroupAdmin, GroupDescription, GroupPartition, PartitionLag, TopicsById};
#[cfg(doc)]
use crate::ErrorKind;
use crate::admin::{check_of, poll_ends};
use crate::error::{Code, Error, Result};
use crate::record::TopicPartition;
use crate::routing::Destination;
use crate::{env, trace};

/// A coordinator lists or restores so many items in one call.
pub(super) const PAGE_ITEMS: u32 = 10_000;

/// The state of an unfinished job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum JobState {
    /// It waits for a worker and its first attempt. So does a delayed job that no worker has seen yet.
    Ready,
    /// A worker holds it.
    Running,
    /// It waits for its due time.
    Scheduled,
    /// It has had an attempt, and waits for its back-off or for a worker.
    Retrying,
    /// It can be neither done nor a dead letter, and waits for an operator.
    Parked,
}

impl JobState {
    pub(super) fn to_wire(self) -> i32 {
        i32::from(match self {
            Self::Ready => v1::JobState::Ready,
            Self::Running => v1::JobState::Running,
            Self::Scheduled => v1::JobState::Scheduled,
            Self::Retrying => v1::JobState::Retrying,
            Self::Parked => v1::JobState::Parked,
        })
    }

    pub(super) fn from_wire(state: v1::JobState) -> Self {
        match state {
            v1::JobState::Ready | v1::JobState::Unspecified => Self::Ready,
            v1::JobState::Running => Self::Running,
            v1::JobState::Scheduled => Self::Scheduled,
            v1::JobState::Retrying => Self::Retrying,
            v1::JobState::Parked => Self::Parked,
        }
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ready => "ready",
            Self::Running => "running",
            Self::Scheduled => "scheduled",
            Self::Retrying => "retrying",
            Self::Parked => "parked",
        })
    }
}

/// Consecutive unfinished jobs with the same state and history. Times are cluster time in Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Jobs {
    /// Their partition.
    pub partition: GroupPartition,
    /// Their offsets.
    pub offsets: Range<u64>,
    /// Their state.
    pub state: JobState,
    /// The attempts that each has had, without a running one.
    pub attempts: u32,
    /// How often a worker has crashed with each.
    pub crashes: u32,
    /// The end of their delay or back-off.
    pub due_ms: Option<u64>,
    /// Since when they are due, running, failing or parked. `None`: since they were written.
    pub since_ms: Option<u64>,
    /// The worker of running jobs.
    pub member: Option<MemberId>,
}

/// Selects unfinished jobs of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobFilter(Selection);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Selection {
    State(JobState),
    Offsets(TopicPartition, Range<u64>),
}

impl JobFilter {
    /// All jobs in this state.
    #[must_use]
    pub fn state(state: JobState) -> Self {
        Self(Selection::State(state))
    }

    /// One job.
    #[must_use]
    pub fn job(partition: impl Into<TopicPartition>, offset: u64) -> Self {
        Self::range(partition, offset..offset.saturating_add(1))
    }

    /// The jobs at these offsets.
    #[must_use]
    pub fn range(partition: impl Into<TopicPartition>, offsets: Range<u64>) -> Self {
        Self(Selection::Offsets(partition.into(), offsets))
    }
}

/// What became of the selected jobs. Finished jobs, and offsets without a record, count in neither field.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobsChanged {
    /// The jobs that were changed. If an answer was lost, this lacks those that the first request has changed.
    pub changed: u64,
    /// The jobs that were left alone, because a worker holds them.
    pub running: u64,
}

impl GroupAdmin {
    /// Lists up to `limit` items with unfinished jobs, of one state or of all, by topic id, partition and offset. For the next
    /// page, pass the last item as `after`.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`]; [`ErrorKind::Invalid`] if the group is no queue, or below feature level 4;
    /// [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn list_jobs(
        &self,
        queue: &str,
        state: Option<JobState>,
        after: Option<&Jobs>,
        limit: usize,
    ) -> Result<Vec<Jobs>> {
        let (described, topics) = self.queue_description(queue).await?;
        let mut partitions = unmeasured(&described, &topics);
        self.measure_ends(partitions.iter_mut().collect()).await;
        let request = v1::DescribeQueueRequest {
            group: queue.to_owned(),
            bounds: bounds_of(&partitions),
            state: state.map_or(0, JobState::to_wire),
            after: after.map(|it| job_range(key(&it.partition), it.offsets.clone())),
            ..Default::default()
        };
        let mut listed = Vec::new();
        let time = |ms: u64| (1..u64::MAX).contains(&ms).then_some(ms);
        let visited = self.visit_jobs(request, limit, |id, offsets, jobs| {
            listed.push(Jobs {
                partition: topics.partition(id.topic, id.partition),
                offsets,
                state: JobState::from_wire(jobs.state()),
                attempts: jobs.attempts,
                crashes: jobs.crashes,
                due_ms: time(jobs.due_ms),
                since_ms: time(jobs.since_ms),
                member: MemberId::from_wire(&jobs.member_id),
            });
        });
        visited.await?;
        Ok(listed)
    }

    /// Stops lending jobs until [`Self::resume_queue`]. Running jobs go on, and so do producers.
    ///
    /// # Errors
    /// As [`Self::list_jobs`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    pub async fn pause_queue(&self, queue: &str) -> Result<()> {
        self.known(queue, self.deadline()).await?;
        self.control(control(queue, QueueAction::Pause))
            .await
            .map(drop)
    }

    /// Ends a pause.
    ///
    /// # Errors
    /// As [`Self::list_jobs`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    pub async fn resume_queue(&self, queue: &str) -> Result<()> {
        self.known(queue, self.deadline()).await?;
        self.control(control(queue, QueueAction::Resume))
            .await
            .map(drop)
    }

    /// Makes jobs due at once, whatever their delay or back-off. Parked jobs begin again with their first attempt.
    ///
    /// # Errors
    /// As [`Self::list_jobs`]; [`ErrorKind::NotFound`] also for a partition that the queue does not read.
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect.
    pub async fn run_jobs_now(&self, queue: &str, filter: JobFilter) -> Result<JobsChanged> {
        self.change_jobs(control(queue, QueueAction::RunNow), filter)
            .await
    }

    /// Finishes jobs without running them. Their records stay in the topic. A running job cannot be cancelled.
    ///
    /// # Errors
    /// As [`Self::run_jobs_now`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect.
    pub async fn cancel_jobs(&self, queue: &str, filter: JobFilter) -> Result<JobsChanged> {
        self.change_jobs(control(queue, QueueAction::Cancel), filter)
            .await
    }

    async fn change_jobs(
        &self,
        mut request: v1::ControlQueueRequest,
        filter: JobFilter,
    ) -> Result<JobsChanged> {
        let (described, topics) = self.queue_description(&request.group).await?;
        let mut partitions = unmeasured(&described, &topics);
        let offsets = match filter.0 {
            Selection::State(state) => {
                request.state = state.to_wire();
                0..u64::MAX
            }
            Selection::Offsets(TopicPartition { topic, partition }, offsets) => {
                partitions.retain(|it| {
                    it.partition.topic.as_ref() == Some(&topic)
                        && it.partition.partition == partition
                });
                if partitions.iter().all(|it| it.committed.is_none()) {
                    let message = format!(
                        "queue `{}` does not read this partition, or no worker has begun to",
                        request.group
                    );
                    return Err(Error::new(Code::UnknownPartition, message).at(&topic, partition));
                }
                offsets
            }
        };
        self.measure_ends(partitions.iter_mut().collect()).await;
        let mut result = JobsChanged::default();
        for partitions in partitions.chunks(SLOTS_MAX) {
            request.bounds = bounds_of(partitions);
            request.ends = self.checked_ends(&described, partitions).await;
            // With the present ends, a request that is repeated takes no newer job.
            request.ranges = Vec::from_iter(partitions.iter().map(|it| {
                let end = it
                    .bounds
                    .map_or(offsets.end, |it| it.high_watermark.min(offsets.end));
                job_range(key(&it.partition), offsets.start..end)
            }));
            request.ranges.retain(|it| it.start < it.end);
            let part = self.control(request.clone()).await?;
            result.changed += part.changed;
            result.running += part.running;
        }
        match partitions.into_iter().find_map(|it| it.error) {
            // The jobs can lie beyond the end that the coordinator knows.
            Some(error) if result == JobsChanged::default() => Err(error),
            _ => Ok(result),
        }
    }

    /// S38: a change can reach jobs that no worker has reported, so it brings their fingerprints.
    async fn checked_ends(
        &self,
        queue: &GroupDescription,
        partitions: &[PartitionLag],
    ) -> Vec<v1::PartitionEnd> {
        let seen = BTreeMap::from_iter(
            queue
                .offsets
                .iter()
                .map(|it| (key(&it.partition), it.fingerprint())),
        );
        let measured = partitions.iter().filter(|it| it.bounds.is_some());
        let checks = Vec::from_iter(measured.filter_map(|it| {
            let id = key(&it.partition);
            Some(check_of(id, 0, *seen.get(&id)?))
        }));
        let ends = poll_ends(&self.shared, &checks, env::deadline(self.leader_timeout)).await;
        for end in &ends {
            if let Some(offset) = end.history.and_then(|it| it.fork_offset) {
                warn!(target: trace::GROUP, group = %queue.listing.group, partition = end.partition, offset, "a partition of the queue has lost records, and can have other jobs from this offset on");
            }
        }
        ends
    }

    async fn queue_description(&self, queue: &str) -> Result<(GroupDescription, TopicsById)> {
        let deadline = self.deadline();
        let response = self.ask_for_description(queue, deadline).await?;
        let topics = self.topics_by_id(deadline).await?;
        let described = GroupDescription::told(response, &topics)?;
        match described.listing.queue {
            Some(_) => Ok((described, topics)),
            None => Err(no_queue(queue)),
        }
    }

    pub(super) async fn control(&self, request: v1::ControlQueueRequest) -> Result<JobsChanged> {
        let coordinator = Destination::Coordinator(request.group.as_str().into());
        let asked = self
            .shared
            .routing
            .ask(&coordinator, self.deadline(), request);
        let response = asked.await.map_err(|it| explain_release(it.error))?;
        Ok(JobsChanged {
            changed: response.changed,
            running: response.running,
        })
    }

    /// Passes up to `limit` items to `visit`, page by page, and returns the last page. Each page has the call timeout.
    pub(super) async fn visit_jobs(
        &self,
        mut request: v1::DescribeQueueRequest,
        mut limit: usize,
        mut visit: impl FnMut(PartitionId, Range<u64>, &v1::Jobs),
    ) -> Result<v1::DescribeQueueResponse> {
        let malformed = || {
            Error::new(
                Code::Protocol,
                "the coordinator's list of jobs is malformed",
            )
        };
        loop {
            request.limit = u32::try_from(limit).map_or(PAGE_ITEMS, |it| it.min(PAGE_ITEMS));
            let page = self
                .describe_queue(request.clone())
                .await
                .map_err(explain_release)?;
            for jobs in &page.jobs {
                let range = jobs.range.as_ref().ok_or_else(malformed)?;
                let id = PartitionId::from_wire(&range.topic_id, range.partition);
                visit(id.ok_or_else(malformed)?, range.start..range.end, jobs);
            }
            limit = limit.saturating_sub(page.jobs.len());
            if !page.more || limit == 0 {
                return Ok(page);
            }
            let last = page.jobs.last().and_then(|it| it.range.clone());
            if last.is_none() || last == request.after {
                return Err(malformed());
            }
            request.after = last;
        }
    }
}

pub(super) fn control(queue: &str, action: QueueAction) -> v1::ControlQueueRequest {
    v1::ControlQueueRequest {
        group: queue.to_owned(),
        action: action.into(),
        ..Default::default()
    }
}

pub(super) fn job_range(id: PartitionId, offsets: Range<u64>) -> v1::JobRange {
    v1::JobRange {
        topic_id: id.topic.to_wire(),
        partition: id.partition,
        start: offsets.start,
        end: offsets.end,
    }
}

/// The bounds that are known.
pub(super) fn bounds_of(partitions: &[PartitionLag]) -> Vec<v1::JobRange> {
    let known = partitions.iter().filter_map(|it| {
        let bounds = it.bounds?;
        Some(job_range(
            key(&it.partition),
            bounds.log_start_offset..bounds.high_watermark,
        ))
    });
    known.collect()
}

pub(super) fn no_queue(group: &str) -> Error {
    Error::new(
        Code::InvalidArgument,
        format!("group `{group}` is no queue"),
    )
}

/// For a group that is known to be a queue: the coordinator refuses the call, or does not have it.
pub(super) fn is_below_level_4(error: &Error) -> bool {
    matches!(error.exact(), Code::InvalidArgument | Code::Protocol)
}

fn explain_release(error: Error) -> Error {
    match error.exact() {
        Code::Protocol => {
            let message =
                "this needs feature level 4: upgrade the brokers, and run `qute cluster finalize`";
            Error::new(Code::InvalidArgument, message).with_cause(&error)
        }
        _ => error,
    }
}
