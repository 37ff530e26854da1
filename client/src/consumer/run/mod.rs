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
//! | `pace.rs` | the rate limit (pure) |
//! | `job.rs` | the states and the tasks of jobs |
//! | `failure.rs` | retries, dead letters and parked jobs |
//! | `ending.rs` | the hook, and the order of a job's last steps |
//! | `notes.rs` | writing outcomes and progress |
//! | `running.rs` | what a handler says about its job |
//! | `releases.rs` | the time in which jobs of a queue were only released (pure) |
//! | `late.rs` | handlers that go on after their time is up |
//! | `blocking.rs` | handlers that are plain functions |
//! | `threads.rs` | `async` handlers that block nevertheless |
//! | `transform.rs` | handlers with results |
//! | `inline.rs` | quick ones of these, without a task |
//! | `atomic.rs` | handlers whose records are committed with the acknowledgement |
//!
//! [`Run`] is polled by the program's task; each job has a task of its own.
//!
//! Invariants:
//! - A record is acknowledged once its handler has succeeded or its dead letter is stored.
//! - The run reads only as many records as could start at once, and a few more beside retries.
//!   Those that wait for their key are bounded for each
//!   partition, and the buffer of the consumer bounds their bytes.
//! - No handler begins with a record that a seek makes come again, or whose partition goes to another member.

mod atomic;
mod blocking;
mod ending;
mod failure;
mod inline;
mod job;
mod late;
mod notes;
mod pace;
mod policy;
mod releases;
mod running;
mod schedule;
#[cfg(test)]
mod tests;
mod threads;
mod transform;

use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt as _};
use qute_env::seldom;
use qute_proto::partition::OFFSETS_PER_RECREATION;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::builder::find_topic;
use super::{Batch, Consumer, Delivery, Event, ReadError};
use crate::client::{Client, IN_RUN};
use crate::dead_letter::DeadLetter;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::loans::RunTerms;
use crate::net::until;
use crate::partitions::Partitions;
use crate::producer::{Producer, ProducerConfig, dead_letter_topics};
use crate::record::ConsumedRecord;
use crate::retry::HandlerError;
use crate::trace::{self, WarningLimit};
use crate::transform::{Outlet, Output};
pub(crate) use blocking::{CallMoved, on_thread};
pub use ending::Ended;
use ending::Settlement;
pub(crate) use failure::Undecoded;
use inline::Inline;
use job::{DeadLetters, JobResult, OpenRecord, Step};
pub use late::{LateHandler, Stall};
use notes::Notes;
use pace::Pace;
pub use policy::{JobPolicy, OrderBy, RunEnd, RunPolicy, RunReport};
pub use running::RunningJob;
use schedule::{Job, Limits, Schedule};
use threads::Threads;

/// The last commit and leaving the group take this long at most.
const LEAVE_LIMIT: Duration = Duration::from_secs(10);
/// What outcomes and the dead letter of an overdue job get, however short `stop_timeout` is.
const LETTER_LIMIT: Duration = Duration::from_secs(5);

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
    /// does the same at [`crate::Client::close`], and also ends once everything up to the end that was set is handled.
    ///
    /// A handler with shared state is `async fn charge(self: Arc<Self>, order: ConsumedRecord)`, passed as
    /// `move |order| billing.clone().charge(order)`. A closure that uses `?` ends in `Ok::<_, HandlerError>(())`.
    ///
    /// For a handler that computes or calls blocking code, use [`Self::run_blocking`]. If one blocks here, the run warns and
    /// moves its handlers to other threads. The first such call can still cost the [session](crate::ConsumerBuilder::session_timeout).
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
    /// those that fail alone become dead letters. In a queue, a record is also handled alone from its third attempt on.
    ///
    /// If two batches have more than 4,096 records, a partition pauses only once that many records wait.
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

/// What follows the success of a handler.
enum Sink {
    Acknowledgement,
    /// A transform stores the results first.
    Outlet(Box<Outlet<Batch>>),
    /// S32: no result is stored any more, so nothing is acknowledged.
    FailedOutlet,
}

impl Sink {
    fn outlet(&self) -> Option<&Outlet<Batch>> {
        match self {
            Self::Outlet(outlet) => Some(outlet),
            Self::Acknowledgement | Self::FailedOutlet => None,
        }
    }

    fn outlet_mut(&mut self) -> Option<&mut Outlet<Batch>> {
        match self {
            Self::Outlet(outlet) => Some(outlet),
            Self::Acknowledgement | Self::FailedOutlet => None,
        }
    }
}

