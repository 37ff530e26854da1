//! What a redrive has done, or would do. Scripts depend on the JSON shape.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::selection::Letter;
use crate::text::counted;

/// Errors often name their record, so only so many get a row of their own.
const ROWS_MAX: usize = 100;
const NAMED_MAX: usize = 10;

/// Dead letters with the same destination and error.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Cause {
    pub topic: String,
    pub error: String,
    pub records: u64,
    pub first: String,
}

/// Dead letters that cannot go to a topic, for the same reason.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Kept {
    pub topic: String,
    pub reason: String,
    pub records: u64,
    /// The first ones.
    pub letters: Vec<String>,
}

/// The result of a redrive.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Redriven {
    pub executed: bool,
    /// Records without the headers of a dead letter.
    pub skipped: u64,
    /// Letters outside the selection.
    pub passed_over: u64,
    pub causes: Vec<Cause>,
    pub kept: Vec<Kept>,
    /// Selected records that are no waiting dead letters.
    pub missing: Vec<String>,
    /// By destination, the groups that get the letters. `None` if they could not be looked up.
    pub groups: Option<BTreeMap<String, BTreeSet<String>>>,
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

    /// Such as `3 dead letters`.
    pub fn written(&self) -> String {
        counted(
            self.causes.iter().map(|it| it.records).sum::<u64>(),
            "dead letter",
        )
    }

    /// What was asked for and cannot be done.
    pub fn problems(&self) -> Vec<String> {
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
