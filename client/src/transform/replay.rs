//! The inputs that an earlier holder may have stored results of, and whether the handler routes them as it did then. Pure.
//!
//! A batch moves the mark behind its last input. So the input just below a partition's mark had a result there. If that input now
//! has results, and none there, the handler has broken the rule of S32. Nothing is known about the other inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use qute_proto::ids::PartitionId;

/// Inputs beyond so many ranges are compared only with marks that were learned before them.
const RANGES_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The limit of the plan that the claim has begun with.
    end: u64,
    /// The inputs below it that have had results here, in order.
    routed: Vec<Range<u64>>,
    /// Where inputs that are yet to come had results.
    awaited: BTreeMap<u64, BTreeSet<PartitionId>>,
    /// Inputs that are known to have other partitions now, until they are reported.
    pub(super) rerouted: BTreeSet<u64>,
}

impl Replay {
    pub(super) fn below(end: u64) -> Self {
        Self {
            end,
            ..Self::default()
        }
    }

    pub(super) fn has(&self, input: u64) -> bool {
        input < self.end
    }

    /// The results of the next input go to these partitions.
    pub(super) fn route(&mut self, input: u64, places: &[PartitionId]) {
        let has_room = self.routed.len() < RANGES_MAX;
        match self.routed.last_mut() {
            Some(last) if last.end == input => last.end += 1,
            _ if has_room => self.routed.push(input..input + 1),
            _ => {}
        }
        let before = self.awaited.remove(&input).unwrap_or_default();
        if before.iter().any(|place| !places.contains(place)) {
            self.rerouted.insert(input);
        }
    }

    /// The input had a result in this partition, and has none for it so far.
    pub(super) fn expect(&mut self, input: u64, place: PartitionId) {
        if self.routed.iter().any(|range| range.contains(&input)) {
            self.rerouted.insert(input);
        } else if self.has(input) {
            self.awaited.entry(input).or_default().insert(place);
        }
    }
}
