//! One consumer and one producer. After a failure both end, and their successors begin at the last commit.

use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use qute_client::{
    Batch, ConsumedRecord, Consumer, Error, ErrorKind, Event, Position, Producer, ProducerConfig,
    Record, Ticket,
};

use super::topics::Copies;
use super::{Mirroring, at};
use crate::commands::consume::source::start;
use crate::connection::failure;
use crate::exit::CommandError;
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::text::time::from_unix_ms;

/// Records that are read and not yet stored in the destination.
const BUFFER_BYTES: usize = 16 << 20;
const LINGER: Duration = Duration::from_millis(5);
/// After a signal: how long the records in flight may take, and then the last commit.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// A batch whose records the producer has taken.
type Sent = (Batch, Vec<Ticket>);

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
    let mut builder = mirroring
        .source
        .consumer(mirroring.topics.clone())
        .group(&mirroring.group);
    builder = builder.start(start(args.offset)).buffer_bytes(BUFFER_BYTES);
    if args.end {
        builder = builder.until(Position::End);
    }
    let mut consumer = tokio::select! {
        opened = patiently(mirroring, builder.open()) => opened?.map_err(|error| of_source(&error))?,
        () = interrupt.wait() => return Ok(()),
    };
    // It is bounded by the consumer's buffer, which counts a batch until it is acknowledged.
    let (sent, pending) = mpsc::unbounded();
    let reading = async {
        tokio::select! {
            read = read(mirroring, &mut consumer, &producer, sent) => read,
            () = interrupt.wait() => Ok(()),
        }
    };
    let late = async {
        interrupt.wait().await;
        tokio::time::sleep(STOP_LIMIT).await;
    };
    let copied = tokio::select! {
        both = async { tokio::try_join!(reading, acknowledge(mirroring, pending)) } => both.map(drop),
        () = late => Err(CommandError::timeout("destination: some records were not acknowledged, and will be copied again")),
    };
    // Records without an acknowledgement are read again, so their results do not matter.
    let _ = producer.close(Duration::ZERO).await;
    let committed = consumer.close(STOP_LIMIT).await;
    copied.and(committed.map_err(|error| of_source(&error)))
}

async fn read(
    mirroring: &Mirroring<'_>,
    consumer: &mut Consumer,
    producer: &Producer,
    sent: mpsc::UnboundedSender<Sent>,
) -> Result<(), CommandError> {
    let mut copies = Copies::new(mirroring);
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
                // The other end goes only with this future.
                let _ = sent.unbounded_send((batch, tickets));
            }
            Event::Assigned(partitions) => {
                for it in partitions {
                    copies.prepare(&it.topic, it.partition).await?;
                }
            }
            Event::OffsetReset {
                partition,
                from,
                to,
            } if from < to => {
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
    Ok(())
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
) -> Result<(), CommandError> {
    let stored = pending.map(async |(batch, tickets): Sent| {
        for (record, ticket) in batch.iter().zip(tickets) {
            ticket
                .await
                .map_err(|error| not_copied(record, error.cause()))?;
        }
        mirroring.copied.update(|it| it + batch.len() as u64);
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
                "source: nothing came for {}",
                humantime::format_duration(mirroring.patience)
            ))
        })
}

fn not_copied(record: &ConsumedRecord, error: &Error) -> CommandError {
    let place = format!(
        "{}/{} at offset {} is not copied: destination",
        record.topic, record.partition, record.offset
    );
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
    at("destination", failure(error))
}
