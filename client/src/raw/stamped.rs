//! Appends batches that carry the caller's producer stamps, in order, and without waiting for a commit after each.
//!
//! A [`Pipeline`] follows the leader and repeats its batches unchanged, from the oldest one, until that is stored or refused for
//! good. It never renumbers a batch and has no deadline: both are up to the caller, whose task also drives it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Partition;
use crate::client::{Client, Shared};
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::{Address, until};
use crate::producer::stream::{Permit, ProduceEvent, ProduceStream};
use crate::producer::streams::ProduceStreams;
use crate::producer::window::Key;
use crate::routing::{NextRoute, RetryCost, Route, TopicsInUse};

/// After this time without an answer, other brokers are asked whether the leader still leads.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// One produce stream to each broker, which any number of [`Pipeline`]s share.
pub struct AppendStreams {
    streams: ProduceStreams,
    _stop: DropGuard,
}

impl AppendStreams {
    /// Each stream opens with its first batch.
    #[must_use]
    pub fn new(client: &Client) -> Arc<Self> {
        Self::of(&client.shared)
    }

    pub(super) fn of(shared: &Shared) -> Arc<Self> {
        let stop = CancellationToken::new();
        Arc::new(Self {
            streams: ProduceStreams::new(shared, stop.clone()),
            _stop: stop.drop_guard(),
        })
    }
}

/// Why the oldest batch of a [`Pipeline`] has no offset.
#[derive(Debug, Clone)]
pub struct AppendFailure {
    /// The exact code, if the partition's leader has given one.
    pub code: Option<ErrorCode>,
    /// The cause.
    pub error: Error,
    /// An attempt has had no clear answer.
    pub may_be_stored: bool,
}

struct Slot {
    batch: Bytes,
    /// Of this round.
    answer: Option<Result<u64, v1::Error>>,
    /// By an earlier round.
    may_be_stored: bool,
}

impl Slot {
    fn is_clearly_refused(&self) -> bool {
        use ErrorCode::{Internal, OutcomeUnknown, Unspecified};
        matches!(&self.answer, Some(Err(it)) if !matches!(it.code(), OutcomeUnknown | Internal | Unspecified))
    }
}

/// The batches in flight of one producer in one partition. Brokers know the offsets of a producer's last five.
pub struct Pipeline {
    shared: Arc<Shared>,
    streams: Arc<AppendStreams>,
    partition: Partition,
    route: Route<Arc<ProduceStream>>,
    slots: VecDeque<Slot>,
    /// Slots are numbered for their answers, and the oldest one has this number.
    first: u64,
    round: u64,
    /// How many slots are sent in this round.
    sent: usize,
    silent_at: Option<Instant>,
    last_refusal: Option<v1::Error>,
    /// Nothing is sent until this has ended, and its error is final.
    check: Option<BoxFuture<'static, Result<()>>>,
    sender: mpsc::UnboundedSender<ProduceEvent>,
    /// Each request gives one event.
    events: mpsc::UnboundedReceiver<ProduceEvent>,
    views: watch::Receiver<u64>,
    _in_use: TopicsInUse,
}

impl Pipeline {
    /// The streams and the partition have to be those of one client.
    #[must_use]
    pub fn new(streams: Arc<AppendStreams>, partition: Partition) -> Self {
        let shared = Arc::clone(&partition.topic.shared);
        let in_use = TopicsInUse::of(&shared.routing, &partition.topic.known.name);
        let (sender, events) = mpsc::unbounded_channel();
        Self {
            route: Route::new(&shared.config),
            shared,
            streams,
            partition,
            slots: VecDeque::new(),
            first: 0,
            round: 0,
            sent: 0,
            silent_at: None,
            last_refusal: None,
            check: None,
            sender,
            events,
            views: in_use.changes(),
            _in_use: in_use,
        }
    }

    /// Adds a sealed batch with a producer id. It is sent while [`Self::answer`] is awaited.
    pub fn push(&mut self, batch: Bytes) {
        self.slots.push_back(Slot {
            batch,
            answer: None,
            may_be_stored: false,
        });
    }

    /// Forgets all batches. Those that were sent can still be stored.
    pub fn clear(&mut self) {
        self.rewind();
        self.slots.clear();
        self.check = None;
    }

    /// As [`Self::clear`], and batches that still wait for the connection never leave. The next ones wait for no back-off.
    pub fn withdraw(&mut self) {
        if let Some(stream) = self.route.leave() {
            stream.withdraw(&self.sender);
        }
        self.last_refusal = None;
        self.clear();
    }

