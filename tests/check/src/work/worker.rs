//! Programs that work off the run's queue, or transform into its first topic.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{
    Client, ConsumedRecord, Consumer, ConsumerBuilder, Failure, HandlerError, Message, OrderBy,
    ReadError, Record, Result, RunPolicy, Topic,
};
use tokio::sync::oneshot;

use super::context::{Choices, Context};
use super::payload;
use crate::history::{Crew, DEAD_LETTERS, Event, FIRST_TOPIC, Job, JobEnd, POISON, RecordId, Sent};

/// Longer than all steps of the clocks, so that no record is given up for its failures.
const RETRY_FOR: Duration = Duration::from_secs(365 * 24 * 3600);

/// What the handlers of a program do besides succeeding.
struct Habits {
    context: Context,
    choices: Mutex<Choices>,
    delay_max: Duration,
    fail_percent: u32,
    /// Half of its attempts ask for the next one at once.
    is_impatient: bool,
    /// The first back-off of a run. With its jitter, a pause is at least a quarter of it.
    backoff: Duration,
}

impl Habits {
    fn new(context: &Context, choices: &mut Choices) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            delay_max: context.shared.batch_interval / 10 * choices.pick(&[0, 1, 10, 40]),
            fail_percent: choices.pick(&[0, 3, 25]),
            is_impatient: choices.percent(25),
            backoff: choices.millis(&[10, 500]),
            choices: Mutex::new(choices.fork()),
        })
    }

    /// Takes its time. An error has the pause that the handler asks for, if it does.
    async fn attempt(&self) -> Result<(), Option<Duration>> {
        let mut choices = self.choices.lock().fork();
        self.context.receipt.notify_waiters();
        self.context.dawdle(choices.up_to(self.delay_max)).await;
        // Without a pause, the exchange that returns a record lends it again.
        if self.is_impatient && !self.context.is_catching_up() && choices.percent(50) {
            return Err(Some(Duration::ZERO));
        }
        if self.context.is_catching_up() || !choices.percent(self.fail_percent) {
            return Ok(());
        }
        Err(choices
            .percent(60)
            .then(|| choices.millis(&[0, 0, 200, 2_000, 5_000])))
    }

    fn job(&self, record: &ConsumedRecord) -> Job {
        Job {
            program: self.context.name.clone(),
            place: record.topic_partition(),
            offset: record.offset,
            record: payload::identify(record),
            attempt: record.attempt,
        }
    }

    async fn handle(&self, records: &[ConsumedRecord]) -> Result<(), HandlerError> {
        let jobs = Vec::from_iter(records.iter().map(|it| self.job(it)));
        for job in &jobs {
            self.context.record(Event::JobBegan(job.clone()));
        }
        let has_poison = jobs
            .iter()
            .filter_map(|it| it.record)
            .any(RecordId::is_poison);
        let poison = || Err(Failure::never_retry(POISON).into());
        let (end, result) = match self.attempt().await {
            Err(pause) => (
                JobEnd::Failed(pause.unwrap_or(self.backoff / 4)),
                Err(failure(pause)),
            ),
            Ok(()) if !has_poison => (JobEnd::Done, Ok(())),
            Ok(()) if jobs.len() > 1 => (JobEnd::Split, poison()),
            Ok(()) => (JobEnd::GivenUp, poison()),
        };
        for job in jobs {
            self.context.record(Event::JobEnded(job, end));
        }
        result
    }

    async fn transform(&self, input: ConsumedRecord) -> Result<Vec<Record>, HandlerError> {
        self.attempt().await.map_err(failure)?;
        self.context.record(Event::Transformed(self.job(&input)));
        let ids = payload::identify(&input)
            .into_iter()
            .flat_map(RecordId::results);
        let results = ids.map(|id| {
            let sent = Sent {
                program: self.context.name.clone(),
                topic: FIRST_TOPIC.into(),
                partition: id.is_pinned_result().then_some(0),
                key: (!id.is_pinned_result() && id.sequence % 3 > 0)
                    .then(|| id.sequence.to_le_bytes()[0]),
                filler_bytes: 20,
                limit: None,
            };
            // With the lock held, no other transformer can write the result before its entry.
            let mut announced = self.context.shared.results.lock();
            match announced.insert(id) {
                true => payload::announce(&self.context.shared.history, id, &sent),
                false => payload::record(id, &sent),
            }
        });
        Ok(results.collect())
    }
}

fn failure(pause: Option<Duration>) -> HandlerError {
    match pause {
        Some(pause) => Failure::retry_after(pause, "the handler pauses on purpose").into(),
        None => "the handler fails on purpose".into(),
    }
}

async fn open(
    context: &Context,
    builder: ConsumerBuilder,
    choices: &mut Choices,
) -> Result<Option<Consumer>> {
    let builder = builder
        .buffer_bytes(choices.pick(&[16 << 10, 32 << 20]))
        .session_timeout(choices.millis(&[2_000, 5_000, 10_000]))
        .commit_interval(choices.millis(&[300, 1_000, 5_000]))
        .revoke_timeout(choices.millis(&[200, 3_000, 30_000]));
    context
        .stop
        .run_until_cancelled(builder.open())
        .await
        .transpose()
}

