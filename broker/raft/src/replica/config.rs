//! The settings of openraft.

use std::time::Duration;

use openraft::{SnapshotPolicy, StepDownPolicy};
use qute_env::Threshold;

use crate::storage::{LogUse, OpenError};
use crate::types::GroupId;

/// The lease of a leader: its majority has answered it within this time.
pub(crate) const LEASE: Duration = Duration::from_millis(LEASE_MS);
const LEASE_MS: u64 = 1000;

/// A heartbeat that is not answered by then is lost, and the next one can be sent.
pub(super) const HEARTBEAT_WAIT_MS: u64 = 400;

/// Entries of one append, at most.
const APPEND_ENTRIES_MAX: Threshold<u64> = Threshold::new("raft.append_entries_max", 64, &[2, 8]);

pub(super) fn raft_config(id: GroupId, log_use: LogUse) -> Result<openraft::Config, OpenError> {
    let config = openraft::Config {
        cluster_name: id.to_string(),
        // `groups/driver.rs` elects leaders and sends heartbeats, for all groups together.
        enable_tick: false,
        enable_elect: false,
        // Without its timers, this only limits how long the answer to a heartbeat is awaited.
        heartbeat_interval: HEARTBEAT_WAIT_MS,
        election_timeout_min: LEASE_MS / 2,
        // This is also the leader's lease.
        election_timeout_max: LEASE_MS,
        enable_pre_vote: Some(true),
        // S8: a restarted leader takes a new term either way. With `true`, it would stand at once,
        // without a pre-vote (S14) and without a survey (S24, S34).
        enable_leader_restore: Some(false),
        max_payload_entries: APPEND_ENTRIES_MAX.get(),
        replication_lag_threshold: 16,
        // Snapshots are checkpoints: taken into account when we say so, never by count.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: match log_use {
            // A snapshot sits at the log start, and everything in front of it goes.
            LogUse::Records => 0,
            // Nothing goes with a snapshot: `purge.rs` says what does.
            LogUse::Commands => u64::MAX,
        },
        purge_batch_size: 1,
        install_snapshot_timeout: 30_000,
        // Saves a task per replica; RaftReplica::set_voters steps down by itself.
        removed_leader_step_down: StepDownPolicy::Never,
        // S9: a follower that has lost synced entries gets them again; `reversion.rs` counts that.
        allow_log_reversion: Some(true),
        // While a damaged range is mended, applying waits. Votes and acknowledgements go on.
        state_machine_channel_size: Some(1 << 24),
        ..Default::default()
    };
    config
        .validate()
        .map_err(|error| OpenError::Config(error.to_string()))
}
