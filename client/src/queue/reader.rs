//! Fetches the records that are lent, from the leaders of their partitions.
//!
//! Each partition has one read under way at most. If that fails or is slow, the partition counts as unreadable until the
//! read or the pause after it has ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use qute_env::Threshold;
use qute_proto::ids::PartitionId;
use qute_proto::v1;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::WorkerConfig;
use super::cache::{BatchCache, Epoch};
use crate::admin::check_of;
use crate::client::Shared;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::loans::{Loans, Skip, Unread};
use crate::net::range_read::RangeRequest;
use crate::net::until;
use crate::partitions::{Claim, Next};
use crate::routing::{Destination, ReadOnce, RoutedRequest, Topic};
use crate::trace::{self, WarningLimit};

/// The records of a read that takes longer go back to the queue. After a slow read, the next one gets twice its time:
/// otherwise a worker on a slow link would never start a record.
const SLOW_AFTER: Duration = Duration::from_secs(2);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
const CACHE_BYTES_MAX: Threshold<usize> =
    Threshold::new("queue.cache_bytes_max", 8 << 20, &[0, 4096]);
const READ_BYTES_MAX: u64 = 1 << 20;
/// A worker asks for the rest of a batch of this size before it goes on to other partitions, but not for longer than this.
const PREFERRED_BYTES_MIN: usize = 16 << 10;
const PREFERRED_FOR: Duration = Duration::from_secs(10);
const PREFERRED_MAX: usize = 16;

enum ReadEvent {
    Read {
        /// At its beginning.
        epoch: Epoch,
        /// What was asked for.
        offset: u64,
        began: Instant,
        read: Result<Vec<v1::FetchedBatch>>,
    },
    /// The log has lost the fingerprint of the loan, which this poll would show.
    Forked(v1::PartitionEnd),
    PauseOver,
}

/// See the module header.
pub(super) struct Reader {
    shared: Arc<Shared>,
    loans: Arc<Loans>,
    fails_out_of_range: bool,
    cache: BatchCache,
    /// Partitions with a read or a pause, and when a read counts as slow.
    busy: BTreeMap<PartitionId, Option<Instant>>,
    /// How long the last read has taken, where that was slow and has succeeded.
    slow: BTreeMap<PartitionId, Duration>,
    events: FuturesUnordered<BoxFuture<'static, (Claim, ReadEvent)>>,
    /// The program knows that these cannot be read.
    reported: BTreeSet<PartitionId>,
    /// As stored, on average in the last read.
    record_bytes: u64,
    /// In the last batch, if it was large.
    batch_records: u64,
    /// The large batches that were fetched last, and until when their records are preferred.
    preferred: VecDeque<(PartitionId, Range<u64>, Instant)>,
    group: Arc<str>,
    warnings: WarningLimit,
}

impl Reader {
    pub(super) fn new(shared: Arc<Shared>, loans: Arc<Loans>, config: &WorkerConfig) -> Self {
        Self {
            shared,
            loans,
            group: Arc::clone(&config.group),
            preferred: VecDeque::new(),
            batch_records: 0,
            warnings: WarningLimit::default(),
            fails_out_of_range: config.fails_out_of_range,
            cache: BatchCache::new(config.cache_bytes.min(CACHE_BYTES_MAX.get())),
            busy: BTreeMap::new(),
            slow: BTreeMap::new(),
            events: FuturesUnordered::new(),
            reported: BTreeSet::new(),
            record_bytes: 1,
        }
    }

    /// The records that this worker has fetched, or is fetching.
    pub(super) fn cached(&mut self) -> Vec<v1::JobRange> {
        self.preferred.retain(|(.., until)| env::now() < *until);
        let ranges = self.preferred.iter().map(|(id, offsets, _)| v1::JobRange {
            topic_id: id.topic.to_wire(),
            partition: id.partition,
            start: offsets.start,
            end: offsets.end,
        });
        ranges.collect()
    }

    /// After a fork. Below feature level 5, loans do not show it.
    pub(super) fn clear_cache(&mut self) {
        self.cache.clear();
    }

