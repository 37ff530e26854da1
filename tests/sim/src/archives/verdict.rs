//! Each record is at its offset wherever it is read, nothing is skipped, keys keep their order, and a table has their last values. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, ensure};

/// The records are numbered in the order of their sending. The remainder of the number is the key.
pub(super) const KEYS: u64 = 13;

/// A partition and an offset.
pub(super) type Place = (u32, u64);

/// A key of a table, and its value unless it is deleted.
pub(super) type Write = (u64, Option<u64>);

/// Whether the offset is below the end of its partition.
pub(super) fn is_below((partition, offset): Place, logs: &[Range<u64>]) -> bool {
    logs.get(partition as usize)
        .is_some_and(|it| offset < it.end)
}

/// A reader has got exactly the written records within these offsets, by partition. Returns how many came again.
pub(super) fn check_records(
    written: &BTreeMap<Place, u64>,
    offsets: &[Range<u64>],
    read: &[(Place, u64)],
) -> Result<usize> {
    let mut next = BTreeMap::from_iter((0..).zip(offsets.iter().map(|it| it.start)));
    let mut repeats = 0;
    for (place @ (partition, offset), number) in read {
        ensure!(
            written.get(place) == Some(number),
            "{place:?} has record {number}, not {:?}",
            written.get(place)
        );
        ensure!(
            offsets
                .get(*partition as usize)
                .is_some_and(|it| it.contains(offset)),
            "{place:?} is not in {offsets:?}"
        );
        let next = next.entry(*partition).or_default();
        ensure!(*offset <= *next, "{place:?} comes before offset {next}");
        repeats += usize::from(*offset < *next);
        *next = (offset + 1).max(*next);
    }
    ensure!(
        next.values().eq(offsets.iter().map(|it| &it.end)),
        "the reader ends at {next:?} of {offsets:?}"
    );
    Ok(repeats)
}

/// Apart from repeats, the records of each key have come in order.
pub(super) fn check_order(read: &[(Place, u64)]) -> Result<()> {
    let (mut seen, mut last) = (BTreeSet::new(), BTreeMap::new());
    for (place, number) in read.iter().filter(|it| seen.insert(it.1)) {
        let before = last.insert(number % KEYS, number);
        ensure!(
            before < Some(number),
            "record {number} at {place:?} comes after {before:?} of its key"
        );
    }
    Ok(())
}

/// The table has each key's last write at its offset, unless that is a deletion.
pub(super) fn check_table(
    written: &BTreeMap<Place, Write>,
    table: &BTreeMap<u64, (Place, u64)>,
) -> Result<()> {
    let mut expected = BTreeMap::new();
    for (&place, &(key, value)) in written {
        match value {
            Some(value) => expected.insert(key, (place, value)),
            None => expected.remove(&key),
        };
    }
    ensure!(*table == expected, "it has {table:?}, not {expected:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_stale_and_deleted_keys_are_found() {
        let writes = [(1, Some(10)), (2, Some(20)), (1, Some(11)), (2, None)];
        let written = (0..).map(|it| (0, it)).zip(writes).collect();
        let [stale, deleted, last] = [(1, ((0, 0), 10)), (2, ((0, 1), 20)), (1, ((0, 2), 11))];
        check_table(&written, &[last].into()).unwrap();
        for table in [[].into(), [stale].into(), [last, deleted].into()] {
            assert!(check_table(&written, &table).is_err(), "{table:?}");
        }
    }

    #[test]
    fn each_violation_is_found() {
        let all @ [a, b, c] = [((0, 0), 0), ((0, 1), 1), ((1, 0), KEYS)];
        let check = |read: &[_]| check_records(&all.into(), &[0..2, 0..1], read);
        assert_eq!(check(&[a, a, c, b]).unwrap(), 1);
        for read in [&[b, c][..], &[a, c], &[b, a, c], &[a, ((0, 1), 0), c]] {
            assert!(check(read).is_err(), "{read:?}");
        }
        assert!(check_order(&[a, c, a]).is_ok() && check_order(&[c, a]).is_err());
    }
}
