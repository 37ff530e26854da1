//! What a consumer reads without a group: topics by name or by a function, or single partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use qute_proto::ids::{PartitionId, TopicId};

use crate::member::{MemberTopic, SelectTopics};
use crate::partitions::{Assignment, Claim, Partitions};
use crate::record::{Name, Position, TopicPartition};
use crate::routing::{TopicsInUse, View};

/// Selects topics or single partitions, both for consumers and for [`crate::ConsumerControl`].
///
/// ```
/// # use qute_client::Topics;
/// let one = Topics::from("orders");
/// let two = Topics::from(["orders", "refunds"]);
/// let partition = Topics::from(("orders", 3));
/// let partitions = Topics::partitions([("orders", 3), ("refunds", 0)]);
/// let european = Topics::matching(|name| name.starts_with("eu-"));
/// ```
#[derive(Clone)]
pub struct Topics(Selection);

#[derive(Clone)]
enum Selection {
    Names(BTreeSet<Arc<str>>),
    Partitions(BTreeSet<TopicPartition>),
    Matching(Arc<dyn Fn(&str) -> bool + Send + Sync>),
}

impl Topics {
    /// Selects every topic of the cluster except internal ones, or everything that a consumer reads.
    #[must_use]
    pub fn all() -> Self {
        Self::matching(|_| true)
    }

    /// Selects every topic, now and later, whose name the function accepts.
    pub fn matching(accepts: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Selection::Matching(Arc::new(accepts)))
    }

    /// Selects single partitions.
    pub fn partitions<P: Into<TopicPartition>>(partitions: impl IntoIterator<Item = P>) -> Self {
        let partitions = partitions.into_iter().map(Into::into);
        Self(Selection::Partitions(partitions.collect()))
    }

    /// Also selects this topic. Returns false if single partitions are selected, which cannot be mixed with whole topics.
    pub(super) fn add(&mut self, name: Arc<str>) -> bool {
        match &mut self.0 {
            Selection::Names(names) => _ = names.insert(name),
            Selection::Partitions(_) => return false,
            Selection::Matching(accepts) => {
                let earlier = Arc::clone(accepts);
                *accepts = Arc::new(move |topic| topic == &*name || earlier(topic));
            }
        }
        true
    }

    /// The names that have to exist. `None` if a function selects the topics.
    pub(super) fn names(&self) -> Option<BTreeSet<Arc<str>>> {
        match &self.0 {
            Selection::Names(names) => Some(names.clone()),
            Selection::Partitions(partitions) => {
                let names = partitions.iter().map(|one| Arc::clone(&one.topic));
                Some(names.collect())
            }
            Selection::Matching(_) => None,
        }
    }

    /// The names that are selected in this view. `None` if it does not have the names of all topics yet.
    pub(super) fn names_in(&self, view: &View) -> Option<BTreeSet<Arc<str>>> {
        let accepted = |all: &BTreeSet<Arc<str>>| {
            let accepted = all.iter().filter(|name| self.selects(name, 0));
            accepted.cloned().collect()
        };
        self.names().or_else(|| view.names.as_deref().map(accepted))
    }

    /// The single partitions that are selected, if there are any.
    pub(super) fn single(&self) -> Option<&BTreeSet<TopicPartition>> {
        match &self.0 {
            Selection::Partitions(partitions) => Some(partitions),
            Selection::Names(_) | Selection::Matching(_) => None,
        }
    }

    pub(super) fn selects(&self, topic: &Arc<str>, partition: u32) -> bool {
        match &self.0 {
            Selection::Names(names) => names.contains(topic),
            Selection::Partitions(partitions) => {
                partitions.contains(&TopicPartition::from((topic, partition)))
            }
            Selection::Matching(accepts) => accepts(topic),
        }
    }
}

impl<T: Name> From<T> for Topics {
    fn from(topic: T) -> Self {
        Self::from([topic])
    }
}

impl<T: Name, const N: usize> From<[T; N]> for Topics {
    fn from(topics: [T; N]) -> Self {
        Self(Selection::Names(
            topics.into_iter().map(Name::into_name).collect(),
        ))
    }
}

