//! What a redrive has done, or would do. Scripts depend on the JSON shape.

use serde::Serialize;

use super::selection::Letter;
use crate::output::Report;
use crate::text::counted;

/// Errors often name their record, so only so many get a row of their own.
const ROWS_MAX: usize = 100;
const NAMED_MAX: usize = 10;

/// Dead letters with the same destination and error.
#[derive(Debug, Serialize)]
struct Cause {
    topic: String,
    error: String,
    records: u64,
    first: String,
}

/// Dead letters that cannot go to a topic, for the same reason.
#[derive(Debug, Serialize)]
struct Kept {
    topic: String,
    reason: String,
    records: u64,
    /// The first ones.
    letters: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Redriven {
    executed: bool,
    /// Records without the headers of a dead letter.
    pub(super) skipped: u64,
    /// Letters outside the selection.
    pub(super) passed_over: u64,
    causes: Vec<Cause>,
    kept: Vec<Kept>,
    /// Selected records that are no waiting dead letters.
    missing: Vec<String>,
}

/// As `--record` takes it.
fn named((partition, offset): (u32, u64)) -> String {
    format!("{partition}:{offset}")
}

impl Redriven {
    pub(super) fn new(executed: bool, wanted: &[(u32, u64)]) -> Self {
        Self {
            executed,
            missing: wanted.iter().copied().map(named).collect(),
            ..Self::default()
        }
    }

    pub(super) fn found(&mut self, letter: &Letter<'_>) {
        let name = named(letter.place());
        self.missing.retain(|it| *it != name);
    }

    pub(super) fn add_written(&mut self, topic: &str, letter: &Letter<'_>) {
        let find = |error: &str| {
            self.causes
                .binary_search_by(|it| (&*it.topic, &*it.error).cmp(&(topic, error)))
        };
        let error = match find(&letter.origin.error) {
            Err(_) if self.causes.len() >= ROWS_MAX => "(other errors)",
            _ => &letter.origin.error,
        };
        match find(error) {
            Ok(at) => self.causes[at].records += 1,
            Err(at) => {
                let cause = Cause {
                    topic: topic.to_owned(),
                    error: error.to_owned(),
                    records: 1,
                    first: named(letter.place()),
                };
                self.causes.insert(at, cause);
            }
        }
    }

    pub(super) fn add_kept(&mut self, topic: &str, reason: String, letter: &Letter<'_>) {
        let name = named(letter.place());
        match self
            .kept
            .iter_mut()
            .find(|it| it.topic == topic && it.reason == reason)
        {
            Some(kept) => {
                kept.records += 1;
                kept.letters.push(name);
                kept.letters.truncate(NAMED_MAX);
            }
            None => self.kept.push(Kept {
                topic: topic.to_owned(),
                reason,
                records: 1,
                letters: vec![name],
            }),
        }
    }

    pub(super) fn written(&self) -> String {
        counted(
            self.causes.iter().map(|it| it.records).sum::<u64>(),
            "dead letter",
        )
    }

    /// What was asked for and cannot be done.
    pub(super) fn problems(&self) -> Vec<String> {
        let kept = self.kept.iter().map(|it| {
            let more = if it.records > it.letters.len() as u64 {
                ", ..."
            } else {
                ""
            };
            let (count, names) = (counted(it.records, "dead letter"), it.letters.join(", "));
            format!(
                "{count} ({names}{more}) cannot go to {}, and will wait: {}",
                it.topic, it.reason
            )
        });
        let missing = self
            .missing
            .iter()
            .map(|it| format!("no dead letter waits at {it}"));
        kept.chain(missing).collect()
    }
}

impl Report for Redriven {
    fn headings(&self) -> Vec<&'static str> {
        vec!["TOPIC", "RECORDS", "FIRST", "ERROR"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &Cause| vec![it.topic.clone(), it.records.to_string(), it.error.clone()];
        self.causes.iter().map(row).collect()
    }

    fn table_rows(&self) -> Vec<Vec<String>> {
        let mut rows = self.rows();
        for (row, cause) in rows.iter_mut().zip(&self.causes) {
            row.insert(2, cause.first.clone());
        }
        rows
    }
}
