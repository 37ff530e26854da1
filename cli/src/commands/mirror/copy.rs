//! One consumer and one producer. After a failure both end, and their successors begin at the last commit.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use qute_client::group::GroupPartition;
use qute_client::{
    Batch, ConsumedRecord, Consumer, Error, ErrorKind, Event, Position, Producer, ProducerConfig,
    Record, Ticket, TopicPartition,
};

use super::topics::Copies;
use super::{Mirroring, at};
use crate::commands::consume::source::start;
use crate::connection::failure;
use crate::exit::CommandError;
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::text::position::StartPosition;
use crate::text::time::from_unix_ms;

/// Records that are read and not yet stored in the destination.
const BUFFER_BYTES: usize = 16 << 20;
const LINGER: Duration = Duration::from_millis(5);
/// After a signal: how long the records in flight may take, and then the last commit.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// A batch whose records the producer has taken.
type Sent = (Batch, Vec<Ticket>);
/// How many such batches each partition has that are not stored yet.
type InFlight = RefCell<HashMap<TopicPartition, usize>>;

/// # Errors
/// Their exit code is that of a timeout if another attempt can succeed.
pub(super) async fn run(
    mirroring: &Mirroring<'_>,
    interrupt: &Interrupt,
) -> Result<(), CommandError> {
    let args = mirroring.args;
    let config = ProducerConfig::default()
        .linger(LINGER)
        .compression(args.compression.into());
    let producer = mirroring
        .destination
        .producer(config.delivery_timeout(mirroring.patience));
    let producer = producer.map_err(|error| of_destination(&error))?;
    let mut consumer = tokio::select! {
        opened = patiently(mirroring, open(mirroring)) => opened?.map_err(|error| of_source(&error))?,
        () = interrupt.wait() => return Ok(()),
    };
    let (in_flight, copies) = (InFlight::default(), Copies::new(mirroring));
    // It is bounded by the consumer's buffer, which counts a batch until it is acknowledged.
    let (sent, pending) = mpsc::unbounded();
    let reading = async {
        tokio::select! {
            read = read(mirroring, &mut consumer, &producer, sent, &in_flight, &copies) => read,
            deleted = copies.deleted() => Err(deleted),
            () = interrupt.wait() => Ok(()),
        }
    };
    let late = async {
        interrupt.wait().await;
        tokio::time::sleep(STOP_LIMIT).await;
    };
    let copied = tokio::select! {
        both = async { tokio::try_join!(reading, acknowledge(mirroring, pending, &in_flight)) } => both.map(drop),
        () = late => Err(CommandError::timeout("destination: some records were not acknowledged, and will be copied again")),
    };
    // Records without an acknowledgement are read again, so their results do not matter.
    let _ = producer.close(Duration::ZERO).await;
    let committed = consumer.close(STOP_LIMIT).await;
    copied.and(committed.map_err(|error| of_source(&error)))
}

async fn open(mirroring: &Mirroring<'_>) -> Result<Consumer, Error> {
    let (source, args) = (&mirroring.source, mirroring.args);
    let mut from = start(args.offset);
    if args.offset != StartPosition::Start {
        // Topics that have appeared since the first start are copied whole, whether a mirror ran meanwhile or not.
        let commits = match source.groups().offsets(&mirroring.group).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            commits => commits?,
        };
        let mut partitions = commits.iter().map(|it| &it.partition);
        if partitions.any(|it| it.topic.is_none() || mirroring.copies(it)) {
            from = Position::Start;
        }
    }
    let mut builder = source
        .consumer(mirroring.topics())
        .group(&mirroring.group)
        .instance(mirroring.instance())
        .start(from)
        .buffer_bytes(BUFFER_BYTES);
    if args.end {
        builder = builder.until(Position::End);
    }
    builder.open().await
}

