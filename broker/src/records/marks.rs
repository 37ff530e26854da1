//! The marks of a partition: up to which input each writer of a `transform` has stored its results here (S32).
//!
//! Pure, and a function of the log alone (S13). A mark is removed only when the table is full, so a wrong clock alone
//! removes none (S29).
//!
//! Checkpoint, little endian:
//!
//! ```text
//! writers u32 | per writer, oldest append first: id u64 | mark u64 | last index u64 | last broker time ms u64
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use qute_proto::ids::ProducerId;

const WRITERS_MAX: usize = 32_768;
/// A full table takes a new writer only in place of one that has stored nothing for this long.
const KEPT_DAYS: u64 = 30;
const KEPT_MS: u64 = KEPT_DAYS * 24 * 60 * 60 * 1000;

/// What a new writer is told about a full table.
pub fn table_is_full() -> String {
    format!(
        "{WRITERS_MAX} writers have transformed into the partition within {KEPT_DAYS} days, which is the limit. Each input \
         partition of a group is one writer, and a new one after each reset"
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Writer {
    mark: u64,
    last_index: u64,
    last_time_ms: u64,
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    writers: BTreeMap<ProducerId, Writer>,
    /// By the Raft index of the last append.
    order: BTreeMap<u64, ProducerId>,
}

impl Marks {
    /// The mark of a writer; 0 if it has none.
    #[must_use]
    pub fn get(&self, writer: ProducerId) -> u64 {
        self.writers.get(&writer).map_or(0, |it| it.mark)
    }

    /// Whether the writer may have had a mark that was removed. A table that has removed one stays full.
    #[must_use]
    pub fn may_have_evicted(&self, writer: ProducerId) -> bool {
        self.writers.len() >= WRITERS_MAX && !self.writers.contains_key(&writer)
    }

    /// Whether the writer can have a mark. The writers in flight may all be new ones.
    #[must_use]
    pub fn has_room(&self, writer: ProducerId, in_flight: usize, now_ms: u64) -> bool {
        let surplus = (self.writers.len() + in_flight).checked_sub(WRITERS_MAX);
        self.writers.contains_key(&writer) || surplus.is_none_or(|it| self.is_old(it, now_ms))
    }

    /// Whether the writer at this place in the order may be removed.
    fn is_old(&self, place: usize, now_ms: u64) -> bool {
        let writer = self
            .order
            .values()
            .nth(place)
            .and_then(|id| self.writers.get(id));
        writer.is_some_and(|it| it.last_time_ms.saturating_add(KEPT_MS) < now_ms)
    }

    /// Moves a mark by the batch at `index`. The calls are in log order.
    pub fn record(&mut self, id: ProducerId, mark: u64, index: u64, time_ms: u64) {
        let writer = Writer {
            mark,
            last_index: index,
            last_time_ms: time_ms,
        };
        if let Some(before) = self.writers.insert(id, writer) {
            self.order.remove(&before.last_index);
        }
        self.order.insert(index, id);
        while self.writers.len() > WRITERS_MAX
            && self.is_old(0, time_ms)
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.writers.remove(&oldest);
        }
    }

    /// Appends the checkpoint form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(u32::try_from(self.order.len()).unwrap_or(u32::MAX));
        for (id, writer) in self
            .order
            .values()
            .filter_map(|id| self.writers.get_key_value(id))
        {
            for field in [id.0, writer.mark, writer.last_index, writer.last_time_ms] {
                out.put_u64_le(field);
            }
        }
    }

    /// Takes the checkpoint form from the front of `input`; `None` if it is malformed.
    pub fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut marks = Self::default();
        for _ in 0..input.try_get_u32_le().ok()? {
            let mut field = || input.try_get_u64_le().ok();
            let id = ProducerId(field()?);
            let writer = Writer {
                mark: field()?,
                last_index: field()?,
                last_time_ms: field()?,
            };
            if marks.writers.insert(id, writer).is_some()
                || marks.order.insert(writer.last_index, id).is_some()
            {
                return None;
            }
        }
        Some(marks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s32_full_table_takes_a_new_writer_only_in_place_of_an_old_one() {
        let mut marks = Marks::default();
        let (last, new) = (u64::try_from(WRITERS_MAX).unwrap(), ProducerId(u64::MAX));
        for id in 1..last {
            marks.record(ProducerId(id), 7, id, id);
        }
        assert!(marks.has_room(new, 0, last) && !marks.has_room(new, 1, last));
        assert!(!marks.may_have_evicted(new));
        // However late it is, nothing is removed while there is room.
        let later = KEPT_MS + 2;
        marks.record(ProducerId(last), 7, last, later);
        assert_eq!(marks.get(ProducerId(1)), 7);
        assert!(marks.has_room(new, 0, later));
        marks.record(new, 9, last + 1, later);
        assert_eq!([1, 2, new.0].map(|id| marks.get(ProducerId(id))), [0, 7, 9]);
        assert!(marks.may_have_evicted(ProducerId(1)) && !marks.may_have_evicted(ProducerId(2)));
        assert!(!marks.has_room(ProducerId(1), 0, later));
        assert!(marks.has_room(ProducerId(2), 0, later));
    }

    #[test]
    fn checkpoint_has_golden_bytes_and_refuses_a_shorter_one() {
        let mut marks = Marks::default();
        marks.record(ProducerId(5), 1, 2, 3);
        marks.record(ProducerId(5), 6, 7, 8);
        let mut bytes = Vec::new();
        marks.encode(&mut bytes);
        let fields = [5_u64, 6, 7, 8].map(u64::to_le_bytes).concat();
        assert_eq!(bytes, [&[1, 0, 0, 0], &fields[..]].concat());
        assert_eq!(Marks::decode(&mut &bytes[..]), Some(marks));
        assert_eq!(Marks::decode(&mut &bytes[..bytes.len() - 1]), None);
    }
}
