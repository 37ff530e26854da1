//! The gateway's member of one queue, for one token. Its task borrows as many jobs as the waiting calls want, and so hides none
//! from other gateways.
//!
//! ```text
//!  calls --wishes--> task <--loans-- coordinator
//!    ^                |--> lease, and then answer the call
//!    '----------------|--> dead letter, and then finish the job
//!                     '--> park, or finish as expired
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `mod.rs` | the wishes, as calls see them |
//! | `task.rs` | the membership, and which call gets a loan |
//! | `fate.rs` | the jobs that no call gets |

mod fate;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::Leased;
use qute_client::{Client, Producer};
use qute_proto::ids::TopicId;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::error::{self, Error, Result};
use crate::queue::Queue;
use crate::shared::{Reserved, Shared};

/// How long a call waits for the member to join, or for its leases to be committed.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(10);

/// Messages for one call.
#[derive(Default)]
pub(crate) struct Received {
    /// It is empty if others have got the jobs meanwhile, or if the call has to look up its queue again.
    pub(crate) leased: Vec<Leased>,
    pub(crate) memory: Reserved,
}

/// What a waiting call wants.
struct Wish {
    queue: Queue,
    messages: usize,
    visibility: Duration,
    reply: oneshot::Sender<Result<Received>>,
}

struct Wishes {
    /// The oldest first.
    waiting: BTreeMap<u64, Wish>,
    last_id: u64,
    /// The sum of their messages.
    messages: usize,
    used_at: Instant,
}

impl Wishes {
    fn remove(&mut self, id: u64) -> Option<Wish> {
        let wish = self.waiting.remove(&id)?;
        self.messages -= wish.messages;
        self.used_at = Instant::now();
        Some(wish)
    }

    /// Answers the calls for any other queue of that name, whose settings do not apply.
    fn keep_those_for(&mut self, queue: Option<TopicId>) {
        let waiting = self.waiting.iter();
        let others = waiting.filter(|(_, it)| Some(it.queue.topic.id()) != queue);
        for id in Vec::from_iter(others.map(|(id, _)| *id)) {
            if let Some(wish) = self.remove(id) {
                let _ = wish.reply.send(Ok(Received::default()));
            }
        }
    }

    fn pop_oldest(&mut self) -> Option<Wish> {
        let id = *self.waiting.keys().next()?;
        self.remove(id)
    }
}

#[derive(Clone)]
enum Standing {
    Joining,
    Joined,
    Ended(Error),
}

pub(crate) struct Member {
    wishes: Mutex<Wishes>,
    /// Notified when the wishes have changed.
    changed: Notify,
    standing: watch::Sender<Standing>,
    /// Cancelled when it has to leave. No call begins to use it after that.
    leaving: CancellationToken,
}

impl Member {
    pub(crate) fn start(
        shared: &Arc<Shared>,
        client: Client,
        producer: Producer,
        queue: &str,
        leaving: CancellationToken,
    ) -> Arc<Self> {
        let member = Arc::new(Self {
            wishes: Mutex::new(Wishes {
                waiting: BTreeMap::new(),
                last_id: 0,
                messages: 0,
                used_at: Instant::now(),
            }),
            changed: Notify::new(),
            standing: watch::Sender::new(Standing::Joining),
            leaving,
        });
        let task = task::Task {
            shared: Arc::clone(shared),
            member: Arc::clone(&member),
            client,
            producer,
            name: queue.to_owned(),
        };
        qute_env::task::spawn_tracked(&shared.members, Box::pin(task.run()));
        member
    }

    /// Keeps it from leaving as idle. False if it is too late.
    pub(crate) fn keep(&self) -> bool {
        let mut wishes = self.wishes.lock();
        wishes.used_at = Instant::now();
        !self.has_ended()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.leaving.is_cancelled()
    }

    pub(crate) fn leave(&self) {
        self.leaving.cancel();
    }

    pub(crate) async fn joined(&self) -> Result<()> {
        let mut standing = self.standing.subscribe();
        let joined = standing.wait_for(|it| !matches!(it, Standing::Joining));
        match timeout(COORDINATOR_PATIENCE, joined).await {
            Ok(Ok(standing)) => match &*standing {
                Standing::Ended(error) => Err(error.clone()),
                _ => Ok(()),
            },
            _ => Err(silent()),
        }
    }

    /// Waits for messages until `give_up` ends. Returns `None` if none has come by then.
    ///
    /// # Cancel safety
    /// Messages that the call has not returned become visible again at once.
    pub(crate) async fn receive(
        &self,
        queue: &Queue,
        (messages, visibility): (usize, Duration),
        give_up: impl Future<Output = Result<()>>,
    ) -> Result<Option<Received>> {
        let (reply, mut answer) = oneshot::channel();
        let waiting = self.wait(Wish {
            queue: queue.clone(),
            messages,
            visibility,
            reply,
        });
        let ended = tokio::select! {
            biased;
            answer = &mut answer => return answer.map_err(|_| self.failure())?.map(Some),
            () = self.leaving.cancelled() => Err(self.failure()),
            ended = give_up => ended,
        };
        if waiting.withdraw() {
            return ended.map(|()| None);
        }
        match timeout(COORDINATOR_PATIENCE, answer).await {
            Ok(answer) => answer.map_err(|_| self.failure())?.map(Some),
            Err(_) => Err(silent()),
        }
    }

    fn wait(&self, wish: Wish) -> Waiting<'_> {
        let mut wishes = self.wishes.lock();
        wishes.last_id += 1;
        wishes.messages += wish.messages;
        let id = wishes.last_id;
        wishes.waiting.insert(id, wish);
        self.changed.notify_one();
        Waiting { member: self, id }
    }

    fn failure(&self) -> Error {
        match &*self.standing.borrow() {
            Standing::Ended(error) => error.clone(),
            _ => left(),
        }
    }
}

/// Dropping it withdraws the wish.
struct Waiting<'a> {
    member: &'a Member,
    id: u64,
}

impl Waiting<'_> {
    /// False if the task has taken the wish.
    fn withdraw(&self) -> bool {
        let was_waiting = self.member.wishes.lock().remove(self.id).is_some();
        if was_waiting {
            self.member.changed.notify_one();
        }
        was_waiting
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

fn silent() -> Error {
    error::UNAVAILABLE.because("The coordinator of the queue does not answer.")
}

fn left() -> Error {
    error::UNAVAILABLE.because("The gateway has left the queue.")
}
