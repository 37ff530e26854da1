//! Keeps delayed jobs from running early, or from being deleted first.

use std::fmt::Display;
use std::sync::Once;
use std::time::{Duration, SystemTime};

use qute_client::{Client, RecordHeader};
use qute_proto::topic::{RETENTION_MS_DEFAULT, can_be_queue, retention_groups};

use crate::connection::explained;
use crate::exit::CommandError;
use crate::output::say;

const DELIVER_AT: &str = "qute-deliver-at";

/// Refuses a delay that the records would not outlive, and warns if they might not.
pub(super) async fn check_topic(
    client: &Client,
    topic: &str,
    delay: Duration,
) -> Result<(), CommandError> {
    if SystemTime::now().checked_add(delay).is_none() {
        return Err(CommandError::usage("--delay is too long"));
    }
    let config = explained(client, client.describe_topic(topic).await)
        .await?
        .config;
    let is_held = config
        .get("retention_groups")
        .is_some_and(|it| retention_groups(it).any(can_be_queue));
    let retention = config
        .get("retention_ms")
        .map_or(Some(RETENTION_MS_DEFAULT), |ms| ms.parse().ok());
    if let Some(retention) = retention
        .map(Duration::from_millis)
        .filter(|it| *it <= delay && !is_held)
    {
        let retention = humantime::format_duration(retention);
        let message = format!(
            "{topic} keeps records for {retention}, so they would be deleted before they are due"
        );
        return Err(CommandError::error(message).hint(
            "shorten --delay, or name the queue in retention_groups or raise retention_ms with `qute topic alter`",
        ));
    }
    if let Some(bytes) = config
        .get("retention_bytes")
        .and_then(|it| it.parse::<u64>().ok())
    {
        say(format_args!(
            "warning: {topic} has retention_bytes={bytes}, so later records can push these out before they are due"
        ));
    }
    Ok(())
}

/// The headers of a line, followed by those of the flags. A due time of the flags replaces that of the line.
pub(super) fn merged(
    number: u64,
    mut of_line: Vec<RecordHeader>,
    of_flags: Vec<RecordHeader>,
) -> Vec<RecordHeader> {
    if of_flags.iter().any(|header| header.name == DELIVER_AT) {
        of_line.retain(|header| header.name != DELIVER_AT);
    }
    check_headers(&of_line, format_args!("line {number}"));
    of_line.extend(of_flags);
    of_line
}

/// Warns of the first due time that cannot be read. It is not refused, so that every export can be imported.
pub(super) fn check_headers(headers: &[RecordHeader], source: impl Display) {
    static WARNING: Once = Once::new();
    let due_ms = |it: &RecordHeader| {
        std::str::from_utf8(it.value.as_deref()?)
            .ok()?
            .parse::<u64>()
            .ok()
    };
    if headers
        .iter()
        .any(|it| it.name == DELIVER_AT && due_ms(it).is_none())
    {
        WARNING.call_once(|| {
            say(format_args!(
                "warning: {source}: {DELIVER_AT} is no whole number of Unix milliseconds, so queues will not run such jobs; --delay replaces it"
            ));
        });
    }
}
