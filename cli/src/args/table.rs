//! `qute table` and `qute topic compact` as `clap` reads them.

use std::time::Duration;

use clap::Args;

use crate::text::format::Format;
use crate::text::{duration, size};

/// Print the latest value of each key of a compacted topic
#[derive(Debug, Args)]
pub(crate) struct PrintTable {
    /// A topic with cleanup=compact
    pub topic: String,

    /// Print only these keys; without --follow, exit 1 if one is missing
    #[arg(value_name = "KEY")]
    pub keys: Vec<String>,

    /// Then print changes; a deleted key has no value
    #[arg(long)]
    pub follow: bool,

    /// Record format, as in `qute consume` [default: %k\t%v\n]
    #[arg(short, long, value_name = "FORMAT", allow_hyphen_values = true, value_parser = Format::parse)]
    pub format: Option<Format>,

    /// The largest table to hold in memory
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = memory)]
    pub bytes_max: usize,
}

/// Write snapshots of a compacted topic, so that retention can free its log
#[derive(Debug, Args)]
pub(crate) struct Compact {
    /// A topic with cleanup=compact; its snapshots go to NAME.snapshot
    pub name: String,

    /// Keep running, with this pause between rounds
    #[arg(long, visible_alias = "interval", value_name = "DURATION", value_parser = duration::parse_limit)]
    pub every: Option<Duration>,

    /// Confirm, at the first run, that plain consumers will see only the retained log
    #[arg(long)]
    pub yes: bool,

    /// Write snapshots however little has changed
    #[arg(long)]
    pub force: bool,

    /// Continue with what is left after records were lost; keys can be missing or stale
    #[arg(long, conflicts_with = "every")]
    pub accept_loss: bool,

    /// Memory to work in, 16MiB at least; a larger table is read more often
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = memory)]
    pub bytes_max: usize,
}

fn memory(text: &str) -> Result<usize, String> {
    usize::try_from(size::parse(text)?).map_err(|error| error.to_string())
}