    fn prefer(&mut self, id: PartitionId, start: u64) {
        self.preferred.retain(|it| it.0 != id);
        if self.batch_records > 1 {
            self.preferred
                .drain(..(self.preferred.len() + 1).saturating_sub(PREFERRED_MAX));
            self.preferred.push_back((
                id,
                start..start.saturating_add(self.batch_records),
                env::deadline(PREFERRED_FOR),
            ));
        }
    }

    /// Tells the program that the unfinished records among these offsets are lost.
    pub(super) fn report_deleted(
        &self,
        claim: Claim,
        Range {
            start: from,
            end: to,
        }: Range<u64>,
    ) {
        qute_env::reached("queue.records_deleted");
        if self.fails_out_of_range {
            let message = format!("offset {from} does not exist: the partition begins at {to}");
            let error =
                Error::new(Code::OffsetOutOfRange, message).at(&claim.topic, claim.id.partition);
            return self.loans.claims.stop_reading(error.with_offset(from));
        }
        warn!(target: trace::FETCH, topic = &*claim.topic, partition = claim.id.partition, from, to, "records of the queue were deleted before they were done");
        self.loans.claims.tell(Next::Reset { claim, from, to });
    }

    /// Gives the loans what the cache has, and asks for the rest.
    pub(super) fn fill(&mut self) {
        let view = self.shared.routing.view();
        for unread in self.loans.with(|it| it.unread()) {
            let claim = unread.claim.clone();
            let filled = match view.topic_by_id(&claim.topic, claim.id.topic) {
                Some(topic) => self.fill_loan(topic, unread),
                None => Err(Error::new(Code::UnknownTopic, "the topic is not known")),
            };
            if let Err(error) = filled {
                self.fail(claim, error);
            }
        }
        self.cache.trim(env::now());
    }

    fn fill_loan(
        &mut self,
        topic: &Arc<Topic>,
        Unread {
            id,
            claim,
            mut offsets,
            seen,
            epochs,
        }: Unread,
    ) -> Result<()> {
        let leader = topic.leader(claim.id.partition);
        let epoch = (leader.map_or(0, |it| it.epoch), epochs);
        while !offsets.is_empty() {
            if let Some(end) = self.cache.void_end(claim.id, epoch, offsets.start) {
                self.loans.with(|it| it.pass_void(id, offsets.start, end));
                offsets.start = end.min(offsets.end);
                continue;
            }
            let records = self
                .cache
                .read(&claim.topic, claim.id, epoch, &offsets)
                .map_err(|error| {
                    self.cache.clear();
                    Error::batch(&error).with_offset(offsets.start)
                })?;
            let Some(last) = records.last() else { break };
            offsets.start = last.offset + 1;
            let retention_ms = topic
                .retention_ms
                .filter(|_| topic.retention_groups.iter().all(|it| **it != *self.group));
            self.loans
                .with(|it| it.fill(id, records, retention_ms, env::now()));
        }
        if offsets.is_empty() || self.busy.contains_key(&claim.id) {
            return Ok(());
        }
        self.prefer(claim.id, offsets.start);
        let request = ReadOnce(RangeRequest {
            id: claim.id,
            offset: offsets.start,
            // Other workers get the records behind these, so little is read ahead.
            credit_bytes: (offsets.end - offsets.start)
                .saturating_mul(2 * self.record_bytes)
                .min(READ_BYTES_MAX),
            stays_open: false,
            seen,
        });
        let limit = self.slow.remove(&claim.id).map_or(SLOW_AFTER, |it| 2 * it);
        self.busy.insert(claim.id, Some(env::deadline(limit)));
        let began = env::now();
        let (shared, leader) = (
            Arc::clone(&self.shared),
            Destination::Leader(Arc::clone(topic), claim.id.partition),
        );
        self.events.push(Box::pin(async move {
            let deadline = env::deadline(shared.config.call_timeout.max(ReadOnce::TIMEOUT));
            let read = shared.routing.ask(&leader, deadline, request).await;
            let mut read = read.map(Result::unwrap_or_default).map_err(Error::from);
            if read.as_ref().is_ok_and(Vec::is_empty) {
                let check = check_of(claim.id, epochs.claim, seen);
                return (claim, ReadEvent::Forked(check));
            }
            // S38: nobody would notice if the log lost only records behind the fingerprint.
            if let (Ok(batches), Some(seen)) = (&mut read, seen) {
                batches.retain(|it| it.base_offset < seen.end().max(offsets.end));
            }
            let offset = offsets.start;
            (
                claim,
                ReadEvent::Read {
                    epoch,
                    offset,
                    began,
                    read,
                },
            )
        }));
        Ok(())
    }

