//! The life of a member under test: a task with a client of its own.
//!
//! What it receives is noted under the trace's lock, so the order of the trace is the order of the deliveries.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, ready};
use std::time::Duration;

use anyhow::Result;
use futures::future::poll_fn;
use qute_client::{Batch, Consumer, ConsumerControl, ErrorKind, Event, ReadError, TopicPartition};
use tokio::sync::{mpsc, oneshot};

use super::crew::connect;
use super::member::{Order, Plan, Shared, lock};
use crate::oracle::{Place, Step, Trace};

/// How often it looks at what is confirmed to be committed.
const LOOK: Duration = Duration::from_millis(50);
const COMMIT_PAUSE: Duration = Duration::from_millis(10);
const LEAVE: Duration = Duration::from_secs(30);

fn place(partition: &TopicPartition) -> Place {
    Place::new(Arc::clone(&partition.topic), partition.partition)
}

/// A member's life.
pub async fn work(
    bootstrap: String,
    group: String,
    plan: Plan,
    shared: Arc<Shared>,
    mut orders: mpsc::UnboundedReceiver<Order>,
    joined: oneshot::Sender<()>,
) -> Result<()> {
    let client = connect(&bootstrap, &shared.spot.name).await?;
    let builder = client.consumer(&plan.topic).group(group);
    let consumer = (plan.build)(builder).open().await?;
    let _ = joined.send(());
    let mut worker = Worker {
        shared,
        control: consumer.control(),
        latest: Arc::default(),
        held_back: None,
    };
    if plan.by_hand {
        qute_env::task::spawn(worker.committer());
    }
    let mut consumer = Some(consumer);
    let mut look = tokio::time::interval(LOOK);
    loop {
        tokio::select! {
            biased;
            order = orders.recv() => match order {
                Some(Order::Hold(true)) => {
                    worker.held_back.get_or_insert_default();
                }
                Some(Order::Hold(false)) => {
                    for received in worker.held_back.take().into_iter().flatten() {
                        worker.handle(received);
                    }
                }
                Some(Order::Leave) | None => {
                    if let Some(consumer) = consumer {
                        consumer.close(LEAVE).await?;
                    }
                    return Ok(());
                }
            },
            event = worker.next(consumer.as_mut()) => match event {
                Some(event) => worker.take(event),
                None => {
                    lock(&worker.shared.seen).ended = true;
                    consumer = None;
                }
            },
            _ = look.tick() => worker.look(),
        }
    }
}

/// By place: the epoch of the last batch, and the last confirmed commit of that claim.
type Latest = Arc<Mutex<BTreeMap<Place, (u64, Option<u64>)>>>;

/// Records of one partition, and the epoch of the claim under which they came.
struct ReceivedBatch {
    epoch: u64,
    batch: Batch,
}

impl ReceivedBatch {
    fn place(&self) -> Option<Place> {
        let first = self.batch.first()?;
        Some(Place::new(Arc::clone(&first.topic), first.partition))
    }

    /// The offsets without those that did not come, because they had been handled before a restart.
    fn runs(&self) -> Vec<Range<u64>> {
        let follows = |a: &qute_client::ConsumedRecord, b: &qute_client::ConsumedRecord| {
            a.offset + 1 == b.offset
        };
        let runs = self.batch.chunk_by(follows);
        let runs = runs.filter_map(|run| Some(run.first()?.offset..run.last()?.offset + 1));
        runs.collect()
    }
}

enum MemberEvent {
    Batch(ReceivedBatch),
    Other(Event),
    Failed(ReadError),
}

struct Worker {
    shared: Arc<Shared>,
    control: ConsumerControl,
    latest: Latest,
    /// Batches that are not to be acknowledged yet.
    held_back: Option<Vec<ReceivedBatch>>,
}

impl Worker {
    /// The next event, noted before anybody else is given one.
    async fn next(&self, consumer: Option<&mut Consumer>) -> Option<MemberEvent> {
        let Some(consumer) = consumer else {
            return std::future::pending().await;
        };
        poll_fn(|cx| {
            let mut steps = self.shared.spot.trace.lock();
            let next = pin!(consumer.next_event());
            let seen = match ready!(next.poll(cx)) {
                None => return Poll::Ready(None),
                Some(Err(error)) => MemberEvent::Failed(error),
                Some(Ok(Event::Batch(batch))) => MemberEvent::Batch(self.received(batch)),
                Some(Ok(event)) => MemberEvent::Other(event),
            };
            self.note(&mut steps, &seen);
            Poll::Ready(Some(seen))
        })
        .await
    }

    /// The session's task is on the same thread, so the claim has not changed since the batch came.
    fn received(&self, batch: Batch) -> ReceivedBatch {
        let partition = batch
            .first()
            .map(|first| TopicPartition::from((&first.topic, first.partition)));
        let progress = self.control.partitions();
        let progress = partition.and_then(|partition| progress.get(&partition));
        ReceivedBatch {
            epoch: progress.map_or(0, |progress| progress.claim_epoch),
            batch,
        }
    }

