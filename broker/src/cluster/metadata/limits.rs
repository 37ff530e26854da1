//! How many partitions, replicas, voters and offsets there can be.

use std::collections::BTreeSet;

use qute_proto::ids::BrokerId;
use qute_proto::partition::PARTITIONS_MAX;
use qute_proto::v1::{self, ErrorCode};

/// The most replicas of one partition.
pub const REPLICAS_MAX: u32 = 7;
/// More offsets and indexes than a partition reaches: three years of a million records a second. Part of the format.
pub const OFFSETS_PER_RECREATION: u64 = qute_proto::partition::OFFSETS_PER_RECREATION;
/// A little below 2^53, up to which offsets are exact in JSON.
pub const FIRST_OFFSET_MAX: u64 = 90 * OFFSETS_PER_RECREATION;

/// Why replicas cannot be placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The number of replicas is not allowed.
    #[error(
        "{0} replicas are not allowed: only odd numbers up to {REPLICAS_MAX} are useful, because an \
         even number tolerates as many failures as the odd one below it"
    )]
    Replicas(u32),
    /// The number of partitions is not allowed.
    #[error("{0} partitions are not allowed: a topic has 1 to {PARTITIONS_MAX}")]
    Partitions(u32),
    /// There are fewer live brokers than replicas.
    #[error("{wanted} replicas need as many live brokers, and there are {alive}")]
    NotEnoughBrokers {
        /// The requested number of replicas.
        wanted: u32,
        /// The number of brokers that can get a replica.
        alive: usize,
    },
    /// The brokers cannot take so many replicas.
    #[error("the brokers have no room for the replicas")]
    NoRoom,
    /// Most replicas of a partition would be on unreachable brokers.
    #[error("too few brokers can be reached for a quorum of each new partition: try again")]
    NoQuorum,
}

impl PlacementError {
    /// Whether a retry will succeed when `awaited` more brokers have registered.
    #[must_use]
    pub fn passes_with(self, awaited: usize) -> bool {
        match self {
            Self::NotEnoughBrokers { wanted, alive } => {
                usize::try_from(wanted).is_ok_and(|wanted| wanted <= alive + awaited)
            }
            Self::NoRoom => awaited > 0,
            Self::Replicas(_) | Self::Partitions(_) | Self::NoQuorum => false,
        }
    }
}

impl From<PlacementError> for v1::Error {
    fn from(problem: PlacementError) -> Self {
        let code = match problem {
            PlacementError::NotEnoughBrokers { .. } | PlacementError::NoRoom => {
                ErrorCode::NotEnoughBrokers
            }
            PlacementError::NoQuorum => ErrorCode::NotReady,
            PlacementError::Replicas(_) | PlacementError::Partitions(_) => {
                ErrorCode::InvalidArgument
            }
        };
        Self::new(code, problem.to_string())
    }
}

/// Checks the numbers of partitions and replicas.
///
/// # Errors
/// One of them is not allowed.
pub fn check(partitions: u32, replicas: u32) -> Result<(), PlacementError> {
    if replicas.is_multiple_of(2) || replicas > REPLICAS_MAX {
        return Err(PlacementError::Replicas(replicas));
    }
    if partitions == 0 || partitions > PARTITIONS_MAX {
        return Err(PlacementError::Partitions(partitions));
    }
    Ok(())
}

/// Checks a new number of partitions for an existing topic.
///
/// # Errors
/// It is lower than the present one, or too high.
pub fn check_growth(topic: &str, present: u32, wanted: u32) -> Result<(), String> {
    if wanted > PARTITIONS_MAX {
        return Err(PlacementError::Partitions(wanted).to_string());
    }
    if wanted < present {
        return Err(format!(
            "topic `{topic}` has {present} partitions, and the number cannot be reduced"
        ));
    }
    Ok(())
}

/// The number of voters of `__cluster` if `n` brokers found the cluster: the largest odd number up to `n`,
/// and at most 5. The brokers with the lowest ranks vote, and the others are learners.
#[must_use]
pub fn cluster_voters(n: usize) -> usize {
    match n.min(5) {
        0 => 0,
        n if n % 2 == 0 => n - 1,
        n => n,
    }
}

/// Whether these brokers can have the replicas of one partition.
#[must_use]
pub fn is_valid_placement(brokers: &[BrokerId]) -> bool {
    brokers.len() % 2 == 1 && are_distinct_and_few(brokers)
}

/// As [`is_valid_placement`], but their number may be even.
pub(super) fn are_distinct_and_few(brokers: &[BrokerId]) -> bool {
    let distinct: BTreeSet<_> = brokers.iter().collect();
    distinct.len() == brokers.len()
        && u32::try_from(brokers.len()).is_ok_and(|n| (1..=REPLICAS_MAX).contains(&n))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn cluster_voters_are_odd_and_at_most_five() {
        let chosen: Vec<_> = (1..=8).map(cluster_voters).collect();
        assert_eq!(chosen, [1, 1, 3, 3, 5, 5, 5, 5]);
    }
}
