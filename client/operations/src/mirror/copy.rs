//! One consumer and one producer. Before they end, what is in flight is stored and committed, so that their successors repeat nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures::channel::mpsc;
use qute_client::group::GroupPartition;
use qute_client::{
    Batch, ConsumedRecord, Consumer, ErrorKind, Event, Position, ProducerConfig, Record,
    TopicPartition, Topics,
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::acknowledge::{self, Sent};
use super::attempt::{Attempt, Ended};
use super::errors::{not_copied, of_destination, of_source};
use super::originals::{self, Originals};
use super::recorder::Recorder;
use super::topics::Copies;
use super::{Mirroring, groups, resume, upkeep};
use crate::error::Error;
use crate::text::time::from_unix_ms;

/// Records that are read and not yet stored in the destination.
const BUFFER_BYTES: usize = 16 << 20;
const LINGER: Duration = Duration::from_millis(5);
/// After a stop or a failure: how long the records in flight may take, and then the last commit.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// After the records in flight are given up: how long the runs of the stored ones may take.
const RUNS_LIMIT: Duration = Duration::from_secs(2);

/// # Errors
/// They are retriable if another attempt can succeed.
pub(super) async fn run(
    mirroring: &Mirroring<'_>,
    stop: &CancellationToken,
) -> Result<Ended, Error> {
    let config = ProducerConfig::default()
        .linger(LINGER)
        .compression(mirroring.options.compression);
    let producer = mirroring
        .destination
        .producer(config.delivery_timeout(mirroring.patience));
    let (originals, mut consumer) = tokio::select! {
        opened = patiently(mirroring, open(mirroring)) => opened??,
        () = stop.cancelled() => return Ok(Ended::Done),
    };
    let recorder = Recorder::new(mirroring)?;
    let attempt = Attempt {
        mirroring,
        originals: &originals,
        recorder: &recorder,
        copies: Copies::new(mirroring, &originals, &recorder),
        producer: producer.map_err(|error| of_destination(&error))?,
        control: consumer.control(),
        verified: RefCell::default(),
        in_flight: RefCell::default(),
        paused: RefCell::default(),
        stopped: CancellationToken::new(),
        failed: CancellationToken::new(),
        first_error: RefCell::default(),
        ended: Cell::new(Ended::Done),
    };
    tokio::select! {
        () = Box::pin(attempt.copy(&mut consumer)) => {}
        () = attempt.limit_stop(stop) => {}
    }
    attempt.give_up().await;
    if attempt.ended.get() == Ended::Done
        && !attempt.failed.is_cancelled()
        && !attempt.in_flight.borrow().is_empty()
    {
        // It precedes a standby's links. If it fails, the expiry of the session says the same.
        let _ = timeout(RUNS_LIMIT, Box::pin(attempt.copies.end_links())).await;
    }
    let committed = consumer
        .close(STOP_LIMIT)
        .await
        .map_err(|error| of_source(&error));
    if committed.is_ok() && !attempt.in_flight.borrow().is_empty() {
        Box::pin(attempt.finish(stop)).await;
    }
    match (attempt.first_error.take(), attempt.ended.get()) {
        (Some(error), _) => Err(error),
        (None, Ended::Done) => committed.map(|()| Ended::Done),
        (None, Ended::Outdated) => Ok(Ended::Outdated),
    }
}

async fn open(mirroring: &Mirroring<'_>) -> Result<(Originals, Consumer), Error> {
    let originals = originals::select(mirroring).await?;
    let mut first = mirroring.first.get();
    if first != Position::Start {
        // Topics that have appeared since the first start are copied whole, whether a mirror ran meanwhile or not.
        let commits = mirroring.commits().await?;
        if originals.is_empty() || mirroring.has_begun(&commits) {
            first = Position::Start;
            mirroring.first.set(first);
        }
    }
    originals::check_tables(mirroring, &originals, first).await?;
    let names = BTreeSet::from_iter(originals.keys().cloned());
    let topics = match mirroring.options.regex {
        true => Topics::matching(move |name| names.contains(name)),
        false => Topics::from(mirroring.options.topics.clone()),
    };
    let mut builder = mirroring
        .source
        .consumer(topics)
        .group(&mirroring.group)
        .instance(super::instance(mirroring.options))
        .start(first)
        .buffer_bytes(BUFFER_BYTES);
    if mirroring.options.end {
        builder = builder.until(Position::End);
    }
    Ok((
        originals,
        builder.open().await.map_err(|error| of_source(&error))?,
    ))
}

impl Attempt<'_> {
    async fn copy(&self, consumer: &mut Consumer) {
        // It is bounded by the consumer's buffer, which counts a batch until it is acknowledged.
        let (sent, pending) = mpsc::unbounded();
        let reading = async {
            self.read(consumer, sent)
                .await
                .unwrap_or_else(|error| self.fail(error));
            self.stopped.cancel();
        };
        let upkeep = self
            .stopped
            .run_until_cancelled(Box::pin(upkeep::run(self)));
        tokio::join!(reading, upkeep, acknowledge::run(self, pending));
    }

    /// Returns when a stop has taken too long.
    async fn limit_stop(&self, stop: &CancellationToken) {
        self.failed.run_until_cancelled(stop.cancelled()).await;
        self.stopped.cancel();
        sleep(STOP_LIMIT).await;
        self.fail(Error::retriable(
            "destination: some records were not acknowledged, and will be copied again",
        ));
        self.give_up().await;
        sleep(RUNS_LIMIT).await;
    }

    /// Records without an acknowledgement are read again, so their results do not matter.
    async fn give_up(&self) {
        let _ = self.producer.close(Duration::ZERO).await;
    }

    /// Does what the last commit has made due.
    async fn finish(&self, stop: &CancellationToken) {
        let is_at_end =
            self.ended.get() == Ended::Done && !self.failed.is_cancelled() && !stop.is_cancelled();
        if is_at_end {
            self.copies
                .grow()
                .await
                .unwrap_or_else(|error| self.fail(error));
        }
        let limit = if is_at_end {
            self.mirroring.patience
        } else {
            STOP_LIMIT
        };
        let mut transforms = groups::Transforms::default();
        let saved = timeout(
            limit,
            groups::save(
                self.mirroring,
                self.originals,
                self.recorder,
                &mut transforms,
            ),
        )
        .await;
        if let Err(error) = saved.unwrap_or_else(|_| Err(Error::retriable("it takes too long"))) {
            self.mirroring.observer.warn(format_args!(
                "the latest positions of groups are not saved: {}",
                error.message
            ));
        }
    }

    /// It stops only between batches, so that each record in the producer has its ticket awaited.
    async fn read(
        &self,
        consumer: &mut Consumer,
        sent: mpsc::UnboundedSender<Sent>,
    ) -> Result<(), Error> {
        let mut ever_held = BTreeSet::new();
        while !self.stopped.is_cancelled() {
            let next = patiently(self.mirroring, consumer.next_event());
            let Some(event) = self.stopped.run_until_cancelled(next).await else {
                break;
            };
            let Some(event) = event? else {
                self.copies.check_same().await?;
                return check_others(self.mirroring, &ever_held).await;
            };
            match event.map_err(|error| of_source(&error.into()))? {
                Event::Batch(batch) => self.send(batch, &sent).await?,
                Event::Assigned(partitions) => {
                    let taking = Box::pin(self.take(&partitions));
                    self.stopped.run_until_cancelled(taking).await.transpose()?;
                    ever_held.extend(partitions);
                }
                Event::Lost(partitions) => self.lose(&partitions).await,
                Event::OffsetReset {
                    partition,
                    from,
                    to,
                } if from < to => {
                    self.mirroring.missed.update(|it| it + to - from);
                    self.mirroring.observer.warn(format_args!(
                        "{partition}: offsets {from} to {} were deleted before they were copied",
                        to - 1
                    ));
                    self.copies.check_gap(&partition.topic).await?;
                }
                Event::OffsetReset { partition, to, .. } => self.note_fork(&partition, to),
                Event::Failed(_, error) if error.kind() == ErrorKind::Denied => {
                    return Err(of_source(&error));
                }
                Event::Failed(_, error) => self
                    .mirroring
                    .observer
                    .note(format_args!("source: {error}; trying again")),
                _ => {}
            }
        }
        Ok(())
    }

    async fn take(&self, partitions: &[TopicPartition]) -> Result<(), Error> {
        if partitions.is_empty() {
            return Ok(());
        }
        self.mirroring.has_had_partitions.set(true);
        self.recorder.catch_up().await?;
        self.copies.prepare(partitions).await?;
        // The links are stored by now. So of two opposed mirrors that start together, one sees those of the other.
        self.check_originals().await?;
        resume::run(self, partitions).await?;
        // An attempt can be shorter than the interval of the upkeep.
        self.copies.prune_runs().await?;
        for it in partitions {
            self.in_flight.borrow_mut().entry(it.clone()).or_default();
            if self.copies.name(it).is_none() {
                self.control.pause(it.clone());
                self.paused.borrow_mut().insert(it.clone());
            }
        }
        Ok(())
    }

    /// S38: the records in flight are of the old history, so the next attempt cuts the runs, once theirs are stored too.
    fn note_fork(&self, place: &TopicPartition, offset: u64) {
        if let Some(pair) = self.copies.pair(place) {
            self.mirroring.forks.borrow_mut().insert(pair, offset);
        }
        self.restart();
    }

    async fn lose(&self, partitions: &[TopicPartition]) {
        for it in partitions {
            self.verified.borrow_mut().remove(it);
            let batches = self.in_flight.borrow_mut().remove(it);
            // These records would be stored behind the newer ones of the next holder.
            if batches > Some(0) {
                self.fail(Error::retriable(format!(
                    "source: the claim of {it} was lost with records in flight"
                )));
                self.give_up().await;
            }
        }
    }

    async fn send(
        &self,
        mut batch: Batch,
        sent: &mpsc::UnboundedSender<Sent>,
    ) -> Result<(), Error> {
        let Some(place) = batch.first().map(ConsumedRecord::topic_partition) else {
            return Ok(());
        };
        let topic = self
            .copies
            .name(&place)
            .ok_or_else(|| Error::retriable(format!("destination: {place} has no copy yet")))?;
        let leader_epoch = self.leader_epoch(&place);
        let (mut tickets, mut result) = (Vec::with_capacity(batch.len()), Ok(()));
        for record in batch.iter() {
            match self
                .producer
                .enqueue(copy_of(record, Record::to(&topic)))
                .await
            {
                Ok(ticket) => tickets.push(ticket),
                Err(error) => {
                    result = Err(not_copied(record, error.cause()));
                    break;
                }
            }
        }
        drop(batch.split_off(tickets.len()));
        *self
            .in_flight
            .borrow_mut()
            .entry(place.clone())
            .or_default() += 1;
        // If the other end is gone, the batch is read again.
        let _ = sent.unbounded_send(Sent {
            place,
            batch,
            leader_epoch,
            tickets,
        });
        result
    }
}

/// A member ends with its own partitions. A mirror whose topics overlap with these can hold others.
async fn check_others(
    mirroring: &Mirroring<'_>,
    held: &BTreeSet<TopicPartition>,
) -> Result<(), Error> {
    let is_held = |it: &GroupPartition| {
        it.topic
            .as_ref()
            .is_some_and(|topic| held.contains(&TopicPartition::new(&**topic, it.partition)))
    };
    let mut lags = mirroring.lags().await?.into_iter();
    let behind = lags.find(|it| {
        it.member.is_some()
            && it.lag != Some(0)
            && mirroring.copies(&it.partition)
            && !is_held(&it.partition)
    });
    behind.map_or(Ok(()), |it| {
        Err(Error::failed(format!(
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

async fn patiently<T>(
    mirroring: &Mirroring<'_>,
    future: impl Future<Output = T>,
) -> Result<T, Error> {
    timeout(mirroring.patience, future).await.map_err(|_| {
        Error::retriable(format!(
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
