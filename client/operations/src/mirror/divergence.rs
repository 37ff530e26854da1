//! Compares an original with its copy, record by record.
//!
//! The fingerprint of a commit shows a fork only if the commit has survived it. A source that loses its groups' newest commits too,
//! as a restored one does, leaves only the copy as a witness.

use std::ops::{ControlFlow, Range};

use qute_client::{Client, TopicPartition};

use super::attempt::Attempt;
use super::state::map::read_range;
use super::state::runs::{Run, digest};
use crate::error::Error;

/// The first offset of these runs at which the original has another record, or none. The copy still has those in `retained`.
pub(super) async fn find(
    attempt: &Attempt<'_>,
    place: &TopicPartition,
    runs: &[Run],
    retained: &[Run],
    original: &Range<u64>,
) -> Result<Option<u64>, Error> {
    let is_short = runs.iter().any(|it| original.end < it.in_original().end);
    let shared = retained
        .iter()
        .filter_map(|it| it.within_original(original.clone()));
    let mut shared = Vec::from_iter(shared);
    shared.sort_by_key(|it| it.original);
    let replaced = match first_difference(attempt, place, &shared).await {
        Err(error) if !error.is_retriable() => {
            attempt.mirroring.note_once(format!(
                "{} is not compared with its copy, so a forced recovery of the source can go unnoticed: {}",
                place.topic, error.message
            ));
            None
        }
        found => found?,
    };
    Ok(replaced.or(is_short.then_some(original.end)))
}

/// The runs are in the order of the original. It reads only their last record if that is the same.
async fn first_difference(
    attempt: &Attempt<'_>,
    place: &TopicPartition,
    runs: &[Run],
) -> Result<Option<u64>, Error> {
    let Some((copy, oldest)) = attempt.copies.name(place).zip(runs.first()) else {
        return Ok(None);
    };
    let (source, destination) = (&attempt.mirroring.source, &attempt.mirroring.destination);
    let mut open = oldest.original..runs.last().map_or(0, |it| it.in_original().end);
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
