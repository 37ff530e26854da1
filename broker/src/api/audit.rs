//! The audit log: who has changed something, and who was refused, as one JSON object a line.
//!
//! A thread writes the file, so no call waits for the disk. The same refusal is written once a minute, with the number of times
//! that it was repeated: otherwise, whoever is refused could fill the disk.

pub(super) mod objects;

use std::fs::File;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use qute_env::collections::HashMap;
use serde::Serialize;
use tokio::time::Instant;

/// A file of this size is put aside, and a new one begins.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Files that were put aside. Older ones are deleted.
const OLD_FILES_MAX: u32 = 4;
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// Refusals that are remembered.
const REFUSALS_MAX: usize = 10_000;
/// Events that wait for the disk.
const QUEUE_MAX: usize = 4096;

/// Something that somebody has done, or was refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct AuditEvent {
    /// The principal.
    pub who: String,
    /// Where the call came from.
    pub address: Option<IpAddr>,
    /// The path of the call.
    pub call: &'static str,
    /// Such as `delete`.
    pub operation: String,
    /// Such as `topic:orders`.
    pub resource: String,
    /// What is changed, such as `user:shop`; the resource if no more is known.
    pub object: String,
    /// `false`: it was refused.
    pub allowed: bool,
    pub result: AuditResult,
    /// Why it has not worked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The names in the caller's certificate, if that is a broker's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
}

/// How a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditResult {
    Ok,
    Denied,
    Failed,
    /// It may have been carried out.
    Unknown,
}

impl AuditEvent {
    /// A call that was refused because its caller is not what it `needs`.
    pub(super) fn wrong_caller(
        who: &str,
        address: Option<IpAddr>,
        call: &'static str,
        needs: &str,
    ) -> Self {
        Self {
            who: who.to_owned(),
            address,
            call,
            operation: "call".to_owned(),
            resource: needs.to_owned(),
            object: call.to_owned(),
            allowed: false,
            result: AuditResult::Denied,
            error: Some(format!("the call needs {needs}")),
            certificate: None,
        }
    }
}

/// Takes events. Cheap to clone; all clones are the same.
#[derive(Clone, Default)]
pub struct AuditLog(Option<SyncSender<AuditEvent>>);

impl AuditLog {
    /// Writes to this file from now on. Its thread ends with the last clone.
    ///
    /// # Errors
    /// The file cannot be opened.
    #[allow(
        clippy::disallowed_methods,
        reason = "simulated brokers have no audit log"
    )]
    pub fn open(path: &Path) -> io::Result<Self> {
        let writer = AuditWriter::open(path)?;
        let (sender, events) = sync_channel(QUEUE_MAX);
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || writer.run(&events))?;
        Ok(Self(Some(sender)))
    }

    pub(super) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn write(&self, event: impl FnOnce() -> AuditEvent) {
        if let Some(sender) = &self.0
            && sender.try_send(event()).is_err()
        {
            qute_metrics::broker::AUDIT_EVENTS_LOST.increment(1);
        }
    }
}

#[derive(Serialize)]
struct Line<'a> {
    time_ms: u64,
    #[serde(flatten)]
    event: &'a AuditEvent,
    /// 0: it has happened now. Otherwise, how often it has happened again since it was written.
    repeated: u64,
}

struct AuditWriter {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// How often each refusal was repeated since it was written.
    refusals: HashMap<AuditEvent, u64>,
    refused_since: Instant,
}

impl AuditWriter {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(Self {
            path: path.to_owned(),
            bytes: file.metadata()?.len(),
            file,
            refusals: HashMap::default(),
            refused_since: Instant::now(),
        })
    }

    fn run(mut self, events: &Receiver<AuditEvent>) {
        loop {
            let written = match events.recv_timeout(REPEAT_AFTER) {
                Ok(event) => self.write(event),
                Err(RecvTimeoutError::Timeout) => self.write_repeated(),
                Err(RecvTimeoutError::Disconnected) => break,
            };
            self.report(written);
        }
        let written = self.write_repeated();
        self.report(written);
    }

    fn report(&self, written: io::Result<()>) {
        if let Err(error) = written {
            qute_metrics::broker::AUDIT_EVENTS_LOST.increment(1);
            tracing::warn!(path = %self.path.display(), %error, "the audit log cannot be written");
        }
    }

    fn write(&mut self, event: AuditEvent) -> io::Result<()> {
        if self.refused_since.elapsed() >= REPEAT_AFTER || self.refusals.len() >= REFUSALS_MAX {
            self.write_repeated()?;
        }
        if !event.allowed {
            if let Some(count) = self.refusals.get_mut(&event) {
                *count += 1;
                return Ok(());
            }
            self.refusals.insert(event.clone(), 0);
        }
        self.write_line(&event, 0)
    }

    /// Writes how often each refusal was repeated since the last call of this function.
    fn write_repeated(&mut self) -> io::Result<()> {
        self.refused_since = Instant::now();
        for (event, repeated) in std::mem::take(&mut self.refusals) {
            if repeated > 0 {
                self.write_line(&event, repeated)?;
            }
        }
        Ok(())
    }

    fn write_line(&mut self, event: &AuditEvent, repeated: u64) -> io::Result<()> {
        let line = Line {
            time_ms: qute_raft::wall_ms(),
            event,
            repeated,
        };
        let mut line = serde_json::to_vec(&line)?;
        line.push(b'\n');
        if self.bytes >= FILE_BYTES_MAX {
            self.rotate()?;
        }
        self.file.write_all(&line)?;
        self.bytes += u64::try_from(line.len()).unwrap_or(0);
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let old = |number: u32| {
            let mut path = self.path.as_os_str().to_owned();
            path.push(format!(".{number}"));
            PathBuf::from(path)
        };
        for number in (1..OLD_FILES_MAX).rev() {
            // Some do not exist yet.
            let _ = std::fs::rename(old(number), old(number + 1));
        }
        std::fs::rename(&self.path, old(1))?;
        let next = Self::open(&self.path)?;
        (self.file, self.bytes) = (next.file, 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(who: &str, allowed: bool) -> AuditEvent {
        AuditEvent {
            allowed,
            ..AuditEvent::wrong_caller(who, None, "/call", "a broker")
        }
    }

    #[test]
    fn changes_are_all_written_and_repeated_refusals_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut writer = AuditWriter::open(&path).unwrap();
        for _ in 0..3 {
            writer.write(event("alice", true)).unwrap();
            writer.write(event("bob", false)).unwrap();
        }
        writer.write(event("carol", false)).unwrap();
        // Nothing else happens, and a minute later this is called.
        writer.write_repeated().unwrap();
        writer.write(event("bob", false)).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<serde_json::Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let told = lines
            .iter()
            .map(|it| (it["who"].as_str().unwrap(), it["repeated"].as_u64()));
        let expected = [
            ("alice", 0),
            ("bob", 0),
            ("alice", 0),
            ("alice", 0),
            ("carol", 0),
            ("bob", 2),
            ("bob", 0),
        ];
        assert!(
            told.eq(expected.map(|(who, count)| (who, Some(count)))),
            "{text}"
        );
    }

    #[test]
    fn full_file_is_put_aside_and_old_ones_go() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut writer = AuditWriter::open(&path).unwrap();
        for _ in 0..OLD_FILES_MAX + 3 {
            writer.bytes = FILE_BYTES_MAX;
            writer.write(event("alice", true)).unwrap();
        }
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(files, usize::try_from(OLD_FILES_MAX).unwrap() + 1);
    }
}
