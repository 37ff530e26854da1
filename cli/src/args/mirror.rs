//! `qute mirror` and `qute failover` as `clap` reads them.

use clap::{ArgGroup, Args};
use qute_client::Bootstrap;

use super::Compression;
use crate::text::position::{self, StartPosition};

/// `qute mirror`
#[derive(Debug, Args)]
#[command(
    args = super::extended::flags_of::<MirrorOptions>(),
    group(ArgGroup::new("destination").required(true)),
    after_help = "The source is the cluster that -b or --context names. Each record keeps its key, value, headers, time and \
                  partition. Missing topics and partitions are created. After a crash, the records since the last commit are \
                  copied again, in their order. The positions of groups and queues are saved for `qute failover`."
)]
pub struct Mirror {
    /// The topics to copy
    #[arg(required = true, value_name = "TOPIC")]
    pub topics: Vec<String>,

    /// Bootstrap brokers of the destination, without TLS
    #[arg(long, value_name = "HOST:PORT,..", group = "destination")]
    pub to: Option<Bootstrap>,

    /// The destination as a saved cluster, with its certificates and token (see `qute context`)
    #[arg(long, value_name = "NAME", group = "destination")]
    pub to_context: Option<String>,

    /// Treat each TOPIC as an unanchored regular expression and copy all matching topics, including new ones
    #[arg(long)]
    pub regex: bool,

    /// Prefix for destination topic names
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    pub prefix: String,

    /// Source consumer group that stores the mirror's offsets [default: mirror-PREFIX and the destination's id]
    #[arg(short, long, value_name = "GROUP")]
    pub group: Option<String>,

    /// Where the first run starts: start, end, an offset N, -N for the last N, or @TIME
    #[arg(short, long, value_name = "POSITION", default_value = "start", allow_hyphen_values = true, value_parser = position::parse_likely)]
    pub offset: StartPosition,

    /// Exit at the end offsets seen at startup
    #[arg(short = 'e', long)]
    pub end: bool,

    /// Continue if the destination lacks records that the group has committed, as after a forward reset, or the beginning of a compacted topic
    #[arg(long)]
    pub allow_gaps: bool,

    /// Batch compression: none, lz4 (fast) or zstd (small)
    #[arg(long, value_name = "CODEC", value_enum, hide_possible_values = true, default_value_t = Compression::Lz4)]
    pub compression: Compression,
}

#[derive(Debug, Default, Args)]
pub(crate) struct MirrorOptions {
    /// Also copy topics that a mirror has filled from the destination, as after a failover
    #[arg(long)]
    pub(crate) copy_back: bool,

    /// In place of -o: start at the first record whose own timestamp is TIME or later
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = crate::text::timestamp::parse_likely, conflicts_with = "offset")]
    pub(crate) from_timestamp: Option<jiff::Timestamp>,
}

/// Carry the positions of groups and queues to a mirror's copies
#[derive(Debug, Args)]
#[command(
    after_help = "Run it against the destination of `qute mirror`; the source is not needed. No position passes unfinished work."
)]
pub(crate) struct Failover {
    /// Only these groups and queues [default: all that mirrors have saved]
    #[arg(value_name = "GROUP")]
    pub(crate) groups: Vec<String>,

    /// Only this copy, by its name here; may be repeated
    #[arg(long = "topic", value_name = "TOPIC")]
    pub(crate) topics: Vec<String>,

    /// Also set partitions for which a group has an offset here already
    #[arg(long)]
    pub(crate) replace_offsets: bool,

    /// Do it; without this, only show the positions
    #[arg(long)]
    pub(crate) execute: bool,
}
