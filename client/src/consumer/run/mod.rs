//! Calls a function of the program for each record, tries again what fails, and writes dead letters.
//!
//! ```text
//!  RecordStream --- records ---> Schedule --- jobs ---> tasks: handler, or dead letter
//!                                   ^                     |
//!                                   '--- retry, split ----+--- success ---> acknowledged
//! ```
//!
//! | file | owns |
//! | --- | --- |
//! | `policy.rs` | the settings, and what follows a failure (pure) |
//! | `schedule.rs` | which records are handled next (pure) |
//! | `failure.rs` | retries and dead letters |
//! | `transform.rs` | handlers with results |
//! | `inline.rs` | quick ones of these, without a task |
//!
//! [`Run`] is polled by the program's task; each job has a task of its own.
//!
//! Invariants:
//! - A record is acknowledged once its handler has succeeded or its dead letter is stored.
//! - The run reads only as many records as could start at once. Those that wait for their key are bounded for each
//!   partition, and the buffer of the consumer bounds their bytes.
//! - No handler begins with a record that a seek makes come again, or whose partition goes to another member.

mod failure;
mod inline;
mod policy;
mod schedule;
#[cfg(test)]
mod tests;
mod transform;

use std::any::Any;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use qute_env::random::random;
use qute_env::task::spawn_in;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, warn};

use super::builder::find_topic;
use super::{Batch, Consumer, Delivery, Event, ReadError};
use crate::client::Client;
use crate::dead_letter::DeadLetter;
use crate::env;
use crate::error::{Code, Error, Result, SendError};
use crate::net::until;
use crate::partitions::Partitions;
use crate::producer::{Producer, ProducerConfig};
use crate::record::{ConsumedRecord, Record};
use crate::retry::HandlerError;
use crate::trace::{self, WarningLimit};
use crate::transform::{Outlet, Output};
use inline::Inline;
pub use policy::{OrderBy, RunPolicy, RunReport};
use schedule::{Job, Limits, Schedule};

/// The last commit and leaving the group take this long at most.
const LEAVE_LIMIT: Duration = Duration::from_secs(10);

/// Calls the program's handler.
type Handle = dyn Fn(Vec<ConsumedRecord>) -> Called + Send + Sync;
type Called = BoxFuture<'static, Result<Results, HandlerError>>;

/// What a transform has to store after a handler's success, or why the run has to end.
type Results = Result<Vec<Output>>;

impl Consumer {
    /// Calls the handler for each record: in order per key, concurrently across keys. A record whose handler fails (by an
    /// error, a panic or [`RunPolicy::attempt_timeout`]) is retried, and blocks only its own key. Once 4,096 records of a
    /// partition wait, that partition pauses, with a warning, until half of them are handled. [`RunPolicy`] configures
    /// retries, and a [`crate::Failure`] overrides them.
    ///
    /// In a [queue](crate::ConsumerBuilder::queue), records have no order, and any worker makes the next attempt.
    ///
    /// It needs a group or a queue. When `stop` ends, it finishes the records that are being handled, commits, and leaves the group. It
    /// also ends once everything up to the end that was set is handled.
    ///
    /// A handler with shared state is `async fn charge(self: Arc<Self>, order: ConsumedRecord)`, passed as
    /// `move |order| billing.clone().charge(order)`. A closure that uses `?` ends in `Ok::<_, HandlerError>(())`.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Invalid`] without a group, [`crate::ErrorKind::NotFound`] if the dead-letter topic does not
    /// exist, [`crate::ErrorKind::HandlerFailed`] if a record fails permanently and none is set, the error of a dead letter
    /// that cannot be written, or the consumer's fatal error. What was acknowledged before is committed.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the handlers, and unacknowledged records are redelivered.
    pub async fn run<H, F, E>(
        self,
        policy: RunPolicy,
        handler: H,
        stop: impl Future<Output = ()>,
    ) -> Result<RunReport>
    where
        H: Fn(ConsumedRecord) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<HandlerError>,
    {
        let handle = move |records: Vec<ConsumedRecord>| {
            let called = records.into_iter().next().map(&handler);
            let called = async move {
                if let Some(called) = called {
                    called.await.map_err(Into::into)?;
                }
                Ok(Ok(Vec::new()))
            };
            called.boxed()
        };
        let limits = Limits {
            jobs: policy.concurrency,
            records: 1,
            wait: Duration::ZERO,
        };
        Run::new(self, policy, limits, Arc::new(handle))
            .until(stop)
            .await
    }

