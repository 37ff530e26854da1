//! A program that is a member of a group: it reads a stream and acknowledges in any order, or it runs handlers.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{
    Client, ConsumedRecord, Consumer, ConsumerControl, Delivery, HandlerError, Message, OrderBy,
    Position, Result,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::context::{Choices, Context, ReadCall};
use super::{payload, watch};
use crate::history::{Claim, Event, Name, Selection, Subscription, WATCH_INTERVAL};

/// What the members of a group have in common.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub name: Name,
    pub topics: Selection,
    pub start: Position,
    /// The members that read until the end.
    pub bounded_percent: u32,
    /// Whether it can have several members at a time.
    pub is_shared: bool,
}

#[derive(Clone, Copy, Debug)]
struct Habits {
    /// The longest time that a record takes.
    delay_max: Duration,
    /// How many records are worked on at a time.
    concurrency: usize,
    fail_percent: u32,
}

pub(super) async fn run(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    group: &Group,
    instance: Option<&str>,
) -> Result<()> {
    let orders = [
        OrderBy::Key,
        OrderBy::Key,
        OrderBy::Partition,
        OrderBy::None,
    ];
    let is_bounded = choices.percent(group.bounded_percent) && !context.is_catching_up();
    // A run does not say which partitions it had at its end, and which ones it has left to others.
    let run_percent = if is_bounded && group.is_shared { 5 } else { 40 };
    let order = choices.percent(run_percent).then(|| choices.pick(&orders));
    let subscription = Subscription {
        group: Some(group.name.clone()),
        topics: group.topics.clone(),
        start: group.start,
        is_bounded,
        orders_keys: order.is_some_and(|order| order != OrderBy::None),
    };
    let habits = Habits {
        delay_max: context.shared.batch_interval / 10 * choices.pick(&[0, 1, 10, 10, 40]),
        concurrency: choices.pick(&[1, 4, 32]),
        fail_percent: choices.pick(&[0, 3, 25]),
    };
    let session_timeout = choices.millis(&[2_000, 5_000, 10_000]);
    tracing::info!(
        program = &*context.name,
        instance,
        ?session_timeout,
        ?order,
        ?habits
    );
    let commit_interval = choices.millis(&[300, 1_000, 5_000]);
    let revoke_timeout = choices.millis(&[200, 3_000, 30_000]);
    if let Some(order) = order {
        let mut member = context
            .subscribe_typed(client, &group.name, subscription, &mut choices)
            .session_timeout(session_timeout)
            .commit_interval(commit_interval)
            .revoke_timeout(revoke_timeout)
            .order_by(order);
        if let Some(instance) = instance {
            member = member.instance(instance);
        }
        return run_handlers(context, member, choices, habits, is_bounded).await;
    }
    let mut builder = context
        .subscribe(client, subscription, &mut choices)
        .session_timeout(session_timeout)
        .commit_interval(commit_interval)
        .revoke_timeout(revoke_timeout);
    if let Some(instance) = instance {
        builder = builder.instance(instance);
    }
    let Some(consumer) = context
        .stop
        .run_until_cancelled(builder.open())
        .await
        .transpose()?
    else {
        return Ok(());
    };
    context.record(Event::Opened(context.name.clone()));
    let control = OnceLock::from(consumer.control());
    let member = StreamMember {
        context,
        group: &group.name,
        control: consumer.control(),
        call_timeout: client.config().call_timeout,
        choices,
        habits,
        held: BTreeMap::new(),
    };
    watch::claims(context, &control, member.run(consumer)).await
}

fn handled(context: &Context, record: &ConsumedRecord) {
    context.record(Event::Handled {
        program: context.name.clone(),
        place: record.topic_partition(),
        offset: record.offset,
        record: payload::identify(record),
        epoch: None,
    });
}

/// Records that a handler begins, under the claims in which its records are open.
fn begin(context: &Context, control: &ConsumerControl, records: &[ConsumedRecord]) {
    let (polled, partitions) = (context.now(), control.partitions());
    for record in records {
        let progress = partitions.get(&record.topic_partition());
        let progress =
            progress.filter(|it| (it.acknowledged..it.position).contains(&record.offset));
        let claim = progress.map(|it| Claim {
            epoch: it.claim_epoch,
            polled,
            is_retry: record.attempt > 1,
        });
        context.received(record, claim);
    }
}

