//! Converts a batch within the memory budget.
//!
//! The size of compressed records is not known beforehand. So the conversion begins with a guess, and starts again with more memory
//! if that is too small. It never waits for memory while it holds some.

use qute_client::raw::Topic;
use qute_proto::batch::{UNCOMPRESSED_BYTES_MAX, UnsealedBatch};

use super::job::Refusal;
use super::lanes::LANE_BYTES;
use super::permits;
use crate::budget::Reservation;
use crate::context::Context;
use crate::declared;
use crate::records::{Error, Incoming, Rules, Timestamps};

const RATIO_GUESS: usize = 16;
const GROWTH: usize = 4;
/// Clients make batches of 1 MiB at most by default. Much larger ones would hold up other connections.
const INLINE_BYTES_MAX: usize = 2 << 20;
/// What a job takes besides its records, if it is the first of its lane.
const JOB_BYTES: usize = 1024 + LANE_BYTES;

/// What the topic asks of the records that arrive now.
pub(super) fn rules(cx: &Context, topic: &Topic) -> Rules {
    let now_ms = qute_env::time::unix_ms().cast_signed();
    let timestamps = if declared::has_log_append_time(topic) {
        Timestamps::Replaced(now_ms)
    } else {
        let (before_ms, after_ms) = declared::timestamp_bounds_ms(cx.client(), topic);
        Timestamps::Within(
            now_ms.saturating_sub(before_ms),
            now_ms.saturating_add(after_ms),
        )
    };
    Rules {
        record_bytes_max: topic.record_bytes_max(),
        needs_keys: topic.requires_keys(),
        timestamps,
    }
}

pub(super) async fn convert(
    cx: &Context,
    topic: &Topic,
    rules: Rules,
    incoming: &Incoming,
) -> (Result<UnsealedBatch, Refusal>, Reservation) {
    let budget = &cx.caller.memory.produce;
    if incoming.is_compressed()
        && cx.config().has_logins()
        && let Err(denial) = permits::check(cx, topic.name()).await
    {
        return (Err(denial), budget.reserve(LANE_BYTES).await);
    }
    let bytes_max = cx
        .config()
        .limits
        .batch_bytes_max
        .min(UNCOMPRESSED_BYTES_MAX);
    let mut bytes = incoming.body_bytes().max(1);
    if incoming.is_compressed() {
        bytes = bytes
            .saturating_mul(RATIO_GUESS)
            .min(INLINE_BYTES_MAX)
            .max(bytes);
    }
    loop {
        bytes = bytes.min(bytes_max);
        // Lanes in use hold a part of the budget, and would have to end before all of it is free.
        let memory = budget
            .reserve((3 * bytes + JOB_BYTES).min(budget.capacity() / 8 * 7))
            .await;
        let (converted, mut memory) = if bytes <= INLINE_BYTES_MAX {
            // A request can have thousands of batches.
            tokio::task::coop::consume_budget().await;
            (incoming.convert(rules, bytes), memory)
        } else {
            let incoming = incoming.clone();
            let thread =
                qute_env::task::spawn_blocking(move || (incoming.convert(rules, bytes), memory));
            let failed = |_| {
                (
                    Err(Error::Invalid("the conversion has failed")),
                    Reservation::default(),
                )
            };
            thread.await.unwrap_or_else(failed)
        };
        match converted {
            Err(Error::BodyTooLarge(_)) if bytes < bytes_max => bytes *= GROWTH,
            Err(error) => return (Err(error.into()), memory),
            Ok(batch) => {
                // It is copied when it is merged, stamped again or sent.
                memory.shrink_to(2 * batch.size_bytes() + JOB_BYTES);
                return (Ok(batch), memory);
            }
        }
    }
}
