//! The copy of a compacted topic gets every key, or the topic fails.
//!
//! An empty copy of a log whose beginning is freed begins with a *seed*: the records of a snapshot whose cut the log still has. The
//! whole retained log follows, with all later deletions, so an interrupted seed can be repeated from a newer snapshot.
//! A snapshot has no deletions, and so cannot fill a later gap (S37).

use std::sync::Arc;

use qute_client::group::CommittedOffset;
use qute_client::raw::SnapshotHeader;
use qute_client::{
    ConsumedRecord, ErrorKind, Event, OutOfRange, Position, ProducerConfig, TopicDescription,
    TopicPartition,
};
use qute_proto::internal::CommitMetadata;
use qute_proto::topic::{SNAPSHOT_SUFFIX, is_compacted};
use tokio::time::timeout;

use super::Mirroring;
use super::attempt::Attempt;
use super::errors::{not_checked, not_copied, of_destination, of_source, partial_table};
use super::originals::Original;
use super::receipt::{GAP, Receipt};
use super::snapshots::marker_of;
use super::state::links::Seed;
use super::state::map::{READ_TIMEOUT, failed};
use super::topics::copy_of;
use crate::error::Error;
use crate::history::{self, Checked};

const SEED_BUFFER_BYTES: usize = 2 << 20;

/// Suspends the tables of which the consumer would skip records that no seed can replace.
pub(super) async fn check_all(
    mirroring: &Mirroring<'_>,
    originals: &[&Original],
    commits: &[CommittedOffset],
) {
    let tables = originals
        .iter()
        .map(|it| &it.topic)
        .filter(|it| is_compacted(&it.config) && !mirroring.options.allow_gaps);
    let places = Vec::from_iter(
        tables.flat_map(|table| (0..table.key_ranges.partitions()).map(move |it| (table, it))),
    );
    let queries = Vec::from_iter(
        places
            .iter()
            .map(|(table, partition)| (table.name.as_str(), *partition, None)),
    );
    let logs = history::check_all(&mirroring.source, &queries).await;
    for ((table, partition), original) in places.into_iter().zip(logs) {
        let commit = commits
            .iter()
            .find(|it| (it.partition.topic_id, it.partition.partition) == (table.id, partition));
        let is_whole = match (commit, original) {
            (Some(commit), _) if CommitMetadata::new(&commit.metadata).receipt() == Some(GAP) => {
                Ok(false)
            }
            // Without an answer, the consumer finds the gap.
            (Some(commit), original) => Ok(original.map_or(0, |it| it.log.start) <= commit.offset),
            (None, Err(error)) => Err(of_source(&error)),
            (None, Ok(original)) => can_begin(mirroring, &table.name, partition, &original).await,
        };
        match is_whole {
            Ok(true) => {}
            Ok(false) => mirroring.suspend(&table.name, &partial_table(mirroring, &table.name)),
            Err(error) => mirroring.suspend(&table.name, &error),
        }
    }
}

async fn can_begin(
    mirroring: &Mirroring<'_>,
    table: &str,
    partition: u32,
    original: &Checked,
) -> Result<bool, Error> {
    if mirroring.first.get() != Position::Start {
        return Ok(original.log.end == 0);
    }
    if original.log.start == 0 {
        return Ok(true);
    }
    let name = format!("{}{table}", mirroring.options.prefix);
    match history::check(&mirroring.destination, (name.as_str(), partition, None)).await {
        Ok(copy) => Ok(copy.log.end == 0),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(of_destination(&error)),
    }
}

/// Writes the seeds that these partitions need. It precedes their first receipts.
pub(super) async fn seed(
    attempt: &Attempt<'_>,
    table: &TopicDescription,
    places: &[TopicPartition],
    commits: &[CommittedOffset],
) -> Result<(), Error> {
    let mirroring = attempt.mirroring;
    let options = mirroring.options;
    if !is_compacted(&table.config) || (options.allow_gaps && options.start != Position::Start) {
        return Ok(());
    }
    for place in places {
        let commit = commits
            .iter()
            .find(|it| it.partition.partition == place.partition);
        let receipt = commit.and_then(Receipt::of).zip(attempt.copies.pair(place));
        if receipt.is_some_and(|(receipt, pair)| receipt.copy_id == pair.copy) {
            continue;
        }
        let seeded = seed_partition(attempt, table, place, commit.map(|it| it.offset)).await;
        mirroring.seeding.borrow_mut().remove(&table.name);
        match seeded {
            Err(error) if options.allow_gaps && !error.is_retriable() => {
                mirroring.warn_once(format!("{error}; only the log of {} is copied", table.name));
            }
            seeded => seeded?,
        }
    }
    Ok(())
}