async fn run_handlers(
    context: &Context,
    member: qute_client::Group<Vec<u8>>,
    mut choices: Choices,
    habits: Habits,
    is_bounded: bool,
) -> Result<()> {
    let control = Arc::new(OnceLock::new());
    let (opened, of_member) = (Arc::clone(&control), context.clone());
    let member = member
        .concurrency(habits.concurrency)
        .backoff(choices.millis(&[10, 500]), Duration::from_secs(3))
        .stop_timeout(choices.millis(&[0, 5_000]))
        .on_open(move |control| {
            opened.get_or_init(|| control);
            of_member.record(Event::Opened(of_member.name.clone()));
            of_member.record(Event::UsesRun(of_member.name.clone()));
        });
    let (opened, of_handlers) = (Arc::clone(&control), context.clone());
    let shared_choices = Arc::new(Mutex::new(choices.fork()));
    let handle = move |messages: Vec<Message<Vec<u8>>>| async move {
        let (context, mut choices) = (&of_handlers, shared_choices.lock().fork());
        let records = Vec::from_iter(messages.iter().map(|it| it.record().clone()));
        begin(
            context,
            opened.get().ok_or("the member is not open")?,
            &records,
        );
        context.dawdle(choices.up_to(habits.delay_max)).await;
        if choices.percent(habits.fail_percent) && !context.is_catching_up() {
            return Err(HandlerError::from("the handler fails on purpose"));
        }
        records.iter().for_each(|record| handled(context, record));
        Ok(())
    };
    let stop = context.stop.cancelled();
    let result = if choices.percent(30) {
        let member = member.batches(5, context.shared.batch_interval / 10);
        watch::claims(context, &control, member.run(handle, stop)).await
    } else {
        let run = member.run(move |message| handle(vec![message]), stop);
        watch::claims(context, &control, run).await
    };
    if control.get().is_none() {
        return result.map(drop);
    }
    if context.ended(result, is_bounded)? && !context.stop.is_cancelled() {
        context.record(Event::ReachedEnd(context.name.clone()));
    }
    Ok(())
}

/// Reads and records the next deliveries. `None` at the end of the stream. Cancel-safe.
async fn receive(
    context: &Context,
    consumer: &mut Consumer,
    call: ReadCall,
) -> Result<Option<Vec<Delivery>>> {
    let control = consumer.control();
    let mut read = pin!(call.read(consumer));
    // A delivery does not name its claim. It is known if it is the same before and after the poll.
    let (polled, before, deliveries) = poll_fn(|cx| {
        let (polled, before) = (context.now(), control.partitions());
        read.as_mut().poll(cx).map(|read| (polled, before, read))
    })
    .await;
    let (after, deliveries) = (control.partitions(), deliveries.transpose()?);
    for delivery in deliveries.iter().flatten() {
        let place = delivery.topic_partition();
        let [before, after] = [&before, &after].map(|it| Some(it.get(&place)?.claim_epoch));
        let claim = before.filter(|_| before == after).map(|epoch| Claim {
            epoch,
            polled,
            is_retry: delivery.attempt > 1,
        });
        context.received(delivery, claim);
    }
    Ok(deliveries)
}

struct StreamMember<'a> {
    context: &'a Context,
    group: &'a Name,
    control: ConsumerControl,
    call_timeout: Duration,
    choices: Choices,
    habits: Habits,
    /// The open records, by when they are finished.
    held: BTreeMap<Instant, Vec<Delivery>>,
}

