//! One listing for all partitions, which spares the unchanged ones their audits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use object_store::path::Path;

use crate::catalog::RECORDS;
use crate::store::{Archive, PAGE};

/// The sizes of objects by their names.
pub(super) type Listing = BTreeMap<u64, u64>;

/// Of the objects with these names. It does not depend on their order, and descriptions store it.
pub(super) fn digest(listing: &Listing, names: Range<u64>) -> u64 {
    let objects = listing.iter().filter(|it| names.contains(it.0));
    objects.fold(0, |sum, (name, size)| add(sum, *name, *size))
}

fn add(sum: u64, name: u64, size: u64) -> u64 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&name.to_le_bytes()), &size.to_le_bytes());
    // The upper half counts the objects.
    sum.wrapping_add((1 << 32) + u64::from(crc))
}

/// Objects that an audit has relied on.
#[derive(Clone)]
pub(crate) struct Watched {
    directory: String,
    names: Range<u64>,
    digest: u64,
}

impl Watched {
    pub(super) fn new(directory: &Path, listing: &Listing, names: Range<u64>) -> Self {
        Self {
            directory: directory.to_string(),
            digest: digest(listing, names.clone()),
            names,
        }
    }
}

/// The result of a sweep.
#[derive(Default)]
pub(crate) struct Sweep {
    pub(super) number: u64,
    /// The directories whose watched objects are all there.
    unchanged: BTreeSet<String>,
}

impl Sweep {
    pub(super) fn confirms(&self, watched: &[Watched]) -> bool {
        watched
            .iter()
            .all(|it| self.unchanged.contains(&it.directory))
    }

    /// It confirms nothing if it fails, or once it has cost as much as listing each directory would.
    pub(crate) async fn take(archive: &Archive, number: u64, watched: Vec<Watched>) -> Self {
        let mut sums = BTreeMap::from_iter(
            watched
                .into_iter()
                .map(|it| (it.directory.clone(), (it, 0))),
        );
        let mut budget = sums.len() * PAGE;
        if budget > 0 {
            let mut visit = |directory: &str, name: u64, size: u64| {
                if let Some((watched, sum)) = sums.get_mut(directory)
                    && watched.names.contains(&name)
                {
                    *sum = add(*sum, name, size);
                }
                budget -= 1;
                budget > 0
            };
            // The audits report a failure of the store.
            if archive
                .visit(&RECORDS.into(), None, &mut visit)
                .await
                .is_err()
            {
                budget = 0;
            }
        }
        sums.retain(|_, (watched, sum)| budget > 0 && watched.digest == *sum);
        Self {
            number,
            unchanged: sums.into_keys().collect(),
        }
    }
}