    /// As [`Self::run`], for batches of up to the given size. After a batch's first record, it waits at most `wait` for
    /// more.
    ///
    /// Concurrent batches have no key in common. If a batch fails permanently, its records are handled one by one, so only
    /// those that fail alone become dead letters.
    ///
    /// # Errors
    /// As [`Self::run`].
    ///
    /// # Cancel safety
    /// As [`Self::run`].
    pub async fn run_batches<H, F, E>(
        self,
        policy: RunPolicy,
        records: usize,
        wait: Duration,
        handler: H,
        stop: impl Future<Output = ()>,
    ) -> Result<RunReport>
    where
        H: Fn(Vec<ConsumedRecord>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<HandlerError>,
    {
        let handle = move |records| {
            let called = handler(records);
            async move { called.await.map(|()| Ok(Vec::new())).map_err(Into::into) }.boxed()
        };
        let limits = Limits {
            jobs: policy.concurrency,
            records: records.max(1),
            wait,
        };
        Run::new(self, policy, limits, Arc::new(handle))
            .until(stop)
            .await
    }
}

/// A record that the run has to finish.
struct OpenRecord {
    delivery: Delivery,
    /// It has failed for good, and this has to be stored.
    letter: Option<Letter>,
}

impl Job<OpenRecord> {
    /// Completes when no acknowledgement of its records would count.
    fn lost(&self, partitions: Arc<Partitions>) -> BoxFuture<'static, ()> {
        let records = self
            .records()
            .filter_map(|open| Some((open.delivery.source()?, open.delivery.offset)));
        let records: Vec<_> = records.collect();
        Box::pin(async move {
            for ((id, generation), offset) in records {
                partitions.lost(id, generation, offset).await;
            }
        })
    }

    /// The partition and the offset of the first record, for the log.
    fn place(&self) -> (Option<String>, Option<u64>) {
        let first = self.records().next().map(|open| &*open.delivery);
        let partition = first.map(|record| format!("{}/{}", record.topic, record.partition));
        (partition, first.map(|record| record.offset))
    }
}

#[derive(Clone)]
struct Letter {
    record: Record,
    producer: Producer,
}

/// Where records go that failed for good.
struct DeadLetters {
    topic: DeadLetter,
    producer: Producer,
    /// For records that an interceptor refused: they are as they were stored, so no interceptor may change them.
    unchanged: Producer,
}

/// How a job ended.
enum JobResult {
    Handled(Results),
    /// Another member has its records.
    Lost,
    Failed(HandlerError),
    Written,
    NotWritten(SendError),
}

struct Run {
    consumer: Consumer,
    policy: RunPolicy,
    handle: Arc<Handle>,
    dead_letters: Option<DeadLetters>,
    schedule: Schedule<OpenRecord>,
    /// Of a transform.
    outlet: Option<Outlet<Batch>>,
    inline: Inline,
    tasks: JoinSet<(Job<OpenRecord>, JobResult)>,
    report: RunReport,
    failure_warnings: WarningLimit,
    letter_warnings: WarningLimit,
    pause_warnings: WarningLimit,
    failure: Option<Error>,
    /// Only what has begun is finished.
    is_stopping: bool,
}

impl Run {
    fn new(consumer: Consumer, policy: RunPolicy, limits: Limits, handle: Arc<Handle>) -> Self {
        let slots = limits.jobs.saturating_mul(limits.records);
        consumer.partitions.lend_to_run(slots, policy.crashes_max);
        let store = |received: &mut OpenRecord| received.delivery.store();
        Self {
            consumer,
            policy,
            handle,
            dead_letters: None,
            schedule: Schedule::new(limits, store),
            outlet: None,
            inline: Inline::default(),
            tasks: JoinSet::new(),
            report: RunReport::default(),
            failure_warnings: WarningLimit::default(),
            letter_warnings: WarningLimit::default(),
            pause_warnings: WarningLimit::default(),
            failure: None,
            is_stopping: false,
        }
    }

