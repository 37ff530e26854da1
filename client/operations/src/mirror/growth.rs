//! When a copy gets the partitions that were added to its original. Pure.
//!
//! A copy's barrier is the end of its source partition at the time of the growth. So it grows only after the mirror has committed
//! the original's barrier: then no older record of a moved key follows, not even as a repeat.

use qute_client::{Barrier, KeySource};
use qute_proto::partition::KeyRanges;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) partitions: u32,
    pub(super) keeps_order: bool,
}

pub(super) fn initial_partitions(original: &KeyRanges) -> u32 {
    original
        .sources()
        .map(|(added, _)| added)
        .fold(original.grown_from(), u32::min)
}

fn ordered_source(ranges: &KeyRanges, partition: u32) -> Option<KeySource> {
    ranges
        .source_of(partition)
        .filter(|it| it.barrier != Barrier::Unordered)
}

fn is_passed(source: KeySource, copied: impl Fn(u32) -> u64) -> bool {
    matches!(source.barrier, Barrier::At(offset) if offset <= copied(source.partition))
}

/// `copied` gives the offset of the original below which a partition has nothing left to copy.
pub(super) fn next_step(
    original: &KeyRanges,
    present: u32,
    copied: impl Fn(u32) -> u64,
) -> Option<Step> {
    let keeps_order = ordered_source(original, present).is_some();
    let is_due = |partition: &u32| match ordered_source(original, *partition) {
        Some(source) => keeps_order && source.partition < present && is_passed(source, &copied),
        None => !keeps_order,
    };
    let last = (present..original.partitions()).take_while(is_due).last()?;
    Some(Step {
        partitions: last + 1,
        keeps_order,
    })
}

/// Whether keys would have the same partitions once the copy has grown.
pub(super) fn has_same_ranges(original: &KeyRanges, copy: &KeyRanges) -> bool {
    let mut grown = copy.clone();
    grown.grow_to(original.partitions());
    grown == *original
}

/// Why readers of the copy can get a moved key's newer records first.
pub(super) fn disorder(
    original: &KeyRanges,
    copy: &KeyRanges,
    copied: impl Fn(u32) -> u64,
) -> Option<&'static str> {
    original
        .sources()
        .find_map(|(added, source)| match source.barrier {
            Barrier::At(0) => None,
            Barrier::Unordered => Some("its original has grown without barriers"),
            _ if added >= copy.partitions() => (!has_same_ranges(original, copy))
                .then_some("it has other key ranges than its original"),
            _ if ordered_source(copy, added).is_some() && is_passed(source, &copied) => None,
            _ => Some("it has not grown in step with its original"),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grown(sources: &[(u32, Barrier)]) -> KeyRanges {
        let mut ranges = KeyRanges::equal(1);
        ranges.grow_to(1 + u32::try_from(sources.len()).unwrap());
        ranges.with_sources(
            (1..).zip(
                sources
                    .iter()
                    .map(|&(partition, barrier)| KeySource { partition, barrier }),
            ),
        )
    }

    #[test]
    fn copy_grows_generation_by_generation_as_barriers_are_passed() {
        use Barrier::{At, Pending, Unordered};
        let original = grown(&[
            (0, At(10)),
            (0, At(10)),
            (1, At(0)),
            (0, Unordered),
            (2, Pending),
        ]);
        let step = |present, copied| {
            next_step(&original, present, |_| copied).map(|it| (it.partitions, it.keeps_order))
        };
        assert_eq!(initial_partitions(&original), 1);
        assert_eq!(
            [
                step(1, 9),
                step(1, 10),
                step(3, 0),
                step(4, 0),
                step(5, 99),
                step(6, 99)
            ],
            [
                None,
                Some((3, true)),
                Some((4, true)),
                Some((5, false)),
                None,
                None
            ]
        );
    }

    #[test]
    fn copy_that_has_its_partitions_too_early_is_out_of_order() {
        let (original, copy) = (
            grown(&[(0, Barrier::At(10))]),
            grown(&[(0, Barrier::At(4))]),
        );
        assert!(disorder(&original, &KeyRanges::equal(1), |_| 0).is_none());
        assert!(disorder(&original, &copy, |_| 10).is_none());
        assert!(disorder(&original, &copy, |_| 4).is_some());
        assert!(disorder(&original, &KeyRanges::equal(2), |_| 10).is_some());
    }
}