impl<T: Name> From<Vec<T>> for Topics {
    fn from(topics: Vec<T>) -> Self {
        Self(Selection::Names(
            topics.into_iter().map(Name::into_name).collect(),
        ))
    }
}

impl<T: Name> From<(T, u32)> for Topics {
    fn from(partition: (T, u32)) -> Self {
        Self::partitions([partition])
    }
}

impl From<TopicPartition> for Topics {
    fn from(partition: TopicPartition) -> Self {
        Self::partitions([partition])
    }
}

impl fmt::Debug for Topics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Selection::Names(names) => names.fmt(f),
            Selection::Partitions(partitions) => partitions.fmt(f),
            Selection::Matching(_) => f.write_str("topics that a function selects"),
        }
    }
}

/// Selects what a member of a group reads, and keeps it in the view. Topics that do not exist yet are waited for.
pub(super) fn member_topics(topics: Topics, in_use: Arc<TopicsInUse>) -> SelectTopics {
    Box::new(move |view| {
        let names = topics.names_in(view)?;
        in_use.set(names.clone());
        let found: Vec<_> = names.iter().filter_map(|name| view.topic(name)).collect();
        // The view has all names before it has their topics.
        if topics.names().is_none() && found.len() < names.len() {
            return None;
        }
        let found = found.into_iter().filter(|topic| !topic.internal);
        let to_read = found.map(|topic| {
            let read = MemberTopic {
                name: Arc::clone(&topic.name),
                partitions: topic.partitions(),
            };
            (topic.id, read)
        });
        Some(to_read.collect())
    })
}

/// Assigns what [`Topics`] select, also the topics and partitions that are added later.
pub(super) struct TopicReader {
    pub(super) topics: Topics,
    pub(super) start: Position,
    pub(super) start_at: BTreeMap<TopicPartition, Position>,
    pub(super) until: Option<Position>,
    /// The topics that the view contains.
    pub(super) in_use: Arc<TopicsInUse>,
    /// How many partitions of each topic are known. `None` until all topics are known that exist at the start.
    pub(super) known: Option<BTreeMap<TopicId, u32>>,
}

impl TopicReader {
    /// Assigns what is new in this view. Partitions that are added later are read from their start.
    pub(super) fn on_view(&mut self, view: &View, partitions: &Partitions) {
        let is_first = self.known.is_none();
        // An end that was looked up once does not include what is added later.
        let is_complete = matches!(
            self.until,
            Some(Position::Start | Position::End | Position::Tail(_) | Position::Timestamp(_))
        );
        if is_complete && !is_first {
            return;
        }
        if self.topics.names().is_none() {
            let Some(accepted) = self.topics.names_in(view) else {
                return;
            };
            let is_missing = accepted.iter().any(|name| view.topic(name).is_none());
            self.in_use.set(accepted);
            if is_first && is_missing {
                return;
            }
        }
        let known = self.known.get_or_insert_default();
        let mut assignments = Vec::new();
        let named = self.topics.names().is_some();
        for topic in view.topics.values() {
            let before = known.get(&topic.id).copied().unwrap_or(0);
            // A topic that was made again under a name of the list is another one.
            let is_expected = match named {
                true => is_first || before > 0,
                false => !topic.internal,
            };
            if before >= topic.partitions() || !is_expected {
                continue;
            }
            let added = before..topic.partitions();
            let selected = added.filter(|number| self.topics.selects(&topic.name, *number));
            let assign = |partition| {
                let place = TopicPartition::from((&topic.name, partition));
                let start = self.start_at.get(&place).copied().unwrap_or(self.start);
                let id = PartitionId {
                    topic: topic.id,
                    partition,
                };
                Assignment {
                    claim: Claim {
                        topic: Arc::clone(&topic.name),
                        id,
                        epoch: 0,
                    },
                    start: if is_first { start } else { Position::Start },
                    until: self.until,
                    committed: None,
                    initial_partitions: None,
                }
            };
            let count = assignments.len();
            assignments.extend(selected.map(assign));
            if assignments.len() > count {
                known.insert(topic.id, topic.partitions());
            }
        }
        if is_first || !assignments.is_empty() {
            partitions.assign(assignments, true);
        }
    }
}
