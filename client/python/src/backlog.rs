//! Records that wait for their topic's lookup or for buffer space. Each has a task, and tasks run in any order, so those of
//! one key take turns in the order of their calls.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use qute_client::{Producer, Record, SendError, Ticket};
use tokio::time::{Instant, timeout_at};

use crate::lock;

/// Topic, partition and key.
type Lane = (Arc<str>, Option<u32>, Option<Bytes>);

fn lane_of(record: &Record) -> Lane {
    (
        Arc::clone(&record.topic),
        record.partition,
        record.key.clone(),
    )
}

#[derive(Default)]
struct Waiting {
    records: usize,
    /// Tokio's mutex is fair, and a cancelled waiter leaves the others in order.
    turn: Arc<tokio::sync::Mutex<()>>,
}

pub(crate) struct Backlog {
    producer: Producer,
    delivery_timeout: Duration,
    lanes: Mutex<HashMap<Lane, Waiting>>,
}

impl Backlog {
    pub(crate) fn new(producer: Producer, delivery_timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            producer,
            delivery_timeout,
            lanes: Mutex::default(),
        })
    }

    /// Gives the record back if it is refused, or would overtake another.
    pub(crate) fn try_enqueue(&self, record: Record) -> Result<Ticket, Box<Record>> {
        let lanes = lock(&self.lanes);
        if !lanes.is_empty() && lanes.contains_key(&lane_of(&record)) {
            return Err(Box::new(record));
        }
        drop(lanes);
        self.producer
            .try_enqueue(record)
            .map_err(|refused| Box::new(refused.into_record()))
    }

    /// The record gets its place in this call, not in the first poll.
    pub(crate) fn enqueue(
        self: Arc<Self>,
        record: Record,
    ) -> impl Future<Output = Result<Ticket, SendError>> {
        let (lane, deadline) = (lane_of(&record), Instant::now() + self.delivery_timeout);
        let mut turn = {
            let mut lanes = lock(&self.lanes);
            let waiting = lanes.entry(lane.clone()).or_default();
            waiting.records += 1;
            Box::pin(Arc::clone(&waiting.turn).lock_owned())
        };
        let first = turn.as_mut().now_or_never();
        let place = Place {
            backlog: self,
            lane,
        };
        async move {
            let producer = &place.backlog.producer;
            if let Some(_turn) = first {
                return producer.enqueue(record).await;
            }
            let _turn = turn.await;
            // In an outage, the records of a lane must not take a timeout each.
            let enqueued = timeout_at(deadline, producer.enqueue(record.clone())).await;
            enqueued.unwrap_or_else(|_| producer.try_enqueue(record))
        }
    }
}

struct Place {
    backlog: Arc<Backlog>,
    lane: Lane,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lanes = lock(&self.backlog.lanes);
        match lanes.get_mut(&self.lane) {
            Some(waiting) if waiting.records > 1 => waiting.records -= 1,
            _ => drop(lanes.remove(&self.lane)),
        }
    }
}
