//! The lanes of one caller. A lane is a task that writes the batches of one producer to one partition, in the order of their arrival,
//! whichever connections they come from. All lanes share one stream to each broker. An idle lane is only a cache, and ends after a while,
//! or when its memory is wanted.
//!
//! A lane that waits for a leader or a quota is stalled. Stalled lanes leave the last quarter of the memory to the others: while that
//! is in use, they return what their clients can safely send again, and refuse new batches.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::{AppendStreams, Pipeline, Topic};
use qute_env::collections::HashMap;
use qute_proto::ids::ProducerId;
use qute_proto::v1::ErrorCode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::anonymous::Anonymous;
use super::idempotent::Idempotent;
use super::job::{Job, Refusal};
use super::outages::{ELECTION_TIME, Outages};
use super::stalls::Stalls;
use super::writer::{Message, Writer};
use crate::budget::{Budget, Memory, Reservation};
use crate::context::{Context, LaneKey, Origin};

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
/// A lane that stores nothing for so long has its leader probed, and drops what nobody waits for.
const SUSPICION_TIME: Duration = Duration::from_millis(500);
/// Without a leader, an idempotent batch holds up later requests for so long. Its retry is recognized, and their timeout may be short.
const HOLD_UP_MAX: Duration = Duration::from_secs(1);
/// So many such refusals in a row last until a partition is offline. More would starve one that is only slow.
const EARLY_REFUSALS_MAX: u8 = 4;
/// While a leader keeps refusing, retries of an idempotent producer are answered about so soon.
const REFUSAL_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A batch that comes within this time after a refusal may have been sent before it.
const OVERTAKING_TIME: Duration = Duration::from_secs(1);

pub(super) struct Lanes {
    stalls: Arc<Stalls>,
    streams: Arc<AppendStreams>,
    /// The memory budget bounds the channels. Messages are sent under the lock, so that none goes to a lane that ends.
    open: Mutex<HashMap<LaneKey, mpsc::UnboundedSender<Message>>>,
    outages: Arc<Outages>,
    memory: Arc<Memory>,
    has_quotas: bool,
    ended: CancellationToken,
}

