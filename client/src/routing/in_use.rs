//! Which topics this client uses, and whom a change of each topic wakes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::Threshold;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Routing;
use super::view::CLUSTER_TOPIC;
use crate::env;

/// The view keeps a topic for this time after its last use, for programs that come back to it.
pub(super) const UNUSED_MAX: Threshold<Duration> = Threshold::new(
    "client.topic_unused_max",
    Duration::from_secs(60),
    &[Duration::from_secs(3)],
);

/// The topics that one producer, consumer or group member uses. The view contains them as long as this value
/// lives, a broker pushes their changes, and nobody else is woken by these.
pub(crate) struct TopicsInUse {
    routing: Arc<Routing>,
    id: u64,
    changes: watch::Sender<u64>,
    topics: Mutex<BTreeSet<Arc<str>>>,
}

impl TopicsInUse {
    pub(crate) fn new(routing: &Arc<Routing>) -> Self {
        Self {
            id: routing.users.lock().next_id(),
            routing: Arc::clone(routing),
            changes: watch::Sender::new(0),
            topics: Mutex::default(),
        }
    }

    pub(crate) fn of(routing: &Arc<Routing>, topic: &Arc<str>) -> Self {
        let topics = Self::new(routing);
        topics.set(BTreeSet::from([Arc::clone(topic)]));
        topics
    }

    /// Notified of each change of these topics, of the brokers, and of the names if they are wanted.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Uses these topics, which may be created later, and no others any more.
    pub(crate) fn set(&self, topics: BTreeSet<Arc<str>>) {
        let mut present = self.topics.lock();
        let added: Vec<_> = topics.difference(&present).cloned().collect();
        let mut users = self.routing.users.lock();
        for name in &added {
            users.of(name).wakes.insert(self.id, self.changes.clone());
        }
        for name in present.difference(&topics) {
            users.of(name).wakes.remove(&self.id);
        }
        drop(users);
        *present = topics;
        drop(present);
        let view = self.routing.view();
        if !added.is_empty() {
            self.routing.grown.notify_one();
        }
        if added.iter().any(|name| view.topic(name).is_none()) {
            self.routing.request_refresh();
        }
    }

    /// Has the view contain the names of all topics, too.
    pub(crate) fn want_names(&self) {
        let mut users = self.routing.users.lock();
        users.of_names.insert(self.id, self.changes.clone());
        drop(users);
        self.routing.grown.notify_one();
    }
}

impl Drop for TopicsInUse {
    fn drop(&mut self) {
        self.set(BTreeSet::new());
        self.routing.users.lock().of_names.remove(&self.id);
    }
}

#[cfg(feature = "raw")]
impl Routing {
    /// Has a broker push the changes of this topic, until nobody has asked for it for [`UNUSED_MAX`].
    pub(crate) fn cache_topic(&self, name: &Arc<str>) {
        if !std::mem::replace(&mut self.users.lock().of(name).is_cached, true) {
            self.grown.notify_one();
        }
    }

    /// The topic, if [`Self::cache_topic`] still holds for it. Others in the view can be of any age.
    pub(crate) fn cached_topic(&self, name: &str) -> Option<Arc<super::Topic>> {
        let mut users = self.users.lock();
        let topic = users.topics.get_mut(name).filter(|it| it.is_cached)?;
        topic.used_at = env::now();
        self.known_topic(name)
    }
}

/// All users of topics.
#[derive(Default)]
pub(super) struct Users {
    last_id: u64,
    topics: BTreeMap<Arc<str>, TopicUsers>,
    /// Those that want the names of all topics.
    of_names: BTreeMap<u64, watch::Sender<u64>>,
}

struct TopicUsers {
    wakes: BTreeMap<u64, watch::Sender<u64>>,
    /// Callers that wait for an answer about the topic.
    questions: usize,
    /// It is watched even if nobody is to be woken.
    is_cached: bool,
    used_at: Instant,
}

/// What has changed between two views.
pub(super) struct Changes<'a> {
    pub(super) topics: Vec<&'a Arc<str>>,
    pub(super) brokers: bool,
    pub(super) names: bool,
}

impl Users {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn of(&mut self, name: &Arc<str>) -> &mut TopicUsers {
        let topic = self.topics.entry(Arc::clone(name));
        let topic = topic.or_insert_with(|| TopicUsers {
            wakes: BTreeMap::new(),
            questions: 0,
            is_cached: false,
            used_at: env::now(),
        });
        topic.used_at = env::now();
        topic
    }

    pub(super) fn wants(&self, name: &str) -> bool {
        self.topics.contains_key(name)
    }

    pub(super) fn want_names(&self) -> bool {
        !self.of_names.is_empty()
    }

    /// All topics that brokers are asked about.
    pub(super) fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics_with(|_| true)
    }

    /// The topics that somebody uses at present.
    pub(super) fn used(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics_with(|users| users.is_cached || !users.wakes.is_empty())
    }

    /// The topics that callers wait for an answer about.
    pub(super) fn in_question(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics_with(|users| users.questions > 0)
    }

    /// Every answer names the leader of `__cluster`, so nobody asks for that topic.
    fn topics_with(&self, filter: impl Fn(&TopicUsers) -> bool) -> impl Iterator<Item = &Arc<str>> {
        let topics = self.topics.iter();
        let chosen = topics.filter(move |(name, users)| ***name != *CLUSTER_TOPIC && filter(users));
        chosen.map(|(name, _)| name)
    }

    pub(super) fn forget_unused(&mut self) {
        self.topics.retain(|_, users| {
            let is_used = !users.wakes.is_empty() || users.questions > 0;
            is_used || users.used_at.elapsed() < UNUSED_MAX.get()
        });
    }

    pub(super) fn wake(&self, changes: &Changes<'_>) {
        let wake = |changes: &watch::Sender<u64>| changes.send_modify(|count| *count += 1);
        if changes.brokers {
            let users = self.topics.values().flat_map(|users| users.wakes.values());
            return users.chain(self.of_names.values()).for_each(wake);
        }
        let topics = changes
            .topics
            .iter()
            .filter_map(|name| self.topics.get(*name));
        topics.flat_map(|users| users.wakes.values()).for_each(wake);
        if changes.names {
            self.of_names.values().for_each(wake);
        }
    }
}

/// A caller that waits for an answer about a topic: whichever request comes next asks about it. If the caller is
/// cancelled before, the task that refreshes asks, so that the topic is known the next time.
pub(super) struct Question<'a> {
    routing: &'a Routing,
    topic: Arc<str>,
    pub(super) is_answered: bool,
}

impl<'a> Question<'a> {
    pub(super) fn new(routing: &'a Routing, topic: &str) -> Self {
        let topic = Arc::from(topic);
        routing.users.lock().of(&topic).questions += 1;
        Self {
            routing,
            topic,
            is_answered: false,
        }
    }
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        self.routing.users.lock().of(&self.topic).questions -= 1;
        if !self.is_answered {
            self.routing.request_refresh();
        }
    }
}
