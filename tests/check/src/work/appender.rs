//! A program that appends at the offsets that it expects, racing with producers and other appenders.

use std::collections::BTreeMap;

use qute_client::{Append, AppendError, Client, ProducerConfig, Result, TopicPartition};

use super::context::{Choices, Context};
use super::payload;
use crate::history::{Event, RecordId, SendResult, Sent};

pub(super) async fn run(context: &Context, client: &Client, mut choices: Choices) -> Result<()> {
    let (history, limit) = (
        &context.shared.history,
        choices.millis(&[300, 2_000, 10_000, 20_000]),
    );
    let producer = client.producer(ProducerConfig::default().delivery_timeout(limit))?;
    let (hot_percent, mut ends) = (choices.pick(&[50, 100]), BTreeMap::new());
    let mut place = None;
    while !context.stop.is_cancelled() {
        // After a conflict it tries the same partition again at once.
        let target = match place.take() {
            Some(place) => place,
            None => {
                let pause = choices.up_to(context.shared.batch_interval * 10);
                context
                    .stop
                    .run_until_cancelled(context.shared.load.rest(pause))
                    .await;
                let mut topics = history.topics();
                let is_hot = choices.percent(hot_percent);
                topics.truncate(if is_hot { 1 } else { usize::MAX });
                let Some((topic, partitions)) = choices.pick_any(topics) else {
                    continue;
                };
                TopicPartition::new(topic, if is_hot { 0 } else { choices.below(partitions) })
            }
        };
        let end: &mut u64 = ends.entry(target.clone()).or_default();
        let (expected, number) = (
            *end + choices.pick(&[0, 0, 0, 0, 0, 1, 3]),
            history.next_id(),
        );
        let ids = Vec::from_iter((0..choices.pick(&[1, 1, 3])).map(|sequence| RecordId {
            producer: number,
            sequence,
        }));
        let records = ids.iter().map(|id| {
            let sent = Sent {
                program: context.name.clone(),
                topic: target.topic.clone(),
                partition: Some(target.partition),
                key: None,
                filler_bytes: choices.up_to(200),
                limit: Some(limit),
            };
            payload::announce(history, *id, &sent)
        });
        let records = Vec::from_iter(records);
        context.record(Event::Expected {
            producer: number,
            offset: expected,
        });
        let appended = producer.append_at(target.clone(), expected, records).await;
        for id in &ids {
            let result = match &appended {
                Ok(Append::Stored { .. }) => SendResult::Written {
                    partition: target.partition,
                    offset: Some(expected + u64::from(id.sequence)),
                },
                Ok(Append::Conflict { .. }) => SendResult::NotWritten("conflict"),
                Err(AppendError::NotWritten(cause)) => SendResult::NotWritten(cause.code()),
                Err(AppendError::MaybeWritten(cause)) => SendResult::MaybeWritten(cause.code()),
            };
            context.record(Event::Resolved(*id, result));
        }
        match appended {
            Ok(Append::Stored { end: stored }) => *end = stored,
            Ok(Append::Conflict { end: actual }) => {
                context.record(Event::Conflict {
                    producer: number,
                    end: actual,
                });
                (*end, place) = (actual, choices.percent(80).then_some(target));
            }
            Err(_) => {}
        }
    }
    Ok(())
}
