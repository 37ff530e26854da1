//! Checks that generations and member epochs never fall, also when a group empties, moves or changes its protocol.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};

/// Each member with an epoch that it has got, and when.
#[derive(Default)]
pub(super) struct Epochs(Vec<(usize, i32, Duration)>);

impl Epochs {
    /// A member that has partitions to revoke `may_lag` behind the others, but not behind itself.
    pub(super) fn check(
        &mut self,
        member: usize,
        epoch: i32,
        call: &Range<Duration>,
        may_lag: bool,
    ) -> Result<()> {
        for &(other, earlier, at) in &self.0 {
            let is_bound = other == member || (!may_lag && at < call.start);
            ensure!(
                !is_bound || earlier <= epoch,
                "member {member} got epoch {epoch} during {call:?}, but member {other} had got {earlier} at {at:?}"
            );
        }
        self.0.push((member, epoch, call.end));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_epoch_needs_a_concurrent_call_or_a_revocation() {
        let at = Duration::from_secs;
        let passes = |member, asked, may_lag| {
            let mut epochs = Epochs::default();
            epochs.check(0, 5, &(at(0)..at(2)), false).unwrap();
            epochs
                .check(member, 4, &(at(asked)..at(9)), may_lag)
                .is_ok()
        };
        assert!(passes(1, 1, false) && passes(1, 3, true));
        assert!(!passes(1, 3, false) && !passes(0, 3, true));
    }
}