/// Once a run stops or fails, it only finishes what has begun.
enum Phase {
    Running,
    Stopping(RunEnd),
    Failing(Error),
}

struct Run {
    consumer: Consumer,
    policy: RunPolicy,
    handle: Arc<Handle>,
    dead_letters: Option<DeadLetters>,
    schedule: Schedule<OpenRecord>,
    sink: Sink,
    /// Of an atomic run.
    committer: Option<Arc<atomic::Committer>>,
    inline: Inline,
    threads: Arc<Threads>,
    tasks: JoinSet<(Job<OpenRecord>, JobResult)>,
    /// A task for each late handler that has a slot and no job any more. It returns the handler if that becomes overdue.
    late: JoinSet<Option<(LateHandler, Error)>>,
    pace: Option<Pace>,
    /// The deferred handlers that will take a turn if they begin.
    unbegun: FuturesUnordered<oneshot::Receiver<()>>,
    notes: Option<Arc<Notes>>,
    /// The records that wait until their outcomes are stored.
    storing: FuturesUnordered<BoxFuture<'static, (Delivery, Settlement)>>,
    releases: releases::Releases,
    report: RunReport,
    failure_warnings: WarningLimit,
    pause_warnings: WarningLimit,
    phase: Phase,
}

impl Run {
    fn new(consumer: Consumer, policy: RunPolicy, limits: Limits, handle: Arc<Handle>) -> Self {
        if let Some(loans) = consumer.stream.source.loans() {
            let terms = RunTerms {
                slots: limits.jobs.saturating_mul(limits.records),
                crashes_max: policy.crashes_max,
                outlasts_session: !policy.cancels_when_lost,
            };
            loans.with(|it| it.lend_to_run(terms));
        }
        consumer.partitions.expect_drops();
        let store = |received: &mut OpenRecord| received.delivery.store();
        Self {
            threads: Arc::new(Threads::new(limits.jobs, consumer.group.clone())),
            consumer,
            pace: policy.interval.map(|it| Pace::new(it, env::now())),
            policy,
            handle,
            dead_letters: None,
            unbegun: FuturesUnordered::new(),
            notes: None,
            storing: FuturesUnordered::new(),
            schedule: Schedule::new(limits, store),
            sink: Sink::Acknowledgement,
            committer: None,
            inline: Inline::default(),
            tasks: JoinSet::new(),
            late: JoinSet::new(),
            releases: releases::Releases::default(),
            report: RunReport::default(),
            failure_warnings: WarningLimit::default(),
            pause_warnings: WarningLimit::default(),
            phase: Phase::Running,
        }
    }

    fn until(self, stop: impl Future<Output = ()>) -> impl Future<Output = Result<RunReport>> {
        IN_RUN.scope((), self.handle_until(stop))
    }