    async fn until(mut self, stop: impl Future<Output = ()>) -> Result<RunReport> {
        if !self.consumer.partitions.acknowledges() {
            let cause = "handlers need a consumer with a group, which commits their progress";
            return Err(Error::new(Code::InvalidArgument, cause));
        }
        let mut stop = pin!(stop);
        tokio::select! {
            () = &mut stop => return self.consumer.close(LEAVE_LIMIT).await.map(|()| self.report),
            opened = async { self.open_dead_letters().await?; self.open_outlet().await } => opened?,
        }
        self.take_collected();
        while self.failure.is_none() {
            self.start();
            if self.failure.is_some() {
                break;
            }
            // A record whose claim is lost has to be read again, so the stream ends only after the last job.
            let may_end =
                self.schedule.is_empty() && self.outlet.as_ref().is_none_or(Outlet::is_empty);
            let (next_at, wanted) = (self.next_at(), self.wanted());
            let partitions = &self.consumer.partitions;
            let stream = &mut self.consumer.stream;
            tokio::select! {
                () = &mut stop => break,
                Some(done) = self.tasks.join_next() => self.finish_all(done),
                Some(()) = OptionFuture::from(self.outlet.as_mut().map(Outlet::changed)) => {}
                () = until(next_at), if next_at.is_some() => {}
                () = partitions.leased(), if !partitions.has_lease() => {}
                event = poll_fn(|cx| stream.poll_event(cx, wanted, may_end)) => match event {
                    Some(event) => self.take(event),
                    None => break,
                },
            }
            if std::mem::take(&mut self.inline.has_run) {
                // Inline handlers never wait, and the fetcher may share this thread.
                tokio::task::yield_now().await;
            }
        }
        self.finish_begun().await;
        let left = self.consumer.close(LEAVE_LIMIT).await;
        match self.failure {
            Some(failure) => Err(failure),
            None => left.map(|()| self.report),
        }
    }

    async fn open_dead_letters(&mut self) -> Result<()> {
        if let Some(topic) = &self.policy.dead_letters {
            let shared = &self.consumer.shared;
            find_topic(shared, topic).await?;
            let client = Client {
                shared: Arc::clone(shared),
            };
            self.dead_letters = Some(DeadLetters {
                topic: DeadLetter::to(Arc::clone(topic)),
                producer: client.producer(ProducerConfig::default())?,
                unchanged: Producer::without_interceptors(Arc::clone(shared)),
            });
        }
        Ok(())
    }

    /// Takes what an earlier call of [`Consumer::next_batch`] has left.
    fn take_collected(&mut self) {
        self.consumer.collected.drop_obsolete();
        let collected = std::mem::take(&mut self.consumer.collected);
        self.take(Ok(Event::Batch(collected)));
        if let Some(error) = self.consumer.error.take() {
            self.take(Err(error));
        }
    }

    fn take(&mut self, event: Result<Event, ReadError>) {
        match event {
            Ok(Event::Batch(batch)) => {
                for delivery in self.handle_inline(batch) {
                    self.push(delivery, None);
                }
            }
            Ok(Event::Revoking(..) | Event::Lost(_)) => {
                let is_wanted = |received: &OpenRecord| received.delivery.is_wanted();
                self.schedule.retain(is_wanted, env::now());
                self.outlet.iter_mut().for_each(Outlet::on_dropped_inputs);
            }
            // Everything else has been logged.
            Ok(_) => {}
            Err(ReadError::Refused { delivery, cause }) => self.refuse(*delivery, cause),
            Err(ReadError::Fatal(cause)) => self.fail(cause),
        }
    }

