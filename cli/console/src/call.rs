//! Answers, and the basic calls. Their types are released and exhaustive, so `qute console` defines the full set itself.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

/// A message of a view, or the result of a change.
pub type Answer = Result<Value, Failure>;

/// A request that has passed the guard.
#[derive(Debug)]
pub enum Call {
    /// The view ends when its sender is dropped. The channel closes when the page leaves it.
    Watch(View, mpsc::Sender<Answer>),
    /// It has to be finished even if the page does not wait.
    Change(Change, oneshot::Sender<Answer>),
}

/// Something that only reads.
#[derive(Debug, Deserialize)]
#[serde(tag = "view", rename_all = "snake_case")]
pub enum View {
    /// The picture of `qute top`, again and again.
    Overview,
    /// Findings, disks and moves, again and again.
    Cluster,
    /// Partitions and settings, again and again.
    Topic { topic: String },
    /// Members and lag, again and again.
    Group { group: String },
    /// The newest records, and how many were skipped.
    Tail {
        topic: String,
        partition: Option<u32>,
    },
    /// A page of records, with progress.
    Scan(Scan),
    /// One whole record.
    Record {
        topic: String,
        partition: u32,
        offset: u64,
    },
    /// What a reset would do. `to` is written as for `qute group reset`.
    ResetPlan {
        group: String,
        to: String,
        topic: Option<String>,
    },
    /// What a redrive would do.
    DeadLetters { topic: String },
}

/// The records from a position to the present end.
#[derive(Debug, Deserialize)]
pub struct Scan {
    pub topic: String,
    /// `None`: all.
    pub partition: Option<u32>,
    /// As for `qute consume -o`.
    pub from: String,
    /// In place of `from`: the partitions and offsets that the page before has left.
    pub next: Option<Vec<(u32, u64)>>,
    pub search: Option<Search>,
}

/// Which records a scan looks for.
#[derive(Debug, Deserialize)]
#[serde(tag = "in", content = "text", rename_all = "snake_case")]
pub enum Search {
    /// Those with exactly this key.
    Key(String),
    /// Those that have this text in their key, their value or a header.
    Text(String),
}

/// Something that writes. `confirm` is the name as the user has typed it.
#[derive(Debug, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum Change {
    /// `record` is as a line of `qute produce --input jsonl`.
    Produce {
        topic: String,
        record: Value,
    },
    Reset {
        group: String,
        moves: Vec<PlannedMove>,
        force: bool,
        confirm: String,
    },
    Redrive {
        topic: String,
        to: Option<String>,
    },
    DeleteTopic {
        topic: String,
        confirm: String,
    },
    DeleteGroup {
        group: String,
        confirm: String,
    },
}

/// A line of the plan that the page has shown.
#[derive(Debug, Deserialize)]
pub struct PlannedMove {
    pub topic: String,
    pub topic_id: String,
    pub partition: u32,
    pub from: Option<u64>,
    pub to: u64,
}

impl Change {
    pub(crate) fn is_confirmed(&self) -> bool {
        match self {
            Self::Produce { .. } | Self::Redrive { .. } => true,
            Self::Reset {
                group: name,
                confirm,
                ..
            }
            | Self::DeleteTopic {
                topic: name,
                confirm,
            }
            | Self::DeleteGroup {
                group: name,
                confirm,
            } => name == confirm,
        }
    }
}

/// Why there is no answer.
#[derive(Debug, Serialize)]
pub struct Failure {
    pub kind: FailureKind,
    pub message: String,
    /// What the user can do.
    pub hint: Option<String>,
}

/// The failures that a page tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    Denied,
    NotFound,
    /// The page lacks the token of this server.
    Token,
    Other,
}

impl Failure {
    /// A failure without a hint.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            hint: None,
        }
    }

    pub(crate) fn stopping() -> Self {
        Self::new(FailureKind::Other, "the console is stopping")
    }
}
