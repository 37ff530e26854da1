//! The lanes of one caller. A lane is a task that writes the batches of one producer to one partition, in the order of their arrival,
//! whichever connections they come from. All lanes share one stream to each broker. An idle lane is only a cache, and ends after a while,
//! or when its memory is wanted.
//!
//! A lane that waits for a leader or a quota is stalled. Stalled lanes leave the last quarter of the memory to the others: while that
//! is in use, they return what their clients can safely send again, and refuse new batches.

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
use super::job::{Job, Refusal};
use super::writer::{Message, Writer};
use crate::budget::{Budget, Reservation};
use crate::context::{Context, LaneKey, Shared};

const IDLE_MAX: Duration = Duration::from_secs(60);
/// aiokafka goes on behind a refused batch, however much later, and never recovers if that is out of order.
const IDLE_BEFORE_GAP_MAX: Duration = Duration::from_hours(24);
/// Clients back off for a second at most by default.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(2);
/// About what a lane takes, with its task and its channels.
pub(super) const LANE_BYTES: usize = 8 << 10;
/// A lane is stalled from a wait of this length until it stores a batch sooner.
const STALL_TIME: Duration = Duration::from_secs(2);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A partition is down if it refuses a stalled lane, or is silent for so long.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// After this time, a stalled lane takes batches however scarce memory is, and so notices a recovery.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// When a lane of each partition was last found stalled, so that the others need not find out in turn.
#[derive(Default)]
struct Stalls(Mutex<HashMap<(TopicId, u32), Instant>>);

impl Stalls {
    fn note(&self, (topic, partition, _): LaneKey) {
        let mut stalls = self.0.lock();
        if stalls.len() == stalls.capacity() {
            stalls.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        }
        stalls.insert((topic, partition), Instant::now());
    }

    fn end(&self, (topic, partition, _): LaneKey) {
        self.0.lock().remove(&(topic, partition));
    }

    fn is_recent(&self, (topic, partition, _): LaneKey) -> bool {
        let noted_at = self.0.lock().get(&(topic, partition)).copied();
        noted_at.is_some_and(|at| at.elapsed() < REFUSAL_TIME)
    }
}

pub(super) struct Lanes {
    stalls: Arc<Stalls>,
    streams: Arc<AppendStreams>,
    /// The memory budget bounds the channels. Messages are sent under the lock, so that none goes to a lane that ends.
    open: Mutex<HashMap<LaneKey, mpsc::UnboundedSender<Message>>>,
    shared: Arc<Shared>,
    ended: CancellationToken,
}

impl Lanes {
    pub(super) fn of(cx: &Context) -> Arc<Self> {
        cx.caller.state(|| Self {
            streams: AppendStreams::new(cx.client()),
            open: Mutex::default(),
            stalls: Arc::default(),
            shared: Arc::clone(&cx.shared),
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
            shared: Arc::clone(&self.shared),
            stored_at: Instant::now(),
            is_stalled: false,
            stalls: Arc::clone(&self.stalls),
            _memory: spare,
        };
        qute_env::task::spawn(Box::new(lane).run(self.ended.clone()));
    }
}

struct Lane {
    lanes: Weak<Lanes>,
    key: LaneKey,
    messages: mpsc::UnboundedReceiver<Message>,
    pipeline: Pipeline,
    writer: Box<dyn Writer>,
    shared: Arc<Shared>,
    stored_at: Instant,
    is_stalled: bool,
    stalls: Arc<Stalls>,
    _memory: Reservation,
}

impl Lane {
    async fn run(mut self: Box<Self>, ended: CancellationToken) {
        let mut ended = pin!(ended.cancelled());
        let mut used_at = Instant::now();
        // It is never later than a deadline, and is not moved for each batch.
        let mut timer = pin!(sleep_until(used_at + IDLE_MAX));
        let mut stall_check = pin!(sleep_until(used_at + STALL_TIME));
        loop {
            self.writer.send(&mut self.pipeline);
            let is_idle = self.writer.oldest().is_none();
            let is_spared = self.writer.is_spared() || self.is_stalled;
            let spared_until = is_spared.then_some(used_at + RETRY_WAIT_MAX);
            tokio::select! {
                biased;
                () = &mut ended => return,
                () = &mut timer => {
                    let now = Instant::now();
                    let idle_max = if self.writer.expects_gap() { IDLE_BEFORE_GAP_MAX } else { IDLE_MAX };
                    if is_idle && now >= used_at + idle_max && self.close() {
                        return;
                    }
                    let deadline = self.writer.expire(now, &mut self.pipeline);
                    timer.as_mut().reset(deadline.unwrap_or(now + IDLE_MAX));
                }
                answer = self.pipeline.answer() => {
                    if answer.is_ok() {
                        self.note_stored();
                    }
                    self.writer.on_answer(answer, &mut self.pipeline);
                }
                () = &mut stall_check, if !is_idle => {
                    stall_check.as_mut().reset(Instant::now() + self.check_stall());
                }
                message = self.messages.recv() => {
                    let Some(message) = message else { return };
                    used_at = Instant::now();
                    if let Some(job) = message.job.as_ref().filter(|it| it.deadline < timer.deadline()) {
                        timer.as_mut().reset(job.deadline);
                    }
                    self.admit(message);
                }
                () = memory_is_wanted(&self.shared.memory.produce, spared_until), if is_idle => {
                    if self.close() {
                        return;
                    }
                }
            }
        }
    }

    /// How long the oldest batch has waited. Without logins there are no quotas, and a lane that stores batches is only busy.
    fn waited(&self) -> Duration {
        match self.writer.oldest() {
            Some(job) if self.shared.config.has_logins() => job.queued_at.elapsed(),
            Some(job) => job.queued_at.max(self.stored_at).elapsed(),
            None => Duration::ZERO,
        }
    }

    fn is_memory_scarce(&self) -> bool {
        self.shared.memory.writes_exceed(3)
    }

    fn note_stored(&mut self) {
        self.stored_at = Instant::now();
        if self.is_stalled && self.waited() < STALL_TIME {
            self.is_stalled = false;
            self.stalls.end(self.key);
        }
    }

    /// Returns the time until the next check.
    fn check_stall(&mut self) -> Duration {
        let waited = self.waited();
        let patience = match self.is_stalled {
            true => STALL_CHECK_INTERVAL,
            false => STALL_TIME,
        };
        if waited < patience {
            return patience.saturating_sub(waited);
        }
        self.is_stalled = true;
        self.stalls.note(self.key);
        if self.is_memory_scarce() {
            let silence = waited.min(self.stored_at.elapsed());
            let is_refused = self.pipeline.delay().code.is_some();
            let is_down = silence >= if is_refused { STALL_TIME } else { SILENCE_MAX };
            for job in self.writer.shed(is_down, &mut self.pipeline) {
                self.refuse(job);
            }
        }
        STALL_CHECK_INTERVAL
    }

    fn admit(&mut self, mut message: Message) {
        let is_full = self.is_memory_scarce() && self.stalls.is_recent(self.key);
        let refused = message
            .job
            .take_if(|job| (is_full && job.is_retried) || job.origin.is_barred(&self.key));
        match refused {
            Some(job) => self.refuse(*job),
            None => self.writer.push(message),
        }
    }

    fn refuse(&self, mut job: Job) {
        job.origin.bar(self.key);
        job.answer(Err(Refusal::retry(
            "the partition waits for a leader or a quota, and the gateway is short of memory",
        )));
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