    fn push(&mut self, delivery: Delivery, letter: Option<Letter>) {
        let Some((partition, generation)) = delivery.source() else {
            return;
        };
        if let Some(outlet) = &mut self.outlet {
            outlet.expect(partition, generation, delivery.offset);
        }
        let mut hasher = DefaultHasher::new();
        delivery.topic.hash(&mut hasher);
        let has_key = match self.policy.order_by {
            _ if self.consumer.partitions.is_queue() => false,
            OrderBy::Key => {
                delivery.key.hash(&mut hasher);
                delivery.key.is_some()
            }
            OrderBy::Partition => {
                delivery.partition.hash(&mut hasher);
                true
            }
            OrderBy::None => false,
        };
        let key = has_key.then(|| hasher.finish());
        let (is_alone, now) = (letter.is_some(), env::now());
        let received = OpenRecord { delivery, letter };
        self.schedule.push(partition, key, received, is_alone, now);
    }

    fn fail(&mut self, error: Error) {
        self.failure.get_or_insert(error);
    }

    /// When something can start, unless something else happens before.
    fn next_at(&self) -> Option<Instant> {
        // Without a lease, another member may have the partitions already.
        let has_lease = self.consumer.partitions.has_lease();
        let next_at = self.schedule.next_at(env::now());
        next_at.filter(|_| has_lease)
    }

    /// Starts what can start.
    fn start(&mut self) {
        let (partitions, now) = (Arc::clone(&self.consumer.partitions), env::now());
        // A call that has begun inline belongs to the first job, which goes on like any that runs.
        while (partitions.has_lease() || self.inline.begun.is_some())
            && let Some(mut job) = self.schedule.next(now)
        {
            job.entries
                .retain(|entry| self.inline.begun.is_some() || entry.record.delivery.is_wanted());
            if job.entries.is_empty() {
                self.outlet.iter_mut().for_each(Outlet::on_dropped_inputs);
                self.schedule.done(job, now);
                continue;
            }
            let letter = job.records().find_map(|received| received.letter.clone());
            if let Some(letter) = letter {
                spawn_in(&mut self.tasks, async move {
                    let outcome = match letter.producer.send(letter.record).await {
                        Ok(_) => JobResult::Written,
                        Err(error) => JobResult::NotWritten(error),
                    };
                    (job, outcome)
                });
                continue;
            }
            let attempts = job.attempts.count;
            let records = job.records().map(|received| ConsumedRecord {
                attempt: received.delivery.attempt.saturating_add(attempts),
                ..received.delivery.clone()
            });
            let (records, handle) = (records.collect(), Arc::clone(&self.handle));
            job.attempts.count = attempts.saturating_add(1);
            let limit = self.policy.attempt_timeout;
            let first = job.records().next().map(|it| &it.delivery);
            let first = first.and_then(|it| Some((it.source()?.0, it.offset)));
            let begun = self
                .inline
                .begun
                .take_if(|(of, _)| Some(*of) == first)
                .map(|(_, called)| called);
            let watched = self
                .policy
                .cancels_when_lost
                .then(|| Arc::clone(&partitions));
            spawn_in(&mut self.tasks, async move {
                let outcome = tokio::select! {
                    biased;
                    result = attempt(&*handle, records, begun, limit) => result.map_or_else(JobResult::Failed, JobResult::Handled),
                    Some(()) = OptionFuture::from(watched.map(|it| job.lost(it))) => JobResult::Lost,
                };
                (job, outcome)
            });
        }
        self.inline.begun = None;
        self.pause_crowded(&partitions);
        self.advance_outlet();
    }

    fn pause_crowded(&mut self, partitions: &Partitions) {
        for (partition, is_crowded) in self.schedule.take_crowded() {
            partitions.set_crowded(partition, is_crowded);
            if is_crowded
                && let Some(claim) = partitions.claim(partition)
                && self.pause_warnings.is_due()
            {
                warn!(
                    target: trace::GROUP, topic = &*claim.topic, partition = claim.id.partition,
                    "too many records wait behind slow or failing keys: the partition pauses until half of them are handled"
                );
            }
        }
    }

    /// Goes on after a job, and after all others that have ended.
    fn finish_all(&mut self, first: Result<(Job<OpenRecord>, JobResult), JoinError>) {
        self.finish(first);
        while let Some(done) = self.tasks.try_join_next() {
            self.finish(done);
        }
    }

