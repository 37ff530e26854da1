//! A member of the group under test: how it works, what it has seen, and how it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_check::history::{History, Name};
use qute_client::group::MemberId;
use qute_client::{Client, ConsumerBuilder, Error, TopicPartition};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::worker;
use crate::poll::{self, LONG};

const LEAVE: Duration = Duration::from_secs(30);

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How a member works.
pub struct Plan {
    pub(super) topic: String,
    pub(super) build: Box<dyn FnOnce(ConsumerBuilder) -> ConsumerBuilder + Send>,
    /// Commits by hand, one after the other.
    pub(super) by_hand: bool,
}

impl Plan {
    /// Reads this topic; everything is acknowledged as it comes.
    pub fn reads(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            // A session that dies within a test's patience, and lives on a busy machine.
            build: Box::new(|builder| builder.session_timeout(SESSION)),
            by_hand: false,
        }
    }

    pub fn with(
        self,
        more: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder + Send + 'static,
    ) -> Self {
        let build = self.build;
        Self {
            build: Box::new(move |builder| more(build(builder))),
            ..self
        }
    }

    pub fn instance(self, name: &str) -> Self {
        let name = name.to_owned();
        self.with(|builder| builder.instance(name))
    }

    /// Commits all the time, and waits for each.
    pub fn commits_by_hand(self) -> Self {
        let plan = self.with(|builder| builder.commit_interval(Duration::from_secs(3600)));
        Self {
            by_hand: true,
            ..plan
        }
    }
}

/// Of the members, where a test says nothing else.
pub const SESSION: Duration = Duration::from_secs(6);

/// What a member has seen.
#[derive(Default)]
pub struct Seen {
    /// Since they were assigned, and until they were revoked or lost.
    pub assigned: BTreeSet<TopicPartition>,
    pub lost: Vec<TopicPartition>,
    pub revoked: Vec<TopicPartition>,
    pub failed: Vec<Error>,
    pub records: u64,
    /// By place: epoch, and where that claim began.
    pub began: BTreeMap<TopicPartition, (u64, u64)>,
    /// Commits by hand that were confirmed.
    pub commits: u64,
    pub commit_errors: Vec<Error>,
    /// The stream has ended.
    pub ended: bool,
}

pub struct Shared {
    pub name: Name,
    pub group: Name,
    pub history: History,
    pub seen: Mutex<Seen>,
}

pub enum Order {
    Hold(bool),
    Leave,
}

struct Unjoined {
    shared: Arc<Shared>,
    orders: mpsc::UnboundedSender<Order>,
    task: JoinHandle<Result<()>>,
}

/// A member that is joining.
pub struct Joining {
    joined: oneshot::Receiver<()>,
    member: Unjoined,
    /// Knows the members by the names of their clients.
    observer: Client,
}

impl Joining {
    pub(super) fn begin(shared: Shared, bootstrap: &str, observer: &Client, plan: Plan) -> Self {
        let (orders, received) = mpsc::unbounded_channel();
        let (told, joined) = oneshot::channel();
        let shared = Arc::new(shared);
        let worker = Arc::clone(&shared);
        let life = worker::work(bootstrap.to_owned(), plan, worker, received, told);
        let task = qute_env::task::spawn(life);
        Joining {
            joined,
            member: Unjoined {
                shared,
                orders,
                task,
            },
            observer: observer.clone(),
        }
    }

    /// Waits until it has joined.
    pub async fn wait(self) -> Result<Member> {
        let Ok(()) = timeout(LONG, self.joined)
            .await
            .context("not joined in time")?
        else {
            let ended = self.member.task.await?;
            return Err(ended.err().context("a member ended before it joined")?);
        };
        let described = self.observer.groups();
        let described = described.describe(&self.member.shared.group).await?;
        let name = &*self.member.shared.name;
        let mut members = described.members.iter();
        let id = members.find(|member| member.client == name);
        let id = id.with_context(|| format!("{name} is no member"))?.id;
        Ok(Member {
            id,
            shared: self.member.shared,
            orders: self.member.orders,
            task: self.member.task,
        })
    }
}

/// A member that has joined.
pub struct Member {
    pub id: MemberId,
    shared: Arc<Shared>,
    orders: mpsc::UnboundedSender<Order>,
    task: JoinHandle<Result<()>>,
}

impl Member {
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Looks at what it has seen.
    pub fn seen<T>(&self, look: impl FnOnce(&Seen) -> T) -> T {
        look(&lock(&self.shared.seen))
    }

    /// Waits until it has seen something.
    pub async fn wait_seen(&self, what: &str, is_it: impl Fn(&Seen) -> bool) -> Result<()> {
        let what = format!("{} to see {what}", self.name());
        poll::until_true(&what, LONG, async || {
            let seen = lock(&self.shared.seen);
            let is_it = is_it(&seen);
            ensure!(
                is_it || (!seen.ended && !self.task.is_finished()),
                "its stream has ended: {:?}",
                seen.failed
            );
            Ok(is_it)
        })
        .await
    }

    /// Acknowledges nothing from now on; or everything that it has.
    pub fn hold(&self, on: bool) {
        let _ = self.orders.send(Order::Hold(on));
    }

    /// Leaves in order.
    pub async fn leave(self) -> Result<()> {
        let _ = self.orders.send(Order::Leave);
        let left = timeout(LEAVE, self.task)
            .await
            .context("a member does not leave")??;
        left.with_context(|| self.shared.name.to_string())
    }
}
