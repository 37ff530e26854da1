//! What an attempt does at intervals, beside the copying.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::attempt::Attempt;
use super::{groups, verify};
use crate::error::Error;

const GROWTH_INTERVAL: Duration = Duration::from_millis(250);
const TOPICS_INTERVAL: Duration = Duration::from_secs(2);
const POSITIONS_INTERVAL: Duration = Duration::from_secs(5);
const POSITIONS_INTERVAL_MAX: Duration = Duration::from_secs(60);
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
const PRUNE_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until it is dropped.
pub(super) async fn run(attempt: &Attempt<'_>) {
    let copies = &attempt.copies;
    tokio::join!(
        every(attempt, GROWTH_INTERVAL, async || grow(attempt).await),
        every(attempt, TOPICS_INTERVAL, async || attempt
            .check_originals()
            .await),
        every(attempt, TOPICS_INTERVAL, async || copies
            .check_same()
            .await
            .inspect_err(|error| attempt.fail(error.clone()))),
        every(attempt, VERIFY_INTERVAL, async || verify::all(attempt)
            .await),
        every(attempt, PRUNE_INTERVAL, async || copies.prune_runs().await),
        save_positions(attempt),
    );
}

/// An outage is left to the next turn.
async fn every(
    attempt: &Attempt<'_>,
    interval: Duration,
    work: impl AsyncFn() -> Result<(), Error>,
) {
    loop {
        sleep(interval).await;
        if let Err(error) = Box::pin(work()).await
            && !error.is_retriable()
        {
            return attempt.fail(error);
        }
    }
}

async fn grow(attempt: &Attempt<'_>) -> Result<(), Error> {
    // Until the partitions are taken, their commits can be above a barrier that the copy has lost.
    if attempt.in_flight.borrow().is_empty() {
        return Ok(());
    }
    let grown = attempt.copies.grow().await;
    attempt.paused.borrow_mut().retain(|it| {
        let waits = attempt.copies.name(it).is_none();
        if !waits {
            attempt.control.resume(it.clone());
        }
        waits
    });
    grown
}

async fn save_positions(attempt: &Attempt<'_>) {
    let (mut transforms, mut pause, mut has_failed) =
        (groups::Transforms::default(), POSITIONS_INTERVAL, false);
    loop {
        sleep(std::mem::replace(&mut pause, POSITIONS_INTERVAL)).await;
        if attempt.in_flight.borrow().is_empty() {
            continue;
        }
        let began = Instant::now();
        let saved = groups::save(
            attempt.mirroring,
            attempt.originals,
            attempt.recorder,
            &mut transforms,
        )
        .await;
        match &saved {
            // Listing a large queue is work for its coordinator.
            Ok(()) => {
                pause = (4 * began.elapsed()).clamp(POSITIONS_INTERVAL, POSITIONS_INTERVAL_MAX)
            }
            Err(_) if has_failed => {}
            Err(error) => attempt.mirroring.observer.warn(format_args!(
                "the positions of groups are not saved at present: {}",
                error.message
            )),
        }
        has_failed = saved.is_err();
    }
}
