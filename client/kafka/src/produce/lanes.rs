//! The lanes of one caller. A lane is a task that writes the batches of one producer to one partition, in the order of their arrival,
//! whichever connections they come from. All lanes share one stream to each broker. An idle lane is only a cache, and ends after a while,
//! or when its memory is wanted.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::{AppendStreams, Pipeline, Topic};
use qute_env::collections::HashMap;
use qute_proto::ids::{ProducerId, TopicId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::anonymous::Anonymous;
use super::idempotent::Idempotent;
use super::writer::{Message, Writer};
use crate::budget::{Budget, Reservation};
use crate::context::Context;

const IDLE_MAX: Duration = Duration::from_secs(60);
/// Clients back off for a second at most by default.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(2);
/// About what a lane takes, with its task and its channels.
pub(super) const LANE_BYTES: usize = 8 << 10;

type Key = (TopicId, u32, Option<ProducerId>);

pub(super) struct Lanes {
    streams: Arc<AppendStreams>,
    /// The memory budget bounds the channels. Messages are sent under the lock, so that none goes to a lane that ends.
    open: Mutex<HashMap<Key, mpsc::UnboundedSender<Message>>>,
    budget: Budget,
    ended: CancellationToken,
}

impl Lanes {
    pub(super) fn of(cx: &Context) -> Arc<Self> {
        cx.caller.state(|| Self {
            streams: AppendStreams::new(cx.client()),
            open: Mutex::default(),
            budget: cx.shared.memory.produce.clone(),
            ended: cx.caller.ended.clone(),
        })
    }

    /// Queues the message. A new lane takes its memory from `spare`, which has [`LANE_BYTES`].
    pub(super) fn send(
        self: &Arc<Self>,
        topic: &Topic,
        partition: u32,
        producer: Option<ProducerId>,
        message: Message,
        spare: Reservation,
    ) {
        let key = (topic.id(), partition, producer);
        let mut open = self.open.lock();
        if let Some(lane) = open.get(&key).filter(|it| !it.is_closed()) {
            // The ticket of a dropped job fails.
            let _ = lane.send(message);
            return;
        }
        let (sender, messages) = mpsc::unbounded_channel();
        let _ = sender.send(message);
        open.insert(key, sender);
        drop(open);
        let lane = Lane {
            lanes: Arc::downgrade(self),
            key,
            messages,
            pipeline: Pipeline::new(Arc::clone(&self.streams), topic.partition(partition)),
            writer: match producer {
                Some(id) => Box::new(Idempotent::new(id)),
                None => Box::new(Anonymous::new()),
            },
            budget: self.budget.clone(),
            _memory: spare,
        };
        qute_env::task::spawn(Box::new(lane).run(self.ended.clone()));
    }
}

struct Lane {
    lanes: Weak<Lanes>,
    key: Key,
    messages: mpsc::UnboundedReceiver<Message>,
    pipeline: Pipeline,
    writer: Box<dyn Writer>,
    budget: Budget,
    _memory: Reservation,
}

impl Lane {
    async fn run(mut self: Box<Self>, ended: CancellationToken) {
        let mut ended = pin!(ended.cancelled());
        let mut used_at = Instant::now();
        // It is never later than a deadline, and is not moved for each batch.
        let mut timer = pin!(sleep_until(used_at + IDLE_MAX));
        loop {
            self.writer.send(&mut self.pipeline);
            let is_idle = self.writer.is_idle();
            let spared_until = self.writer.is_spared().then_some(used_at + RETRY_WAIT_MAX);
            tokio::select! {
                biased;
                () = &mut ended => return,
                () = &mut timer => {
                    let now = Instant::now();
                    if is_idle && now >= used_at + IDLE_MAX && self.close() {
                        return;
                    }
                    let deadline = self.writer.expire(now, &mut self.pipeline);
                    timer.as_mut().reset(deadline.unwrap_or(now + IDLE_MAX));
                }
                answer = self.pipeline.answer() => self.writer.on_answer(answer, &mut self.pipeline),
                message = self.messages.recv() => {
                    let Some(message) = message else { return };
                    used_at = Instant::now();
                    if let Some(job) = message.job.as_ref().filter(|it| it.deadline < timer.deadline()) {
                        timer.as_mut().reset(job.deadline);
                    }
                    self.writer.push(message);
                }
                () = memory_is_wanted(&self.budget, spared_until), if is_idle => {
                    if self.close() {
                        return;
                    }
                }
            }
        }
    }

    /// Returns false if a message has just come.
    fn close(&self) -> bool {
        let Some(lanes) = self.lanes.upgrade() else {
            return true;
        };
        let mut open = lanes.open.lock();
        self.messages.is_empty() && open.remove(&self.key).is_some()
    }
}

async fn memory_is_wanted(budget: &Budget, spared_until: Option<Instant>) {
    if let Some(until) = spared_until {
        sleep_until(until).await;
    }
    budget.contended().await;
}
