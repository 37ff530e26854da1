//! Feature levels: which release an upgraded cluster can still go back to.
//!
//! `__cluster` holds one number. New commands, formats and settings belong to a level, and are used only once the
//! cluster has it. A release knows the newest level and the one before. So brokers can be upgraded one by one, and
//! downgraded again, until an operator raises the level by `qute cluster finalize`. From then on, older releases are
//! refused.
//!
//! | level | what it switches on |
//! | --- | --- |
//! | 1 | everything up to now |
//! | 2 | moving replicas |
//! | 3 | replacing a failed replica of `__cluster`; after a forced recovery, ending renewals, skipping replica ids, and even targets; judging copies by the leader's report; tokens that overlap; queues, conditional appends and marks |
//! | 4 | recreating a lost partition; the setting `replicas` of `__groups`; comparing replaced replicas; the lending policies, parked jobs and control of queues; retention that waits for groups; `cleanup=compact`; sources, fences and barriers of added partitions |
//! | 5 | first offsets and copies; `auto_compact`, `history_ms`, `partitioner`, `require_keys`, links of snapshot topics, and changes of single `retention_groups`; fingerprints of queues, and grants that follow the time; the settings `kafka.*` and refused topics; tasks; entries of groups; offsets that last as long as their records; the setting `dead_letters`; topic names that begin with `__` |

use qute_proto::ids::BrokerId;
use qute_proto::v1::{Error, ErrorCode};

use super::limits::{are_distinct_and_few, is_valid_placement};
use super::view::ClusterView;

/// From this level on, replicas can be moved.
pub const MOVES: u32 = 2;
/// From this level on, a broker can get another replica of `__cluster`.
pub const CLUSTER_REPLACEMENT: u32 = 3;
/// From this level on, a forced recovery ends renewals and skips replica ids, and a target can have an even number of replicas.
pub const RECOVERED_PLACEMENTS: u32 = 3;
/// From this level on, every leader also reports the learners that are behind.
pub const LEARNER_REPORTS: u32 = 3;
/// From this level on, a user can have several tokens.
pub const TOKEN_OVERLAP: u32 = 3;
/// From this level on, there are queues, conditional appends and marks.
pub const QUEUES: u32 = 3;
/// From this level on, a lost partition can begin anew.
pub const RECREATION: u32 = 4;
/// From this level on, a replaced replica is compared with the others before it is deleted.
pub const COMPARISON: u32 = 4;
/// From this level on, `__groups` has the setting `replicas`.
pub const GROUPS_REPLICAS: u32 = 4;
/// From this level on, queues have lending policies, parked jobs and totals, and operators can control them.
pub const QUEUE_CONTROL: u32 = 4;
/// From this level on, topics have the settings `retention_groups` and `batch_bytes`, and finished work does not expire.
pub const RETENTION_GROUPS: u32 = 4;
/// From this level on, added partitions have sources, and can keep the order of their keys.
pub const BARRIERS: u32 = 4;
/// From this level on, `__groups` keeps tombstones of deleted topics.
pub const TOPIC_TOMBSTONES: u32 = 4;
/// From this level on, a partition can begin at any offset, and be filled with batches that keep their broker times.
pub const COPIES: u32 = 5;
/// From this level on, topics have the settings `auto_compact`, `history_ms`, `partitioner` and `require_keys`, and snapshot topics are linked to their tables.
pub const AUTO_COMPACT: u32 = 5;
/// From this level on, single groups can be added to `retention_groups` and removed from it.
pub const RETENTION_HOLDS: u32 = 5;
/// From this level on, a queue knows the history of each partition.
pub const QUEUE_HISTORIES: u32 = 5;
/// From this level on, parked jobs have a cause, and can be scheduled again.
pub const PARKED_JOBS: u32 = 5;
/// From this level on, groups store tasks.
pub const TASKS: u32 = 5;
/// From this level on, groups store entries.
pub const GROUP_ENTRIES: u32 = 5;
/// From this level on, an idle group keeps its offsets while their records exist.
pub const IDLE_GROUPS: u32 = 5;
/// From this level on, the name of an ordinary topic can begin with two underscores.
pub const UNDERSCORE_NAMES: u32 = 5;
/// From this level on, topics keep the configs of Kafka's clients, and refused creations are noted.
pub const KAFKA_CONFIGS: u32 = 5;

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
    const LEVEL_MAX: u32 = COPIES;
    // Tests run this release as a newer one. Builds for production have no such variable.
    #[cfg(debug_assertions)]
    if let Some(level) = std::env::var_os("TEST_QUTE_FEATURE_LEVEL") {
        let level = level.to_str().and_then(|level| level.parse().ok());
        return level.unwrap_or(LEVEL_MAX);
    }
    LEVEL_MAX
}
