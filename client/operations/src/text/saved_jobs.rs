//! The unfinished jobs of a partition in a backup. They are one string, since a queue can have a million.
//!
//! Items are separated by commas: `GAP JOBS STATE DUE_MS ATTEMPTS CRASHES SINCE_MS`. The gap is the number of finished offsets
//! since the item before, or since 0. Zeros at the end of an item are left out.

use std::fmt::Write as _;

use qute_client::group::SavedJobs;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serializer};

use super::parse_state;

pub(crate) fn serialize<S: Serializer>(
    jobs: &[SavedJobs],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let (mut text, mut end) = (String::new(), 0);
    for it in jobs {
        let (gap, count) = (it.offsets.start - end, it.offsets.end - it.offsets.start);
        // A string takes everything.
        let _ = write!(
            text,
            "{gap} {count} {} {} {} {} {}",
            it.state, it.due_ms, it.attempts, it.crashes, it.since_ms
        );
        while text.ends_with(" 0") {
            text.truncate(text.len() - 2);
        }
        text.push(',');
        end = it.offsets.end;
    }
    text.pop();
    serializer.serialize_str(&text)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<SavedJobs>, D::Error> {
    let mut jobs = Vec::<SavedJobs>::new();
    for item in String::deserialize(deserializer)?.split_terminator(',') {
        let read = parse(item, jobs.last().map_or(0, |it| it.offsets.end));
        jobs.push(read.ok_or_else(|| D::Error::custom(format!("unreadable jobs '{item:.80}'")))?);
    }
    Ok(jobs)
}

fn parse(item: &str, after: u64) -> Option<SavedJobs> {
    let mut words = item.split(' ');
    let mut next = || words.next().unwrap_or("0");
    let start = after.checked_add(next().parse().ok()?)?;
    let jobs = SavedJobs {
        offsets: start..start.checked_add(next().parse().ok()?)?,
        state: parse_state(next()).ok()?,
        due_ms: next().parse().ok()?,
        attempts: next().parse().ok()?,
        crashes: next().parse().ok()?,
        since_ms: next().parse().ok()?,
    };
    (!jobs.offsets.is_empty() && words.next().is_none()).then_some(jobs)
}
