//! Programs that work off the run's queue, or transform into its first topic.

use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{
    Client, ConsumedRecord, Consumer, ConsumerBuilder, ErrorKind, Failure, HandlerError, OrderBy,
    ReadError, Record, Result, RunPolicy, RunReport,
};

use super::context::{Choices, Context};
use super::payload;
use crate::history::{Crew, DEAD_LETTERS, Event, FIRST_TOPIC, RecordId, Sent};

/// What the handlers of a program do besides succeeding.
struct Habits {
    context: Context,
    choices: Mutex<Choices>,
    delay_max: Duration,
    fail_percent: u32,
}

impl Habits {
    fn new(context: &Context, choices: &mut Choices) -> std::sync::Arc<Self> {
        std::sync::Arc::new(Self {
            context: context.clone(),
            delay_max: context.shared.batch_interval / 10 * choices.pick(&[0, 1, 10, 40]),
            fail_percent: choices.pick(&[0, 3, 25]),
            choices: Mutex::new(choices.fork()),
        })
    }

    async fn attempt(&self) -> Result<(), HandlerError> {
        let mut choices = self.choices.lock().fork();
        self.context.receipt.notify_waiters();
        self.context.dawdle(choices.up_to(self.delay_max)).await;
        if self.context.is_catching_up() || !choices.percent(self.fail_percent) {
            return Ok(());
        }
        Err(match choices.percent(30) {
            true => {
                Failure::retry_after(choices.millis(&[0, 2_000]), "the handler pauses on purpose")
                    .into()
            }
            false => "the handler fails on purpose".into(),
        })
    }

    async fn job(&self, records: &[ConsumedRecord]) -> Result<(), HandlerError> {
        for record in records {
            self.context.record(Event::JobBegan {
                program: self.context.name.clone(),
                place: record.topic_partition(),
                offset: record.offset,
                record: payload::identify(record),
            });
        }
        self.attempt().await?;
        if records
            .iter()
            .filter_map(payload::identify)
            .any(RecordId::is_poison)
        {
            return Err(Failure::never_retry("the record is poison").into());
        }
        records.iter().for_each(|record| self.done(record));
        Ok(())
    }

    fn done(&self, record: &ConsumedRecord) {
        self.context
            .record(Event::JobDone(record.topic_partition(), record.offset));
    }

    async fn transform(&self, input: ConsumedRecord) -> Result<Vec<Record>, HandlerError> {
        self.attempt().await?;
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
            let record = payload::record(id, &sent);
            if self.context.shared.results.lock().insert(id) {
                self.context.record(Event::Sent(id, sent));
            }
            record
        });
        Ok(results.collect())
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

fn policy(choices: &mut Choices) -> RunPolicy {
    RunPolicy::default()
        .concurrency(choices.pick(&[1, 4, 32]))
        .backoff(choices.millis(&[10, 500]), Duration::from_secs(3))
        .stop_timeout(choices.millis(&[0, 5_000]))
        .cancel_when_lost(choices.percent(50))
}

fn ended(result: Result<RunReport>) -> Result<()> {
    match result {
        // These two say that the last commit is not confirmed.
        Err(error) if !matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Fenced) => Err(error),
        _ => Ok(()),
    }
}

pub(super) async fn work(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    crew: &Crew,
) -> Result<()> {
    let builder = client.consumer(crew.topics.to_topics()).queue(&crew.name);
    let Some(consumer) = open(context, builder, &mut choices).await? else {
        return Ok(());
    };
    let (habits, stop) = (Habits::new(context, &mut choices), context.stop.cancelled());
    let policy = policy(&mut choices)
        .crashes_max(crew.crashes_max)
        .dead_letters(DEAD_LETTERS);
    if choices.percent(25) {
        return stream(&habits, consumer, choices).await;
    }
    let handle = move |records: Vec<ConsumedRecord>| {
        let habits = habits.clone();
        async move { habits.job(&records).await }
    };
    ended(match choices.percent(30) {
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
    })
}

/// Takes records one by one, and acknowledges, returns or drops each.
async fn stream(habits: &Habits, mut consumer: Consumer, mut choices: Choices) -> Result<()> {
    let context = &habits.context;
    while let Some(Some(next)) = context.stop.run_until_cancelled(consumer.next()).await {
        let job = match next {
            Ok(job) if habits.job(std::slice::from_ref(&job)).await.is_ok() => job,
            Ok(job) if payload::identify(&job).is_some_and(RecordId::is_poison) => job,
            Ok(job) => {
                if choices.percent(70) {
                    job.retry_after(choices.millis(&[0, 200, 5_000]));
                }
                continue;
            }
            Err(ReadError::Refused { delivery, .. }) => *delivery,
            Err(ReadError::Fatal(error)) => return Err(error),
        };
        habits.done(&job);
        job.ack();
    }
    let limit = choices.millis(&[200, 3_000, 15_000]);
    let _ = context.timed("close", limit, consumer.close(limit)).await;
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
    let policy = policy(&mut choices).order_by(choices.pick(&[OrderBy::Key, OrderBy::None]));
    let handle = move |input| {
        let habits = habits.clone();
        async move { habits.transform(input).await }
    };
    ended(
        consumer
            .transform(policy, handle, context.stop.cancelled())
            .await,
    )
}
