//! `qute group ...` as `clap` reads it.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::extended::flags_of;
use crate::text::reset_target::{self, ResetTarget};
use crate::text::timestamp;

/// `qute group ...`
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups
    List,
    /// Show a group's members, assignments and offsets
    Describe {
        /// Name of the group
        group: String,
    },
    /// Show a group's lag per partition; deleted topics appear as #ID
    Lag {
        /// Name of the group
        group: String,
    },
    /// Reset a group's committed offsets; without --execute, do a dry run
    Reset(Reset),
    /// Delete a group without members, and its committed offsets
    Delete {
        /// Name of the group
        group: String,
    },
}

/// `qute group reset`
#[derive(Args, Debug)]
#[command(
    args = flags_of::<ResetOptions>(),
    after_help = "Without --topic, all topics of the group are reset. Out-of-range offsets are clamped to the \
                        partition's range.\n\
                        @TIME is a date in UTC (@2026-01-31), RFC 3339 (@2026-01-31T12:00:00Z), Unix seconds \
                        or milliseconds, or relative (@-1h).\n\
                        The file has topic, partition and offset on each line: what `qute group lag \
                        GROUP --output raw` prints."
)]
pub struct Reset {
    /// Name of the group; with --topic or --from-file, a new one is created
    pub group: String,

    /// Target: start, end, an offset N, +N or -N from the committed offset, @TIME, or forget
    #[arg(
        long,
        value_name = "WHERE",
        allow_hyphen_values = true,
        required_unless_present_any = ["from_file", "to_timestamp"],
        value_parser = reset_target::parse
    )]
    pub to: Option<ResetTarget>,

    /// Only this topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC", conflicts_with = "from_file")]
    pub topics: Vec<String>,

    /// Only this partition of the topic; may be repeated
    #[arg(
        short,
        long = "partition",
        value_name = "N",
        value_delimiter = ',',
        requires = "topics"
    )]
    pub partitions: Vec<u32>,

    /// Reset only the partitions in this file, to its offsets
    #[arg(long, value_name = "FILE", conflicts_with = "to")]
    pub from_file: Option<PathBuf>,

    /// Apply the changes
    #[arg(long)]
    pub execute: bool,

    /// Also reset assigned partitions: their members restart at the new offset
    #[arg(long, requires = "execute")]
    pub force: bool,
}

#[derive(Debug, Default, Subcommand)]
pub(crate) enum GroupOptions {
    #[default]
    #[command(skip)]
    None,
    Reset(ResetOptions),
}

#[derive(Debug, Args)]
pub(crate) struct ResetOptions {
    /// In place of --to: the first record whose own timestamp is TIME or later
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = timestamp::parse, conflicts_with_all = ["to", "from_file"])]
    pub(crate) to_timestamp: Option<jiff::Timestamp>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Command;
    use crate::args::tests::{assert_usage_errors, parse};

    #[test]
    fn reset_flags_are_those_of_the_design() {
        let cli = parse(&[
            "group",
            "reset",
            "g",
            "--to",
            "-5",
            "--topic",
            "t",
            "-p",
            "1,2",
            "--execute",
            "--force",
        ])
        .unwrap();
        let Command::Group(GroupCommand::Reset(reset)) = cli.command else {
            panic!("another command");
        };
        assert_eq!(reset.to, Some(ResetTarget::Shift(-5)));
        assert_eq!(reset.partitions, [1, 2]);
        assert!(reset.execute && reset.force);
    }

    #[test]
    fn reset_is_a_dry_run_by_default() {
        let cli = parse(&["group", "reset", "g", "--to", "start"]).unwrap();
        let Command::Group(GroupCommand::Reset(reset)) = cli.command else {
            panic!("another command");
        };
        assert!(!reset.execute && !reset.force);
    }

    #[test]
    fn wrong_values_are_usage_errors() {
        assert_usage_errors(&[
            &["group"],
            &["group", "describe"],
            &["group", "reset", "g"],
            &["group", "reset", "g", "--to", "middle"],
            &["group", "reset", "g", "--to", "start", "--from-file", "f"],
            &["group", "reset", "g", "--from-file", "f", "--topic", "t"],
            &["group", "reset", "g", "--to", "start", "-p", "1"],
            &["group", "reset", "g", "--to", "start", "--force"],
            &["group", "delete"],
        ]);
    }
}
