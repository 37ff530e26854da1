//! What a run does with a job that has failed: another attempt, a split, a dead letter, or parking.

use std::fmt::Display;
use std::time::Duration;

use qute_env::random::random;
use tracing::{debug, warn};

use super::job::{Letter, OpenRecord, Step};
use super::schedule::Job;
use super::{Delivery, Run};
use crate::env;
use crate::error::{Code, Error, ErrorKind, SendError};
use crate::record::ConsumedRecord;
use crate::retry::{HandlerError, Retry, retry_of, with_causes};
use crate::trace;

/// A batch has not reached its handler, because one of its values does not decode.
#[derive(Debug, thiserror::Error)]
#[error("a value of the batch does not decode")]
pub(crate) struct Undecoded;

impl Run {
    /// No handler may see this record.
    pub(super) fn refuse(&mut self, delivery: Delivery, cause: Error) {
        // An interceptor has made an attempt, and a queue has not.
        let attempts = delivery
            .attempt
            .saturating_sub((cause.exact() != Code::Intercepted).into());
        let Some(to) = &self.dead_letters else {
            return self.park(
                &delivery,
                attempts == delivery.attempt,
                cause.message().to_owned(),
                failed(&delivery, cause.into(), attempts),
            );
        };
        warn_of_letter(&delivery, attempts, &cause);
        warn_of_loop(&delivery, self.policy.dead_letters.as_deref());
        let letter = Letter {
            record: to.topic.record(&delivery, &cause, attempts),
            producer: to.unchanged.clone(),
        };
        self.push(delivery, Step::DeadLetter(Box::new(letter)));
    }

    pub(super) fn try_again(&mut self, mut job: Job<OpenRecord>, error: HandlerError) {
        if error.is::<Undecoded>() {
            // It was no attempt. The record that is the cause fails again when it is alone.
            job.attempts.count -= 1;
            return match self.is_running() {
                true => self.schedule.split(job, env::now()),
                false => self.schedule.done(job, env::now()),
            };
        }
        let retry = match self.consumer.shared.closing.is_cancelled() {
            // The close can be the cause, and no dead letter could be written.
            true => Retry::Release,
            false => retry_of(&*error),
        };
        let is_batch = job.entries.len() > 1;
        let first = job.records().next();
        let (now, attempt) = (env::now(), first.map_or(0, |it| attempts_of(it, &job)));
        let (partition, offset) = job.place();
        match retry {
            Retry::Release => self.report.interrupted += 1,
            _ => self.report.failed_attempts += 1,
        }
        if retry != Retry::Release && self.failure_warnings.is_due() {
            warn!(target: trace::GROUP, partition, offset, attempt, error = %with_causes(&*error), "a handler has failed");
        } else {
            debug!(target: trace::GROUP, partition, offset, attempt, error = %with_causes(&*error), "a handler has failed");
        }
        let pause = match self.consumer.stream.source.loans().is_some() {
            false => self.policy.pause(&mut job.attempts, retry, now, random()),
            true => match self.pauses_in_queue(&job, retry) {
                Some(pauses) => return self.return_to_queue(job, retry, pauses),
                None => None,
            },
        };
        match pause {
            // The records are left to the next run.
            _ if !self.is_running() && (pause.is_some() || is_batch) => {
                self.schedule.done(job, now)
            }
            Some(pause) => self.schedule.retry(job, env::deadline(pause)),
            None if is_batch => self.schedule.split(job, now),
            None => self.give_up(job, error, attempt),
        }
    }

    /// Each record of a queue has its own history. `None` if one of them has failed for good.
    fn pauses_in_queue(&mut self, job: &Job<OpenRecord>, retry: Retry) -> Option<Vec<Duration>> {
        let (now, draw) = (env::now(), random());
        let pauses = job.records().map(|open| {
            let since = open
                .delivery
                .loan()
                .and_then(|(loans, id)| loans.with(|it| it.loan(id)?.failing_since));
            if retry == Retry::Release && since.is_some() {
                self.releases.note(&open.delivery, job.began, now);
            }
            let since = since.map(|since| self.releases.deduct(&open.delivery, since));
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
                Retry::Release => drop(entry),
                Retry::Backoff | Retry::Never => entry.record.delivery.fail(pause),
            }
        }
        self.schedule.done(job, env::now());
    }

