//! What a mirror's commit says about the copy. Pure.
//!
//! It is in the source, because a destination that goes back to a snapshot takes the mirror's state topic back with it.

use std::fmt;

use qute_client::group::CommittedOffset;
use qute_proto::internal::CommitMetadata;
use qute_proto::partition::OFFSETS_PER_RECREATION;
use qute_proto::v1::Fingerprint;

use super::state::runs::Run;
use crate::history::Checked;

/// In place of a receipt: the copy of a table lacks records that the source has deleted.
pub(super) const GAP: &str = "gap";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Receipt {
    pub(super) copy_id: String,
    /// What the copy has got from `first_copy` on is from `first_original` on. Runs say more, but can be lost or pruned.
    pub(super) first_original: u64,
    pub(super) first_copy: u64,
    /// A copy that has this record has all that the commit covers. `None` while it is empty.
    pub(super) seen: Option<Fingerprint>,
}

impl Receipt {
    /// A reset and a mirror of an earlier release leave none.
    pub(super) fn of(commit: &CommittedOffset) -> Option<Self> {
        Self::parse(CommitMetadata::new(&commit.metadata).receipt()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        Some(Self {
            copy_id: parts.next()?.to_owned(),
            first_original: parts.next()?.parse().ok()?,
            first_copy: parts.next()?.parse().ok()?,
            seen: parts.next().and_then(Fingerprint::parse),
        })
    }

    /// The offset of the original from which a copy with this fork can lack records. The runs are in the order of the copy.
    /// `is_whole`: the mirror copies from the start.
    pub(super) fn first_lacking(&self, runs: &[Run], fork: u64, is_whole: bool) -> u64 {
        let is_early = fork < self.first_copy;
        let after_kept = match runs.iter().rev().find_map(|it| it.within_copy(0..fork)) {
            Some(kept) if kept.in_copy().end > self.first_copy => kept.in_original().end,
            Some(kept) if is_early => kept.in_original().end.min(self.first_original),
            None if is_early && is_whole => 0,
            _ => self.first_original,
        };
        let lost = runs.iter().filter_map(|it| it.within_copy(fork..u64::MAX));
        lost.map(|it| it.original).fold(after_kept, u64::min)
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{},{},{}",
            self.copy_id, self.first_original, self.first_copy
        )?;
        self.seen.map_or(Ok(()), |seen| write!(f, ",{seen}"))
    }
}

/// The last record of a copy. With brokers of earlier releases, any record at that offset matches it.
pub(super) fn last_of(copy: &Checked) -> Option<Fingerprint> {
    let offset = copy.log.end.checked_sub(1)?;
    Some(
        copy.last
            .unwrap_or(Fingerprint::upper_bound(offset, u64::MAX)),
    )
}

/// The offset from which a copy has lost its records.
pub(super) fn lost_from(copy: &Checked, seen: Option<Fingerprint>) -> Option<u64> {
    // The fingerprint of a recreated copy that is still empty is of the offset before its first one.
    is_recreated(copy, seen?.end()).then_some(0).or(copy.fork)
}

/// Whether the partition was recreated since it had this offset. That is no fork, since it uses no offset again.
pub(super) fn is_recreated(copy: &Checked, offset: u64) -> bool {
    offset / OFFSETS_PER_RECREATION < copy.log.start / OFFSETS_PER_RECREATION
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::state::runs::tests::run;

    #[test]
    fn golden_texts() {
        for text in ["id,40,0", "id,40,0,7@100:beef"] {
            assert_eq!(Receipt::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(Receipt::parse("id,40"), None);
    }

    #[test]
    fn s38_copying_resumes_behind_what_is_known_to_be_kept() {
        let begun = Receipt::parse("id,40,10").unwrap();
        assert_eq!(begun.first_lacking(&[run(40..90, 10)], 30, false), 60);
        // The state topic has lost more than the copy.
        let runs = [run(40..50, 10), run(80..90, 50)];
        assert_eq!(begun.first_lacking(&runs, 30, false), 50);
        assert_eq!(begun.first_lacking(&[], 30, true), 40);
        // The loss begins before the first receipt.
        assert_eq!(begun.first_lacking(&[run(30..35, 0)], 5, true), 35);
        assert_eq!(begun.first_lacking(&[], 5, true), 0);
        assert_eq!(begun.first_lacking(&[], 5, false), 40);
        // The group was reset to 40, below all that was copied before.
        assert_eq!(begun.first_lacking(&[run(70..80, 0)], 10, false), 40);
    }

    #[test]
    fn s38_recreation_is_a_loss_and_retention_is_none() {
        let beginning_at = |start: u64| {
            let copy = Checked {
                log: start..start + 1,
                ..Checked::default()
            };
            lost_from(&copy, Some(Fingerprint::new(7, 100, None)))
        };
        assert_eq!(beginning_at(500), None);
        assert_eq!(beginning_at(OFFSETS_PER_RECREATION), Some(0));
    }

    #[test]
    fn s38_receipt_of_an_empty_recreated_copy_shows_no_further_loss() {
        let copy = Checked {
            log: OFFSETS_PER_RECREATION..OFFSETS_PER_RECREATION,
            ..Checked::default()
        };
        assert_eq!(lost_from(&copy, last_of(&copy)), None);
    }
}
