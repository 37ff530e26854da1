//! `qute exporter` as `clap` reads it.

use std::time::Duration;

use clap::Args;

use crate::text::duration;

/// `qute exporter`
#[derive(Debug, Args)]
#[command(
    after_help = "Where ACLs apply, it needs `describe` for 'group:*' and 'topic:*'. Its port is not encrypted."
)]
pub struct Exporter {
    /// Listen address for /metrics
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7790")]
    pub listen: String,

    /// How often the lag is measured
    #[arg(long, visible_alias = "every", value_name = "DURATION", default_value = "15s", value_parser = duration::parse_limit)]
    pub interval: Duration,
}
