//! Checks while a mirror runs that its copies still have what they have acknowledged (S38).
//!
//! A loss ends the attempt. The commits keep their receipts, by which the next one goes back.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use qute_client::{Batch, TopicPartition};
use tokio::time::{Instant, sleep};

use super::RETRY_PAUSE;
use super::attempt::Attempt;
use super::errors::not_checked;
use super::receipt::{is_recreated, last_of, lost_from};
use super::state::map::read_range;
use super::state::runs::{Run, digest};
use crate::error::Error;
use crate::history::{self, Checked};

/// A batch whose records the destination has acknowledged.
pub(super) struct Stored {
    pub(super) place: TopicPartition,
    pub(super) batch: Batch,
    /// The copy's last known one when the batch was sent.
    pub(super) leader_epoch: Option<u64>,
    pub(super) runs: Vec<Run>,
    pub(super) bytes: usize,
}

pub(super) type ByPlace<'a> = BTreeMap<&'a TopicPartition, Vec<&'a Stored>>;

/// Checks all partitions, also those that get no records. One that does not answer is left to the next turn.
pub(super) async fn all(attempt: &Attempt<'_>) -> Result<(), Error> {
    let places = Vec::from_iter(attempt.verified.borrow().keys().cloned());
    for (_, _, copy) in ask(attempt, places).await {
        if copy.is_ok_and(|it| it.fork.is_some()) {
            attempt.restart();
        }
    }
    Ok(())
}

/// Extends the receipts to these batches, or returns false after a loss. It waits through an outage, except for a
/// topic that has failed.
pub(super) async fn batches(attempt: &Attempt<'_>, stored: &ByPlace<'_>) -> bool {
    let began = Instant::now();
    let mut places = Vec::from_iter(stored.keys().copied().cloned());
    loop {
        for (place, name, copy) in ask(attempt, std::mem::take(&mut places)).await {
            let batches = stored.get(&place).map_or(&[][..], Vec::as_slice);
            let can_pass = copy.as_ref().err().is_none_or(|it| it.is_retriable());
            let extended = match copy {
                Ok(copy) => extend(attempt, &place, &name, batches, &copy).await,
                Err(error) => Err(not_checked(&error)),
            };
            let waits = can_pass
                && began.elapsed() < attempt.mirroring.patience
                && !attempt.mirroring.is_suspended(&place.topic);
            match extended {
                Ok(true) => {}
                Ok(false) => return false,
                Err(_) if waits => places.push(place),
                Err(error) => {
                    for first in batches.iter().filter_map(|it| it.batch.first()) {
                        attempt.fail_record(&place, first.offset, &error);
                    }
                }
            }
        }
        if places.is_empty() {
            return true;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Compares the copies of these partitions with their receipts, and also returns their names.
pub(super) async fn ask(
    attempt: &Attempt<'_>,
    places: Vec<TopicPartition>,
) -> Vec<(TopicPartition, Arc<str>, qute_client::Result<Checked>)> {
    let asked = Vec::from_iter(places.into_iter().filter_map(|place| {
        let name = attempt.copies.name(&place)?;
        let seen = attempt.receipt(&place)?.seen;
        Some((place, name, seen))
    }));
    let queries = Vec::from_iter(
        asked
            .iter()
            .map(|(place, name, seen)| (&**name, place.partition, *seen)),
    );
    let answers = history::check_all(&attempt.mirroring.destination, &queries).await;
    let both = asked.into_iter().zip(answers);
    both.map(|((place, name, seen), mut answer)| {
        if let Ok(copy) = &mut answer {
            copy.fork = lost_from(copy, seen);
        }
        (place, name, answer)
    })
    .collect()
}

async fn extend(
    attempt: &Attempt<'_>,
    place: &TopicPartition,
    name: &str,
    batches: &[&Stored],
    copy: &Checked,
) -> Result<bool, Error> {
    if copy.fork.is_some() {
        return Ok(false);
    }
    if !has_batches(attempt, (name, place.partition), batches, copy).await? {
        attempt.mirroring.observer.warn(format_args!(
            "the copy of {place} has lost records that it had just acknowledged; they are copied again"
        ));
        return Ok(false);
    }
    if let Some(mut receipt) = attempt.receipt(place) {
        let offsets = batches
            .iter()
            .filter_map(|it| it.batch.first())
            .map(|it| it.offset);
        receipt.first_original = offsets.fold(receipt.first_original, u64::min);
        receipt.seen = last_of(copy);
        attempt.set_receipt(place, receipt, copy.leader_epoch);
    }
    Ok(true)
}

/// An acknowledgement has no fingerprint, so the loss can lie between it and the check, and later batches can have filled its
/// offsets. Every loss is followed by an election. Only after one, the last record of each run is read back.
async fn has_batches(
    attempt: &Attempt<'_>,
    place: (&str, u32),
    batches: &[&Stored],
    copy: &Checked,
) -> Result<bool, Error> {
    let mut expected = BTreeMap::new();
    for it in batches {
        let is_doubtful = it.leader_epoch != Some(copy.leader_epoch);
        for run in &it.runs {
            let last = run.in_copy().end - 1;
            if last >= copy.log.end || is_recreated(copy, last) {
                return Ok(false);
            }
            if is_doubtful && last >= copy.log.start {
                let original = run.in_original().end - 1;
                let record = it.batch.iter().find(|record| record.offset == original);
                if expected.insert(last, record.map(digest)).is_some() {
                    return Ok(false);
                }
            }
        }
    }
    let Some((&first, &last)) = expected.keys().next().zip(expected.keys().next_back()) else {
        return Ok(true);
    };
    let reading = read_range(
        &attempt.mirroring.destination,
        place,
        first..last + 1,
        |record| match expected.get(&record.offset) {
            Some(wanted) if *wanted != Some(digest(record)) => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        },
    );
    match Box::pin(reading).await {
        Ok(flow) => Ok(flow.is_continue()),
        Err(error) if error.is_retriable() => Err(error),
        Err(error) => {
            attempt.mirroring.note_once(format!(
                "{} is not read back after elections, so a loss of the records in flight can go unnoticed: {}",
                place.0, error.message
            ));
            Ok(true)
        }
    }
}
