//! `qute cluster ...` as `clap` reads it.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, Subcommand};

const ALLOW_UNREADY: &str = "allow-unready";

/// This flag is no field, because [`ClusterCommand::Info`] is released as a unit variant.
fn allow_unready() -> Arg {
    Arg::new(ALLOW_UNREADY)
        .long(ALLOW_UNREADY)
        .action(ArgAction::SetTrue)
        .help("Exit 0 whenever the cluster answers, even with dead brokers or without a controller")
}

/// Whether the whole command line is a `qute cluster info --allow-unready`.
pub(crate) fn allows_unready(matches: &ArgMatches) -> bool {
    let cluster = matches.subcommand_matches("cluster");
    let info = cluster.and_then(|it| it.subcommand_matches("info"));
    info.is_some_and(|it| it.get_flag(ALLOW_UNREADY))
}

/// `qute cluster ...`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show cluster status; exit 0 only if it has a controller and all brokers are ready
    #[command(arg = allow_unready())]
    Info,
    /// List the brokers
    Brokers,
    /// Balance replicas across brokers; without --execute, show the reassignment plan
    Rebalance {
        /// Apply the changes
        #[arg(long)]
        execute: bool,
        /// Balance only partition leaders, immediately; no replicas move
        #[arg(long, conflicts_with = "execute")]
        leaders: bool,
    },
    /// Reassign all replicas of a broker to others, and wait for completion
    Drain {
        /// Name, address or id of the broker (see `qute cluster brokers`)
        broker: String,
        /// Move only partition leadership, until the broker restarts
        #[arg(long)]
        for_restart: bool,
    },
    /// Return a drained broker to service
    Undrain {
        /// Name, address or id of the broker
        broker: String,
    },
    /// Permanently remove a broker without replicas
    Remove {
        /// Name, address or id of the broker
        broker: String,
    },
    /// Finish an upgrade: enable the new release's features; a downgrade is then impossible
    Finalize,
    /// Rotate the gossip encryption key
    RotateKeys,
    /// Back up topics with their settings, committed offsets and the state of queues; no records
    Backup {
        /// Output file, written atomically [default: standard output]
        file: Option<PathBuf>,
        /// Also save users with their token hashes, ACL rules and quotas
        #[arg(long)]
        with_access: bool,
    },
    /// Create missing topics and restore committed offsets and queues from a backup
    Restore(Restore),
}

/// `qute cluster restore`
#[derive(Args, Debug)]
#[command(
    after_help = "Existing items are kept, so the command is idempotent. Out-of-range offsets are clamped to the \
                  partition's range. Groups with members are skipped, with exit code 1."
)]
pub struct Restore {
    /// A file from `qute cluster backup`
    pub file: PathBuf,

    /// Show what would happen, and change nothing
    #[arg(long)]
    pub dry_run: bool,

    /// Overwrite the settings of existing topics
    #[arg(long)]
    pub replace_settings: bool,

    /// Overwrite existing committed offsets, and the state of existing queues
    #[arg(long)]
    pub replace_offsets: bool,

    /// Also restore missing users, ACL rules and quotas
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
