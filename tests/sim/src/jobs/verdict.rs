//! Each good job is done in time, none is given up, and the queue's counts and list are true.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use qute_client::Position;
use qute_client::group::{JobFilter, JobState};
use tokio::time::{Instant, sleep};

use super::{DEAD, JOB_COUNT, JOBS, Kind, Run};

/// After the last outage. One slot needs about a minute for all jobs, and each poison job costs three session timeouts.
const DONE_WITHIN: Duration = Duration::from_mins(4);

pub(super) async fn in_time<T>(check: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + DONE_WITHIN;
    loop {
        match check().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_secs(3)).await,
            result => return result,
        }
    }
}

impl Run {
    pub(super) async fn judge(&self) -> Result<BTreeMap<String, u64>> {
        let groups = self.client.groups();
        // A pause whose call has timed out can have come after its resume.
        groups.resume_queue(JOBS).await?;
        let counts = in_time(async || self.compare().await).await?;
        let retention_goes_on = async || {
            for state in [JobState::Scheduled, JobState::Retrying, JobState::Parked] {
                groups.cancel_jobs(JOBS, JobFilter::state(state)).await?;
            }
            let partitions = self.client.describe_topic(JOBS).await?.partitions;
            ensure!(
                partitions
                    .iter()
                    .all(|it| it.log_start_offset == it.high_watermark),
                "finished jobs are kept: {partitions:?}"
            );
            Ok(())
        };
        in_time(retention_goes_on).await?;
        Ok(counts)
    }

    pub(super) async fn dead_letters(&self, topic: &str) -> Result<BTreeSet<usize>> {
        let mut letters = self
            .client
            .consumer(topic)
            .start(Position::Start)
            .until(Position::End)
            .open()
            .await?;
        let mut numbers = BTreeSet::new();
        while let Some(letter) = letters.next().await {
            numbers.insert(letter?.value_str()?.parse()?);
        }
        Ok(numbers)
    }

    async fn compare(&self) -> Result<BTreeMap<String, u64>> {
        let (groups, letters) = (self.client.groups(), self.dead_letters(DEAD).await?);
        let partitions = self.client.describe_topic(JOBS).await?.partitions;
        let mut listed = BTreeMap::new();
        for jobs in groups.list_jobs(JOBS, None, None, JOB_COUNT).await? {
            ensure!(
                jobs.cause.is_some() == (jobs.state == JobState::Parked),
                "exactly the parked jobs have a cause, but not in {jobs:?}"
            );
            // Those that always fail change between the two.
            let state = if jobs.state == JobState::Running {
                JobState::Retrying
            } else {
                jobs.state
            };
            listed.extend(
                jobs.offsets
                    .map(|offset| ((jobs.partition.partition, offset), state)),
            );
        }
        let status = groups.queue_status(JOBS).await?;
        // A job that was deleted can have been finished or cancelled just too late to count as that.
        let (mut finished, mut cancelled, mut dropped, mut either) = (0, 0, 0, 0);
        for (number, job) in self.jobs.lock().iter().enumerate() {
            let (partition, offset) = job.place.context("a job is not stored")?;
            let may_be_deleted = self.has_size_limit
                || self
                    .trims
                    .lock()
                    .iter()
                    .any(|it| it.0 == partition && offset < it.1);
            let is_deleted = Some(offset) < partitions[partition as usize].log_start_offset;
            let (is_dead, state) = (
                letters.contains(&number),
                listed.get(&(partition, offset)).copied(),
            );
            let is_bad = matches!(job.kind, Kind::Poison | Kind::Rejected);
            ensure!(is_bad || !is_dead, "job {number} is a dead letter: {job:?}");
            ensure!(!job.was_early, "job {number} has begun early: {job:?}");
            let is_over = job.is_done || is_dead || job.kind == Kind::Cancelled;
            let expected = match job.kind {
                _ if is_over || is_deleted && may_be_deleted => None,
                Kind::Distant => Some(JobState::Scheduled),
                Kind::Failing => Some(JobState::Retrying),
                _ if is_bad && !self.has_dead_letters => Some(JobState::Parked),
                _ => anyhow::bail!("job {number} is not finished, but {state:?}: {job:?}"),
            };
            ensure!(
                state == expected,
                "job {number} is {state:?} in place of {expected:?}: {job:?}"
            );
            match (is_over, is_deleted && may_be_deleted) {
                (true, true) => either += 1,
                (true, false) if job.kind == Kind::Cancelled => cancelled += 1,
                (true, false) => finished += 1,
                (false, is_dropped) => dropped += u64::from(is_dropped),
            }
        }
        let count = |state| listed.values().filter(|it| **it == state).count() as u64;
        let states = [
            JobState::Ready,
            JobState::Scheduled,
            JobState::Retrying,
            JobState::Parked,
        ]
        .map(count);
        ensure!(
            [
                status.ready,
                status.scheduled,
                status.retrying + status.running,
                status.parked
            ] == states,
            "{status:?} in place of {states:?}"
        );
        let totals = [
            (status.finished, finished),
            (status.cancelled, cancelled),
            (status.dropped, dropped),
        ];
        let surplus: Option<u64> = totals
            .iter()
            .map(|(reported, known)| reported.checked_sub(*known))
            .sum();
        ensure!(
            surplus == Some(either),
            "the totals are {totals:?}, with {either} in doubt"
        );
        let counts = [
            ("finished", status.finished),
            ("dead", letters.len() as u64),
            ("parked", status.parked),
            ("dropped", status.dropped),
            ("cancelled", status.cancelled),
            ("failed_attempts", status.failed_attempts),
        ];
        Ok(counts
            .map(|(name, count)| (format!("jobs.{name}"), count))
            .into())
    }
}