/// Chooses the settings of a run, for a policy or a typed worker.
macro_rules! with_policy {
    ($settings:expr, $habits:expr, $choices:expr) => {
        $settings
            .concurrency($choices.pick(&[1, 4, 32]))
            .retry_for(RETRY_FOR)
            .backoff($habits.backoff, Duration::from_secs(3))
            .stop_timeout($choices.millis(&[0, 5_000]))
            .cancel_when_lost($choices.percent(50))
    };
}

pub(super) async fn work(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    crew: &Crew,
) -> Result<()> {
    if choices.percent(30) {
        return work_typed(context, client, choices, crew).await;
    }
    let builder = client.consumer(crew.topics.to_topics()).queue(&crew.name);
    let Some(consumer) = open(context, builder, &mut choices).await? else {
        return Ok(());
    };
    let (habits, stop) = (Habits::new(context, &mut choices), context.stop.cancelled());
    let policy = with_policy!(RunPolicy::default(), habits, choices)
        .crashes_max(crew.crashes_max)
        .dead_letters(DEAD_LETTERS);
    if choices.percent(35) {
        return stream(&habits, consumer, choices).await;
    }
    context.record(Event::UsesRun(context.name.clone()));
    let handle = move |records: Vec<ConsumedRecord>| {
        let habits = habits.clone();
        async move { habits.handle(&records).await }
    };
    let result = match choices.percent(50) {
        true => {
            consumer
                .run_batches(policy, 5, context.shared.batch_interval / 10, handle, stop)
                .await
        }
        false => {
            consumer
                .run(policy, move |record| handle(vec![record]), stop)
                .await
        }
    };
    context.ended(result, false).map(drop)
}

async fn work_typed(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    crew: &Crew,
) -> Result<()> {
    async fn handle(job: Message<Vec<u8>>, habits: Arc<Habits>) -> Result<(), HandlerError> {
        habits.handle(std::slice::from_ref(job.record())).await
    }
    let habits = Habits::new(context, &mut choices);
    let (opened, mut opening) = oneshot::channel();
    let worker = client.queue(Topic::bytes(""), &crew.name);
    let worker = with_policy!(worker, habits, choices)
        .topics(crew.topics.to_topics())
        .buffer_bytes(choices.pick(&[16 << 10, 32 << 20]))
        .session_timeout(choices.millis(&[2_000, 5_000, 10_000]))
        .crashes_max(crew.crashes_max)
        .dead_letters(DEAD_LETTERS)
        .on_open(move |_| _ = opened.send(()));
    context.record(Event::UsesRun(context.name.clone()));
    let run = worker.state(habits).run(handle, context.stop.cancelled());
    match (run.await, opening.try_recv()) {
        (result, Ok(())) => context.ended(result, false).map(drop),
        (result, Err(_)) => result.map(drop),
    }
}

/// Takes records one by one, and acknowledges, returns or drops each.
async fn stream(habits: &Habits, mut consumer: Consumer, mut choices: Choices) -> Result<()> {
    let context = &habits.context;
    while let Some(Some(next)) = context.stop.run_until_cancelled(consumer.next()).await {
        let (delivery, result) = match next {
            Ok(delivery) => {
                context.record(Event::JobBegan(habits.job(&delivery)));
                (delivery, habits.attempt().await)
            }
            Err(ReadError::Refused { delivery, .. }) => (*delivery, Ok(())),
            Err(ReadError::Fatal(error)) => return Err(error),
        };
        let end = result.map_or_else(
            |pause| JobEnd::Failed(pause.unwrap_or_default()),
            |()| JobEnd::Done,
        );
        context.record(Event::JobEnded(habits.job(&delivery), end));
        match result {
            Ok(()) => _ = delivery.ack(),
            Err(Some(pause)) => delivery.retry_after(pause),
            Err(None) => drop(delivery),
        }
    }
    let limit = choices.millis(&[200, 3_000, 15_000]);
    if context
        .timed("close", limit, consumer.close(limit))
        .await
        .is_ok()
    {
        context.record(Event::Closed(context.name.clone()));
    }
    Ok(())
}

pub(super) async fn transform(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    crew: &Crew,
) -> Result<()> {
    let builder = client
        .consumer(crew.topics.to_topics())
        .group(&crew.name)
        .nearest_replica(choices.percent(50));
    let Some(consumer) = open(context, builder, &mut choices).await? else {
        return Ok(());
    };
    let habits = Habits::new(context, &mut choices);
    let policy = with_policy!(RunPolicy::default(), habits, choices)
        .order_by(choices.pick(&[OrderBy::Key, OrderBy::None]));
    let handle = move |input| {
        let habits = habits.clone();
        async move { habits.transform(input).await }
    };
    let run = consumer.transform(policy, handle, context.stop.cancelled());
    context.ended(run.await, false).map(drop)
}
