//! What a commit says besides its offset: the finished records above it. A restart then repeats only what was
//! open.

use std::ops::Range;

use qute_env::Threshold;
use qute_proto::internal::CommitMetadata;
use qute_proto::v1::Fingerprint;

/// The longest field of finished ranges. Groups store up to 4 KiB of metadata, and other fields may follow.
const TEXT_BYTES_MAX: Threshold<usize> =
    Threshold::new("client.progress_bytes_max", 3 * 1024, &[8, 20]);
/// The plan of a transform is no longer.
const PLAN_BYTES_MAX: usize = 4000;

/// Names ranges above `offset`, which are in order. Those that do not fit are left out: their records come again.
pub(super) fn encode(offset: u64, finished: impl Iterator<Item = Range<u64>>) -> String {
    let mut metadata = CommitMetadata::default();
    if !metadata.push_finished(offset, finished, TEXT_BYTES_MAX.get()) {
        qute_env::reached("client.progress_truncated");
    }
    metadata.into_string()
}

/// Joins all fields. If they are too long, the finished ranges are left out.
pub(super) fn compose<'a>(
    finished: &'a str,
    partitions: Option<u32>,
    seen: Option<Fingerprint>,
    plan: &str,
) -> CommitMetadata<'a> {
    let mut others = CommitMetadata::default();
    if let Some(count) = partitions {
        others.push_initial_partitions(count);
    }
    // Only the text of another program leaves no room for it.
    if let Some(seen) = seen.filter(|_| plan.len() <= PLAN_BYTES_MAX) {
        others.push_seen(&seen);
    }
    others.push_fields(plan);
    let others = others.into_string();
    let fits = finished.len() + others.len() < CommitMetadata::BYTES_MAX;
    let mut metadata = CommitMetadata::new(if fits { finished } else { "" });
    metadata.push_fields(&others);
    metadata
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn plan_is_kept_at_the_expense_of_the_ranges() {
        let seen = Some(Fingerprint::new(8, 5, None));
        let text = compose("done=2+3", Some(4), seen, "writer=7;limit=9").into_string();
        assert_eq!(text, "done=2+3;partitions=4;seen=8@5;writer=7;limit=9");
        assert_eq!(compose("", Some(0), None, "").into_string(), "partitions=0");
        let long = format!("out={}", "0".repeat(4090));
        assert_eq!(compose("done=2+3", None, seen, &long).into_string(), long);
    }

    proptest! {
        #[test]
        fn ranges_beyond_the_limit_are_left_out(distances in proptest::collection::vec((1_u64..1 << 40, 1_u64..1 << 40), 0..600)) {
            let mut end = 7;
            let ranges: Vec<_> = distances.iter().map(|(open, done)| {
                let start = end + open;
                end = start + done;
                start..end
            }).collect();
            let text = encode(7, ranges.iter().cloned());
            prop_assert!(text.len() <= TEXT_BYTES_MAX.get());
            let decoded = CommitMetadata::new(&text).finished(7);
            prop_assert!(ranges.starts_with(&decoded));
            prop_assert!(decoded.len() == ranges.len() || text.len() > TEXT_BYTES_MAX.get() - 40);
        }
    }
}
