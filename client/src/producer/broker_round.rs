//! Sends to a busy broker in rounds.
//!
//! A batch costs a broker about the same whatever its size. While a broker has many batches to answer, partitions keep collecting
//! records, and all of them send together when it has answered most. A broker with few gets each batch at once, and full batches never
//! wait. Nothing here knows the time: a partition that has waited too long ends the round itself.

use qute_env::Threshold;

/// A broker with so many unanswered batches of one round is busy.
const BUSY_BATCHES: Threshold<usize> = Threshold::new("client.busy_batches", 16, &[1, 2]);
/// A round is over when only this part of its batches is unanswered, so that the broker has work while the next ones travel.
const STRAGGLER_PART: usize = 8;

/// The batches that one stream has sent lately, and the partitions `P` that wait for them.
#[derive(Debug)]
pub(super) struct BrokerRound<P> {
    /// Requests up to this one belong to earlier rounds.
    after_id: u64,
    last_id: u64,
    unanswered: usize,
    unanswered_max: usize,
    waiting: Vec<P>,
}

impl<P> Default for BrokerRound<P> {
    fn default() -> Self {
        Self {
            after_id: 0,
            last_id: 0,
            unanswered: 0,
            unanswered_max: 0,
            waiting: Vec::new(),
        }
    }
}

impl<P> BrokerRound<P> {
    /// Whether a batch that is not full should wait for the end of this round.
    pub(super) fn is_busy(&self) -> bool {
        self.unanswered_max >= BUSY_BATCHES.get()
    }

    /// The partition is returned at the end of this round.
    pub(super) fn wait(&mut self, partition: P) {
        self.waiting.push(partition);
    }

    /// Ids rise.
    pub(super) fn sent(&mut self, id: u64) {
        self.last_id = id;
        self.unanswered += 1;
        self.unanswered_max = self.unanswered_max.max(self.unanswered);
    }

    /// Returns the partitions that may send now.
    #[must_use]
    pub(super) fn answered(&mut self, id: u64) -> Vec<P> {
        if id <= self.after_id {
            return Vec::new();
        }
        self.unanswered = self.unanswered.saturating_sub(1);
        match self.is_busy() && self.unanswered <= self.unanswered_max / STRAGGLER_PART {
            true => self.end(),
            false => Vec::new(),
        }
    }

    /// Returns the partitions that may send now. Batches that are still unanswered hold up nobody any more.
    #[must_use]
    pub(super) fn end(&mut self) -> Vec<P> {
        self.after_id = self.last_id;
        (self.unanswered, self.unanswered_max) = (0, 0);
        std::mem::take(&mut self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_of(batches: u64) -> BrokerRound<&'static str> {
        let mut round = BrokerRound::default();
        (1..=batches).for_each(|id| round.sent(id));
        round
    }

    #[test]
    fn few_unanswered_batches_never_make_a_broker_busy() {
        let mut round = round_of(14);
        for id in 15..1000 {
            round.sent(id);
            assert!(!round.is_busy());
            assert!(round.answered(id - 14).is_empty());
        }
    }

    #[test]
    fn round_ends_without_its_stragglers() {
        let mut round = round_of(80);
        assert!(round.is_busy());
        round.wait("a");
        for id in 11..80 {
            assert!(round.answered(id).is_empty());
        }
        assert_eq!(round.answered(80), ["a"]);
        assert!(!round.is_busy());
        // Their answers do not count in the next round.
        (81..=96).for_each(|id| round.sent(id));
        round.wait("b");
        for id in (1..=10).chain(81..94) {
            assert!(round.answered(id).is_empty());
        }
        assert_eq!(round.answered(94), ["b"]);
    }
}