async fn read(
    mirroring: &Mirroring<'_>,
    consumer: &mut Consumer,
    producer: &Producer,
    sent: mpsc::UnboundedSender<Sent>,
    in_flight: &InFlight,
    copies: &Copies<'_>,
) -> Result<(), CommandError> {
    let mut held = HashSet::new();
    while let Some(event) = patiently(mirroring, consumer.next_event()).await? {
        match event.map_err(|error| of_source(&error.into()))? {
            Event::Batch(batch) => {
                let Some(first) = batch.first() else { continue };
                let topic = copies.prepare(&first.topic, first.partition).await?;
                let mut tickets = Vec::with_capacity(batch.len());
                for record in batch.iter() {
                    let ticket = producer.enqueue(copy_of(record, Record::to(&topic))).await;
                    tickets.push(ticket.map_err(|error| not_copied(record, error.cause()))?);
                }
                *in_flight
                    .borrow_mut()
                    .entry(first.topic_partition())
                    .or_default() += 1;
                // The other end goes only with this future.
                let _ = sent.unbounded_send((batch, tickets));
            }
            Event::Assigned(partitions) => {
                for it in partitions {
                    copies.prepare(&it.topic, it.partition).await?;
                    held.insert(it);
                    mirroring.has_had_partitions.set(true);
                }
            }
            Event::Lost(partitions) => {
                for it in partitions {
                    // These records would be stored behind the newer ones of the next holder.
                    if in_flight
                        .borrow_mut()
                        .remove(&it)
                        .is_some_and(|batches| batches > 0)
                    {
                        return Err(CommandError::timeout(format!(
                            "source: the claim of {it} was lost with records in flight"
                        )));
                    }
                }
            }
            Event::OffsetReset {
                partition,
                from,
                to,
            } if from < to => {
                mirroring.missed.update(|it| it + to - from);
                say(format_args!(
                    "warning: {partition}: offsets {from} to {} were deleted before they were copied",
                    to - 1
                ));
            }
            Event::Failed(_, error) if error.kind() == ErrorKind::Denied => {
                return Err(of_source(&error));
            }
            Event::Failed(_, error) => say(format_args!("note: source: {error}; trying again")),
            _ => {}
        }
    }
    copies.check_same().await?;
    check_others(mirroring, &held).await
}

/// A member ends with its own partitions. A mirror whose topics overlap with these can hold others.
async fn check_others(
    mirroring: &Mirroring<'_>,
    held: &HashSet<TopicPartition>,
) -> Result<(), CommandError> {
    let lags = mirroring.source.groups().lag(&mirroring.group).await;
    let is_held = |it: &GroupPartition| {
        it.topic
            .as_ref()
            .is_some_and(|topic| held.contains(&TopicPartition::new(&**topic, it.partition)))
    };
    let mut lags = lags.map_err(|error| of_source(&error))?.into_iter();
    let behind = lags.find(|it| {
        it.member.is_some()
            && it.lag != Some(0)
            && mirroring.copies(&it.partition)
            && !is_held(&it.partition)
    });
    behind.map_or(Ok(()), |it| {
        Err(CommandError::error(format!(
            "another member of group {} has {}, and has not copied it to its end",
            mirroring.group, it.partition
        )))
    })
}

fn copy_of(record: &ConsumedRecord, mut copy: Record) -> Record {
    copy.partition = Some(record.partition);
    (copy.key, copy.value) = (record.key.clone(), record.value.clone());
    (copy.headers, copy.timestamp) = (record.headers.clone(), from_unix_ms(record.timestamp_ms));
    copy
}

/// Batches are acknowledged in any order: no commit passes one that is not.
async fn acknowledge(
    mirroring: &Mirroring<'_>,
    pending: mpsc::UnboundedReceiver<Sent>,
    in_flight: &InFlight,
) -> Result<(), CommandError> {
    let stored = pending.map(async |(batch, tickets): Sent| {
        for (record, ticket) in batch.iter().zip(tickets) {
            ticket
                .await
                .map_err(|error| not_copied(record, error.cause()))?;
        }
        mirroring.copied.update(|it| it + batch.len() as u64);
        if let Some(first) = batch.first() {
            in_flight
                .borrow_mut()
                .entry(first.topic_partition())
                .and_modify(|it| *it -= 1);
        }
        batch.ack();
        Ok::<_, CommandError>(())
    });
    let mut stored = stored.buffer_unordered(usize::MAX);
    while let Some(result) = stored.next().await {
        result?;
    }
    Ok(())
}

async fn patiently<T>(
    mirroring: &Mirroring<'_>,
    future: impl Future<Output = T>,
) -> Result<T, CommandError> {
    tokio::time::timeout(mirroring.patience, future)
        .await
        .map_err(|_| {
            CommandError::timeout(format!(
                "source: nothing came for {}{}",
                humantime::format_duration(mirroring.patience),
                if mirroring.has_had_partitions.get() {
                    ""
                } else {
                    "; if another mirror copies these topics, stop it first"
                }
            ))
        })
}

fn not_copied(record: &ConsumedRecord, error: &Error) -> CommandError {
    let place = format!(
        "{}/{} at offset {} is not copied: destination",
        record.topic, record.partition, record.offset
    );
    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Recreated) {
        // The next attempt finds out what the copy lacks.
        return CommandError::timeout(format!("{place}: {error}"));
    }
    let error = at(&place, failure(error));
    match error.hint {
        Some(_) if error.exit != crate::exit::Exit::Timeout => {
            error.hint("once the destination takes it, the same command goes on there")
        }
        _ => error,
    }
}

pub(super) fn of_source(error: &Error) -> CommandError {
    at("source", failure(error))
}

pub(super) fn of_destination(error: &Error) -> CommandError {
    let mut told = at("destination", failure(error));
    // These pass by themselves.
    if matches!(error.code(), "throttled" | "not_enough_brokers") {
        told.exit = crate::exit::Exit::Timeout;
    }
    told
}