    /// Sends the next batches to a leader that has all that was acknowledged before this call (S18). A deposed one can refuse
    /// a sequence that its successor expects.
    pub fn confirm_leader(&mut self) {
        let partition = self.partition.clone();
        self.rewind();
        self.route.leave();
        self.check = Some(Box::pin(async move { partition.bounds().await.map(drop) }));
    }

    /// What has kept the oldest batch from an answer so far.
    #[must_use]
    pub fn delay(&self) -> AppendFailure {
        match &self.last_refusal {
            Some(refusal) => self.refusal(refusal),
            None => self.failure(Error::new(Code::NoLeader, "no leader has answered")),
        }
    }

    /// Waits for the offset of the oldest batch, which leaves the pipeline. Without a batch it waits for ever.
    ///
    /// # Errors
    /// The oldest batch is not repeated any more, and the pipeline is [cleared](Self::clear).
    ///
    /// # Cancel safety
    /// No batch and no answer is lost.
    pub async fn answer(&mut self) -> Result<u64, AppendFailure> {
        if self.slots.is_empty() {
            return std::future::pending().await;
        }
        let answer = self.run(is_hopeless).await;
        if answer.is_err() {
            self.clear();
        }
        answer
    }

    /// As [`Self::answer`] with at least one batch, but `is_final` says which refusals are errors, and these clear nothing.
    pub(super) async fn run(
        &mut self,
        is_final: fn(&v1::Error) -> bool,
    ) -> Result<u64, AppendFailure> {
        loop {
            match self.slots.front().and_then(|it| it.answer.clone()) {
                Some(Ok(offset)) => {
                    self.on_stored();
                    return Ok(offset);
                }
                Some(Err(refusal)) if is_final(&refusal) => return Err(self.refusal(&refusal)),
                Some(Err(refusal)) => self.on_refused(refusal),
                None => {}
            }
            self.find_route();
            let has_unsent = self.sent < self.slots.len();
            let stream = self.route.target().filter(|_| has_unsent).cloned();
            let timer = self.route.due().or(self.silent_at);
            tokio::select! {
                biased;
                Some(event) = self.events.recv() => self.on_event(event),
                Ok(()) = self.views.changed() => self.on_view(),
                Some(permit) = OptionFuture::from(stream.as_deref().map(ProduceStream::reserve)) => self.send(permit),
                Some(checked) = OptionFuture::from(self.check.as_mut()) => {
                    self.check = None;
                    checked.map_err(|error| self.failure(error))?;
                }
                () = until(timer), if timer.is_some() => self.on_timer(),
            }
        }
    }

    fn find_route(&mut self) {
        if self.sent == 0
            && self.silent_at.is_none()
            && self.route.target().is_some_and(|it| it.is_broken())
        {
            // It broke while nothing was under way.
            self.route.leave();
        }
        if self.route.is_idle() && self.check.is_none() {
            let streams = &self.streams.streams;
            let refused_until = |address: &Address| match streams.is_alive(address) {
                true => None,
                false => self.shared.connections.refused_until(address),
            };
            let (view, Partition { topic, number }) = (self.shared.routing.view(), &self.partition);
            match self.route.find(&view, &topic.known, *number, refused_until) {
                NextRoute::To { leader, address } => {
                    self.route
                        .open(streams.get(leader.broker, &address), leader);
                }
                NextRoute::Wait { until, .. } => {
                    self.shared.routing.request_refresh();
                    self.route.wait(until, RetryCost::free());
                }
                NextRoute::TopicMissing => {
                    self.confirm_topic();
                    self.route.wait(None, RetryCost::free());
                }
            }
        }
        if self.route.target().is_some() {
            self.silent_at
                .get_or_insert_with(|| env::deadline(SILENCE_MAX));
        }
    }

    fn send(&mut self, permit: Option<Permit>) {
        let (Some(stream), Some(slot)) = (self.route.target(), self.slots.get(self.sent)) else {
            return;
        };
        let key = Key {
            round: self.round,
            epoch: 0,
            sequence: self.first + self.sent as u64,
        };
        let request = v1::ProduceRequest {
            topic_id: self.partition.topic.id().to_wire(),
            partition: self.partition.number,
            batch: slot.batch.clone(),
            ..Default::default()
        };
        match permit.is_some_and(|permit| stream.send(permit, key, &self.sender, request)) {
            true => self.sent += 1,
            false => self.end_round(false),
        }
    }

