//! Puts tombstones into the first gaps between the records of a snapshot. Pure.

use std::ops::Range;

use qute_proto::batch::{BatchView, Record};

use crate::fetch::item::{Entry, Item};

/// After the last record, tombstones go in batches of so many.
const TOMBSTONES_MAX: u64 = 1024;

pub(super) struct Merge {
    /// What has yet to be served.
    pub(super) offsets: Range<u64>,
    pub(super) tombstones: Vec<Record>,
}

impl Merge {
    /// What is served of a batch whose records, after its marker, have these offsets.
    pub(super) fn batch(
        &mut self,
        batch: BatchView,
        offsets: impl Iterator<Item = u64>,
    ) -> Option<Item> {
        let mut entries = Vec::new();
        for (number, offset) in (1..).zip(offsets) {
            if self.offsets.contains(&offset) {
                self.fill(&mut entries, offset);
                entries.push((offset, Entry::Stored(number)));
                self.offsets.start = offset + 1;
            }
        }
        (!entries.is_empty()).then_some(Item::Sparse(Some(batch), entries))
    }

    /// The next item after the last batch, while offsets are left.
    pub(super) fn rest(&mut self) -> Item {
        let mut entries = Vec::new();
        self.fill(
            &mut entries,
            self.offsets.end.min(self.offsets.start + TOMBSTONES_MAX),
        );
        if entries.is_empty() {
            self.offsets.start = self.offsets.end;
            return Item::Gap(self.offsets.end);
        }
        Item::Sparse(None, entries)
    }

    fn fill(&mut self, entries: &mut Vec<(u64, Entry)>, end: u64) {
        while self.offsets.start < end
            && let Some(tombstone) = self.tombstones.pop()
        {
            entries.push((self.offsets.start, Entry::Tombstone(Box::new(tombstone))));
            self.offsets.start += 1;
        }
    }
}
