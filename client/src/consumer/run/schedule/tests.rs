//! Random schedules, and the rules of batches.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const PARTITION: AssignmentId = AssignmentId(1);

/// A record, with its key.
type Keyed = (Option<u64>, u64);

fn schedule(jobs: usize, records: usize, wait: Duration) -> Schedule<Keyed> {
    let limits = Limits {
        jobs,
        records,
        wait,
    };
    Schedule::new(limits, |_| {})
}

fn numbers(job: &Job<Keyed>) -> Vec<u64> {
    job.records().map(|(_, number)| *number).collect()
}

#[derive(Debug, Clone)]
enum ScheduleStep {
    Push {
        key: Option<u64>,
        is_alone: bool,
    },
    Start,
    Done(usize),
    /// The next attempt comes after so many seconds.
    Retry(usize, u32),
    Split(usize),
    Wait(u32),
}

fn step() -> impl Strategy<Value = ScheduleStep> {
    let key = prop_oneof![3 => (0..4_u64).prop_map(Some), 1 => Just(None)];
    let job = any::<usize>();
    prop_oneof![
        4 => (key, prop::bool::weighted(0.1)).prop_map(|(key, is_alone)| ScheduleStep::Push { key, is_alone }),
        4 => Just(ScheduleStep::Start),
        2 => job.prop_map(ScheduleStep::Done),
        1 => (job, 0..9_u32).prop_map(|(job, pause)| ScheduleStep::Retry(job, pause)),
        1 => job.prop_map(ScheduleStep::Split),
        1 => (0..4_u32).prop_map(ScheduleStep::Wait),
    ]
}

/// What a run sees of its schedule.
struct ScheduleModel {
    schedule: Schedule<Keyed>,
    now: Instant,
    running: Vec<Job<Keyed>>,
    pushed: u64,
    done: Vec<Keyed>,
}

impl ScheduleModel {
    fn start(&mut self) -> bool {
        let (limits, expected) = (self.schedule.limits, self.schedule.next_at(self.now));
        let Some(job) = self.schedule.next(self.now) else {
            assert!(
                expected.is_none_or(|at| at > self.now),
                "a job was promised"
            );
            return false;
        };
        assert!(expected.is_some_and(|at| at <= self.now));
        assert!((1..=limits.records).contains(&job.entries.len()));
        assert!(self.running.len() < limits.jobs);
        let keys = self.running.iter().flat_map(Job::records);
        let running: Vec<_> = keys.filter_map(|(key, _)| *key).collect();
        for (key, number) in job.records() {
            assert!(
                key.is_none_or(|key| !running.contains(&key)),
                "{key:?} runs twice"
            );
            let before = self
                .done
                .iter()
                .filter(|(other, _)| key.is_some() && other == key);
            assert!(
                before.max() < Some(&(*key, *number)),
                "{number} comes too late"
            );
        }
        assert!(numbers(&job).is_sorted());
        self.running.push(job);
        true
    }

    fn take(&mut self, job: usize) -> Option<Job<Keyed>> {
        let count = self.running.len();
        (count > 0).then(|| self.running.swap_remove(job % count))
    }

    fn finish(&mut self, job: Job<Keyed>) {
        self.done.extend(job.records().copied());
        self.schedule.done(job, self.now);
    }

    fn run(&mut self, step: ScheduleStep) {
        match step {
            ScheduleStep::Push { key, is_alone } => {
                self.pushed += 1;
                let record = (key, self.pushed);
                self.schedule
                    .push(PARTITION, key, record, is_alone, self.now);
            }
            ScheduleStep::Start => drop(self.start()),
            ScheduleStep::Wait(seconds) => self.now += seconds * SECOND,
            ScheduleStep::Done(job) => {
                if let Some(job) = self.take(job) {
                    self.finish(job);
                }
            }
            ScheduleStep::Retry(job, pause) => {
                if let Some(job) = self.take(job) {
                    self.schedule.retry(job, self.now + pause * SECOND);
                }
            }
            ScheduleStep::Split(job) => {
                if let Some(job) = self.take(job) {
                    self.schedule.split(job, self.now);
                }
            }
        }
    }
}

proptest! {
    #[test]
    fn keys_keep_their_order_and_no_record_is_lost(
        jobs in 1..4_usize,
        records in 1..4_usize,
        steps in vec(step(), 0..200),
    ) {
        let mut model = ScheduleModel {
            schedule: schedule(jobs, records, SECOND),
            now: env::now(),
            running: Vec::new(),
            pushed: 0,
            done: Vec::new(),
        };
        for step in steps {
            model.run(step);
        }
        while !model.schedule.is_empty() {
            while model.start() {}
            match model.running.pop() {
                Some(job) => model.finish(job),
                None => model.now = model.schedule.next_at(model.now).unwrap(),
            }
        }
        let mut done: Vec<_> = model.done.iter().map(|(_, number)| *number).collect();
        done.sort_unstable();
        prop_assert_eq!(done, (1..=model.pushed).collect::<Vec<_>>());
        prop_assert!(model.schedule.crowds.is_empty());
        prop_assert_eq!(model.schedule.ready_records, 0);
    }
}

#[test]
fn batch_waits_for_more_records_until_it_is_full_or_late() {
    let (mut schedule, now) = (schedule(2, 3, SECOND), env::now());
    let push = |schedule: &mut Schedule<Keyed>, number| {
        schedule.push(
            PARTITION,
            Some(number % 2),
            (Some(number % 2), number),
            false,
            now,
        );
    };
    push(&mut schedule, 1);
    push(&mut schedule, 2);
    assert!(schedule.next(now).is_none());
    assert_eq!(schedule.next_at(now), Some(now + SECOND));
    push(&mut schedule, 3);
    let full = schedule.next(now).unwrap();
    assert_eq!(numbers(&full), [1, 2, 3]);
    // Both keys are in the first batch.
    push(&mut schedule, 4);
    assert_eq!(schedule.next_at(now), None);
    schedule.done(full, now);
    assert!(schedule.next(now).is_none());
    let late = schedule.next(now + SECOND).unwrap();
    assert_eq!(numbers(&late), [4]);
}

#[test]
fn partition_with_too_many_waiting_records_pauses_until_half_are_gone() {
    let (mut schedule, now) = (schedule(1, 1, SECOND), env::now());
    let count = u64::try_from(WAITING_MAX.get()).unwrap();
    for number in 0..count {
        assert_eq!(schedule.take_crowded(), []);
        schedule.push(PARTITION, Some(0), (Some(0), number), false, now);
    }
    assert_eq!(schedule.take_crowded(), [(PARTITION, true)]);
    for _ in 0..count / 2 {
        assert_eq!(schedule.take_crowded(), []);
        let job = schedule.next(now).unwrap();
        schedule.done(job, now);
    }
    assert_eq!(schedule.take_crowded(), [(PARTITION, false)]);
    schedule.retain(|_| false, now);
    assert!(schedule.is_empty());
    assert!(schedule.crowds.is_empty());
}

#[test]
fn withheld_slots_take_no_records() {
    let (mut schedule, now) = (schedule(2, 1, Duration::ZERO), Instant::now());
    schedule.withheld = 1;
    assert_eq!(schedule.wanted(), 1);
    for number in 0..2 {
        schedule.push(PARTITION, None, (None, number), false, now);
    }
    assert_eq!(numbers(&schedule.next(now).unwrap()), [0]);
    assert!(schedule.next_at(now).is_none() && schedule.next(now).is_none());
    schedule.withheld = 0;
    assert_eq!(numbers(&schedule.next(now).unwrap()), [1]);
}
