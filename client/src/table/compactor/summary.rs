//! What a commit says about its snapshot, so that the next round need not read it. Pure.
//!
//! A summary is a hint: nothing is deleted on its word. It has no checksum, since commits are shown to those who may not read records.

use qute_proto::ids::TopicId;
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::v1::Fingerprint;

use crate::table::format::{Cut, Header};
use crate::table::scan::Snapshot;

#[derive(Debug, Clone, Copy)]
pub(super) struct Summary {
    pub(super) snapshots_id: TopicId,
    pub(super) snapshot: Snapshot,
    /// No other snapshot begins between this one and this offset.
    pub(super) end: u64,
}

impl Summary {
    /// The whole metadata of the commit.
    pub(super) fn encode(&self) -> String {
        let Snapshot {
            header,
            start,
            bytes,
            last,
            ..
        } = self.snapshot;
        let mut metadata = CommitMetadata::default();
        if let Some(seen) = header.cut.known() {
            metadata.push_seen(&seen);
        }
        let numbers = [
            header.cut.offset,
            header.cut.time_ms,
            header.records,
            bytes,
            start,
            last.offset,
            last.broker_time_ms,
            self.end,
        ];
        let mut numbers = numbers.map(|it| it.to_string()).join(",");
        if self.snapshot.has_deletion {
            numbers.push_str(",1");
        }
        metadata.push_fields(&format!(
            "{}{},{numbers}",
            Field::Snapshot.prefix(),
            self.snapshots_id
        ));
        metadata.into_string()
    }

    pub(super) fn decode(topic_id: TopicId, metadata: &str) -> Option<Self> {
        let metadata = CommitMetadata::new(metadata);
        let mut parts = metadata.get(Field::Snapshot)?.split(',');
        let snapshots_id = parts.next()?.parse().ok()?;
        let mut number = || parts.next()?.parse::<u64>().ok();
        let cut = Cut {
            offset: number()?,
            time_ms: number()?,
        };
        let records = number()?;
        let mut snapshot = Snapshot {
            header: Header {
                topic_id,
                cut,
                records,
            },
            stored: records,
            has_deletion: false,
            bytes: number()?,
            start: number()?,
            last: Fingerprint::new(number()?, number()?, None),
        };
        let end = number()?;
        snapshot.has_deletion = number() == Some(1);
        let fits = snapshot.start.checked_add(records)? <= snapshot.last.offset
            && snapshot.last.offset < end;
        fits.then_some(Self {
            snapshots_id,
            snapshot,
            end,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_its_golden_text_and_is_absent_if_cut_off() {
        let text = format!(
            "seen=6@100;snapshot={},7,100,2,604,10,12,101,13",
            TopicId::CLUSTER
        );
        let summary = Summary::decode(TopicId::GROUPS, &text).unwrap();
        assert_eq!(
            (summary.snapshot.bytes, summary.snapshot.start, summary.end),
            (604, 10, 13)
        );
        assert_eq!(summary.encode(), text);
        for length in 0..text.len() {
            assert!(Summary::decode(TopicId::GROUPS, &text[..length]).is_none());
        }
    }
}
