//! What the flags give to all records.

use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, SystemTime};

use qute_client::{Client, Payload as _, Record};
use qute_proto::topic::RETENTION_MS_DEFAULT;

use crate::args::Produce;
use crate::connection::explained;
use crate::exit::CommandError;

pub(super) struct Template {
    record: Record,
    delay: Option<Duration>,
}

impl Template {
    pub(super) fn new(args: &Produce) -> Self {
        let mut record = Record::to(&args.topic);
        record.partition = args.partition;
        record.key = args.key.as_ref().map(|key| key.as_bytes().into_bytes());
        for (name, value) in &args.headers {
            record = record.header(name, value);
        }
        Self {
            record,
            delay: args.delay,
        }
    }

    /// The delay counts from this call.
    pub(super) fn record(&self) -> Record {
        match self
            .delay
            .and_then(|delay| SystemTime::now().checked_add(delay))
        {
            Some(due) => self.record.clone().deliver_at(due),
            None => self.record.clone(),
        }
    }
}

/// Refuses a delay that the records would not outlive.
pub(super) async fn check_delay(
    client: &Client,
    topic: &str,
    delay: Duration,
) -> Result<(), CommandError> {
    if SystemTime::now().checked_add(delay).is_none() {
        return Err(CommandError::usage("--delay is too long"));
    }
    let described = explained(client, client.describe_topic(topic).await).await?;
    let setting = described.config.get("retention_ms");
    let retention = setting.map_or(Some(RETENTION_MS_DEFAULT), |ms| ms.parse().ok());
    match retention
        .map(Duration::from_millis)
        .filter(|retention| *retention <= delay)
    {
        None => Ok(()),
        Some(retention) => {
            let retention = humantime::format_duration(retention);
            Err(CommandError::error(format!("{topic} keeps records for {retention}, so they would be deleted before they are due"))
                .hint("shorten --delay, or raise retention_ms with `qute topic alter`"))
        }
    }
}
