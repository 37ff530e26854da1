//! The copy of a compacted topic gets every key, or the topic fails.
//!
//! An empty copy of a log whose beginning is freed begins with a *seed*: the records of a snapshot whose cut the log still has. The
//! whole retained log follows, with all later deletions, so an interrupted seed can be repeated from a newer snapshot.
//! A snapshot has no deletions, and so cannot fill a later gap (S37).

use std::rc::Rc;

use qute_client::group::CommittedOffset;
use qute_client::{ErrorKind, Position, TopicDescription, TopicPartition};
use qute_proto::internal::CommitMetadata;
use qute_proto::topic::is_compacted;

use super::Mirroring;
use super::attempt::Attempt;
use super::errors::{not_checked, of_destination, of_source, partial_table};
use super::originals::Original;
use super::receipt::{GAP, Receipt};
use super::seed::{Target, copy_snapshot};
use super::state::links::Seed;
use crate::error::Error;
use crate::history::{self, Checked};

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
    let target = Target {
        pair: attempt.copies.pair(place).ok_or_else(partial)?,
        leader_epoch: before.leader_epoch,
        cut_min: below,
    };
    let progress = Rc::clone(mirroring.seeds.borrow_mut().entry(target).or_default());
    if !copy_snapshot(mirroring, table, place.partition, &name, below, &progress).await? {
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
