//! What each program has: its client, its random choices, and the phase of the run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{
    Client, ClientConfig, ConsumedRecord, Consumer, ConsumerBuilder, Delivery, ErrorKind, Position,
    ReadError, Result, RunReport, TopicPartition,
};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::{Load, payload};
use crate::deployment::Machine;
use crate::history::{Claim, Event, History, Name, RecordId, Selection, Subscription};

/// The phases of a run, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Programs are stopped, killed and frozen.
    Disturbed,
    /// Programs are left alone, so that no restart hides one that hangs.
    Calm,
    /// Producers end. Consumers stay, and neither dawdle nor seek.
    CatchingUp,
    Over,
}

/// What all programs of a run share.
pub(super) struct Shared {
    pub history: History,
    pub load: Load,
    pub machines: Vec<Machine>,
    /// The mean time between two batches of any producers.
    pub batch_interval: Duration,
    /// Otherwise programs are only stopped.
    pub kills_and_freezes: bool,
    pub stresses_groups: bool,
    /// The results that a transform has made so far.
    pub results: Mutex<BTreeSet<RecordId>>,
    pub phase: watch::Sender<Phase>,
    /// The group whose members stay stopped.
    pub suspended: watch::Sender<Option<Name>>,
}

impl Shared {
    pub fn is_before(&self, phase: Phase) -> bool {
        *self.phase.borrow() < phase
    }

    pub async fn reached(&self, phase: Phase) {
        // `self` keeps the sender.
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }

    /// Waits until the members of `group` have to stay stopped, or until they need not.
    pub async fn until_suspended(&self, group: Option<&Name>, is_suspended: bool) {
        let holds = |now: &Option<Name>| (group.is_some() && now.as_ref() == group) == is_suspended;
        // `self` keeps the sender.
        let _ = self.suspended.subscribe().wait_for(holds).await;
    }

    /// Sleeps, but not into `phase`.
    pub async fn sleep_before(&self, phase: Phase, time: Duration) {
        if !time.is_zero() {
            let _ = tokio::time::timeout(time, self.reached(phase)).await;
        }
    }
}

/// Random choices from a seed.
pub(super) struct Choices(SmallRng);

impl Choices {
    pub fn new(seed: u64) -> Self {
        Self(SmallRng::seed_from_u64(seed))
    }

    pub fn fork(&mut self) -> Self {
        Self::new(self.0.random())
    }

    pub fn below(&mut self, end: u32) -> u32 {
        self.0.random_range(0..end)
    }

    pub fn up_to<T>(&mut self, max: T) -> T
    where
        T: rand::distr::uniform::SampleUniform + PartialOrd + Default,
    {
        self.0.random_range(T::default()..=max)
    }

    pub fn percent(&mut self, percent: u32) -> bool {
        self.below(100) < percent
    }

    pub fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.0.random_range(0..values.len())].clone()
    }

    pub fn pick_any<T>(
        &mut self,
        values: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    ) -> Option<T> {
        let mut values = values.into_iter();
        values.nth(self.up_to(values.len().checked_sub(1)?))
    }

    pub fn millis(&mut self, values: &[u64]) -> Duration {
        Duration::from_millis(self.pick(values))
    }

    pub fn selection(&mut self, history: &History) -> Selection {
        let names = history.topics().into_iter().map(|(name, _)| name);
        let names: Vec<_> = names.filter(|_| self.percent(60)).collect();
        match names.is_empty() || self.percent(50) {
            true => Selection::OneIn(self.pick(&[1, 1, 1, 2])),
            false => Selection::Names(names),
        }
    }
}

/// One run of one program.
#[derive(Clone)]
pub(super) struct Context {
    pub name: Name,
    pub shared: Arc<Shared>,
    /// Asks the program to close and to end.
    pub stop: CancellationToken,
    /// Notified whenever the program receives a record.
    pub receipt: Arc<Notify>,
}

impl Context {
    pub fn record(&self, event: Event) {
        self.shared.history.record(event);
    }

    pub fn now(&self) -> Duration {
        self.shared.history.now()
    }

    pub async fn timed<T>(
        &self,
        name: &'static str,
        limit: Duration,
        call: impl Future<Output = T>,
    ) -> T {
        self.shared
            .history
            .timed(&self.name, name, limit, call)
            .await
    }

    pub fn is_catching_up(&self) -> bool {
        !self.shared.is_before(Phase::CatchingUp)
    }

