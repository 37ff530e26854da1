//! The error of all operations, and what the errors of the client and of archives mean to an operator.

use std::time::Duration;

use futures::future::BoxFuture;
use qute_client::Client;

use crate::text::suggest;

/// How long a failed operation may look for the name that was meant.
const SUGGESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an operation has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Error {
    /// Whether a retry can help.
    pub kind: ErrorKind,
    /// What happened and where.
    pub message: String,
    /// What an operator can do about it.
    pub hint: Option<String>,
}

/// What has to change before an operation can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An option or a setting makes no sense.
    Invalid,
    /// A deadline has passed or something has changed meanwhile, and another attempt can succeed.
    Retriable,
    /// It was refused or stopped, or has met a fault that does not pass by itself.
    Failed,
}

impl Error {
    fn new(kind: ErrorKind, message: String) -> Self {
        Self {
            kind,
            message,
            hint: None,
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message.into())
    }

    pub(crate) fn retriable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Retriable, message.into())
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message.into())
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Says where it has happened, such as in which of two clusters.
    pub(crate) fn at(mut self, place: &str) -> Self {
        self.message = format!("{place}: {}", self.message);
        self
    }

    /// Whether another attempt can succeed.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.kind == ErrorKind::Retriable
    }
}

impl From<qute_archive::Error> for Error {
    fn from(error: qute_archive::Error) -> Self {
        match (error.cluster(), error.kind()) {
            (Some(cause), _) => failure(cause),
            (None, qute_archive::ErrorKind::Invalid) => Self::invalid(error.to_string()),
            (None, _) => Self::failed(error.to_string()),
        }
    }
}

/// A client's error, with its kind and a hint.
#[must_use]
pub fn failure(error: &qute_client::Error) -> Error {
    Error {
        kind: kind_of(error),
        message: error.to_string(),
        hint: hint_of(error),
    }
}

/// As [`failure`], and a topic that does not exist is answered with the one that may have been meant.
///
/// # Cancel safety
/// Nothing is lost: it only reads.
pub fn explain<'a>(client: &'a Client, error: &'a qute_client::Error) -> BoxFuture<'a, Error> {
    Box::pin(async move {
        let mut told = failure(error);
        if error.code() != "unknown_topic" {
            return told;
        }
        let Some(name) = error.topic() else {
            return told;
        };
        told.message = format!("topic '{name}' does not exist");
        let listed = tokio::time::timeout(SUGGESTION_TIMEOUT, client.list_topics()).await;
        // Without the list the hint has to do.
        let Ok(Ok(topics)) = listed else {
            return told;
        };
        let names = topics.iter().map(|topic| topic.name.as_str());
        if let Some(question) = suggest::did_you_mean(name, names) {
            let hint = format!("{question} `qute topic list` shows what there is");
            told.hint = Some(hint);
        }
        told
    })
}

/// The result, with its error [explained](explain).
pub(crate) async fn explained<T>(
    client: &Client,
    result: qute_client::Result<T>,
) -> Result<T, Error> {
    match result {
        Ok(done) => Ok(done),
        Err(error) => Err(explain(client, &error).await),
    }
}

fn kind_of(error: &qute_client::Error) -> ErrorKind {
    match error.code() {
        "config" => ErrorKind::Invalid,
        "archive" | "not_enough_brokers" | "replica_damaged" => ErrorKind::Failed,
        _ if error.is_retriable() => ErrorKind::Retriable,
        _ => ErrorKind::Failed,
    }
}

fn hint_of(error: &qute_client::Error) -> Option<String> {
    let topic = error.topic().unwrap_or("NAME");
    Some(match error.code() {
        "unreachable" => "`qute doctor` says which brokers can be reached from here".to_owned(),
        "timeout" | "no_leader" | "not_ready" => {
            "`qute doctor` says which broker is missing or cannot write; --timeout allows more time"
                .to_owned()
        }
        "unknown_topic" if qute_proto::topic::check_name(topic).is_err() => {
            "`qute topic list --internal` shows what there is".to_owned()
        }
        "unknown_topic" => {
            format!("`qute topic list` shows what there is, `qute topic create {topic}` makes it")
        }
        "unknown_partition" => {
            format!("`qute topic describe {topic}` shows the partitions, numbered from 0")
        }
        "topic_exists" => format!("`qute topic describe {topic}` shows it"),
        "not_enough_brokers" => "start more brokers or ask for fewer --replicas".to_owned(),
        "record_too_large" => "split it, or send a reference to it".to_owned(),
        "storage_full" => {
            "`qute doctor` names the brokers whose disk is full: free space there, or delete topics"
                .to_owned()
        }
        "replica_damaged" => "the log of that broker says what is damaged".to_owned(),
        "overloaded" => "retry with less load".to_owned(),
        "wrong_cluster" => {
            "the bootstrap list names brokers of different clusters: name one cluster's with -b"
                .to_owned()
        }
        "corrupt_batch" => "`qute consume` with -p and -o can skip past it".to_owned(),
        "internal" => "the log of that broker says more".to_owned(),
        "config" | "invalid_argument" => {
            "correct the value; --help says what is accepted".to_owned()
        }
        "invalid_topic_name" | "invalid_group_name" => "choose another name".to_owned(),
        "batch_too_large" => "send smaller records".to_owned(),
        "offset_out_of_range" => {
            "begin at start or end, or at an offset that is still there; for a group, use `qute group reset`".to_owned()
        }
        "topic_recreated" => {
            "the topic was deleted and recreated: check it and start over".to_owned()
        }
        "outcome_unknown" | "producer_reset" => {
            "check whether it was written before you retry".to_owned()
        }
        "protocol" => {
            "program and brokers may be of different versions: `qute doctor` says so".to_owned()
        }
        "unknown_group" => "`qute group list` shows what there is".to_owned(),
        "unknown_member" | "claim_fenced" | "stale_generation" => {
            "its coordinator was out of reach, or another member has taken over: run the command again to rejoin".to_owned()
        }
        "inconsistent_assignor" => {
            "run the same version as the other members, or use another group if they are Kafka's clients".to_owned()
        }
        "group_not_empty" => "`qute group describe` shows its members: stop them first".to_owned(),
        "group_limit" => "delete unused groups, or raise the brokers' limits".to_owned(),
        "offset_behind" => "only `qute group reset` rewinds committed offsets".to_owned(),
        _ => return None,
    })
}
