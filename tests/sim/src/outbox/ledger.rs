//! What the writers of an outbox have done, and the verdict on what has become of it (S41). Pure.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It is open, or is rolled back.
    Uncommitted,
    Committed(Instant),
    /// It has committed after the backup that was restored.
    Undone,
}

/// One transaction with one row, whose value is its index in the ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub(super) key: u8,
    /// Qute has to refuse it.
    pub(super) is_bad: bool,
    pub(super) began: Instant,
    pub(super) outcome: Outcome,
    /// It was in the outbox of the backup that was restored.
    pub(super) may_repeat: bool,
}

/// `stored` is in the order in which a reader has got the records.
pub(super) fn judge(orders: &[Order], stored: &[usize], refused: &[usize]) -> Result<()> {
    for (number, order) in orders.iter().enumerate() {
        let count = |numbers: &[usize]| numbers.iter().filter(|it| **it == number).count();
        let (expected, other) = match order.is_bad {
            true => (count(refused), count(stored)),
            false => (count(stored), count(refused)),
        };
        let allowed = match order.outcome {
            Outcome::Uncommitted => 0..=0,
            Outcome::Committed(_) => 1..=1 + usize::from(order.may_repeat),
            Outcome::Undone => 0..=1,
        };
        ensure!(
            allowed.contains(&expected) && other == 0,
            "row {number} is stored {} times, and set aside {} times: {order:?}",
            count(stored),
            count(refused)
        );
    }
    let mut seen = BTreeSet::new();
    for &number in stored {
        let order = orders[number];
        let is_overtaker = |other: &&usize| {
            let other = orders[**other];
            other.key == order.key
                && matches!(order.outcome, Outcome::Committed(at) if at < other.began)
        };
        let overtaker = seen.iter().find(is_overtaker).copied();
        ensure!(
            !seen.insert(number) || overtaker.is_none(),
            "row {overtaker:?} is stored before {number} of the same key, which had committed when it began"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn committed_rows_are_stored_once_and_only_overlapping_ones_may_swap() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let order = |began, outcome| Order {
            key: 0,
            is_bad: false,
            began: at(began),
            outcome,
            may_repeat: false,
        };
        let orders = [
            order(0, Outcome::Committed(at(2))),
            order(1, Outcome::Committed(at(3))),
            order(4, Outcome::Committed(at(5))),
            order(4, Outcome::Uncommitted),
        ];
        assert!(judge(&orders, &[1, 0, 2], &[]).is_ok());
        for wrong in [&[0, 2, 1][..], &[0, 1], &[0, 1, 2, 2], &[0, 1, 2, 3]] {
            assert!(judge(&orders, wrong, &[]).is_err(), "{wrong:?}");
        }
        assert!(judge(&orders, &[0, 1, 2], &[2]).is_err());
    }
}
