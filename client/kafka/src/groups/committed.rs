//! Reads committed offsets within the gateway's memory. With their metadata, those of one group can have tens of megabytes.
//!
//! A read reserves the most that it can get. Whoever has its result waits for nothing before dropping it.

use std::time::Duration;

use qute_client::{Result, raw};
use qute_proto::ids::PartitionId;
use tokio::time::sleep;

use super::{Offsets, Outcome, group_error};
use crate::budget::{Budget, Reservation};
use crate::context::Caller;

/// An offset with the longest metadata, in the broker's response and decoded.
const OFFSET_BYTES: usize = 2 * 4096 + 256;
/// The same for the largest response of a broker.
const RESPONSE_BYTES: usize = 8 << 20;
/// So many offsets need no budget.
const SMALL_OFFSETS: usize = 4;
/// After this time, a read gives its memory to others until its broker answers.
const STALLED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Committed {
    pub(super) offsets: Offsets,
    _memory: Reservation,
}

impl Committed {
    pub(super) async fn all(caller: &Caller, name: &str) -> Outcome<Self> {
        let group = raw::Group::new(&caller.client, name);
        let read = || Box::pin(group.offsets_or_partitions());
        let read = within(
            &caller.memory.offsets,
            RESPONSE_BYTES,
            read,
            Box::pin(group.check_served()),
        );
        let (found, memory) = read.await.map_err(group_error)?;
        match found {
            Ok(offsets) => Ok(Self {
                offsets,
                _memory: memory,
            }),
            Err(partitions) => {
                drop(memory);
                Self::of(caller, name, &partitions).await
            }
        }
    }

    pub(super) async fn of(
        caller: &Caller,
        name: &str,
        partitions: &[PartitionId],
    ) -> Outcome<Self> {
        let group = raw::Group::new(&caller.client, name);
        let bytes = partitions.len().saturating_sub(SMALL_OFFSETS) * OFFSET_BYTES;
        let read = || Box::pin(group.offsets_of(partitions));
        let read = within(
            &caller.memory.offsets,
            bytes,
            read,
            Box::pin(group.check_served()),
        );
        let (offsets, _memory) = read.await.map_err(group_error)?;
        Ok(Self { offsets, _memory })
    }
}

/// A read waits for memory only after `served`, so that groups without a coordinator hold up no others.
async fn within<T, F: Future<Output = Result<T>>>(
    budget: &Budget,
    bytes: usize,
    read: impl Fn() -> F,
    served: impl Future<Output = Result<()>>,
) -> Result<(T, Reservation)> {
    if let Some(memory) = budget.try_reserve(bytes) {
        let needed = async {
            sleep(STALLED_AFTER).await;
            budget.contended().await;
        };
        tokio::select! {
            biased;
            found = read() => return Ok((found?, memory)),
            () = needed, if bytes > 0 => {}
        }
    }
    served.await?;
    let memory = budget.reserve(bytes).await;
    Ok((read().await?, memory))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;

    use futures::poll;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_reads_take_turns_and_a_stalled_one_gives_way() {
        let budget = Budget::new(100);
        let healthy = || within(&budget, 60, || ready(Ok(())), ready(Ok(())));
        let mut stalled = pin!(within(&budget, 60, pending::<Result<()>>, pending()));
        assert!(poll!(&mut stalled).is_pending());
        let mut first = pin!(healthy());
        assert!(poll!(&mut first).is_pending());
        assert!(timeout(2 * STALLED_AFTER, &mut stalled).await.is_err());
        let held = timeout(STALLED_AFTER, first).await.unwrap().unwrap();
        let mut second = pin!(healthy());
        assert!(poll!(&mut second).is_pending());
        drop(held);
        assert!(poll!(&mut second).is_ready());
    }
}
