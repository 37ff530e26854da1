//! Which partitions may upload. A hung upload keeps its object in memory until its deadline, so it also keeps its slot.
//!
//! | slots | who gets one | for how long |
//! | --- | --- | --- |
//! | shared | any partition, but those whose last turn has hung get half of them at most | the whole turn |
//! | reserved | one partition of a topic, if it has waited for a shared one | [`SLOW`] |

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use super::Archiver;
use super::partition::Partition;
use crate::error::Result;

/// How long a partition waits for the uploads of others before it uses the reserve.
const RESERVE_AFTER: Duration = Duration::from_millis(500);
const SLOW: Duration = Duration::from_secs(10);

type Slot<'a> = [Option<SemaphorePermit<'a>>; 2];

/// How the last turn of a partition went.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Quick,
    /// It has succeeded, but a reserved slot would not have lasted.
    Slow,
    Hung,
}

/// Runs [`Partition::advance`] in a slot. `reserve` is the topic's share of the reserved ones.
pub(super) async fn advance(
    partition: &mut Partition,
    archiver: &Archiver,
    reserve: &Semaphore,
) -> Result<u64> {
    let mut may_reserve = partition.pace != Pace::Slow;
    loop {
        let (_slot, is_reserved) = tokio::select! {
            biased;
            slot = shared(archiver, partition.pace) => (slot, false),
            slot = reserved(archiver, reserve), if may_reserve => (slot, true),
        };
        let begun = Instant::now();
        // Boxed only now, since thousands of turns can wait.
        let turn = Box::pin(partition.advance(archiver));
        let result = match is_reserved {
            true => timeout(SLOW, turn).await.ok(),
            false => Some(turn.await),
        };
        partition.pace = match &result {
            Some(_) if begun.elapsed() < SLOW => Pace::Quick,
            Some(Ok(_)) => Pace::Slow,
            _ => Pace::Hung,
        };
        match result {
            Some(result) => return result,
            None => may_reserve = false,
        }
    }
}

async fn shared(archiver: &Archiver, pace: Pace) -> Slot<'_> {
    let retried = match pace {
        Pace::Hung => archiver.retried_uploads.acquire().await.ok(),
        Pace::Quick | Pace::Slow => None,
    };
    [retried, archiver.uploads.acquire().await.ok()]
}

async fn reserved<'a>(archiver: &'a Archiver, reserve: &'a Semaphore) -> Slot<'a> {
    sleep(RESERVE_AFTER).await;
    [
        reserve.acquire().await.ok(),
        archiver.reserved_uploads.acquire().await.ok(),
    ]
}