    fn finish(&mut self, done: Result<(Job<OpenRecord>, JobResult), JoinError>) {
        let (mut job, outcome) = match done {
            Ok(done) => done,
            // The panics of handlers are caught, so this is the end of the runtime.
            Err(error) => {
                return self.fail(Error::closed("runtime of the handlers").with_cause(&error));
            }
        };
        match outcome {
            JobResult::Handled(Ok(results)) => {
                self.report.handled += u64::try_from(job.entries.len()).unwrap_or(u64::MAX);
                self.acknowledge(job, results);
            }
            JobResult::Handled(Err(error)) => {
                self.schedule.done(job, env::now());
                self.fail(error);
            }
            JobResult::Lost => self.schedule.done(job, env::now()),
            JobResult::Written => {
                self.report.dead_lettered += 1;
                self.acknowledge(job, Vec::new());
            }
            JobResult::Failed(error) => self.try_again(job, error),
            JobResult::NotWritten(error) => {
                let may_pass = matches!(error, SendError::MaybeWritten { .. });
                if may_pass || error.cause().is_retriable() {
                    let (partition, offset) = job.place();
                    debug!(target: trace::GROUP, partition, offset, %error, "dead letter not stored yet");
                    let pause = self.policy.next_pause(&mut job.attempts, random());
                    self.schedule.retry(job, env::deadline(pause));
                } else {
                    let first = job.records().next().map(|it| &it.delivery);
                    let error = failure::not_set_aside(error.into(), first);
                    self.schedule.done(job, env::now());
                    self.fail(error);
                }
            }
        }
    }

    /// A transform has one record in each job, and acknowledges it once its results are stored.
    fn acknowledge(&mut self, mut job: Job<OpenRecord>, mut results: Vec<Output>) {
        for entry in job.entries.drain(..) {
            let delivery = entry.record.delivery;
            match self.outlet.as_mut().zip(delivery.source()) {
                Some((outlet, (id, _))) => {
                    outlet.add(
                        id,
                        delivery.offset,
                        delivery.into_batch(),
                        std::mem::take(&mut results),
                    );
                }
                // S32: the outlet has failed, so the results are not stored.
                None if self.consumer.partitions.is_transforming() => {}
                // If it does not count any more, the record comes again, here or at another member.
                None => _ = delivery.ack(),
            }
        }
        self.schedule.done(job, env::now());
    }

    /// Finishes what has begun, within the limit. Everything else is left to the next run.
    async fn finish_begun(&mut self) {
        self.is_stopping = true;
        self.consumer.partitions.drain_loans();
        self.outlet.iter_mut().for_each(Outlet::wind_down);
        let is_begun = |received: &OpenRecord| received.letter.is_some();
        self.schedule.retain(is_begun, env::now());
        let deadline = env::deadline(self.policy.stop_timeout);
        loop {
            self.start();
            let next_at = self.next_at();
            if self.tasks.is_empty()
                && next_at.is_none()
                && !self.outlet.as_ref().is_some_and(Outlet::is_storing)
            {
                return;
            }
            tokio::select! {
                () = sleep_until(deadline) => return self.tasks.abort_all(),
                Some(done) = self.tasks.join_next() => self.finish_all(done),
                Some(()) = OptionFuture::from(self.outlet.as_mut().map(Outlet::changed)) => {}
                () = until(next_at), if next_at.is_some() => {}
            }
        }
    }
}

async fn attempt(
    handle: &Handle,
    records: Vec<ConsumedRecord>,
    begun: Option<Called>,
    limit: Duration,
) -> Result<Results, HandlerError> {
    // The call itself can panic, too, before it returns a future.
    let called = AssertUnwindSafe(async {
        crate::otel::handle(records, |records| begun.unwrap_or_else(|| handle(records))).await
    });
    match timeout_at(env::deadline(limit), called.catch_unwind()).await {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => Err(panicked(&*panic)),
        Err(_) => Err(format!("the handler took longer than {limit:?}").into()),
    }
}

fn panicked(panic: &(dyn Any + Send)) -> HandlerError {
    let text = panic.downcast_ref::<&'static str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("the handler panicked: {}", text.unwrap_or("no text")).into()
}
