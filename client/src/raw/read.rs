//! Reads a range of offsets through one subscription, so that all its batches are from one log.

use std::ops::Range;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::batch::BatchView;
use qute_proto::ids::PartitionId;
use qute_proto::v1::{self, fetch_response::Response};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use super::{Batch, Partition};
use crate::error::{Code, Error, Result};
use crate::net::Lane;
use crate::net::range_read::{RangeRead, RangeRequest};
use crate::routing::{Answering, RoutedRequest};

/// A quota or a slow link can hold a message up.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Open(RangeRequest);

struct Subscription {
    refusal: Option<v1::Error>,
    read: RangeRead,
}

impl RoutedRequest for Open {
    type Answer = Subscription;

    const LANE: Lane = Lane::Fetch(0);
    const TIMEOUT: Duration = MESSAGE_TIMEOUT;

    fn send(self, channel: Channel) -> Answering<Subscription> {
        Box::pin(async move {
            let mut read = self.0.open(channel).await?;
            let refusal = match read.next().await? {
                Some(Response::Subscribed(_)) => None,
                Some(Response::Error(error)) => Some(error),
                _ => return Err(Status::unavailable("the broker ended the stream")),
            };
            Ok(tonic::Response::new(Subscription { refusal, read }))
        })
    }

    fn refusal(answer: &Subscription) -> Option<&v1::Error> {
        answer.refusal.as_ref()
    }
}

/// Consecutive batches of a partition. It does not follow a new leader: after an error, read again.
pub struct Reader {
    partition: Partition,
    read: RangeRead,
    offsets: Range<u64>,
    credit: u64,
}

impl Partition {
    /// Checks and counts a batch that has to hold the offset `next`.
    pub(super) fn verify(&self, fetched: v1::FetchedBatch, next: u64) -> Result<Batch> {
        let bytes = fetched.batch.len();
        let batch = Batch {
            base_offset: fetched.base_offset,
            broker_time_ms: fetched.broker_time_ms,
            batch: BatchView::parse(fetched.batch).map_err(|error| Error::batch(&error))?,
        };
        if !(batch.base_offset..batch.end()).contains(&next) {
            let message = format!("the broker sent the batch at {}", batch.base_offset);
            return Err(Error::new(Code::Protocol, message));
        }
        self.topic
            .shared
            .stats
            .fetched(batch.batch.header().record_count, bytes);
        Ok(batch)
    }

    /// Reads the batches that hold these committed offsets, but stops with the batch that reaches `bytes`.
    pub async fn read(&self, offsets: Range<u64>, bytes: u64) -> Result<Reader> {
        self.open_reader(offsets, bytes).await
    }

    fn open_reader(&self, offsets: Range<u64>, bytes: u64) -> BoxFuture<'_, Result<Reader>> {
        Box::pin(async move {
            let open = Open(self.range(offsets.start, bytes));
            let (routing, deadline) = (&self.topic.shared.routing, self.topic.deadline());
            let opened = routing.ask(&self.leader(), deadline, open).await;
            Ok(Reader {
                partition: self.clone(),
                read: opened.map_err(|it| self.locate(it.error))?.read,
                offsets,
                credit: bytes,
            })
        })
    }

    pub(super) fn range(&self, offset: u64, credit_bytes: u64) -> RangeRequest {
        RangeRequest {
            id: PartitionId {
                topic: self.topic.id(),
                partition: self.number,
            },
            offset,
            credit_bytes,
            stays_open: true,
        }
    }
}

impl Reader {
    /// The next batches, or `None` at the end. The first one can begin below the range.
    pub async fn next(&mut self) -> Result<Option<Vec<Batch>>> {
        while !self.offsets.is_empty() && self.credit > 0 {
            let batches = self.receive().await.and_then(|it| self.accept(it));
            let at = self.offsets.start;
            let batches = batches.map_err(|it| self.partition.locate(it).with_offset(at))?;
            if !batches.is_empty() {
                return Ok(Some(batches));
            }
        }
        Ok(None)
    }

    async fn receive(&mut self) -> Result<Vec<v1::FetchedBatch>> {
        let message = timeout(MESSAGE_TIMEOUT, self.read.next()).await;
        let message =
            message.map_err(|_| Error::new(Code::Timeout, "the leader sent nothing in time"))?;
        match message.map_err(|status| Error::status(&status))? {
            Some(Response::Batches(batches)) => Ok(batches.batches),
            Some(Response::Subscribed(_)) => Ok(Vec::new()),
            Some(Response::Error(error)) => Err(Error::from_wire(&error)),
            None => Err(Error::new(Code::Unreachable, "the broker ended the stream")),
        }
    }

    fn accept(&mut self, fetched: Vec<v1::FetchedBatch>) -> Result<Vec<Batch>> {
        let mut batches = Vec::with_capacity(fetched.len());
        for one in fetched {
            if self.offsets.is_empty() {
                break;
            }
            let bytes = one.batch.len();
            let batch = self.partition.verify(one, self.offsets.start)?;
            self.credit = self.credit.saturating_sub(bytes as u64);
            self.offsets.start = batch.end();
            batches.push(batch);
        }
        Ok(batches)
    }
}