    /// Waits until a read has ended or is slow. Returns a check if the read has met a fork.
    ///
    /// # Cancel safety
    /// Safe: nothing is lost.
    pub(super) async fn changed(&mut self) -> Option<v1::PartitionEnd> {
        let slow_at = self.busy.values().flatten().min().copied();
        tokio::select! {
            biased;
            Some((claim, event)) = self.events.next() => {
                self.busy.remove(&claim.id);
                if let ReadEvent::Forked(check) = event {
                    self.pause(claim);
                    return Some(check);
                }
                self.loans.with(|it| it.skip(&[claim.id], Skip::Unreadable, false));
                if let ReadEvent::Read { epoch, offset, began, read } = event {
                    let took = env::now() - began;
                    match read.and_then(|batches| self.keep(claim.id, epoch, offset, batches)) {
                        Ok(()) if 2 * took > SLOW_AFTER => _ = self.slow.insert(claim.id, took),
                        Ok(()) => {}
                        Err(error) => self.on_error(claim, error.with_offset(offset)),
                    }
                }
            }
            () = until(slow_at), if slow_at.is_some() => {
                for (id, at) in &mut self.busy {
                    if at.take_if(|at| Some(*at) <= slow_at).is_some() {
                        qute_env::reached("queue.partition_skipped");
                        self.loans.with(|it| it.skip(&[*id], Skip::Unreadable, true));
                    }
                }
            }
            else => std::future::pending().await,
        }
        None
    }

    fn keep(
        &mut self,
        id: PartitionId,
        epoch: Epoch,
        offset: u64,
        batches: Vec<v1::FetchedBatch>,
    ) -> Result<()> {
        for (number, batch) in batches.into_iter().enumerate() {
            let (base, bytes) = (batch.base_offset, batch.batch.len());
            let records = self
                .cache
                .insert(id, epoch, batch, env::now())
                .map_err(|error| Error::batch(&error))?;
            if number == 0 && base.saturating_add(records.into()) <= offset {
                return Err(Error::new(
                    Code::Protocol,
                    "the broker sent other records than it was asked for",
                ));
            }
            self.shared.stats.fetched(records, bytes);
            self.batch_records = if bytes < PREFERRED_BYTES_MIN {
                0
            } else {
                records.into()
            };
            self.prefer(id, base);
            self.record_bytes = u64::try_from(bytes)
                .unwrap_or(1)
                .div_ceil(records.max(1).into());
        }
        self.reported.remove(&id);
        Ok(())
    }

    fn on_error(&mut self, claim: Claim, error: Error) {
        let log_start = error.bounds().map(|bounds| bounds.log_start_offset);
        let Some(log_start) = log_start.filter(|start| Some(*start) > error.offset()) else {
            return self.fail(claim, error);
        };
        let error = error.at(&claim.topic, claim.id.partition);
        if self.fails_out_of_range {
            self.loans.claims.stop_reading(error);
        } else if let Some(from) = self
            .loans
            .with(|it| it.give_up_deleted(claim.id, log_start))
        {
            self.report_deleted(claim, from..log_start);
        }
    }

    fn fail(&mut self, claim: Claim, error: Error) {
        self.pause(claim.clone());
        if self.reported.insert(claim.id) {
            let error = error.at(&claim.topic, claim.id.partition);
            if self.warnings.is_due() {
                warn!(target: trace::FETCH, %error, "a partition cannot be read at present: retrying");
            }
            self.loans.claims.tell(Next::Failed(claim, error));
        }
    }

    /// Returns the unread loans of a partition, and takes no others for a while.
    fn pause(&mut self, claim: Claim) {
        self.loans
            .with(|it| it.skip(&[claim.id], Skip::Unreadable, true));
        // A read that is under way ends the pause in its place.
        self.busy.entry(claim.id).or_insert_with(|| {
            self.events.push(Box::pin(async move {
                sleep(FAILURE_PAUSE).await;
                (claim, ReadEvent::PauseOver)
            }));
            None
        });
    }
}
