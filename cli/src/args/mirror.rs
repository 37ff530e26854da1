//! `qute mirror` as `clap` reads it.

use clap::{ArgGroup, Args};
use qute_client::Bootstrap;

use super::Compression;
use crate::text::position::{self, StartPosition};

/// `qute mirror`
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("destination").required(true)),
    after_help = "The source is the cluster that -b or --context names. Each record keeps its key, value, headers, time and \
                  partition. Missing topics and partitions are created. After a crash, the records since the last commit are \
                  copied again, in their order."
)]
pub struct Mirror {
    /// The topics to copy
    #[arg(required = true, value_name = "TOPIC")]
    pub topics: Vec<String>,

    /// The brokers of the destination, if it is not encrypted
    #[arg(long, value_name = "HOST:PORT,..", group = "destination")]
    pub to: Option<Bootstrap>,

    /// The destination as a saved cluster, with its certificates and token (see `qute context`)
    #[arg(long, value_name = "NAME", group = "destination")]
    pub to_context: Option<String>,

    /// Each TOPIC is a regular expression, and all topics that it matches somewhere are copied, later ones too
    #[arg(long)]
    pub regex: bool,

    /// Put this in front of the names of the copies
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    pub prefix: String,

    /// The group in the source that stores how far the mirror is [default: mirror-PREFIX and the destination's id]
    #[arg(short, long, value_name = "GROUP")]
    pub group: Option<String>,

    /// Where the first run starts: start, end, -N for the last N, or @TIME
    #[arg(short, long, value_name = "POSITION", default_value = "start", allow_hyphen_values = true, value_parser = position::parse_likely)]
    pub offset: StartPosition,

    /// End at the end offsets seen at the start
    #[arg(short = 'e', long)]
    pub end: bool,

    /// Go on although a copy lacks records that the group has committed, as after a reset that skips some
    #[arg(long)]
    pub allow_gaps: bool,

    /// How batches are compressed: none, lz4 (fast) or zstd (small)
    #[arg(long, value_name = "CODEC", value_enum, hide_possible_values = true, default_value_t = Compression::Lz4)]
    pub compression: Compression,
}
