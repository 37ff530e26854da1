//! The relay's calls of Qute, and what their answers mean for rows.

use std::sync::Arc;
use std::time::Duration;

use qute_client::raw::{self, Code, MarkChange, Topic};
use qute_client::{AppendError, Client, Error, Record};
use qute_proto::access::Resource;
use qute_proto::v1::Operation;

use super::report::GROUP;
use super::store::Route;

/// Why a topic cannot be written to.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The controller knows no such topic.
    Missing(String),
    /// The relay may not write to this topic.
    Denied(String),
    /// It is no fault of the rows, so they wait.
    Outage(String),
}

impl Obstacle {
    async fn of(client: &Client, error: &Error) -> Self {
        let text = error.to_string();
        match raw::code(error) {
            Code::UnknownTopic => Self::Missing(text),
            Code::Denied if has_own_right(client).await == Some(true) => Self::Denied(text),
            Code::Denied => Self::Outage(format!(
                "{text}; the rows wait, because the relay may not read the group {GROUP} either, and so may have the wrong login"
            )),
            _ => Self::Outage(text),
        }
    }
}

/// Whether a broker answers, and lets the relay read its group. It tells the trouble of one topic from that of the relay.
/// `None`: the broker answers, but is too old to tell.
pub(super) async fn has_own_right(client: &Client) -> Option<bool> {
    let allowed = raw::allowed_operations(client, &[Resource::Group(GROUP)]).await;
    let may_read = |bits: &u32| bits & 1 << Operation::Read as u32 != 0;
    allowed.map_or(Some(false), |it| it.first().map(may_read))
}

/// Brings the topic into the client's view, which follows its changes from then on.
pub(super) async fn look_up(client: &Client, name: &str) -> Result<(), Obstacle> {
    match Topic::current(client, name).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Obstacle::of(client, &error).await),
    }
}

/// How an attempt to store a batch has ended.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The partition has this mark now.
    Mark(u64),
    /// Its topic is gone, or it is not stored and never can be (S36).
    Outdated,
    /// These rows are refused, each with its cause. This attempt has not stored the others.
    Refused(Vec<(i64, String)>),
    /// The relay may not write to this topic.
    Denied(String),
    /// It has to be tried again.
    Failed(String),
}

/// An attempt to store a batch.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) topic: Arc<str>,
    pub(super) lane: i64,
    pub(super) route: Route,
    pub(super) change: MarkChange,
    pub(super) ids: Vec<i64>,
    pub(super) records: Vec<Record>,
    pub(super) bytes: usize,
    pub(super) limit: Duration,
}

impl Attempt {
    /// Also says whether the batch may be stored although the outcome is no mark.
    pub(super) async fn run(&self, client: &Client) -> (Outcome, bool) {
        let takes_all = |topic: &Topic| self.records.iter().all(|it| topic.check_size(it).is_ok());
        let topic = match Topic::cached(client, &self.topic).await {
            Ok(topic) if self.fits(&topic) && takes_all(&topic) => topic,
            Ok(_) => return (self.explain(client, None).await, false),
            Err(error) => return (self.hindered(client, &error).await, false),
        };
        let partition = topic.partition(self.route.partition);
        let appended = partition.append_marked(&self.records, self.change, self.limit);
        let failed = match appended.await {
            Ok(mark) => return (Outcome::Mark(mark), false),
            Err(failed) => failed,
        };
        let outcome = match raw::code(failed.cause()) {
            Code::StaleRanges => {
                // It renews the view.
                _ = Topic::current(client, &self.topic).await;
                Outcome::Outdated
            }
            Code::UnknownTopic
            | Code::UnknownPartition
            | Code::TopicRecreated
            | Code::RecordTooLarge => self.explain(client, Some(failed.cause())).await,
            _ => self.hindered(client, failed.cause()).await,
        };
        (outcome, matches!(failed, AppendError::MaybeWritten(_)))
    }

    fn fits(&self, topic: &Topic) -> bool {
        topic.id() == self.route.layout.topic_id && self.route.partition < topic.partitions()
    }

    /// Asks the controller how the topic has changed. By an older view, a good row could be refused, and a batch that is stored
    /// could be sent elsewhere too.
    async fn explain(&self, client: &Client, refusal: Option<&Error>) -> Outcome {
        let topic = match Topic::open(client, &self.topic).await {
            Ok(topic) if self.fits(&topic) => topic,
            Ok(topic) if topic.id() == self.route.layout.topic_id && !self.route.is_in_layout() => {
                let (partition, count) = (self.route.partition, topic.partitions());
                let cause =
                    format!("the topic has no partition {partition}, because it has only {count}");
                return Outcome::Refused(self.ids.iter().map(|id| (*id, cause.clone())).collect());
            }
            Ok(_) => return Outcome::Outdated,
            Err(error) => return self.hindered(client, &error).await,
        };
        let rows = self.ids.iter().zip(&self.records);
        let too_large = Vec::from_iter(
            rows.filter_map(|(id, it)| Some((*id, topic.check_size(it).err()?.to_string()))),
        );
        match (too_large.is_empty(), refusal) {
            (false, _) => Outcome::Refused(too_large),
            (true, Some(refusal)) => Outcome::Failed(refusal.to_string()),
            (true, None) => Outcome::Failed("the view of the topic was out of date".into()),
        }
    }

    async fn hindered(&self, client: &Client, error: &Error) -> Outcome {
        match Obstacle::of(client, error).await {
            Obstacle::Missing(_) => Outcome::Outdated,
            Obstacle::Denied(cause) => Outcome::Denied(cause),
            Obstacle::Outage(cause) => Outcome::Failed(cause),
        }
    }
}
