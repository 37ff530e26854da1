//! A program that writes bursts of records.

use std::time::Duration;

use qute_client::{Client, Compression, Producer, ProducerConfig, Result, SendError, Written};
use qute_env::task::spawn_tracked;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::context::{Choices, Context};
use super::payload;
use crate::history::{Event, History, Name, RecordId, SendResult, Sent};

/// Writes one record that the checkers know of.
///
/// # Errors
/// Those of [`Producer::send`].
pub async fn probe(
    history: &History,
    producer: &Producer,
    topic: &str,
    partition: u32,
) -> Result<Written, SendError> {
    let id = RecordId {
        producer: history.next_id(),
        sequence: 0,
    };
    let sent = Sent {
        program: "probe".into(),
        topic: topic.into(),
        partition: Some(partition),
        key: None,
        filler_bytes: 0,
        limit: None,
    };
    let record = payload::announce(history, id, &sent);
    let result = producer.send(record).await;
    history.record(Event::Resolved(id, result_of(&result)));
    result
}

fn result_of(result: &Result<Written, SendError>) -> SendResult {
    match result {
        &Ok(Written {
            partition, offset, ..
        }) => SendResult::Written { partition, offset },
        Err(SendError::NotWritten { cause, .. }) => SendResult::NotWritten(cause.code()),
        Err(SendError::MaybeWritten { cause, .. }) => SendResult::MaybeWritten(cause.code()),
    }
}

#[derive(Debug)]
struct Habits {
    filler_bytes_max: u16,
    key_max: u8,
    keyed_percent: u32,
    /// Bursts for the first partition of the first topic, so that one log gets long.
    hot_percent: u32,
    /// Bursts over all partitions of a topic.
    wide_percent: u32,
    /// The longest pause between the records of a burst. With one, several batches are in flight.
    gap_max: Duration,
    cancel_percent: u32,
    flush_percent: u32,
}

struct Program<'a> {
    context: &'a Context,
    choices: Choices,
    habits: Habits,
    producer: Producer,
    batch_bytes: usize,
    delivery_timeout: Duration,
    last: RecordId,
    tickets: TaskTracker,
}

/// Runs one of so many `producers`.
pub(super) async fn run(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    producers: u32,
) -> Result<()> {
    let codecs = [
        Compression::None,
        Compression::None,
        Compression::None,
        Compression::Lz4,
        Compression::Zstd,
    ];
    let codec = choices.pick(&codecs);
    let config = ProducerConfig::default()
        .compression(if codec.is_enabled() {
            codec
        } else {
            Compression::Lz4
        })
        .linger(choices.millis(&[0, 0, 5, 300]))
        .batch_bytes(choices.pick(&[1 << 10, 16 << 10, 1 << 20]))
        .in_flight_max(choices.pick(&[1, 2, 5, 5]))
        // With the threshold `records.producer_table`, brokers may forget a producer after 40 s.
        .delivery_timeout(choices.millis(&[300, 2_000, 10_000, 30_000, 30_000]));
    let habits = Habits {
        filler_bytes_max: choices.pick(&[0, 200, 3_000, 12_000, 30_000]),
        key_max: choices.pick(&[0, 4, 255]),
        keyed_percent: choices.pick(&[0, 50, 100]),
        hot_percent: choices.pick(&[0, 0, 50, 90]),
        wide_percent: choices.pick(&[0, 10, 60]),
        gap_max: choices.millis(&[0, 0, 4]),
        cancel_percent: choices.pick(&[0, 0, 15]),
        flush_percent: choices.pick(&[0, 0, 5]),
    };
    tracing::info!(program = &*context.name, ?config, ?habits);
    let mut program = Program {
        context,
        choices,
        habits,
        batch_bytes: config.batch_bytes,
        delivery_timeout: config.delivery_timeout,
        producer: client.producer(config)?,
        last: RecordId {
            producer: context.shared.history.next_id(),
            sequence: 0,
        },
        tickets: TaskTracker::new(),
    };
    if context.shared.load.is_paused() {
        // Restarted producers would keep a small producer table full, and the cluster would never be without a fault.
        context
            .stop
            .run_until_cancelled(context.shared.load.rest(Duration::ZERO))
            .await;
    }
    while !context.stop.is_cancelled() {
        let batches = program.burst().await;
        let mean = context.shared.batch_interval * producers * batches;
        if context.stop.run_until_cancelled(program.rest(mean)).await == Some(true) {
            program.surge().await;
        }
    }
    let limit = program.choices.millis(&[200, 2_000, 15_000]);
    // The tickets report the failures.
    let _ = context
        .timed("close", limit, program.producer.close(limit))
        .await;
    program.tickets.close();
    context
        .timed(
            "tickets after close",
            Duration::ZERO,
            program.tickets.wait(),
        )
        .await;
    Ok(())
}

