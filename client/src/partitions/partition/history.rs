//! The history to which a partition's offsets belong, and what follows if the log has left it (S38).
//!
//! ```text
//!  what was read   a b c d e f g     `seen` is g
//!  the log now     a b c x y z w v
//!                        '- fork
//! ```
//!
//! One fingerprint covers the position, the queue, the finished ranges and the committed offset. So it moves back only at a
//! fork, and never by a seek.

use qute_proto::v1::{Fingerprint, Fork};

use super::{FetchPlan, Partition};
use crate::record::Position;

/// Whether a broker has to check the fingerprint, or to name one, even if nothing is to be fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    Done,
    Wanted,
    /// Until then, the partition has neither ended nor caught up.
    Required,
}

/// How far a member had come when it lost a partition. A recovery can take its commits back together with the records, and then
/// only this shows the loss.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LostClaim {
    position: u64,
    seen: Fingerprint,
}

impl Partition {
    pub(crate) fn as_lost_claim(&self) -> Option<LostClaim> {
        let position = self.position;
        let own = self.seen().map(|seen| LostClaim { position, seen });
        self.lost_claim.or(own)
    }

    /// The member has got the partition again. The two fingerprints can be of different histories, so each needs its own check.
    pub(crate) fn succeed(&mut self, lost: LostClaim) {
        if self.committed < Some(lost.position) && self.seen != Some(lost.seen) {
            self.lost_claim = Some(lost);
        }
    }

    /// The fingerprint of the next subscription.
    pub(crate) fn to_check(&self) -> Option<Fingerprint> {
        self.lost_claim.map(|it| it.seen).or(self.seen())
    }

    /// A broker has found no fork. True if that was the check of a lost claim.
    pub(crate) fn pass_lost_claim(&mut self) -> bool {
        self.lost_claim.take().is_some()
    }

    /// As [`Self::fork`], but a commit stays, because another member can have made it in the new history.
    fn fork_lost_claim(&mut self, lost: LostClaim, fork: u64, fails: bool) -> Option<u64> {
        let reached = Some(lost.position).filter(|it| *it > fork);
        if fails && reached.is_some() {
            return reached;
        }
        self.lost_claim = None;
        // The group has lost all its commits, and its configured start would skip the new records.
        let skips = self.start.is_some_and(|it| it != Position::Start);
        if skips && self.generation == 0 {
            self.begin_generation(lost.position.min(fork));
        }
        self.rewound_from = reached;
        reached
    }

    /// The newest record that is known. Queues keep theirs at the coordinator.
    pub(crate) fn seen(&self) -> Option<Fingerprint> {
        self.seen.filter(|_| !self.is_watched)
    }

    /// Whether the loss of a record below this offset would be noticed.
    pub(super) fn covers(&self, offset: u64) -> bool {
        self.seen.map_or(0, |it| it.end()) >= offset
    }

    pub(crate) fn awaits_check(&self) -> bool {
        self.check == Check::Required || self.lost_claim.is_some()
    }

    /// The subscription of a partition that has no [`Self::fetch_plan`].
    pub(crate) fn check_plan(&self) -> Option<FetchPlan> {
        let is_wanted = self.check != Check::Done || self.lost_claim.is_some();
        let is_due = is_wanted && self.revoked.is_none() && !self.is_watched;
        is_due.then_some(FetchPlan {
            generation: self.generation,
            offset: 0,
            needs_leader: true,
            is_undecodable: false,
            only_checks: true,
        })
    }

    /// Whether a broker could name a better fingerprint.
    pub(crate) fn wants_fingerprint(&self) -> bool {
        let lacks_checksum = self.seen.is_some_and(|it| it.crc.is_none());
        !self.is_watched && (lacks_checksum || !self.covers(self.fetched))
    }

    /// Takes a record of a log that has passed the check.
    pub(crate) fn see(&mut self, record: Fingerprint) {
        let rank = |it: Fingerprint| (it.offset, it.crc.is_some());
        if self.seen.map(rank) < Some(rank(record)) {
            self.seen = Some(record);
        }
    }

    /// A broker has found no fork. True if the position has got its fingerprint, which a group has to store.
    pub(crate) fn checked(&mut self, generation: u64, previous: Option<Fingerprint>) -> bool {
        if generation != self.generation || self.is_watched {
            return false;
        }
        let was_bare = !self.covers(self.position);
        self.check = Check::Done;
        if let Some(previous) = previous {
            self.see(previous);
        }
        let is_news = was_bare && self.covers(self.position);
        self.revision += u64::from(is_news);
        is_news
    }

    /// A call beside the subscriptions has found a fork.
    pub(crate) fn require_check(&mut self) {
        self.check = Check::Required;
    }

    /// A leader names this end. True if a higher one was known, so that the bounds are asked for again (S18): reading must not
    /// wait for records that were lost before it saw them.
    pub(crate) fn doubt_end(&mut self, high_watermark: u64) -> bool {
        let is_lower = self.high_watermark > Some(high_watermark);
        let doubts = is_lower && self.start.is_none() && !self.is_watched;
        self.doubts_end |= doubts;
        doubts
    }

    /// Goes back to the fork. Gives the offset that the program had reached, if that lies above the fork; with `fails`,
    /// nothing moves then.
    pub(crate) fn fork(&mut self, generation: u64, fork: Fork, fails: bool) -> Option<u64> {
        if generation != self.generation {
            return None;
        }
        if let Some(lost) = self.lost_claim {
            return self.fork_lost_claim(lost, fork.offset, fails);
        }
        let finished = self.finished.last().map(|it| it.end);
        let reached = Some(self.position).max(finished).max(self.committed);
        let reached = reached.filter(|it| *it > fork.offset);
        if fails && reached.is_some() {
            return reached;
        }
        self.end_writer_at(fork.offset);
        self.rewind(fork.offset);
        // Also if the stored offset is not above the fork, since that of a commit in flight can be.
        self.replace_commit();
        self.rewound_from = reached.or(self.rewound_from);
        self.seen = fork.previous;
        self.check = Check::Done;
        self.high_watermark = fork.bounds.map(|it| it.high_watermark);
        if self.relative_until.is_some() {
            (self.until, self.end) = (self.relative_until, None);
        }
        reached
    }

    /// Forgets what was fetched, and what was delivered or finished from this offset on.
    pub(super) fn rewind(&mut self, offset: u64) {
        let (generation, from) = (self.generation, self.position);
        // A transform begins again at its first open input, as a successor would.
        let (to, mut finished) = match self.is_transformed {
            true => (self.acknowledged(), Vec::from_iter(self.finished_above())),
            false => (from, std::mem::take(&mut self.finished)),
        };
        self.begin_generation(to.min(offset));
        self.truncations.push((generation, self.position));
        finished.retain_mut(|range| {
            range.end = range.end.min(offset);
            range.start < range.end
        });
        self.finished = finished;
        if self.is_transformed && self.position < from {
            self.rewound_from = Some(from);
        }
    }

    /// From where to where reading has gone back, if the program has yet to be told.
    pub(crate) fn take_rewind(&mut self) -> Option<(u64, u64)> {
        Some((self.rewound_from.take()?, self.position))
    }
}
