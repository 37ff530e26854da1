//! Keeps evicted members from undoing the reset that has evicted them.
//!
//! Some clients commit their position without a member id once they learn that they are no member. So such commits are refused
//! until the next generation: for the members' session timeout, in which they learn of it, and from then on for their rebalance timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Both timeouts are brought within these bounds.
const FENCE_MIN: Duration = Duration::from_secs(10);
pub(in crate::groups) const FENCE_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Fence {
    pub(super) until: Option<Instant>,
    /// The evicted members that have not learnt of it, with their rebalance timeouts.
    unaware: BTreeMap<String, Duration>,
}

impl Fence {
    /// Takes the id, session timeout and rebalance timeout of each member.
    pub(super) fn evict(&mut self, members: Vec<(String, Duration, Duration)>, now: Instant) {
        for (id, session_timeout, rebalance_timeout) in members {
            self.extend(session_timeout, now);
            self.unaware.insert(id, rebalance_timeout);
        }
    }

    pub(super) fn note_request(&mut self, id: &str, now: Instant) {
        if let Some(rebalance_timeout) = self.unaware.remove(id) {
            self.extend(rebalance_timeout, now);
        }
    }

    fn extend(&mut self, time: Duration, now: Instant) {
        self.until = self.until.max(Some(now + time.clamp(FENCE_MIN, FENCE_MAX)));
    }
}
