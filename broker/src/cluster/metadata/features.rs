//! What a broker checks against the cluster's feature level (S25). [`qute_proto::features`] has the levels.

pub use qute_proto::features::*;
use qute_proto::ids::BrokerId;
use qute_proto::v1::{Error, ErrorCode};

use super::limits::{are_distinct_and_few, is_valid_placement};
use super::view::ClusterView;

/// Refuses what needs replicas to be moved.
///
/// # Errors
/// The cluster has a lower level.
pub fn check_moves(view: &ClusterView) -> Result<(), Error> {
    check_level(view, MOVES, "replicas can be moved")
}

/// Refuses `what` needs this level.
///
/// # Errors
/// The cluster has a lower level.
pub fn check_level(view: &ClusterView, level: u32, what: &str) -> Result<(), Error> {
    if view.feature_level >= level {
        return Ok(());
    }
    let text =
        format!("{what} once all brokers run this release and `qute cluster finalize` was run");
    Err(Error::new(ErrorCode::InvalidArgument, text))
}

/// Whether a move can have these brokers as its target. S24: after a forced recovery, a partition can have an even number of
/// replicas between two moves.
#[must_use]
pub fn is_valid_target(brokers: &[BrokerId], feature_level: u32) -> bool {
    match feature_level >= RECOVERED_PLACEMENTS {
        true => are_distinct_and_few(brokers),
        false => is_valid_placement(brokers),
    }
}

/// The highest level that this release knows.
#[must_use]
pub fn level_max() -> u32 {
    // Tests run this release as a newer one. Builds for production have no such variable.
    #[cfg(debug_assertions)]
    if let Some(level) = std::env::var_os("TEST_QUTE_FEATURE_LEVEL") {
        let level = level.to_str().and_then(|level| level.parse().ok());
        return level.unwrap_or(LEVEL_MAX);
    }
    LEVEL_MAX
}
