//! Keeps former members from undoing a reset, also at a gateway that has never known them.
//!
//! Some clients commit their position without a member id once they learn that they are no member. They differ from a consumer that
//! chooses its partitions itself in that they have not read the new offsets. The stored offsets show a reset and its time, so a
//! gateway only remembers who has read one. If it forgets that, it refuses more, never less.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use parking_lot::Mutex;
use qute_client::raw;
use qute_env::time::unix_ms;
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::v1::CommittedOffset;

use super::Offsets;
use super::held::FENCE_MAX;
use crate::context::Context;

/// The time in which a member learns of its eviction, and that in which it finishes its records.
const RECENT_MS: u64 = 2 * FENCE_MAX.as_secs() * 1000;
/// Beyond so many, the readers of the oldest reset are forgotten.
const READERS_MAX: usize = 10_000;

/// The time and the group of a reset, with each connection that has read it.
#[derive(Default)]
pub(super) struct ResetReaders(Mutex<BTreeSet<(u64, String, SocketAddr)>>);

impl ResetReaders {
    /// Notes that the connection gets these offsets.
    pub(super) fn note(&self, cx: &Context, group: &str, offsets: &Offsets) {
        for time_ms in offsets.values().filter_map(recent_reset) {
            let mut readers = self.0.lock();
            readers.insert((time_ms, group.to_owned(), cx.peer));
            if readers.len() > READERS_MAX {
                readers.pop_first();
            }
        }
    }

    /// The time of the last recent reset that the commits would replace, and that the connection has not read.
    pub(super) fn unread(
        &self,
        cx: &Context,
        group: &str,
        offsets: &Offsets,
        commits: &[raw::Commit],
    ) -> Option<u64> {
        let replaced = commits.iter().filter_map(|it| offsets.get(&it.partition));
        replaced
            .filter_map(recent_reset)
            .filter(|it| !self.0.lock().contains(&(*it, group.to_owned(), cx.peer)))
            .max()
    }
}

/// A reset stores no leader epoch, and no metadata but a fingerprint. A gateway's commits always have other metadata.
fn recent_reset(offset: &CommittedOffset) -> Option<u64> {
    let others = CommitMetadata::new(&offset.metadata).rewrite(|it| it != Some(Field::Seen), None);
    let is_reset = others.is_empty() && offset.leader_epoch == 0;
    (is_reset && unix_ms().saturating_sub(offset.time_ms) < RECENT_MS).then_some(offset.time_ms)
}
