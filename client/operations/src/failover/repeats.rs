//! Tells the repeats that a mirror has left after a crash from records of other origin, by their time, key, value and headers.

use std::ops::{ControlFlow, Range};

use qute_client::{Client, ConsumedRecord};
use qute_env::collections::HashSet;

use crate::error::Error;
use crate::mirror::state::map::read_range;
use crate::mirror::state::runs::digest;

/// A longer gap is not compared, which bounds the memory.
const GAP_RECORDS_MAX: u64 = 4_000_000;
/// How far beyond a gap's own length its records are looked for: first nearby, where they nearly always are.
const MARGINS: [u64; 2] = [0, 500_000];
/// After so many gaps that are no repeats, another producer is at work, and the other gaps are not compared.
const UNKNOWN_GAPS_MAX: usize = 3;

/// Returns the gaps between runs that do not consist of repeats. One at the end never does: it can hold new records that
/// equal their predecessors.
pub(super) async fn unknown(
    client: &Client,
    place: (&str, u32),
    log: &Range<u64>,
    gaps: &[Range<u64>],
) -> Result<Vec<Range<u64>>, Error> {
    let mut unknown = Vec::new();
    for gap in gaps {
        let is_compared = gap.end < log.end
            && gap.end - gap.start <= GAP_RECORDS_MAX
            && unknown.len() < UNKNOWN_GAPS_MAX;
        if !(is_compared && is_repeat(client, place, log, gap, gaps).await?) {
            unknown.push(gap.clone());
        }
    }
    Ok(unknown)
}

async fn is_repeat(
    client: &Client,
    place: (&str, u32),
    log: &Range<u64>,
    gap: &Range<u64>,
    gaps: &[Range<u64>],
) -> Result<bool, Error> {
    let mut unmatched = HashSet::default();
    let collect = |record: &ConsumedRecord| {
        unmatched.insert(digest(record));
        ControlFlow::Continue(())
    };
    let _ = read_range(client, place, gap.clone(), collect).await?;
    let mut compare = |record: &ConsumedRecord| {
        let next_gap = gaps.get(gaps.partition_point(|it| it.end <= record.offset));
        if next_gap.is_none_or(|it| !it.contains(&record.offset)) {
            unmatched.remove(&digest(record));
        }
        if unmatched.is_empty() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    for reach in MARGINS.map(|margin| gap.end - gap.start + margin) {
        for around in [
            gap.end..log.end.min(gap.end + reach),
            log.start.max(gap.start.saturating_sub(reach))..gap.start,
        ] {
            if read_range(client, place, around, &mut compare)
                .await?
                .is_break()
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
