//! What a commit says besides its offset: the finished records above it. A restart then repeats only what was
//! open.
//!
//! The text is stored as the metadata of the commit, for example `done=2+3,1+10`: after the committed offset, 2
//! records are open, 3 are done, 1 is open, and 10 are done. Everything behind them comes again. Fields that are
//! unknown are ignored, as are texts of other clients.
//!
//! Fields are separated by `;`. `partitions=4` says that the topic had 4 partitions when the group began to read it.
//! `writer`, `limit` and `out` are the plan of a transform.

use std::fmt::Write as _;
use std::ops::Range;

use qute_env::Threshold;

/// The longest text. Groups store up to 4 KiB of metadata, and other fields may follow.
const TEXT_BYTES_MAX: Threshold<usize> =
    Threshold::new("client.progress_bytes_max", 3 * 1024, &[8, 20]);
const FIELD: &str = "done=";
const PARTITIONS_FIELD: &str = "partitions=";
const PLAN_FIELDS: [&str; 3] = ["writer=", "limit=", "out="];
const METADATA_BYTES_MAX: usize = 4096;

/// Names ranges above `offset`, which are in order. Those that do not fit are left out: their records come again.
pub(super) fn encode(offset: u64, finished: impl Iterator<Item = Range<u64>>) -> String {
    let (mut text, mut end) = (String::new(), offset);
    for range in finished {
        let length = text.len();
        text.push_str(if length == 0 { FIELD } else { "," });
        let (open, done) = (range.start - end, range.end - range.start);
        // Writing to a text does not fail.
        let _ = write!(text, "{open}+{done}");
        if text.len() > TEXT_BYTES_MAX.get() {
            text.truncate(length);
            qute_env::reached("client.progress_truncated");
            break;
        }
        end = range.end;
    }
    text
}

/// The ranges that [`encode`] has named.
pub(crate) fn decode(offset: u64, text: &str) -> Vec<Range<u64>> {
    let mut fields = text.split(';');
    let ranges = fields.find_map(|field| field.strip_prefix(FIELD));
    let mut end = offset;
    let parse = |pair: &str| {
        let (open, done) = pair.split_once('+')?;
        let start = end.checked_add(open.parse().ok()?)?;
        end = start.checked_add(done.parse().ok()?)?;
        Some(start..end)
    };
    ranges
        .into_iter()
        .flat_map(|ranges| ranges.split(','))
        .map_while(parse)
        .collect()
}

/// Appends the number of partitions that the group began with.
fn with_initial_partitions(text: String, partitions: Option<u32>) -> String {
    match partitions {
        None => text,
        Some(count) if text.is_empty() => format!("{PARTITIONS_FIELD}{count}"),
        Some(count) => format!("{text};{PARTITIONS_FIELD}{count}"),
    }
}

/// Joins all fields. If they are too long, the finished ranges are left out.
pub(super) fn compose(finished: String, partitions: Option<u32>, plan: &str) -> String {
    let has_finished = !finished.is_empty();
    let text = match with_initial_partitions(finished, partitions) {
        text if text.is_empty() || plan.is_empty() => text + plan,
        text => format!("{text};{plan}"),
    };
    match text.len() > METADATA_BYTES_MAX && has_finished {
        true => compose(String::new(), partitions, plan),
        false => text,
    }
}

/// The fields that are the plan of a transform. Members that do not transform keep them.
pub(super) fn plan(text: &str) -> String {
    let is_of_plan = |field: &&str| PLAN_FIELDS.iter().any(|name| field.starts_with(name));
    Vec::from_iter(text.split(';').filter(is_of_plan)).join(";")
}

/// The number that [`with_initial_partitions`] has appended.
pub(crate) fn initial_partitions(text: &str) -> Option<u32> {
    let mut fields = text.split(';');
    fields.find_map(|field| field.strip_prefix(PARTITIONS_FIELD)?.parse().ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn finished_ranges_are_written_as_distances() {
        let text = encode(100, [102..105, 106..116].into_iter());
        assert_eq!(text, "done=2+3,1+10");
        assert_eq!(decode(100, &text), [102..105, 106..116]);
        assert_eq!(encode(100, std::iter::empty()), "");
    }

    #[test]
    fn text_of_another_client_names_no_ranges() {
        for text in [
            "",
            "host-1",
            "done=",
            "done=x+1",
            "done=1",
            "done=1+18446744073709551615",
        ] {
            assert_eq!(decode(100, text), [], "{text}");
        }
        assert_eq!(
            decode(100, "producer=7;done=1+1,1+2,x"),
            [101..102, 103..105]
        );
    }

    #[test]
    fn partition_count_is_an_optional_field_beside_the_ranges() {
        let text = with_initial_partitions("done=2+3,1+10".to_owned(), Some(4));
        assert_eq!(text, "done=2+3,1+10;partitions=4");
        assert_eq!(decode(100, &text), [102..105, 106..116]);
        assert_eq!(initial_partitions(&text), Some(4));
        assert_eq!(
            with_initial_partitions(String::new(), Some(0)),
            "partitions=0"
        );
        for text in ["", "done=2+3", "partitions=", "partitions=-1"] {
            assert_eq!(initial_partitions(text), None, "{text}");
        }
    }

    #[test]
    fn plan_is_kept_at_the_expense_of_the_ranges() {
        let text = compose("done=2+3".to_owned(), Some(4), "writer=7;limit=9");
        assert_eq!(text, "done=2+3;partitions=4;writer=7;limit=9");
        assert_eq!(plan(&text), "writer=7;limit=9");
        let long = format!("out={}", "0".repeat(4090));
        assert_eq!(compose("done=2+3".to_owned(), None, &long), long);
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
            let decoded = decode(7, &text);
            prop_assert!(ranges.starts_with(&decoded));
            prop_assert!(decoded.len() == ranges.len() || text.len() > TEXT_BYTES_MAX.get() - 40);
        }
    }
}
