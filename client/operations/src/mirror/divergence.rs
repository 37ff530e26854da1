//! Notices that an original no longer has the records that were copied, as after a forced recovery of the source.
//!
//! New records get the offsets of the lost ones, so the group's commit and the runs are both wrong from there on. The commit
//! is lowered first: until the runs are cut, the next attempt finds the same difference.

use std::ops::{ControlFlow, Range};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_client::group::PartitionLag;
use qute_client::{Client, ConsumerControl, OffsetSpec, Position, TopicPartition};

use super::attempt::Attempt;
use super::errors::{of_destination, of_source};
use super::state::map::read_range;
use super::state::runs::{self, Run, digest};
use crate::error::Error;

const PARTITIONS_AT_ONCE: usize = 4;

/// For partitions that were just assigned, before any of their records is sent.
pub(super) async fn repair(
    attempt: &Attempt<'_>,
    partitions: &[TopicPartition],
    control: &ConsumerControl,
) -> Result<(), Error> {
    let lags = attempt.mirroring.lags().await?;
    let assigned = lags.iter().filter_map(|lag| {
        let place = TopicPartition::new(lag.partition.topic.as_deref()?, lag.partition.partition);
        partitions.contains(&place).then_some((place, lag))
    });
    stream::iter(assigned)
        .map(|(place, lag)| repair_partition(attempt, place, lag, control))
        .buffer_unordered(PARTITIONS_AT_ONCE)
        .try_collect()
        .await
}

/// The stored runs from this offset of the original on, in its order.
pub(super) async fn runs_from(
    attempt: &Attempt<'_>,
    place: &TopicPartition,
    offset: u64,
) -> Vec<Run> {
    let Some(pair) = attempt
        .copies
        .pair(place)
        .filter(|_| attempt.recorder.is_usable())
    else {
        return Vec::new();
    };
    let all = runs::of_pair(&attempt.recorder.runs.lock().await.entries, &pair);
    let mut runs = Vec::from_iter(
        all.iter()
            .filter_map(|it| it.within_original(offset..u64::MAX)),
    );
    runs.sort_by_key(|it| it.original);
    runs
}

async fn repair_partition(
    attempt: &Attempt<'_>,
    place: TopicPartition,
    lag: &PartitionLag,
    control: &ConsumerControl,
) -> Result<(), Error> {
    let Some((pair, bounds)) = attempt.copies.pair(&place).zip(lag.bounds) else {
        return Ok(());
    };
    let log = bounds.log_start_offset..bounds.high_watermark;
    let runs = runs_from(attempt, &place, log.start).await;
    let lost = runs
        .iter()
        .any(|it| log.end < it.in_original().end)
        .then_some(log.end);
    let replaced = match first_difference(attempt, &place, log, &runs).await {
        Err(error) if !error.is_retriable() => {
            attempt.mirroring.note_once(format!(
                "{} is not compared with its copy, so a forced recovery of the source can go unnoticed: {}",
                place.topic, error.message
            ));
            None
        }
        found => found?,
    };
    let Some(offset) = replaced.or(lost) else {
        return Ok(());
    };
    attempt.mirroring.observer.warn(format_args!(
        "{place} differs from its copy from offset {offset} on, as after a forced recovery; the copy keeps its records, \
         and gets those that the source has there now"
    ));
    if lag.committed > Some(offset) {
        let rewinding = async {
            control.seek(place, Position::Offset(offset)).await?;
            control.commit().await
        };
        rewinding
            .await
            .map_err(|error| Error::retriable(of_source(&error).message))?;
    }
    let recorder = attempt.recorder;
    recorder
        .update(&recorder.runs, |entries| runs::cut(entries, &pair, offset))
        .await
}

/// Among the records that both logs still have. It reads only the last one if that is the same.
async fn first_difference(
    attempt: &Attempt<'_>,
    place: &TopicPartition,
    log: Range<u64>,
    runs: &[Run],
) -> Result<Option<u64>, Error> {
    let Some(copy) = attempt.copies.name(place).filter(|_| !runs.is_empty()) else {
        return Ok(None);
    };
    let (source, destination) = (&attempt.mirroring.source, &attempt.mirroring.destination);
    let listed = destination
        .list_offsets(&copy, &[(place.partition, OffsetSpec::End)])
        .await;
    let listed = listed.map_err(|error| of_destination(&error))?;
    let kept = listed
        .first()
        .map_or(0..0, |it| it.log_start_offset..it.high_watermark);
    let runs = Vec::from_iter(
        runs.iter()
            .filter_map(|it| it.within_original(log.clone())?.within_copy(kept.clone())),
    );
    let mut open = log.start..runs.last().map_or(0, |it| it.in_original().end);
    let (mut probe, mut first) = (open.end.saturating_sub(1), None);
    while !open.is_empty()
        && let Some(run) = runs
            .iter()
            .find_map(|it| it.within_original(probe..u64::MAX))
    {
        let (original, copied) = futures::try_join!(
            digest_at(source, (&place.topic, place.partition), run.original),
            digest_at(destination, (&copy, place.partition), run.copy)
        )?;
        if original == copied {
            open.start = run.original + 1;
        } else {
            (open.end, first) = (probe, Some(run.original));
        }
        probe = open.start.midpoint(open.end);
    }
    Ok(first)
}

async fn digest_at(client: &Client, place: (&str, u32), offset: u64) -> Result<Option<u64>, Error> {
    let mut found = None;
    let reading = read_range(client, place, offset..offset + 1, |record| {
        found = Some(digest(record));
        ControlFlow::Break(())
    });
    let _ = Box::pin(reading).await?;
    Ok(found)
}