    /// The job's only record has failed for good.
    fn give_up(&mut self, mut job: Job<OpenRecord>, error: HandlerError, attempts: u32) {
        let now = env::now();
        let Some(OpenRecord { delivery, step }) =
            job.entries.first_mut().map(|one| &mut one.record)
        else {
            return self.schedule.done(job, now);
        };
        let text = with_causes(&*error);
        let Some(to) = &self.dead_letters else {
            self.park(delivery, true, text, failed(delivery, error, attempts));
            return self.schedule.done(job, now);
        };
        warn_of_letter(delivery, attempts, &text);
        warn_of_loop(delivery, self.policy.dead_letters.as_deref());
        let letter = Letter {
            record: to.topic.record(delivery, &text, attempts),
            producer: to.producer.clone(),
        };
        *step = Step::DeadLetter(Box::new(letter.clone()));
        job.attempts.backoff = None;
        // A letter waits neither for the slots of late handlers nor for a turn.
        match self.late.is_empty() && self.policy.late_handlers.is_none() && self.pace.is_none() {
            true => self.schedule.retry(job, now),
            false => self.write_letter(job, letter),
        }
    }

    /// The job's dead letter is not stored.
    pub(super) fn on_unwritten(&mut self, mut job: Job<OpenRecord>, error: SendError) {
        let may_pass =
            matches!(error, SendError::MaybeWritten { .. }) || error.cause().is_retriable();
        // A job that waited for its letter would keep a slot.
        let frees_slot = self.policy.keeps_going
            && self
                .consumer
                .stream
                .source
                .loans()
                .is_some_and(|it| it.with(|it| it.can_park()));
        if may_pass && !frees_slot {
            let (partition, offset) = job.place();
            debug!(target: trace::GROUP, partition, offset, %error, "dead letter not stored yet");
            let pause = self.policy.next_pause(&mut job.attempts, random());
            return self.schedule.retry(job, env::deadline(pause));
        }
        if let Some(OpenRecord { delivery, .. }) = job.records().next() {
            self.park(
                delivery,
                job.attempts.count > 0,
                format!("its dead letter was not stored: {}", error.cause()),
                not_set_aside(error.into(), delivery),
            );
        }
        self.schedule.done(job, env::now());
    }

    /// The record can be neither done nor a dead letter. In a queue, it takes no further worker.
    fn park(&mut self, delivery: &Delivery, was_attempted: bool, cause: String, error: Error) {
        let is_parked = delivery
            .loan()
            .and_then(|(loans, id)| loans.park(id, delivery.offset, was_attempted, &cause));
        if is_parked == Some(true) {
            qute_env::reached("queue.job_parked");
            self.report.parked += 1;
            warn!(
                target: trace::GROUP, topic = &*delivery.topic, partition = delivery.partition, offset = delivery.offset, %error,
                "a job is parked until `qute queue run-now` or `qute queue cancel` frees it"
            );
        }
        if !(is_parked.is_some() && self.policy.keeps_going) {
            self.fail(error);
        }
    }
}

fn warn_of_letter(record: &Delivery, attempts: u32, error: &dyn Display) {
    warn!(
        target: trace::GROUP, topic = &*record.topic, partition = record.partition,
        offset = record.offset, attempts, %error, "a record becomes a dead letter"
    );
}

/// Those before its delivery, and those of the job.
pub(super) fn attempts_of(open: &OpenRecord, job: &Job<OpenRecord>) -> u32 {
    open.delivery
        .attempt
        .saturating_sub(1)
        .saturating_add(job.attempts.count)
}

/// Why a dead letter is not stored. If it is too large, the error names the record that holds up the run.
fn not_set_aside(error: Error, record: &Delivery) -> Error {
    if error.kind() != ErrorKind::TooLarge {
        return error;
    }
    let message = "the record has failed, and is too large for a dead letter with its headers";
    let named = Error::new(error.exact(), message).with_cause(&error);
    let named = named.at(&record.topic, record.partition);
    named.with_offset(record.offset)
}

fn failed(record: &ConsumedRecord, error: HandlerError, attempts: u32) -> Error {
    let plural = if attempts == 1 { "" } else { "s" };
    let text = with_causes(&*error);
    let message = format!("the record failed permanently after {attempts} attempt{plural}: {text}");
    let failed = Error::new(Code::HandlerFailed, message).with_boxed_source(error);
    let failed = failed.at(&record.topic, record.partition);
    failed
        .with_offset(record.offset)
        .with_record(record.clone())
}

/// It is no error, because a handler may treat its own dead letters differently.
fn warn_of_loop(record: &ConsumedRecord, dead_letters: Option<&str>) {
    let topic: &str = &record.topic;
    if dead_letters == Some(topic) {
        warn!(target: trace::GROUP, topic, "a dead letter goes to the topic that it came from, so it can return for ever: choose another topic for dead letters");
    }
}