async fn seed_partition(
    attempt: &Attempt<'_>,
    table: &TopicDescription,
    place: &TopicPartition,
    committed: Option<u64>,
) -> Result<(), Error> {
    let mirroring = attempt.mirroring;
    let partial = || partial_table(mirroring, &table.name);
    let original = history::check(
        &mirroring.source,
        (table.name.as_str(), place.partition, None),
    )
    .await;
    let original = original.map_err(|error| of_source(&error))?.log;
    let below = committed.unwrap_or(original.start);
    if committed.is_none() {
        // Retention can move the log start before the consumer has looked it up.
        let pinned = attempt.control.rewind(place, below).await;
        pinned.map_err(|error| Error::retriable(of_source(&error).message))?;
    }
    if below == 0 {
        return Ok(());
    }
    let name = attempt.copies.name(place).ok_or_else(partial)?;
    let query = (&*name, place.partition, None);
    let before = history::check(&mirroring.destination, query)
        .await
        .map_err(|error| not_checked(&error))?;
    let link = attempt.copies.stored_link(table).await;
    match link.and_then(|it| it.seeds.get(&place.partition).copied()) {
        _ if before.log.end == 0 => {}
        Some(seed) if seed.end.is_none() && seed.below != below => return Err(partial()),
        Some(seed) if seed.end.is_none() => {}
        _ => return Ok(()),
    }
    save_seed(attempt, place, Seed { below, end: None }).await?;
    mirroring.seeding.borrow_mut().insert(table.name.clone());
    // Without its state, the mirror would take an interrupted seed for a whole one.
    if !attempt.recorder.is_usable() {
        return Err(partial());
    }
    // Otherwise each try of a refused record would repeat all earlier ones.
    let key = (place.clone(), before.leader_epoch);
    let mut stored_end = attempt.seeded.borrow().get(&key).copied().unwrap_or(0);
    let copied = copy_snapshot(
        mirroring,
        table,
        place.partition,
        &name,
        below,
        &mut stored_end,
    )
    .await;
    attempt.seeded.borrow_mut().insert(key, stored_end);
    if !copied? {
        return Err(partial());
    }
    let after = history::check(&mirroring.destination, query)
        .await
        .map_err(|error| not_checked(&error))?;
    // S38: every loss is followed by an election.
    if after.leader_epoch != before.leader_epoch {
        return Err(Error::retriable(format!(
            "destination: {name} has got another leader while its snapshot was copied"
        )));
    }
    mirroring
        .observer
        .inform(format_args!("the copy of {place} begins with its snapshot"));
    save_seed(
        attempt,
        place,
        Seed {
            below,
            end: Some(after.log.end),
        },
    )
    .await
}

async fn save_seed(attempt: &Attempt<'_>, place: &TopicPartition, seed: Seed) -> Result<(), Error> {
    attempt
        .copies
        .change_link(&place.topic, &|link| {
            _ = link.seeds.insert(place.partition, seed)
        })
        .await
}

/// Copies the snapshots whose cuts are `cut_min` or higher, until one is complete. Returns false if none is.
/// The copy has the records below `stored_end` already.
async fn copy_snapshot(
    mirroring: &Mirroring<'_>,
    table: &TopicDescription,
    partition: u32,
    copy: &Arc<str>,
    cut_min: u64,
    stored_end: &mut u64,
) -> Result<bool, Error> {
    let unread = |error: &qute_client::Error| failed(error).at("source");
    let snapshots = format!("{}{SNAPSHOT_SUFFIX}", table.name);
    let silent = |_| {
        Error::retriable(format!(
            "source: {snapshots}/{partition} cannot be read at present"
        ))
    };
    let reader = mirroring
        .source
        .consumer((snapshots.as_str(), partition))
        .out_of_range(OutOfRange::Fail)
        .buffer_bytes(SEED_BUFFER_BYTES)
        .start(Position::Start)
        .until(Position::End);
    let mut reader = match timeout(READ_TIMEOUT, reader.open()).await.map_err(silent)? {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        opened => opened.map_err(|error| unread(&error))?,
    };
    let config = ProducerConfig::default()
        .compression(mirroring.options.compression)
        .delivery_timeout(mirroring.options.timeout);
    let producer = mirroring
        .destination
        .producer(config)
        .map_err(|error| of_destination(&error))?;
    let mut scan = Scan::default();
    while let Some(event) = timeout(READ_TIMEOUT, reader.next_event())
        .await
        .map_err(silent)?
    {
        let batch = match event.map_err(|error| unread(&error.into()))? {
            Event::Batch(batch) => batch,
            Event::Failed(_, error) => return Err(unread(&error)),
            _ => continue,
        };
        let mut tickets = Vec::new();
        for record in batch.iter() {
            if scan
                .takes(record, table, cut_min)
                .map_err(|error| unread(&error))?
                && *stored_end <= record.offset
            {
                let ticket = producer.enqueue(copy_of(record, copy)).await;
                tickets.push((
                    record,
                    ticket.map_err(|error| not_copied(record, error.cause()))?,
                ));
            }
        }
        for (record, ticket) in tickets {
            ticket
                .await
                .map_err(|error| not_copied(record, error.cause()))?;
            *stored_end = record.offset + 1;
            mirroring.copied.update(|it| it + 1);
        }
        if scan.is_complete() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The way through a partition of snapshots.
#[derive(Default)]
struct Scan {
    /// Of the snapshot that has been taken from its first record on.
    header: Option<SnapshotHeader>,
    taken: u64,
    /// The records that the last marker has announced end here. Others were produced by mistake.
    announced: u64,
}

impl Scan {
    fn takes(
        &mut self,
        record: &ConsumedRecord,
        table: &TopicDescription,
        cut_min: u64,
    ) -> qute_client::Result<bool> {
        if self.is_complete() {
            return Ok(false);
        }
        if let Some(marker) = marker_of(record)? {
            let header = marker.header;
            let fits = match marker.records_before {
                0 => header.topic_id == table.id && header.cut.offset >= cut_min,
                before => self.header == Some(header) && self.taken == before,
            };
            self.header = fits.then_some(header);
            self.taken = marker.records_before;
            self.announced = self.taken + marker.origins.len() as u64;
        }
        let takes = record.key.is_some() && self.header.is_some() && self.taken < self.announced;
        self.taken += u64::from(takes);
        Ok(takes)
    }

    fn is_complete(&self) -> bool {
        self.header.is_some_and(|it| it.records == self.taken)
    }
}
