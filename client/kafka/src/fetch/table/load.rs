//! What one connection has got of a compacted partition since offset 0. It outlives cursors, which seeks and pauses end.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use qute_proto::batch::{Record, RecordHeader};
use qute_proto::ids::TopicId;
use tokio::time::Instant;

use super::index::Index;
use crate::budget::{Budget, Reservation};
use crate::fetch::item::Item;

const KEY_OVERHEAD_BYTES: usize = 128;
const HEADER_OVERHEAD_BYTES: usize = 80;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The id of a snapshot topic, and the bounds of its partition.
pub(super) type Snapshots = (TopicId, Range<u64>);

#[derive(Default)]
pub(in crate::fetch) struct Load {
    keys: Keys,
    /// No key that the consumer has is deleted below this offset.
    horizon: u64,
    /// Below this offset, the log is no substitute for the snapshot.
    snapshot_until: u64,
    /// Where the log takes over before the cut, so that later records can delete its keys.
    pub(super) history_start: Option<u64>,
    /// The result of the last scan, so that a seek needs none.
    pub(super) scanned: Option<(Snapshots, Option<Arc<Index>>)>,
    warned_at: Option<Instant>,
}

#[derive(Default)]
enum Keys {
    #[default]
    Unknown,
    Known {
        keys: BTreeMap<Box<[u8]>, Key>,
        budget: Budget,
        memory: Reservation,
    },
    TooMany,
}

struct Key {
    first_at: u64,
    deleted_at: Option<u64>,
    /// Those of its first record. Quix Streams finds a key's store by a header, also that of a tombstone.
    headers: Box<[RecordHeader]>,
    /// The cut of the last snapshot that was found to have it.
    lives_at: u64,
}

/// How a snapshot is served. The header of the parent module has the reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Course {
    ToCut,
    ToLogStart,
    /// The keys have to be compared with those of the snapshot.
    Overtaken,
    OvertakenWithTooManyKeys,
    Unknown,
}

impl Load {
    pub(in crate::fetch) fn begin(&mut self, budget: &Budget) {
        self.keys = Keys::Known {
            keys: BTreeMap::new(),
            budget: budget.clone(),
            memory: Reservation::default(),
        };
        (self.horizon, self.snapshot_until) = (0, 0);
    }

    pub(in crate::fetch) fn finish(&mut self) {
        (self.keys, self.snapshot_until) = (Keys::Unknown, 0);
    }

    /// S38: after a fork, the same bounds can hold another snapshot.
    pub(in crate::fetch) fn forget_scan(&mut self) {
        self.scanned = None;
    }

    pub(in crate::fetch) fn is_under_way(&self) -> bool {
        !matches!(self.keys, Keys::Unknown)
    }

    pub(in crate::fetch) fn needs_snapshot_at(&self, offset: u64) -> bool {
        offset < self.snapshot_until
    }