    fn note(&self, steps: &mut Vec<Step>, seen: &MemberEvent) {
        let member = &self.shared.spot.name;
        let gone = |partition: &TopicPartition| Step::Gone {
            member: Arc::clone(member),
            place: place(partition),
        };
        match seen {
            MemberEvent::Other(Event::Assigned(partitions)) => {
                steps.extend(partitions.iter().map(|partition| Step::Granted {
                    member: Arc::clone(member),
                    place: place(partition),
                }));
            }
            MemberEvent::Other(Event::Revoking(partitions, _) | Event::Lost(partitions)) => {
                steps.extend(partitions.iter().map(gone));
            }
            MemberEvent::Batch(received) => {
                let Some(place) = received.place() else {
                    return;
                };
                for offsets in received.runs() {
                    steps.push(Step::Delivered {
                        member: Arc::clone(member),
                        place: place.clone(),
                        epoch: received.epoch,
                        offsets,
                    });
                }
            }
            _ => {}
        }
    }

    fn take(&mut self, event: MemberEvent) {
        let mut seen = lock(&self.shared.seen);
        match event {
            MemberEvent::Other(Event::Assigned(partitions)) => {
                seen.assigned.extend(partitions.iter().map(place));
            }
            MemberEvent::Other(Event::Revoking(partitions, _)) => {
                for place in partitions.iter().map(place) {
                    seen.assigned.remove(&place);
                    seen.revoked.push(place);
                }
            }
            MemberEvent::Other(Event::Lost(partitions)) => {
                for place in partitions.iter().map(place) {
                    seen.assigned.remove(&place);
                    seen.lost.push(place);
                }
            }
            MemberEvent::Other(Event::Failed(_, error)) => seen.failed.push(error),
            MemberEvent::Failed(error) => seen.failed.push(error.into()),
            MemberEvent::Batch(received) => {
                let epoch = received.epoch;
                let (Some(place), Some(first)) = (received.place(), received.batch.first()) else {
                    return;
                };
                seen.records += u64::try_from(received.batch.len()).unwrap_or(u64::MAX);
                let known = seen.began.get(&place);
                if known.is_none_or(|(known, _)| *known < epoch) {
                    seen.began.insert(place.clone(), (epoch, first.offset));
                }
                drop(seen);
                let mut latest = lock(&self.latest);
                if latest.get(&place).is_none_or(|known| known.0 < epoch) {
                    latest.insert(place, (epoch, None));
                }
                drop(latest);
                match &mut self.held_back {
                    Some(held_back) => held_back.push(received),
                    None => self.handle(received),
                }
            }
            MemberEvent::Other(_) => {}
        }
    }

    /// Is done with a batch.
    fn handle(&self, received: ReceivedBatch) {
        let Some(place) = received.place() else {
            return;
        };
        for offsets in received.runs() {
            self.shared.spot.trace.put(Step::Acknowledged {
                place: place.clone(),
                epoch: received.epoch,
                offsets: offsets.clone(),
            });
            let mut handled = lock(&self.shared.spot.handled);
            handled.entry(place.clone()).or_default().insert(offsets);
        }
        received.batch.ack();
    }

    /// Notes what is confirmed to be committed.
    fn look(&self) {
        look(&self.shared.spot.trace, &self.control, &self.latest);
    }

    /// Commits again and again, and counts what the coordinator has confirmed.
    fn committer(&self) -> impl Future<Output = ()> + Send + 'static {
        let (shared, control) = (Arc::clone(&self.shared), self.control.clone());
        let latest = Arc::clone(&self.latest);
        async move {
            let mut last = 0;
            loop {
                let result = control.commit().await;
                look(&shared.spot.trace, &control, &latest);
                let progress = control.partitions();
                let committed = progress.values().filter_map(|progress| progress.committed);
                let committed: u64 = committed.sum();
                match result {
                    Ok(()) if committed != last => {
                        last = committed;
                        lock(&shared.seen).commits += 1;
                    }
                    // There was nothing to commit.
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::Closed => return,
                    Err(error) => lock(&shared.seen).commit_errors.push(error),
                }
                tokio::time::sleep(COMMIT_PAUSE).await;
            }
        }
    }
}

/// What the member knows to be committed under its present claims.
fn look(trace: &Trace, control: &ConsumerControl, latest: &Latest) {
    let mut latest = lock(latest);
    for (partition, progress) in control.partitions() {
        let place = place(&partition);
        let Some((epoch, last)) = latest.get_mut(&place) else {
            continue;
        };
        if let Some(offset) = progress.committed
            && *last < Some(offset)
            && *epoch == progress.claim_epoch
        {
            *last = Some(offset);
            trace.put(Step::Committed {
                place,
                epoch: *epoch,
                offset,
            });
        }
    }
}