    fn on_event(&mut self, event: ProduceEvent) {
        let (key, answer) = match event {
            ProduceEvent::Acknowledged {
                key, base_offset, ..
            } => (key, Ok(base_offset)),
            ProduceEvent::Refused { key, error } => (key, Err(error)),
            ProduceEvent::Broken {
                key,
                unsent: true,
                cause,
            } if key.round == self.round => {
                // No request of the stream has left.
                self.sent = 0;
                self.last_refusal = Some(v1::Error::new(ErrorCode::NotLeader, &*cause));
                return self.end_round(false);
            }
            ProduceEvent::Broken { key, cause, .. } => {
                (key, Err(v1::Error::new(ErrorCode::OutcomeUnknown, &*cause)))
            }
            ProduceEvent::TopicConfirmed(_) => return,
        };
        let mut slots = (self.first..).zip(&mut self.slots);
        if key.round == self.round
            && let Some((_, slot)) = slots.find(|(number, _)| *number == key.sequence)
        {
            slot.answer = Some(answer);
        }
    }

    /// Removes the oldest batch, which has an answer.
    pub(super) fn on_stored(&mut self) {
        self.slots.pop_front();
        (self.first, self.sent) = (self.first + 1, self.sent - 1);
        (self.silent_at, self.last_refusal) = (None, None);
        self.route.succeeded(self.shared.connections.budget());
    }

    fn on_refused(&mut self, refusal: v1::Error) {
        match refusal.code() {
            ErrorCode::NotLeader => {
                let Partition { topic, number } = &self.partition;
                self.shared
                    .routing
                    .learn(&topic.known, *number, refusal.leader_hint.as_ref());
            }
            ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => self.confirm_topic(),
            _ => {}
        }
        self.last_refusal = Some(refusal);
        self.end_round(true);
    }

    fn on_view(&mut self) {
        let (view, Partition { topic, number }) = (self.shared.routing.view(), &self.partition);
        if self.route.on_view(&view, &topic.known, *number).0 {
            self.rewind();
        }
    }

    fn on_timer(&mut self) {
        self.silent_at = None;
        self.route.on_time(env::now());
        if let Some(leader) = self.route.leader() {
            self.shared.routing.request_refresh_elsewhere(leader.broker);
        }
    }

    /// The next round begins at once with a newer leader, else after a back-off.
    fn end_round(&mut self, has_asked: bool) {
        self.rewind();
        let retry = match has_asked {
            true => RetryCost::charged(self.shared.connections.budget()),
            false => RetryCost::free(),
        };
        let (view, Partition { topic, number }) = (self.shared.routing.view(), &self.partition);
        self.route.fail(&view, &topic.known, *number, retry);
        if !self.route.is_idle() {
            self.shared.routing.request_refresh();
        }
    }

    fn rewind(&mut self) {
        for slot in self.slots.iter_mut().take(self.sent) {
            slot.may_be_stored |= !slot.is_clearly_refused();
            slot.answer = None;
        }
        (self.round, self.sent, self.silent_at) = (self.round + 1, 0, None);
    }

    fn confirm_topic(&mut self) {
        let topic = self.partition.topic.clone();
        self.check = Some(Box::pin(async move {
            let found = topic.shared.routing.confirm(&topic.known).await?;
            found
                .and_then(|it| it.error(&topic.known))
                .map_or(Ok(()), Err)
        }));
    }

    fn refusal(&self, refusal: &v1::Error) -> AppendFailure {
        AppendFailure {
            code: Some(refusal.code()),
            ..self.failure(Error::from_wire(refusal))
        }
    }

    fn failure(&self, error: Error) -> AppendFailure {
        let is_open = |it: &Slot| it.may_be_stored || (self.sent > 0 && !it.is_clearly_refused());
        AppendFailure {
            code: None,
            error: self.partition.locate(error),
            may_be_stored: self.slots.front().is_some_and(is_open),
        }
    }
}

/// Whether no repetition of the batch can succeed, however long the caller waits.
fn is_hopeless(refusal: &v1::Error) -> bool {
    matches!(
        refusal.code(),
        ErrorCode::RecordTooLarge
            | ErrorCode::BatchTooLarge
            | ErrorCode::CorruptBatch
            | ErrorCode::InvalidArgument
            | ErrorCode::Denied
            | ErrorCode::WrongCluster
            | ErrorCode::DuplicateSequence
            | ErrorCode::OutOfOrderSequence
            | ErrorCode::UnknownProducer
            | ErrorCode::ProducerFenced
    )
}
