//! Which of a queue's unfinished jobs a name selects, for the dry run of `qute queue cancel`. Pure.

use std::ops::Range;

use qute_client::group::{JobState, Jobs};

use crate::text::job::JobName;

/// The unfinished jobs that no earlier name has taken.
pub(super) struct Unfinished(Vec<(JobName, JobState)>);

impl Unfinished {
    pub(super) fn new(listed: &[Jobs]) -> Self {
        let named = listed.iter().filter_map(|jobs| {
            let topic = jobs.partition.topic.as_deref()?;
            let name = JobName {
                partition: qute_client::TopicPartition::new(topic, jobs.partition.partition),
                offsets: jobs.offsets.clone(),
            };
            Some((name, jobs.state))
        });
        Self(named.collect())
    }

    /// Takes the jobs of this name, except running ones. Returns how many it has taken, and how many are running.
    pub(super) fn take(&mut self, name: &JobName) -> (u64, u64) {
        let (mut taken, mut running) = (0, 0);
        for (jobs, state) in std::mem::take(&mut self.0) {
            let Range { start, end } = jobs.offsets;
            let shared = start.max(name.offsets.start)..end.min(name.offsets.end);
            if jobs.partition != name.partition || shared.is_empty() {
                self.0.push((jobs, state));
            } else if state == JobState::Running {
                running += shared.end - shared.start;
                self.0.push((jobs, state));
            } else {
                taken += shared.end - shared.start;
                for offsets in [start..shared.start, shared.end..end] {
                    if !offsets.is_empty() {
                        let partition = jobs.partition.clone();
                        self.0.push((JobName { partition, offsets }, state));
                    }
                }
            }
        }
        (taken, running)
    }
}