impl Program<'_> {
    /// Returns about how many batches it has made.
    async fn burst(&mut self) -> u32 {
        let (choices, habits) = (&mut self.choices, &self.habits);
        let mut topics = self.context.shared.history.topics();
        let is_hot = choices.percent(habits.hot_percent);
        if is_hot {
            topics.truncate(1);
        }
        let Some((topic, partitions)) = choices.pick_any(topics) else {
            return 1;
        };
        if !is_hot && choices.percent(habits.wide_percent) {
            for partition in 0..partitions {
                self.send(&topic, Some(partition), None).await;
            }
            return partitions;
        }
        let (partition, key) = if is_hot {
            (Some(0), None)
        } else if choices.percent(habits.keyed_percent) {
            (None, Some(choices.up_to(habits.key_max)))
        } else {
            (choices.percent(50).then(|| choices.below(partitions)), None)
        };
        let records = 1 + choices.below(if habits.filler_bytes_max > 4_096 {
            2
        } else {
            8
        });
        let gap = choices.up_to(habits.gap_max);
        for _ in 0..records {
            self.send(&topic, partition, key).await;
            self.context.dawdle(gap).await;
        }
        let is_one_batch =
            gap.is_zero() && usize::from(self.habits.filler_bytes_max) < self.batch_bytes;
        if is_one_batch { 1 } else { records }
    }

    /// Keeps small batches in flight for some partitions, for a fault to meet.
    async fn surge(&mut self) {
        let topics = self.context.shared.history.topics();
        let places = topics
            .iter()
            .flat_map(|(topic, partitions)| (0..*partitions).map(move |it| (topic, it)));
        let places = Vec::from_iter(places);
        let usual = self.habits.filler_bytes_max;
        self.habits.filler_bytes_max = usual.min(200);
        let gap = self.choices.millis(&[1, 3, 8]);
        for _ in 0..8 + self.choices.up_to(22_u32) {
            if let Some(&(topic, partition)) = self.choices.pick_any(&places) {
                self.send(topic, Some(partition), None).await;
            }
            self.context.dawdle(gap).await;
        }
        self.habits.filler_bytes_max = usual;
    }

    /// Returns whether the run has ended the rest.
    async fn rest(&mut self, mean: Duration) -> bool {
        if self.choices.percent(self.habits.flush_percent) {
            let flush = self.producer.flush();
            // It reports the failures of cancelled sends, which count as unknown.
            let _ = self
                .context
                .timed("flush", self.delivery_timeout, flush)
                .await;
        }
        let time = self.choices.up_to(mean * 2);
        self.context.shared.load.rest(time).await
    }

    async fn send(&mut self, topic: &Name, partition: Option<u32>, key: Option<u8>) {
        self.last.sequence += 1;
        let (id, context) = (self.last, self.context);
        let sent = Sent {
            program: context.name.clone(),
            topic: topic.clone(),
            partition,
            key,
            filler_bytes: self.choices.up_to(self.habits.filler_bytes_max),
            limit: Some(self.delivery_timeout),
        };
        let record = payload::announce(&context.shared.history, id, &sent);
        if self.choices.percent(self.habits.cancel_percent) {
            let patience = self.choices.millis(&[0, 2, 50]);
            let result = timeout(patience, self.producer.send(record)).await;
            let result = result.map_or(SendResult::MaybeWritten("cancelled"), |it| result_of(&it));
            return context.record(Event::Resolved(id, result));
        }
        let enqueued = match self.choices.percent(5) {
            true => Some(self.producer.try_enqueue(record)),
            false => {
                context
                    .stop
                    .run_until_cancelled(self.producer.enqueue(record))
                    .await
            }
        };
        let history = context.shared.history.clone();
        spawn_tracked(&self.tickets, async move {
            let result = match enqueued {
                Some(Ok(ticket)) => result_of(&ticket.await),
                Some(Err(error)) => result_of(&Err(error)),
                None => SendResult::NotWritten("cancelled"),
            };
            history.record(Event::Resolved(id, result));
        });
    }
}
