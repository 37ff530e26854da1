//! `qute cluster ...` as `clap` reads it.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `qute cluster ...`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Whether the cluster is formed and led; exit 0 only if so
    Info,
    /// List the brokers
    Brokers,
    /// Spread replicas evenly over the brokers; without --execute, show which ones would move
    Rebalance {
        /// Do it
        #[arg(long)]
        execute: bool,
        /// Spread only the leaders of partitions, at once; replicas stay where they are
        #[arg(long, conflicts_with = "execute")]
        leaders: bool,
    },
    /// Move all replicas of a broker to others, and wait until that is done
    Drain {
        /// Name, address or id of the broker (see `qute cluster brokers`)
        broker: String,
        /// Move only the leaders of partitions, until the broker restarts
        #[arg(long)]
        for_restart: bool,
    },
    /// Use a broker again that was drained
    Undrain {
        /// Name, address or id of the broker
        broker: String,
    },
    /// Remove a broker without replicas for good
    Remove {
        /// Name, address or id of the broker
        broker: String,
    },
    /// Finish an upgrade: switch on the features of the new release; there is no way back to the old one
    Finalize,
    /// Replace the key that brokers encrypt gossip among themselves with
    RotateKeys,
    /// Save all topics with their settings, and the committed offsets of all groups; no records
    Backup {
        /// The file to write, as a whole or not at all; without it, the backup goes to standard output
        file: Option<PathBuf>,
        /// Also save users with the hashes of their tokens, rules and quotas
        #[arg(long)]
        with_access: bool,
    },
    /// Create the topics of a backup that are missing, and set the committed offsets of its groups
    Restore(Restore),
}

/// `qute cluster restore`
#[derive(Args, Debug)]
#[command(
    after_help = "What exists already stays as it is, so the command can be repeated. Offsets that a partition does not \
                  hold become the nearest that it holds. Groups with members are left alone, and the exit code is 1 then."
)]
pub struct Restore {
    /// What `qute cluster backup` has written
    pub file: PathBuf,

    /// Show what would happen, and change nothing
    #[arg(long)]
    pub dry_run: bool,

    /// Give topics that exist the settings of the backup
    #[arg(long)]
    pub replace_settings: bool,

    /// Set offsets also where a group has committed others
    #[arg(long)]
    pub replace_offsets: bool,

    /// Also create the users, rules and quotas of the backup that are missing
    #[arg(long)]
    pub with_access: bool,
}

#[cfg(test)]
mod tests {
    use crate::args::tests::assert_usage_errors;

    #[test]
    fn restore_needs_a_file() {
        assert_usage_errors(&[
            &["cluster", "restore"],
            &["cluster", "restore", "a", "b"],
            &["cluster", "backup", "a", "b"],
        ]);
    }
}
