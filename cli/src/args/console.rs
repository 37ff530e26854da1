//! `qute console` as `clap` reads it.

use std::time::Duration;

use clap::Args;

use crate::text::duration;

/// `qute console`
#[derive(Debug, Args)]
#[command(
    after_help = "It listens on 127.0.0.1 only. Whoever has the printed address acts with your rights."
)]
pub struct Console {
    /// The port; 0 takes a free one
    #[arg(long, value_name = "PORT", default_value_t = 7791)]
    pub port: u16,

    /// Refuse all changes
    #[arg(long)]
    pub read_only: bool,

    /// How often the figures are renewed
    #[arg(long, visible_alias = "every", value_name = "DURATION", default_value = "2s", value_parser = duration::parse_limit)]
    pub interval: Duration,
}