    /// Consumers repeat a refused fetch many times a second.
    pub(in crate::fetch) fn is_warning_due(&mut self) -> bool {
        let is_due = self
            .warned_at
            .is_none_or(|it| it.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }

    /// The consumer may get this item, from this offset on.
    pub(in crate::fetch) fn note(&mut self, item: &Item, from: u64) {
        if matches!(item, Item::Log(_)) || self.history_start.is_some_and(|it| item.end() > it) {
            self.horizon = 0;
        }
        if matches!(self.keys, Keys::Known { .. }) {
            // No consumer gets past a batch that does not decode, and its answer says so.
            let _ = item.for_each(from, |offset, record| self.note_record(offset, record));
        }
    }

    fn note_record(&mut self, offset: u64, mut record: Record) {
        let (
            Keys::Known {
                keys,
                budget,
                memory,
            },
            Some(name),
        ) = (&mut self.keys, record.key.clone())
        else {
            return;
        };
        let is_deletion = record.value.take().is_none();
        if let Some(key) = keys.get_mut(&*name) {
            key.first_at = key.first_at.min(offset);
            key.deleted_at = is_deletion.then_some(offset);
        } else if !is_deletion {
            let bytes = record.as_ref().size_bytes()
                + KEY_OVERHEAD_BYTES
                + record.headers.len() * HEADER_OVERHEAD_BYTES;
            let Some(more) = budget.try_reserve(bytes) else {
                self.keys = Keys::TooMany;
                return;
            };
            memory.merge(more);
            for value in record.headers.iter_mut().flat_map(|it| &mut it.value) {
                *value = Bytes::copy_from_slice(value);
            }
            let headers = record.headers.into();
            keys.insert(
                Box::from(&*name),
                Key {
                    first_at: offset,
                    deleted_at: None,
                    headers,
                    lives_at: 0,
                },
            );
        }
    }

    /// Forgets what was read ahead of `offset`, and decides how the snapshot with this cut is served from there.
    pub(super) fn course(&mut self, offset: u64, log_start: u64, cut: u64) -> Course {
        if let Keys::Known { keys, .. } = &mut self.keys {
            keys.retain(|_, key| key.first_at < offset);
            for key in keys.values_mut() {
                if key.deleted_at.take_if(|it| *it >= offset).is_some() {
                    self.horizon = 0;
                }
            }
        }
        if offset == 0 {
            self.horizon = cut;
        }
        self.snapshot_until = self.snapshot_until.min(cut);
        match self.keys {
            Keys::Unknown => Course::Unknown,
            _ if self.horizon == cut => Course::ToCut,
            _ if self.horizon >= log_start && !self.needs_snapshot_at(offset) => Course::ToLogStart,
            Keys::Known { .. } => Course::Overtaken,
            Keys::TooMany => Course::OvertakenWithTooManyKeys,
        }
    }

    pub(super) fn serve_snapshot_until(&mut self, cut: u64) {
        self.snapshot_until = cut;
    }

    /// The snapshot with this cut has the key.
    pub(super) fn mark(&mut self, name: &[u8], cut: u64) {
        if let Keys::Known { keys, .. } = &mut self.keys
            && let Some(key) = keys.get_mut(name)
        {
            key.lives_at = cut;
        }
    }

    /// Deletions of the consumer's keys that were not marked.
    pub(super) fn tombstones(&mut self, cut: u64, timestamp_ms: i64) -> Vec<Record> {
        let Keys::Known { keys, .. } = &self.keys else {
            return Vec::new();
        };
        let dead = keys
            .iter()
            .filter(|(_, key)| key.deleted_at.is_none() && key.lives_at != cut);
        let tombstones = Vec::from_iter(dead.map(|(name, key)| Record {
            offset_delta: 0,
            timestamp_ms,
            key: Some(Bytes::copy_from_slice(name)),
            value: None,
            headers: key.headers.to_vec(),
        }));
        match tombstones.is_empty() {
            true => self.horizon = cut,
            false => (self.horizon, self.snapshot_until) = (0, cut),
        }
        tombstones
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A load that has got these keys from the snapshot with the cut 10. A minus stands for a tombstone.
    fn load(budget: &Budget, records: &[&'static str]) -> Load {
        let mut load = Load::default();
        load.begin(budget);
        assert_eq!(load.course(0, 5, 10), Course::ToCut);
        for (offset, text) in (0..).zip(records) {
            let (key, value) = (
                Some(text.trim_start_matches('-').into()),
                (!text.starts_with('-')).then(Bytes::new),
            );
            load.note_record(
                offset,
                Record {
                    offset_delta: 0,
                    timestamp_ms: 0,
                    key,
                    value,
                    headers: Vec::new(),
                },
            );
        }
        load
    }

    #[test]
    fn what_was_only_read_ahead_does_not_count() {
        let mut load = load(
            &Budget::new(1000),
            &["kept", "gone", "seen", "-seen", "-gone", "unseen"],
        );
        assert_eq!(load.course(4, 8, 20), Course::Overtaken);
        load.mark(b"kept", 20);
        assert_eq!(
            Vec::from_iter(load.tombstones(20, 0).into_iter().flat_map(|it| it.key)),
            ["gone"]
        );
        assert!(load.needs_snapshot_at(19) && !load.needs_snapshot_at(20));
    }

    #[test]
    fn too_many_keys_free_their_memory_and_matter_only_once_the_cut_is_deleted() {
        let budget = Budget::new(200);
        let mut load = load(&budget, &["a", "b"]);
        assert_eq!(budget.used(), 0);
        assert_eq!(load.course(2, 10, 10), Course::ToCut);
        assert_eq!(load.course(2, 10, 20), Course::ToLogStart);
        assert_eq!(load.course(2, 11, 20), Course::OvertakenWithTooManyKeys);
    }
}