    async fn handle_until(mut self, stop: impl Future<Output = ()>) -> Result<RunReport> {
        if !self.consumer.partitions.acknowledges() {
            let cause = "handlers need a consumer with a group, which commits their progress";
            return Err(Error::new(Code::InvalidArgument, cause));
        }
        let shared = Arc::clone(&self.consumer.shared);
        let delays_close = self.policy.delays_close;
        let running = delays_close.then(|| shared.runs.token());
        let draining = pin!(seldom(async {
            match delays_close {
                true => shared.draining.cancelled().await,
                false => std::future::pending().await,
            }
        }));
        let stop = pin!(stop);
        let mut stop = select(stop, draining).map(drop);
        tokio::select! {
            () = &mut stop => return self.consumer.close(LEAVE_LIMIT).await.map(|()| self.report),
            opened = self.open() => opened?,
        }
        self.take_collected();
        let mut late_count = self.policy.late_handlers.as_ref().map(|it| it.0.clone());
        if late_count.is_some() {
            self.withhold_slots();
        }
        while self.is_running() {
            self.start();
            if !self.is_running() {
                break;
            }
            self.limit_loans();
            // A record whose claim is lost has to be read again, so the stream ends only after the last job.
            let may_end =
                self.schedule.is_empty() && self.sink.outlet().is_none_or(Outlet::is_empty);
            let (next_at, wanted) = (self.next_at(), self.wanted());
            let partitions = &self.consumer.partitions;
            let stream = &mut self.consumer.stream;
            tokio::select! {
                () = &mut stop => self.phase = Phase::Stopping(RunEnd::Stopped),
                Some(done) = self.tasks.join_next() => self.finish_all(done),
                Some(stored) = self.storing.next(), if !self.storing.is_empty() => self.settle_all(stored),
                Some(begun) = self.unbegun.next(), if !self.unbegun.is_empty() => {
                    if let Some(pace) = self.pace.as_mut().filter(|_| begun.is_ok()) {
                        pace.take_turn(env::now());
                    }
                }
                Some(()) = OptionFuture::from(self.sink.outlet_mut().map(Outlet::changed)) => {}
                () = until(next_at), if next_at.is_some() => {}
                Some(watched) = self.late.join_next() => match watched {
                    Ok(Some((late, error))) => self.on_overdue(late, error),
                    _ => self.withhold_slots(),
                },
                Some(Ok(())) = OptionFuture::from(late_count.as_mut().map(|it| it.changed())) => self.withhold_slots(),
                () = partitions.leased(), if !partitions.has_lease() => {}
                event = poll_fn(|cx| stream.poll_event(cx, wanted, may_end)) => match event {
                    Some(event) => {
                        self.take(event);
                        self.take_lent();
                    }
                    None if partitions.has_read_all() => self.phase = Phase::Stopping(RunEnd::EndReached),
                    None => self.phase = Phase::Stopping(RunEnd::Stopped),
                },
            }
            if std::mem::take(&mut self.inline.has_run) {
                // Inline handlers never wait, and the fetcher may share this thread.
                tokio::task::yield_now().await;
            }
        }
        let _stopping = delays_close.then(|| shared.stopping_runs.token());
        drop(running);
        self.finish_begun().await;
        self.finish_notes().await;
        if delays_close && shared.draining.is_cancelled() {
            // The program can end with this run, before the close has come to the records that handlers have enqueued.
            Box::pin(shared.settle_producers(LEAVE_LIMIT)).await;
        }
        let left = self.consumer.close(LEAVE_LIMIT).await;
        match self.phase {
            Phase::Failing(failure) => Err(failure),
            Phase::Stopping(end) => left.map(|()| RunReport { end, ..self.report }),
            Phase::Running => left.map(|()| self.report),
        }
    }

    /// Under a rate limit, a worker borrows only the jobs whose turns are near.
    fn limit_loans(&mut self) {
        if let Some(pace) = &mut self.pace
            && let Some(loans) = self.consumer.stream.source.loans()
        {
            let turns = pace.near_turns(env::now());
            let records = self
                .schedule
                .missing_for(turns.saturating_sub(self.unbegun.len()));
            loans.with(|it| it.allow(records));
        }
    }

    async fn open(&mut self) -> Result<()> {
        self.open_dead_letters().await?;
        self.open_notes().await?;
        self.open_committer().await?;
        self.open_outlet().await
    }

    async fn open_dead_letters(&mut self) -> Result<()> {
        if let Some(topic) = &self.policy.dead_letters {
            let shared = &self.consumer.shared;
            let found = find_topic(shared, topic).await.map_err(|error| {
                let cause = "the topic does not exist: create it, since the run stores its dead letters there";
                match error.exact() {
                    Code::UnknownTopic => Error::new(Code::UnknownTopic, cause).with_topic(topic),
                    _ => error,
                }
            })?;
            if let Some(call) = dead_letter_topics::registration(shared, &found) {
                call.await;
            }
            let client = Client {
                shared: Arc::clone(shared),
            };
            self.dead_letters = Some(DeadLetters {
                topic: DeadLetter::to(Arc::clone(topic)),
                producer: client
                    .producer(ProducerConfig::default())?
                    .without_reports(),
                unchanged: Producer::without_interceptors(Arc::clone(shared)).without_reports(),
            });
        }
        Ok(())
    }

