//! What a run does with a job that has failed: another attempt, a split, or a dead letter.

use std::time::Duration;

use qute_env::random::random;
use tracing::{debug, warn};

use super::schedule::Job;
use super::{Delivery, Letter, OpenRecord, Run};
use crate::env;
use crate::error::{Code, Error, ErrorKind};
use crate::record::ConsumedRecord;
use crate::retry::{HandlerError, Retry, retry_of};
use crate::trace;

impl Run {
    /// No handler may see this record.
    pub(super) fn refuse(&mut self, delivery: Delivery, cause: Error) {
        // An interceptor has made an attempt, and a queue has not.
        let attempts = delivery
            .attempt
            .saturating_sub((cause.exact() != Code::Intercepted).into());
        let Some(to) = &self.dead_letters else {
            return self.fail(failed(&delivery, cause.into(), attempts));
        };
        if self.letter_warnings.is_due() {
            warn!(target: trace::GROUP, error = %cause, attempts, "a record becomes a dead letter");
        }
        let letter = Letter {
            record: to.topic.record(&delivery, &cause, attempts),
            producer: to.unchanged.clone(),
        };
        self.push(delivery, Some(letter));
    }

    pub(super) fn try_again(&mut self, mut job: Job<OpenRecord>, error: HandlerError) {
        self.report.failed_attempts += 1;
        let first = job.records().next();
        let (now, attempt) = (env::now(), first.map_or(0, |it| attempts_of(it, &job)));
        let (partition, offset) = job.place();
        if self.failure_warnings.is_due() {
            warn!(target: trace::GROUP, partition, offset, attempt, %error, "a handler has failed");
        } else {
            debug!(target: trace::GROUP, partition, offset, attempt, %error, "a handler has failed");
        }
        let (retry, is_batch) = (retry_of(&*error), job.entries.len() > 1);
        let pause = match self.consumer.partitions.is_queue() {
            false => self.policy.pause(&mut job.attempts, retry, now, random()),
            true => match self.pauses_in_queue(&job, retry) {
                Some(pauses) => return self.return_to_queue(job, retry, pauses),
                None => None,
            },
        };
        match pause {
            // The records are left to the next run.
            _ if self.is_stopping && (pause.is_some() || is_batch) => self.schedule.done(job, now),
            Some(pause) => self.schedule.retry(job, env::deadline(pause)),
            None if is_batch => self.schedule.split(job, now),
            None => self.give_up(job, error, attempt),
        }
    }

    /// Each record of a queue has its own history. `None` if one of them has failed for good.
    fn pauses_in_queue(&self, job: &Job<OpenRecord>, retry: Retry) -> Option<Vec<Duration>> {
        let (now, draw) = (env::now(), random());
        let pauses = job.records().map(|open| {
            let source = open.delivery.source();
            let since = source.and_then(|(id, _)| self.consumer.partitions.failing_since(id));
            let mut attempts = self.policy.resumed(open.delivery.attempt, since);
            self.policy.pause(&mut attempts, retry, now, draw)
        });
        pauses.collect()
    }

    /// A record that waits takes no slot, and any worker makes its next attempt.
    fn return_to_queue(&mut self, mut job: Job<OpenRecord>, retry: Retry, pauses: Vec<Duration>) {
        for (entry, pause) in job.entries.drain(..).zip(pauses) {
            match retry {
                Retry::After(_) => entry.record.delivery.retry_after(pause),
                Retry::Backoff | Retry::Never => entry.record.delivery.fail(pause),
            }
        }
        self.schedule.done(job, env::now());
    }

    /// The job's only record has failed for good.
    fn give_up(&mut self, mut job: Job<OpenRecord>, error: HandlerError, attempts: u32) {
        let now = env::now();
        let Some(OpenRecord { delivery, letter }) =
            job.entries.first_mut().map(|one| &mut one.record)
        else {
            return self.schedule.done(job, now);
        };
        let Some(to) = &self.dead_letters else {
            let error = failed(delivery, error, attempts);
            self.schedule.done(job, now);
            return self.fail(error);
        };
        if self.letter_warnings.is_due() {
            warn!(
                target: trace::GROUP, topic = &*delivery.topic, partition = delivery.partition,
                offset = delivery.offset, attempts, %error, "a record becomes a dead letter"
            );
        }
        *letter = Some(Letter {
            record: to.topic.record(delivery, &error, attempts),
            producer: to.producer.clone(),
        });
        job.attempts.backoff = None;
        self.schedule.retry(job, now);
    }
}

/// Those before its delivery, and those of the job.
fn attempts_of(open: &OpenRecord, job: &Job<OpenRecord>) -> u32 {
    open.delivery
        .attempt
        .saturating_sub(1)
        .saturating_add(job.attempts.count)
}

/// Why a dead letter is not stored. If it is too large, the error names the record that holds up the run.
pub(super) fn not_set_aside(error: Error, record: Option<&Delivery>) -> Error {
    let Some(record) = record.filter(|_| error.kind() == ErrorKind::TooLarge) else {
        return error;
    };
    let message = "the record has failed, and is too large for a dead letter with its headers";
    let named = Error::new(error.exact(), message).with_cause(&error);
    let named = named.at(&record.topic, record.partition);
    named.with_offset(record.offset)
}

fn failed(record: &ConsumedRecord, error: HandlerError, attempts: u32) -> Error {
    let plural = if attempts == 1 { "" } else { "s" };
    let message =
        format!("the record failed permanently after {attempts} attempt{plural}: {error}");
    let failed = Error::new(Code::HandlerFailed, message).with_boxed_source(error);
    let failed = failed.at(&record.topic, record.partition);
    failed
        .with_offset(record.offset)
        .with_record(record.clone())
}