impl Lanes {
    pub(super) fn of(cx: &Context) -> Arc<Self> {
        let outages = Outages::of(cx);
        cx.caller.state(|| Self {
            streams: AppendStreams::new(cx.client()),
            open: Mutex::default(),
            stalls: Arc::default(),
            outages,
            memory: Arc::new(cx.caller.memory.clone()),
            has_quotas: cx.config().has_logins(),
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
            topic: topic.clone(),
            outages: Arc::clone(&self.outages),
            memory: Arc::clone(&self.memory),
            has_quotas: self.has_quotas,
            probed_at: Instant::now(),
            refused_at: None,
            early_refusals: 0,
            turned_away: Vec::new(),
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
    topic: Topic,
    outages: Arc<Outages>,
    memory: Arc<Memory>,
    has_quotas: bool,
    probed_at: Instant,
    /// When a leader first refused since the last stored batch.
    refused_at: Option<Instant>,
    /// Since the last stored batch.
    early_refusals: u8,
    /// The connections that were lately told of an outage, and when.
    turned_away: Vec<(Arc<Origin>, Instant)>,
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
        let mut stall_check = pin!(sleep_until(used_at + SUSPICION_TIME));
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
                () = must_drop(&mut *self.writer) => self.writer.drop_abandoned(&mut self.pipeline),
                answer = self.pipeline.answer() => {
                    if answer.is_ok() {
                        self.note_stored();
                    }
                    self.writer.on_answer(answer, &mut self.pipeline);
                }
                () = &mut stall_check, if !is_idle => {
                    self.check_stall();
                    stall_check.as_mut().reset(Instant::now() + self.check_leader());
                }
                message = self.messages.recv() => {
                    let Some(message) = message else { return };
                    used_at = Instant::now();
                    if let Some(job) = message.job.as_ref().filter(|it| it.deadline < timer.deadline()) {
                        timer.as_mut().reset(job.deadline);
                    }
                    self.admit(message);
                }
                () = memory_is_wanted(&self.memory.produce, spared_until), if is_idle => {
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
            Some(job) if self.has_quotas => job.queued_at.elapsed(),
            Some(job) => job.queued_at.max(self.stored_at).elapsed(),
            None => Duration::ZERO,
        }
    }

    fn is_memory_scarce(&self) -> bool {
        self.memory.writes_exceed(3)
    }

    fn note_stored(&mut self) {
        self.stored_at = Instant::now();
        self.refused_at = None;
        self.early_refusals = 0;
        if self.is_stalled && self.waited() < STALL_TIME {
            self.is_stalled = false;
            self.stalls.end(self.key);
        }
    }

    /// Returns the time until the next check.
    fn check_leader(&mut self) -> Duration {
        let since = self
            .writer
            .oldest()
            .map(|it| it.queued_at.max(self.stored_at));
        if since.is_some_and(|it| it.max(self.probed_at).elapsed() >= SUSPICION_TIME) {
            self.probed_at = Instant::now();
            self.outages.suspect(&self.topic, self.key.1);
            self.writer.drop_abandoned(&mut self.pipeline);
        }
        self.extend_refusals();
        if self.is_offline() {
            self.turn_away();
            self.detach();
            return STALL_CHECK_INTERVAL;
        }
        if self.must_refuse_early() {
            self.early_refusals += 1;
            self.turn_away();
        }
        // A leader with a full disk is confirmed, and would hold up the connection just the same.
        let delay = self.pipeline.delay();
        let is_refused = delay.code.is_some_and(|it| it != ErrorCode::Overloaded);
        self.refused_at = self.refused_at.or_else(|| is_refused.then(Instant::now));
        if self
            .refused_at
            .is_none_or(|it| it.elapsed() < ELECTION_TIME)
        {
            return STALL_CHECK_INTERVAL;
        }
        if is_refused && !delay.may_be_stored {
            self.writer.give_up(&mut self.pipeline);
            self.detach();
        }
        match self.key.2 {
            Some(_) => REFUSAL_CHECK_INTERVAL,
            None => STALL_CHECK_INTERVAL,
        }
    }

    fn must_refuse_early(&self) -> bool {
        let (topic, partition, producer) = self.key;
        let is_in_the_way = |job: &Job| {
            job.holds_up_others() && job.queued_at.max(self.stored_at).elapsed() >= HOLD_UP_MAX
        };
        producer.is_some()
            && self.early_refusals < EARLY_REFUSALS_MAX
            && self.writer.oldest().is_some_and(is_in_the_way)
            && self.outages.leaderless_for(topic, partition) >= HOLD_UP_MAX
    }

    /// A refusal does not reach its client while an earlier batch waits for its outcome.
    fn extend_refusals(&mut self) {
        let oldest = self.writer.oldest().filter(|it| it.is_retried);
        for (_, at) in &mut self.turned_away {
            if oldest.is_some_and(|it| it.queued_at <= *at) {
                *at = Instant::now();
            }
        }
    }

    /// Detached batches give no back-pressure. Without a bound they would take the memory of all producers, and then be shed.
    fn may_detach(&self) -> bool {
        !self.memory.writes_exceed(1)
    }

    fn detach(&mut self) {
        if self.may_detach() {
            self.writer.detach(self.key);
        }
    }

    fn is_offline(&self) -> bool {
        self.outages.is_offline(self.key.0, self.key.1)
    }

    fn turn_away(&mut self) {
        self.refused_at = None;
        for origin in self.writer.give_up(&mut self.pipeline) {
            self.turned_away.retain(|(it, _)| !Arc::ptr_eq(it, &origin));
            self.turned_away.push((origin, Instant::now()));
        }
    }

    fn check_stall(&mut self) {
        let waited = self.waited();
        let patience = match self.is_stalled {
            true => STALL_CHECK_INTERVAL,
            false => STALL_TIME,
        };
        if waited < patience {
            return;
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
    }

    fn admit(&mut self, mut message: Message) {
        let is_offline = self.is_offline();
        if let Some(job) = message.job.take_if(|job| self.must_refuse(job, is_offline)) {
            return self.refuse(*job);
        }
        match message.job.as_mut().filter(|_| is_offline) {
            Some(job) if job.is_retried => {
                self.writer.push(message);
                return self.turn_away();
            }
            Some(job) if self.may_detach() => job.detach(self.key),
            _ => {}
        }
        self.writer.push(message);
    }

    /// Whether the job's connection has to begin again with its oldest open batch.
    fn must_refuse(&mut self, job: &Job, is_offline: bool) -> bool {
        self.turned_away
            .retain(|(_, at)| at.elapsed() < OVERTAKING_TIME);
        let may_overtake = self
            .turned_away
            .iter()
            .any(|(it, _)| Arc::ptr_eq(it, &job.origin));
        let is_full = self.is_memory_scarce() && self.stalls.is_recent(self.key);
        job.origin.is_barred(&self.key)
            || (self.key.2.is_some() && job.origin.may_be_abandoned())
            || (!is_offline && job.is_retried && (is_full || may_overtake))
    }

    fn refuse(&self, mut job: Job) {
        job.origin.bar(self.key);
        job.answer(Err(Refusal::retry(
            "the partition has waited for a leader or a quota: connect again, and begin with the oldest open batch",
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

/// It needs no waker: the pipeline sends only when it is polled, and this is polled first.
async fn must_drop(writer: &mut dyn Writer) {
    poll_fn(move |_| match writer.must_drop() {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

async fn memory_is_wanted(budget: &Budget, spared_until: Option<Instant>) {
    if let Some(until) = spared_until {
        sleep_until(until).await;
    }
    budget.contended().await;
}