    /// Takes the time that a slow program takes.
    pub async fn dawdle(&self, time: Duration) {
        let sleep = self.shared.sleep_before(Phase::CatchingUp, time);
        self.stop.run_until_cancelled(sleep).await;
    }

    pub fn client(&self, choices: &mut Choices) -> Result<Client> {
        let machines = &self.shared.machines;
        let addresses: Vec<_> = machines.iter().map(|it| it.address.as_str()).collect();
        let config = ClientConfig::new(&addresses.join(","))?
            .client_name(&*self.name)
            .keep_alive(
                choices.millis(&[3_000, 12_000, 12_000]),
                Duration::from_secs(2),
            )
            .backoff(choices.millis(&[20, 200, 200]), Duration::from_secs(1))
            .call_timeout(choices.millis(&[2_000, 10_000, 10_000]));
        self.record(Event::Connected(self.name.clone(), config.call_timeout));
        Client::lazy(match choices.pick(machines).rack {
            rack if rack.is_empty() => config,
            rack => config.rack(rack),
        })
    }

    /// Records the subscription, and prepares its consumer.
    pub fn subscribe(
        &self,
        client: &Client,
        subscription: Subscription,
        choices: &mut Choices,
    ) -> ConsumerBuilder {
        let mut builder = client
            .consumer(subscription.topics.to_topics())
            .start(subscription.start)
            .nearest_replica(choices.percent(50))
            .buffer_bytes(choices.pick(&[16 << 10, 256 << 10, 32 << 20]));
        if subscription.is_bounded {
            builder = builder.until(Position::End);
        }
        if let Some(group) = &subscription.group {
            builder = builder.group(group);
        }
        self.record(Event::Subscribed(self.name.clone(), subscription));
        builder
    }

    /// As [`Self::subscribe`], for a member with handlers.
    pub fn subscribe_typed(
        &self,
        client: &Client,
        group: &str,
        subscription: Subscription,
        choices: &mut Choices,
    ) -> qute_client::Group<Vec<u8>> {
        let mut member = client
            .group(qute_client::Topic::bytes(""), group)
            .topics(subscription.topics.to_topics())
            .start(subscription.start)
            .nearest_replica(choices.percent(50))
            .buffer_bytes(choices.pick(&[16 << 10, 256 << 10, 32 << 20]));
        if subscription.is_bounded {
            member = member.until(Position::End);
        }
        self.record(Event::Subscribed(self.name.clone(), subscription));
        member
    }

    /// Takes the result of a run. Returns whether its last commit is confirmed.
    pub fn ended(&self, result: Result<RunReport>, is_bounded: bool) -> Result<bool> {
        let was_closing = is_bounded || self.stop.is_cancelled();
        match result {
            Ok(_) => self.record(Event::Closed(self.name.clone())),
            Err(error)
                if was_closing
                    && matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Fenced) =>
            {
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Whether a seek is safe to judge: positions do not say which topic of a name they are in.
    pub fn may_seek(&self, place: &TopicPartition) -> bool {
        !self.shared.history.is_replaced(&place.topic)
    }

    pub fn received(&self, record: &ConsumedRecord, claim: Option<Claim>) {
        self.receipt.notify_waiters();
        self.record(Event::Received {
            program: self.name.clone(),
            place: record.topic_partition(),
            offset: record.offset,
            record: payload::identify(record),
            claim,
        });
    }
}

/// The call by which a program takes records from its consumer.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadCall {
    Next,
    NextBatch(usize, Duration),
    NextEvent,
}

impl ReadCall {
    pub fn choose(choices: &mut Choices) -> Self {
        let batch = Self::NextBatch(choices.pick(&[2, 50]), choices.millis(&[0, 50, 2_000]));
        choices.pick(&[Self::Next, batch, Self::NextEvent])
    }

    /// `None` at the end of the stream. Cancel-safe.
    pub async fn read(self, consumer: &mut Consumer) -> Option<Result<Vec<Delivery>, ReadError>> {
        Some(match self {
            Self::Next => consumer.next().await?.map(|delivery| vec![delivery]),
            Self::NextBatch(records, wait) => consumer
                .next_batch(records, wait)
                .await?
                .map(Vec::from_iter),
            Self::NextEvent => consumer.next_event().await?.map(|event| match event {
                qute_client::Event::Batch(batch) => Vec::from_iter(batch),
                _ => Vec::new(),
            }),
        })
    }
}
