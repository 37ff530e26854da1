//! Which dead letters a run takes. Pure.

use qute_client::{ConsumedRecord, DeadLetterOrigin, Record, raw};
use qute_proto::batch::RecordRef;
use serde::{Deserialize, Serialize};

/// A letter has to match one item of each list that is not empty. Commits store this, so its meaning must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Selection {
    /// Parts of errors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<String>,
    /// Whole errors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// Topics in which the records have failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Partitions and offsets in the topic of dead letters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<(u32, u64)>,
}

impl Selection {
    pub(super) fn takes(&self, letter: &Letter<'_>) -> bool {
        fn allows<T>(list: &[T], matches: impl Fn(&T) -> bool) -> bool {
            list.is_empty() || list.iter().any(matches)
        }
        let origin = &letter.origin;
        allows(&self.causes, |it| origin.error.contains(it))
            && allows(&self.errors, |it| origin.error == *it)
            && allows(&self.origins, |it| origin.topic == *it)
            && allows(&self.records, |it| letter.place() == *it)
    }
}

/// A record with the headers of a dead letter.
pub(super) struct Letter<'a> {
    record: &'a ConsumedRecord,
    pub(super) origin: DeadLetterOrigin,
}

impl<'a> Letter<'a> {
    pub(super) fn of(record: &'a ConsumedRecord) -> Option<Self> {
        let origin = record.dead_letter_origin()?;
        Some(Self { record, origin })
    }

    pub(super) fn place(&self) -> (u32, u64) {
        (self.record.partition, self.record.offset)
    }

    /// The record as it was before it failed.
    pub(super) fn revived(&self, topic: &str) -> Record {
        raw::revived(self.record, topic)
    }

    /// The size of that record.
    pub(super) fn size_bytes(&self) -> usize {
        counted_bytes(self.record)
    }
}

pub(super) fn counted_bytes(record: &ConsumedRecord) -> usize {
    let record = RecordRef {
        timestamp_ms: record.timestamp_ms,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &record.headers,
    };
    record.counted_bytes()
}