impl StreamMember<'_> {
    async fn run(mut self, mut consumer: Consumer) -> Result<()> {
        let (context, call) = (self.context, ReadCall::choose(&mut self.choices));
        let steer_max = self.choices.millis(&[8_000, 40_000, 600_000]);
        let mut steer_at = Instant::now() + self.choices.up_to(steer_max);
        loop {
            let due = self.held.keys().next().copied();
            let wants_more = self.held.len() < self.habits.concurrency;
            tokio::select! {
                biased;
                () = context.stop.cancelled() => break,
                () = sleep_until(due.unwrap_or(steer_at)), if due.is_some() => self.finish_first(),
                () = sleep_until(steer_at), if !context.is_catching_up() => {
                    self.steer().await;
                    steer_at = Instant::now() + self.choices.up_to(steer_max);
                }
                received = receive(context, &mut consumer, call), if wants_more => {
                    let Some(deliveries) = received? else {
                        self.note_end().await;
                        break;
                    };
                    deliveries.into_iter().for_each(|delivery| self.hold(delivery));
                }
            }
        }
        while !self.held.is_empty() && self.choices.percent(90) {
            self.finish_first();
        }
        let limit = self.choices.millis(&[200, 3_000, 15_000]);
        if self.store("close", limit, consumer.close(limit)).await {
            context.record(Event::Closed(context.name.clone()));
        }
        Ok(())
    }

    /// Records the end, and the claims that were not being revoked then: those go once their records are finished.
    async fn note_end(&self) {
        let (context, mut kept) = (self.context, self.control.partitions());
        context.record(Event::ReachedEnd(context.name.clone()));
        // Two waits, because a freeze can use up one.
        for _ in 0..2 {
            sleep(WATCH_INTERVAL / 2).await;
        }
        let later = self.control.partitions();
        kept.retain(|place, it| {
            it.oldest_open.is_none()
                && later
                    .get(place)
                    .is_some_and(|now| now.claim_epoch == it.claim_epoch)
        });
        context.record(Event::Kept(
            context.name.clone(),
            kept.into_keys().collect(),
        ));
    }

    fn hold(&mut self, delivery: Delivery) {
        let delay = self.choices.up_to(self.habits.delay_max);
        if delay.is_zero() || self.context.is_catching_up() {
            return self.finish(delivery);
        }
        self.held
            .entry(Instant::now() + delay)
            .or_default()
            .push(delivery);
    }

    fn finish_first(&mut self) {
        if let Some((_, deliveries)) = self.held.pop_first() {
            deliveries.into_iter().for_each(|it| self.finish(it));
        }
    }

    /// Acknowledges, returns or drops a record.
    fn finish(&mut self, delivery: Delivery) {
        if self.context.is_catching_up() || !self.choices.percent(self.habits.fail_percent) {
            handled(self.context, &delivery);
            delivery.ack();
        } else if self.choices.percent(70) {
            delivery.retry_after(self.choices.millis(&[0, 200, 5_000]));
        }
    }

    /// Commits, or seeks back in one partition.
    async fn steer(&mut self) {
        let (context, limit) = (self.context, self.call_timeout);
        if self.choices.percent(70) {
            self.store("commit", limit, self.control.commit()).await;
            return;
        }
        let Some((place, progress)) = self.choices.pick_any(self.control.partitions()) else {
            return;
        };
        if !context.may_seek(&place) {
            return;
        }
        // Above the acknowledged offset, it would skip records if the claim were renewed meanwhile.
        let offset = progress.acknowledged.saturating_sub(self.choices.up_to(10));
        let (to, asked) = (Position::Offset(offset), context.now());
        // A seek waits for an assignment without a limit. If it is cancelled, it may have moved.
        let sought = timeout(limit, self.control.seek(place.clone(), to)).await;
        if !matches!(sought, Ok(Err(_))) {
            context.record(Event::Positioned {
                program: context.name.clone(),
                place,
                to,
                offset,
                asked,
            });
        }
    }

    /// Awaits a call whose success means that all acknowledgements so far are stored. Returns whether they are.
    async fn store(
        &self,
        name: &'static str,
        limit: Duration,
        call: impl Future<Output = Result<()>>,
    ) -> bool {
        let partitions = self.control.partitions();
        let is_stored = self.context.timed(name, limit, call).await.is_ok();
        for (place, progress) in partitions {
            if let Some(committed) = progress.committed {
                let offset = if is_stored {
                    committed.max(progress.acknowledged)
                } else {
                    committed
                };
                self.context.record(Event::Committed {
                    group: self.group.clone(),
                    place,
                    offset,
                    epoch: None,
                    asked: None,
                });
            }
        }
        is_stored
    }
}
