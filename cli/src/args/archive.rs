//! `qute archive`, and the flags with which other commands open an archive, as `clap` reads them.

use std::time::Duration;

use clap::Args;
use qute_archive::{Archive, Options};

use crate::exit::CommandError;
use crate::text::{duration, size};

/// Keep archiving topics in a directory or in S3; verify an archive
#[derive(Debug, Args)]
#[command(
    after_help = "Records keep their offsets. `qute consume --archive` reads them, and `qute cluster restore --archive` brings a lost \
                  cluster back. S3 takes AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL."
)]
pub(crate) struct ArchiveCommand {
    /// The topics to archive; --verify takes all by default
    #[arg(required_unless_present = "verify", value_name = "TOPIC")]
    pub topics: Vec<String>,

    /// The archive: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL")]
    pub to: String,

    /// Without keys for S3, ask this machine's metadata service for credentials
    #[arg(long)]
    pub instance_role: bool,

    /// Treat each TOPIC as an unanchored regular expression and archive all matching topics, including new ones
    #[arg(long)]
    pub regex: bool,

    /// How often new records are archived; a lost cluster loses those since
    #[arg(long, visible_alias = "interval", value_name = "DURATION", default_value = "5m", value_parser = duration::parse_limit)]
    pub every: Duration,

    /// Exit at the end offsets seen at startup
    #[arg(short = 'e', long)]
    pub end: bool,

    /// The group that retention waits for; each archive of a topic needs its own
    #[arg(short, long, value_name = "GROUP", default_value = qute_archive::GROUP)]
    pub group: String,

    /// Accept that records are deleted before they are archived
    #[arg(long)]
    pub allow_gaps: bool,

    /// Store no backups of the topics, groups and queues
    #[arg(long)]
    pub no_backup: bool,

    /// Include users, ACL rules and quotas in the backups
    #[arg(long, conflicts_with = "no_backup")]
    pub with_access: bool,

    /// Begin a new object at this size, at most 16MiB
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = object_bytes)]
    pub object_bytes: u64,

    /// The age at which the store deletes objects; snapshots of tables are renewed before that
    #[arg(long, value_name = "DURATION", value_parser = object_lifetime)]
    pub object_lifetime: Option<Duration>,

    /// Serve /metrics at this address
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,

    /// Check all objects of the archive instead; this needs no cluster
    #[arg(long, conflicts_with_all = ["regex", "every", "end", "group", "allow_gaps", "no_backup", "with_access", "object_bytes", "object_lifetime", "listen"])]
    pub verify: bool,

    /// With --verify: accept that the oldest objects of partitions are gone
    #[arg(long, requires = "verify")]
    pub allow_expired: bool,
}

impl ArchiveCommand {
    pub(crate) fn open(&self) -> Result<Archive, CommandError> {
        open(&self.to, self.instance_role)
    }
}

// A doc comment would replace the help of the commands that have these flags.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ArchiveSource {
    /// Read records from this archive of `qute archive`: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL")]
    pub archive: Option<String>,

    /// Without keys for S3, ask this machine's metadata service for credentials
    #[arg(long, requires = "archive")]
    pub instance_role: bool,
}

impl ArchiveSource {
    pub(crate) fn open(&self) -> Result<Option<Archive>, CommandError> {
        self.archive
            .as_deref()
            .map(|url| open(url, self.instance_role))
            .transpose()
    }
}

fn open(url: &str, instance_role: bool) -> Result<Archive, CommandError> {
    Ok(Archive::open_with(
        url,
        &Options::default().instance_role(instance_role),
    )?)
}

pub(crate) fn object_lifetime(text: &str) -> Result<Duration, String> {
    let allowed = Some(duration::parse(text)?).filter(|it| it.as_secs() >= 86_400);
    allowed.ok_or_else(|| "it has to be at least 1d".to_owned())
}

pub(crate) fn object_bytes(text: &str) -> Result<u64, String> {
    let allowed = Some(size::parse(text)?).filter(|it| (1..=16 << 20).contains(it));
    allowed.ok_or_else(|| "it has to be between 1 byte and 16MiB".to_owned())
}
