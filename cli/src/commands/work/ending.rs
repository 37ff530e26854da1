//! The summary of a run, and its exit code. Pure.

use qute_client::RunReport;

use crate::exit::{CommandError, Exit};
use crate::text::counted;

pub(super) fn summary(report: &RunReport) -> String {
    let usual = [
        format!("{} done", counted(report.handled, "record")),
        counted(report.failed_attempts, "failed attempt"),
        counted(report.dead_lettered, "dead letter"),
    ];
    let rare = [
        (report.parked, "parked"),
        (report.interrupted, "interrupted"),
    ];
    let rare = rare
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"));
    Vec::from_iter(usual.into_iter().chain(rare)).join(", ")
}

/// What a run without an error has left undone.
#[derive(Default)]
pub(super) struct Undone {
    /// A signal has come before the end that `--end` asks for.
    pub(super) misses_end: bool,
    pub(super) cut_off: u64,
    pub(super) deleted: u64,
    /// The coordinator drops deleted jobs that no worker holds.
    pub(super) has_dropped: bool,
    /// Only with `--end`. A service is not expected to leave its queue empty.
    pub(super) parked: u64,
}

impl Undone {
    pub(super) fn exit(&self) -> Result<Exit, CommandError> {
        let causes = [
            self.misses_end.then(|| "stopped before the end".to_owned()),
            (self.cut_off > 0).then(|| {
                format!(
                    "the stop has cut off {}, which will run again",
                    counted(self.cut_off, "command")
                )
            }),
            (self.deleted > 0).then(|| {
                format!(
                    "retention, a recreation or a trim has deleted at least {}",
                    counted(self.deleted, "unhandled record")
                )
            }),
            (self.has_dropped && self.deleted == 0)
                .then(|| "retention or a trim has deleted unfinished jobs".to_owned()),
            (self.parked > 0)
                .then(|| format!("the queue has {}", counted(self.parked, "parked job"))),
        ];
        let causes = Vec::from_iter(causes.into_iter().flatten());
        match causes.is_empty() {
            true => Ok(Exit::Done),
            false => Err(CommandError::new(Exit::Partly, causes.join("; "))),
        }
    }
}
