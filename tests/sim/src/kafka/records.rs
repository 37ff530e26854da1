//! Checks that no acknowledged record is lost, doubled or reordered, and that the group skips none.
//!
//! The log has exactly the acknowledged records, and at most once each record whose outcome is unknown. A record that is sent again in
//! another epoch counts as another record.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

/// A partition and an offset.
type Place = (i32, i64);

#[derive(Default)]
pub(super) struct Records {
    starts: BTreeMap<i32, i64>,
    /// By producer.
    last: BTreeMap<i64, Place>,
    acknowledged: BTreeMap<Place, String>,
    /// Records with an unknown outcome, and their partitions.
    in_doubt: BTreeSet<(i32, String)>,
    handled: BTreeMap<Place, String>,
}

impl Records {
    pub(super) fn begin_at(&mut self, partition: i32, offset: i64) {
        self.starts.insert(partition, offset);
    }

    pub(super) fn acknowledge(&mut self, producer: i64, place: Place, value: String) -> Result<()> {
        let last = self.last.insert(producer, place);
        ensure!(
            last < Some(place),
            "producer {producer} got {place:?} after {last:?}"
        );
        ensure!(
            self.acknowledged.insert(place, value).is_none(),
            "two records were acknowledged at {place:?}"
        );
        Ok(())
    }

    pub(super) fn doubt(&mut self, partition: i32, value: String) {
        self.in_doubt.insert((partition, value));
    }

    pub(super) fn handle(&mut self, place: Place, value: &str) -> Result<()> {
        let (partition, offset) = place;
        let follows =
            offset == self.start(partition) || self.handled.contains_key(&(partition, offset - 1));
        ensure!(follows, "the group has skipped the record before {place:?}");
        let first = self
            .handled
            .entry(place)
            .or_insert_with(|| value.to_owned());
        ensure!(first == value, "two records were read at {place:?}");
        Ok(())
    }

    /// Once the group has committed the partition's `end`.
    pub(super) fn judge(&self, partition: i32, end: i64) -> Result<()> {
        let mut in_doubt = self.in_doubt.clone();
        for place in (self.start(partition)..end).map(|it| (partition, it)) {
            let (wanted, found) = (self.acknowledged.get(&place), self.handled.get(&place));
            let is_right = found.is_some_and(|found| match wanted {
                Some(wanted) => wanted == found,
                None => in_doubt.remove(&(partition, found.clone())),
            });
            ensure!(
                is_right,
                "at {place:?}, {wanted:?} was acknowledged and {found:?} was read"
            );
        }
        let lost = self
            .acknowledged
            .range((partition, end)..(partition + 1, 0))
            .next();
        ensure!(lost.is_none(), "{lost:?} is beyond the end");
        Ok(())
    }

    /// The offsets and values that the group has read.
    pub(super) fn log(&self, partition: i32) -> Vec<(i64, String)> {
        let handled = self.handled.range((partition, 0)..(partition + 1, 0));
        handled
            .map(|(place, value)| (place.1, value.clone()))
            .collect()
    }

    fn start(&self, partition: i32) -> i64 {
        self.starts.get(&partition).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(offsets: [i64; 2], read: &[(i64, &str)], end: i64) -> bool {
        let mut records = Records::default();
        offsets
            .into_iter()
            .zip(["a", "b"])
            .all(|(at, it)| records.acknowledge(7, (0, at), it.to_owned()).is_ok())
            && read
                .iter()
                .all(|&(at, it)| records.handle((0, at), it).is_ok())
            && records.judge(0, end).is_ok()
    }

    #[test]
    fn record_in_doubt_is_stored_at_most_once_and_replaces_no_other() {
        let passes = |log: &[&str]| {
            let mut records = Records::default();
            records.acknowledge(7, (0, 0), "a".to_owned()).unwrap();
            records.doubt(0, "b".to_owned());
            for (offset, value) in (0..).zip(log) {
                records.handle((0, offset), value).unwrap();
            }
            records.judge(0, log.len().try_into().unwrap()).is_ok()
        };
        assert!(passes(&["a"]) && passes(&["a", "b"]));
        assert!(!passes(&["a", "b", "b"]) && !passes(&["b"]) && !passes(&["a", "refused"]));
    }

    #[test]
    fn lost_doubled_reordered_and_skipped_records_are_violations() {
        assert!(passes([0, 1], &[(0, "a"), (0, "a"), (1, "b")], 2));
        assert!(!passes([0, 1], &[(0, "a")], 1));
        assert!(!passes([0, 2], &[(0, "a"), (1, "b"), (2, "b")], 3));
        assert!(!passes([1, 0], &[(0, "b"), (1, "a")], 2));
        assert!(!passes([0, 1], &[(1, "b"), (0, "a")], 2));
        assert!(!passes([0, 1], &[(0, "a")], 2));
    }
}
