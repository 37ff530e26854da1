//! `qute agent` as `clap` reads it.

use std::path::PathBuf;

use clap::Args;

/// Compact tables and export lag; if set up, archive and mirror
#[derive(Debug, Args)]
#[command(
    after_help = "It needs no disk, finds new topics, and retries every failure. Several agents share the work. Where ACLs apply, \
                  `qute acl grant-agent` gives its rights. Its port is not encrypted."
)]
pub(crate) struct Agent {
    #[arg(
        long,
        value_name = "FILE",
        help = "Settings in TOML: [compact], [lag], [archive.NAME] and [mirror.NAME]"
    )]
    pub config: Option<PathBuf>,

    /// Listen address for /metrics and /healthz [default: 127.0.0.1:7793]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,

    /// Archive all topics and the backups here: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL")]
    pub archive: Option<String>,

    /// Check the settings and exit; this connects to nothing
    #[arg(long)]
    pub check: bool,
}
