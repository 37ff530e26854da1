//! The metrics of tasks. Coordinators export them, because a runner that has died exports nothing.

use std::cmp::Reverse;
use std::time::Duration;

use qute_metrics::Scrape;
use qute_metrics::broker::*;
use qute_proto::task::{self, Kind};
use qute_proto::v1::Task;

use crate::consumer_groups::Coordinators;

/// The tasks of one kind that get series of their own.
const NAMED_MAX: usize = 100;

/// What the metrics say about one task.
#[derive(Default)]
struct Sample {
    id: String,
    group: String,
    is_late: bool,
    is_failing: bool,
    interval_ms: u64,
    behind_ms: u64,
    failures_total: u32,
    /// The failing topics, and how many milliseconds each one is behind.
    failures: Vec<(String, u64)>,
}

impl Sample {
    fn of(group: &str, task: &Task, now_ms: u64) -> Self {
        let failures = task.failures.iter();
        let failures = failures.map(|it| (it.topic.clone(), task::topic_behind_ms(it, now_ms)));
        Self {
            id: task.id.clone(),
            group: group.to_owned(),
            is_late: task::is_late(task, now_ms),
            is_failing: task.is_failing,
            interval_ms: task.interval_ms,
            behind_ms: task::behind_ms(task, now_ms),
            failures_total: task.failures_total,
            failures: failures.collect(),
        }
    }

    fn has_failure(&self) -> bool {
        self.is_failing || self.failures_total > 0
    }

    fn add_to(&self, kind: Kind, scrape: &mut Scrape) {
        let seconds = |ms: u64| Duration::from_millis(ms).as_secs_f64();
        let labels = [kind.name(), self.id.as_str(), self.group.as_str()];
        scrape.add(&TASK_LATE, labels, u8::from(self.is_late));
        scrape.add(&TASK_FAILING, labels, u8::from(self.is_failing));
        scrape.add(&TASK_FAILING_TOPICS, labels, self.failures_total);
        scrape.add(&TASK_BEHIND_SECONDS, labels, seconds(self.behind_ms));
        scrape.add(&TASK_INTERVAL_SECONDS, labels, seconds(self.interval_ms));
        let [kind, id, group] = labels;
        for (topic, behind_ms) in &self.failures {
            scrape.add(
                &TASK_TOPIC_BEHIND_SECONDS,
                [kind, id, group, topic.as_str()],
                seconds(*behind_ms),
            );
        }
    }
}

pub(super) fn read(coordinators: &Coordinators, scrape: &mut Scrape) {
    let mut samples = Vec::new();
    for coordinator in coordinators.all_running() {
        let now_ms = coordinator.now_ms();
        coordinator.read(|groups| {
            samples.extend(
                groups
                    .tasks()
                    .map(|(group, task)| Sample::of(group, task, now_ms)),
            );
        });
    }
    add(samples, scrape);
}

fn add(mut samples: Vec<Sample>, scrape: &mut Scrape) {
    // The sort is stable, so the same tasks keep their series from scrape to scrape.
    samples.sort_by_key(|it| Reverse((it.is_late, it.has_failure())));
    for kind in Kind::ALL {
        let prefix = kind.id("");
        let all = Vec::from_iter(samples.iter().filter(|it| it.id.starts_with(&prefix)));
        let late = all.iter().filter(|it| it.is_late).count();
        let failing = all.iter().filter(|it| it.has_failure()).count();
        scrape.add(&TASKS, [kind.name()], all.len());
        scrape.add(&TASKS_LATE, [kind.name()], late);
        scrape.add(&TASKS_FAILING, [kind.name()], failing);
        for sample in all.iter().take(NAMED_MAX) {
            sample.add_to(kind, scrape);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_tables_hide_neither_a_late_one_nor_an_archive() {
        let tables = (0..1000).map(|number| Sample {
            id: format!("compact/t{number}"),
            is_late: number == 999,
            ..Sample::default()
        });
        let archive = Sample {
            id: "archive/a".to_owned(),
            behind_ms: 1500,
            ..Sample::default()
        };
        let mut scrape = Scrape::default();
        add(tables.chain([archive]).collect(), &mut scrape);
        let text = scrape.to_string();
        assert_eq!(text.matches("qute_task_late{").count(), NAMED_MAX + 1);
        for line in [
            r#"qute_tasks{kind="compact"} 1000"#,
            r#"qute_task_late{kind="compact",task="compact/t999",group=""} 1"#,
            r#"qute_task_behind_seconds{kind="archive",task="archive/a",group=""} 1.5"#,
        ] {
            assert!(text.contains(line), "{line}");
        }
    }
}
