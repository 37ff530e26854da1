//! How a record reaches its command. Nothing of it becomes an argument.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use qute_client::{ConsumedRecord, RecordHeader};

use crate::platform::anonymous_file;

/// Of the key, and of all headers. The kernel refuses variables above 128 KiB, and the command could not start.
const VARIABLE_BYTES_MAX: usize = 32 << 10;
const KEY: &str = "QUTE_RECORD_KEY";
const HEADER: &str = "QUTE_RECORD_HEADER_";

/// The worker can be the command of another one.
static INHERITED: LazyLock<Vec<OsString>> = LazyLock::new(|| {
    let names = std::env::vars_os().map(|(name, _)| name);
    names
        .filter(|name| {
            [KEY, HEADER]
                .iter()
                .any(|it| name.as_bytes().starts_with(it.as_bytes()))
        })
        .collect()
});

pub(super) fn pass(record: &ConsumedRecord, command: &mut Command) -> io::Result<()> {
    for name in &*INHERITED {
        command.env_remove(name);
    }
    command
        .env("QUTE_RECORD_TOPIC", &*record.topic)
        .env("QUTE_RECORD_PARTITION", record.partition.to_string())
        .env("QUTE_RECORD_OFFSET", record.offset.to_string())
        .env("QUTE_RECORD_ATTEMPT", record.attempt.to_string())
        .env("QUTE_RECORD_TIMESTAMP_MS", record.timestamp_ms.to_string());
    if let Some(key) = record
        .key
        .as_ref()
        .filter(|key| key.len() <= VARIABLE_BYTES_MAX)
    {
        command.env(format!("{KEY}_BASE64"), STANDARD.encode(key));
        if !key.contains(&0) {
            command.env(KEY, OsStr::from_bytes(key));
        }
    }
    pass_headers(&record.headers, command);
    // With a pipe, a process that survives its worker would take a part of the value for all of it.
    let file = anonymous_file()?;
    file.write_all_at(record.value.as_deref().unwrap_or_default(), 0)?;
    command.stdin(file);
    Ok(())
}

fn pass_headers(headers: &[RecordHeader], command: &mut Command) {
    let mut room = VARIABLE_BYTES_MAX;
    for header in headers {
        let value = header.value.as_deref().unwrap_or_default();
        let Some(rest) = room.checked_sub(header.name.len() + value.len()) else {
            continue;
        };
        room = rest;
        let name = header
            .name
            .replace(|it: char| !it.is_ascii_alphanumeric(), "_")
            .to_ascii_uppercase();
        match value.contains(&0) {
            true => command.env(format!("{HEADER}{name}_BASE64"), STANDARD.encode(value)),
            false => command.env(format!("{HEADER}{name}"), OsStr::from_bytes(value)),
        };
    }
}