    fn open_notes(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if !self.policy.stores_outcomes {
                return Ok(());
            }
            let is_queue = self.consumer.stream.source.loans().is_some();
            let Some(queue) = self.consumer.group.as_ref().filter(|_| is_queue) else {
                let cause = "only a queue stores outcomes: a group can use the hook `on_outcome`";
                return Err(Error::new(Code::InvalidArgument, cause));
            };
            self.notes = Some(Arc::new(Notes::open(&self.consumer.shared, queue).await?));
            Ok(())
        })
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

    /// A queue delivers single records, and a turn of the run's loop for each costs more than a quick handler.
    fn take_lent(&mut self) {
        // The next turn polls again with the task's waker.
        let mut cx = Context::from_waker(Waker::noop());
        while self.consumer.stream.source.loans().is_some()
            && self.is_running()
            && let wanted @ 1.. = self.wanted()
            && let Poll::Ready(Some(event)) =
                self.consumer.stream.poll_event(&mut cx, wanted, false)
        {
            self.take(event);
        }
    }

    fn take(&mut self, event: Result<Event, ReadError>) {
        match event {
            Ok(Event::Batch(batch)) => {
                for delivery in self.handle_inline(batch) {
                    self.push(delivery, Step::Attempt);
                }
            }
            Ok(Event::Revoking(..) | Event::Lost(_)) => self.drop_unwanted(),
            Ok(Event::OffsetReset { from, to, .. }) if to < from => self.drop_unwanted(),
            Ok(Event::OffsetReset { from, to, .. }) => {
                // Nobody knows how far a recreated partition had come, but 0 would hide the loss.
                self.report.skipped += match to - from {
                    gap if gap > OFFSETS_PER_RECREATION / 2 => 1,
                    gap => gap,
                };
            }
            // Everything else has been logged.
            Ok(_) => {}
            Err(ReadError::Refused { delivery, cause }) => self.refuse(*delivery, cause),
            Err(ReadError::Fatal(cause)) => self.fail(cause),
        }
    }

    fn drop_unwanted(&mut self) {
        let is_wanted = |received: &OpenRecord| received.delivery.is_wanted();
        self.schedule.retain(is_wanted, env::now());
        if let Some(outlet) = self.sink.outlet_mut() {
            outlet.on_dropped_inputs();
        }
    }

    fn push(&mut self, delivery: Delivery, step: Step) {
        let Some((partition, generation)) = delivery.source() else {
            return;
        };
        if let Some(outlet) = self.sink.outlet_mut() {
            outlet.expect(partition, generation, delivery.offset);
        }
        let mut hasher = DefaultHasher::new();
        delivery.topic.hash(&mut hasher);
        let has_key = match self.policy.order_by.unwrap_or(OrderBy::Key) {
            _ if delivery.loan().is_some() => false,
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
        // In a batch, a job that keeps failing would fail ever new neighbours.
        let keeps_failing = delivery.attempt > 2 && delivery.loan().is_some();
        let (is_alone, now) = (keeps_failing || !matches!(step, Step::Attempt), env::now());
        let received = OpenRecord {
            delivery,
            step,
            running: None,
        };
        self.schedule.push(partition, key, received, is_alone, now);
    }

    fn fail(&mut self, error: Error) {
        if !matches!(self.phase, Phase::Failing(_)) {
            self.phase = Phase::Failing(error);
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    /// When something can start, unless something else happens before.
    fn next_at(&self) -> Option<Instant> {
        // Without a lease, another member may have the partitions already.
        let has_lease = self.consumer.partitions.has_lease();
        let next_at = self.schedule.next_at(env::now());
        let next_at = next_at.filter(|_| has_lease);
        let Some(pace) = self.pace() else {
            return next_at;
        };
        let next_at = next_at.filter(|_| self.unbegun.len() < pace.unbegun_max());
        let turn = next_at.map(|at| at.max(pace.next_turn));
        turn.into_iter().chain(pace.borrows_at).min()
    }

    /// After a stop only dead letters start, which need no turn.
    fn pace(&self) -> Option<&Pace> {
        self.pace.as_ref().filter(|_| self.is_running())
    }

    /// Starts what can start.
    fn start(&mut self) {
        let (partitions, now) = (Arc::clone(&self.consumer.partitions), env::now());
        // A call that has begun inline belongs to the first job, which goes on like any that runs.
        while (partitions.has_lease() || self.inline.begun.is_some())
            && self
                .pace()
                .is_none_or(|it| it.next_turn <= now && self.unbegun.len() < it.unbegun_max())
            && let Some(mut job) = self.schedule.next(now)
        {
            job.entries
                .retain(|entry| self.inline.begun.is_some() || entry.record.delivery.is_wanted());
            if job.entries.is_empty() {
                self.sink
                    .outlet_mut()
                    .into_iter()
                    .for_each(Outlet::on_dropped_inputs);
                self.schedule.done(job, now);
                continue;
            }
            let letter = job.records().find_map(|open| open.letter().cloned());
            if let Some(letter) = letter {
                self.write_letter(job, letter);
                continue;
            }
            let step = job.entries.first_mut().map(|it| &mut it.record.step);
            match step.map(|it| std::mem::replace(it, Step::Attempt)) {
                Some(Step::End(end)) => self.conclude(job, end.0, end.1),
                _ => self.call_handler(job),
            }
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
        let (job, outcome) = match done {
            Ok((job, JobResult::Late(late))) if self.waits_for(&job, &late) => {
                return self.await_late(job, late);
            }
            Ok(done) => done,
            // The panics of handlers are caught, so this is the end of the runtime.
            Err(error) => {
                return self.fail(Error::closed("runtime of the handlers").with_cause(&error));
            }
        };
        if matches!(
            outcome,
            JobResult::Handled(_)
                | JobResult::Failed(_)
                | JobResult::Late(_)
                | JobResult::Overdue(_)
        ) {
            let took = env::now() - job.began;
            // Under a rate limit, retries share the turns instead of the time.
            self.schedule
                .count_time(&job, self.policy.interval.unwrap_or(took));
            self.consumer.shared.stats.handler_time.record(took);
        }
        match outcome {
            JobResult::Handled(Ok(results)) => self.on_handled(job, results),
            JobResult::Handled(Err(error)) if self.fails_only_its_job(&error) => {
                self.try_again(job, error.into());
            }
            JobResult::Handled(Err(error)) => {
                self.schedule.done(job, env::now());
                self.fail(error);
            }
            JobResult::Committed => self.acknowledge(job, Vec::new()),
            JobResult::Lost => {
                self.report.interrupted += 1;
                self.schedule.done(job, env::now());
            }
            JobResult::Written(ending) => {
                self.report.dead_lettered += 1;
                self.conclude(job, *ending, Settlement::Acknowledge(Vec::new()));
            }
            JobResult::Unheard(end) => self.on_unheard(job, end.0, end.1),
            JobResult::Heard(heard) => self.store_outcome(job, heard.0, heard.1),
            JobResult::Failed(error) => self.try_again(job, error),
            JobResult::Late(late) => self.detach_late(job, late),
            JobResult::Overdue(late) => self.on_overdue_job(job, late),
            JobResult::NotWritten(error) => self.on_unwritten(job, error),
        }
    }

    /// A transform has one record in each job, and acknowledges it once its results are stored.
    fn acknowledge(&mut self, mut job: Job<OpenRecord>, mut results: Vec<Output>) {
        for entry in job.entries.drain(..) {
            let delivery = entry.record.delivery;
            match (&mut self.sink, delivery.source()) {
                // If it does not count any more, the record comes again, here or at another member.
                (Sink::Acknowledgement, _) => _ = delivery.ack(),
                (Sink::Outlet(outlet), Some((id, generation))) => outlet.add(
                    id,
                    generation,
                    delivery.offset,
                    delivery.into_batch(),
                    std::mem::take(&mut results),
                ),
                (Sink::Outlet(_) | Sink::FailedOutlet, _) => {}
            }
        }
        self.schedule.done(job, env::now());
    }

    /// Finishes what has begun, within the limit. Everything else is left to the next run.
    fn finish_begun(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.consumer.stream.source.drain();
            self.sink
                .outlet_mut()
                .into_iter()
                .for_each(Outlet::wind_down);
            let is_begun = |received: &OpenRecord| !matches!(received.step, Step::Attempt);
            self.schedule.retain(is_begun, env::now());
            let deadline = env::deadline(match self.late.is_empty() {
                true => self.policy.stop_timeout,
                false => self.policy.stop_timeout.max(LETTER_LIMIT),
            });
            loop {
                self.start();
                let next_at = self.next_at();
                if self.tasks.is_empty()
                    && self.storing.is_empty()
                    && next_at.is_none()
                    && !self.sink.outlet().is_some_and(Outlet::is_storing)
                {
                    return;
                }
                tokio::select! {
                    () = sleep_until(deadline) => {
                        self.report.interrupted += self.tasks.len() as u64;
                        return self.tasks.abort_all();
                    }
                    Some(done) = self.tasks.join_next() => self.finish_all(done),
                    Some(stored) = self.storing.next(), if !self.storing.is_empty() => self.settle_all(stored),
                    Some(()) = OptionFuture::from(self.sink.outlet_mut().map(Outlet::changed)) => {}
                    () = until(next_at), if next_at.is_some() => {}
                }
            }
        })
    }

    /// A job whose outcome is not stored in time is left to the next run.
    fn finish_notes(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(notes) = self.notes.clone() else {
                return;
            };
            let stored = async {
                while let Some(stored) = self.storing.next().await {
                    self.settle_all(stored);
                }
                notes.flush().await;
            };
            _ = timeout(LETTER_LIMIT, stored).await;
            self.report.interrupted += self.storing.len() as u64;
            self.storing.clear();
        })
    }
}
