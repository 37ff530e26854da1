//! Writes snapshots, and frees what they replace.
//!
//! ```text
//!  load --> append each batch at the expected offset --> trim earlier snapshots --> commit the cut
//!                   '--> conflict: another compactor continues
//! ```
//!
//! A snapshot's records and their order follow from its cut. So any compactor finishes the snapshot of a killed one instead of
//! beginning another, and it trims before it writes: a partition holds two snapshots at most.

use std::sync::Arc;

use futures::future::BoxFuture;
use qute_env::random::random;
use qute_proto::batch::{BatchHeader, ProducerStamp};
use qute_proto::ids::ProducerId;
use qute_proto::internal::CommitMetadata;
use qute_proto::topic::COMPACT_GROUP;
use qute_proto::v1;
use qute_proto::v1::append_if_request::Condition;
use qute_proto::v1::append_if_response::Result as Answer;
use tracing::warn;

use super::entries::BYTES_MAX_DEFAULT;
use super::format::{Header, next_batch};
use super::load::{Loaded, Loader, Until};
use super::scan::Snapshot;
use super::source::Source;
use crate::admin::TopicSpec;
use crate::client::Client;
use crate::error::{Code, Error, Result};
use crate::producer::conditional::ConditionalBatch;
use crate::record::Name;
use crate::routing::{Destination, Topic, TopicsInUse};
use crate::{env, trace};

const BATCH_BYTES: usize = 256 << 10;
/// A trim frees only whole segments.
const SEGMENT_BYTES: usize = 16 << 20;
/// The snapshot topic is created with these settings of the compacted one.
const INHERITED: [&str; 4] = ["batch_bytes", "replicas", "segment_bytes", "segment_ms"];

/// Writes the snapshots of a topic with `cleanup=compact`, after which retention frees its log. Plain consumers then see only
/// the retained records, and a [`Table`](super::Table) still has every key.
///
/// Any number of compactors may run, and be killed at any moment. Interceptors do not see their records.
#[derive(Debug, Clone)]
#[must_use = "a compactor does nothing until `compact` is called"]
pub struct Compactor {
    client: Client,
    topic: Arc<str>,
    bytes_max: usize,
    is_forced: bool,
    accepts_loss: bool,
}

/// What a compactor has done with a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compaction {
    /// The partition.
    pub partition: u32,
    /// Whether it has a new snapshot.
    pub outcome: Outcome,
    /// Its last complete snapshot covers the offsets below this one.
    pub cut: u64,
    /// The number of keys in that snapshot.
    pub keys: u64,
    /// The number of records that a new snapshot has left out because they have no key.
    pub keyless_records: u64,
}

/// How the compaction of a partition has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// A snapshot was written.
    Written,
    /// Too little has changed since the last snapshot.
    NotDue,
    /// Another compactor has written to the partition meanwhile.
    Conflict,
}

impl Client {
    /// Prepares the compaction of a topic, as `qute topic compact` does it.
    pub fn compactor(&self, topic: impl Name) -> Compactor {
        Compactor {
            client: self.clone(),
            topic: topic.into_name(),
            bytes_max: BYTES_MAX_DEFAULT,
            is_forced: false,
            accepts_loss: false,
        }
    }
}

impl Compactor {
    /// Limits the size of one partition's table, as [`TableBuilder::bytes_max`](super::TableBuilder::bytes_max) counts it.
    /// The default is 1 GiB.
    pub fn bytes_max(mut self, bytes: usize) -> Self {
        self.bytes_max = bytes;
        self
    }

    /// Writes a snapshot of each partition that has new records. By default, a snapshot is due once these are as large as the
    /// table, or the oldest of them has reached half of `retention_ms`.
    pub fn force(mut self, force: bool) -> Self {
        self.is_forced = force;
        self
    }

    /// After the error `table_incomplete`, continues with the last snapshot and all records that the log has. Keys can then be
    /// missing or have older values, and deleted ones can return.
    pub fn accept_loss(mut self, accept: bool) -> Self {
        self.accepts_loss = accept;
        self
    }

    /// Compacts one partition after the other, once. The first call creates the snapshot topic.
    ///
    /// # Errors
    /// Those of [`TableBuilder::open`](super::TableBuilder::open), and of writing. If a partition fails, the others are still
    /// compacted, and the first error is returned.
    ///
    /// # Cancel safety
    /// Safe: the next call finishes the work.
    pub async fn compact(&self) -> Result<Vec<Compaction>> {
        self.compact_each_partition().await
    }

    fn compact_each_partition(&self) -> BoxFuture<'_, Result<Vec<Compaction>>> {
        Box::pin(async move {
            let source = Source::find(&self.client, &self.topic).await?;
            let snapshots = Box::pin(prepare_snapshot_topic(&source)).await?;
            let _in_use = TopicsInUse::of(&self.client.shared.routing, &snapshots.name);
            let mut results = Vec::new();
            for partition in 0..source.topic.partitions() {
                let round = Round {
                    compactor: self,
                    source: &source,
                    snapshots: &snapshots,
                    partition,
                };
                results.push(Box::pin(round.run()).await);
            }
            results.into_iter().collect()
        })
    }

    fn is_due(&self, loaded: &Loaded, retention_ms: Option<u64>) -> bool {
        // Without the age, a quiet topic would keep its deleted values for ever.
        let is_worthwhile = loaded.oldest_ms.is_some_and(|oldest_ms| {
            self.is_forced
                || loaded.log_bytes >= loaded.snapshot_bytes.min(loaded.entries.bytes)
                || retention_ms.is_some_and(|it| env::unix_ms().saturating_sub(oldest_ms) >= it / 2)
        });
        is_worthwhile || loaded.complete.is_none() || loaded.unfinished.is_some() || loaded.has_lost
    }
}

/// Creates the topic if it is missing, and refuses one that could lose snapshots.
async fn prepare_snapshot_topic(source: &Source) -> Result<Arc<Topic>> {
    let (client, name, partitions) = (
        &source.client,
        &source.snapshots_name,
        source.topic.partitions(),
    );
    if source.snapshot_topic().await?.is_none() {
        let mut spec = TopicSpec::new(&**name)
            .partitions(partitions)
            .config("retention_ms", "-1")
            .config("segment_bytes", SEGMENT_BYTES.to_string());
        let settings = client.describe_topic(&source.topic.name).await?.config;
        spec.config.extend(
            settings
                .into_iter()
                .filter(|(key, _)| INHERITED.contains(&key.as_str())),
        );
        match client.create_topic(spec).await {
            Err(error) if error.exact() != Code::TopicExists => return Err(error),
            _ => {}
        }
    }
    let settings = client.describe_topic(name).await?.config;
    let topic = client.shared.routing.topic(name, source.deadline()).await?;
    let has_limit = topic.retention_ms.is_some()
        || settings.get("retention_bytes").is_some_and(|it| it != "-1");
    if has_limit || topic.partitions() < partitions {
        let problem = format!(
            "to hold snapshots, it needs retention_ms=-1, retention_bytes=-1 and {partitions} partitions"
        );
        return Err(Error::new(Code::InvalidSnapshot, problem).with_topic(name));
    }
    Ok(topic)
}

/// The compaction of one partition. Its requests carry topic ids, so none affects a recreated topic (S28).
struct Round<'a> {
    compactor: &'a Compactor,
    source: &'a Source,
    snapshots: &'a Arc<Topic>,
    partition: u32,
}

impl Round<'_> {
    async fn run(&self) -> Result<Compaction> {
        let mut report = Compaction {
            partition: self.partition,
            outcome: Outcome::NotDue,
            cut: 0,
            keys: 0,
            keyless_records: 0,
        };
        loop {
            let loaded = self.load().await?;
            if let Some(complete) = loaded.complete.filter(|_| !loaded.has_lost) {
                // Its compactor may have been killed before this.
                self.free(complete, &loaded, loaded.snapshots.end).await?;
                (report.cut, report.keys) = (complete.header.cut.offset, complete.header.records);
            }
            if !self
                .compactor
                .is_due(&loaded, self.source.topic.retention_ms)
            {
                return Ok(report);
            }
            let Some((written, end)) = self.write(&loaded).await? else {
                qute_env::reached("client.snapshot_conflict");
                return Ok(Compaction {
                    outcome: Outcome::Conflict,
                    ..report
                });
            };
            self.free(written, &loaded, end).await?;
            (report.cut, report.keys) = (written.header.cut.offset, written.header.records);
            report.outcome = Outcome::Written;
            report.keyless_records += loaded.entries.keyless;
            // The cut of another compactor's snapshot can be old.
            if loaded.unfinished.is_none() {
                return Ok(report);
            }
        }
    }

    async fn load(&self) -> Result<Loaded> {
        let mut loader = Loader {
            source: self.source,
            snapshot_topic: Some(Arc::clone(self.snapshots)),
            until: Until::UnfinishedCut,
            bytes_max: self.compactor.bytes_max,
            accepts_loss: self.compactor.accepts_loss,
        };
        let loaded = loader.load(self.partition).await?;
        if loaded.has_foreign_records {
            let problem = "it has records but no snapshot, and compaction would delete them: trim them if they are not needed";
            return Err(
                Error::new(Code::InvalidSnapshot, problem).at(&self.snapshots.name, self.partition)
            );
        }
        Ok(loaded)
    }

    /// Returns the complete snapshot and the offset after it, or `None` after a conflict.
    async fn write(&self, loaded: &Loaded) -> Result<Option<(Snapshot, u64)>> {
        let shared = &self.source.client.shared;
        let mut records = Vec::from_iter(loaded.entries.records.values().map(Arc::as_ref));
        records.sort_by_key(|record| record.offset);
        let header = Header {
            topic_id: self.source.topic.id,
            cut: loaded.cut,
            records: records.len() as u64,
        };
        let mut end = loaded.snapshots.end;
        let (mut start, mut rest) = (end, records.as_slice());
        if let Some(unfinished) = loaded.unfinished.filter(|it| it.header == header) {
            qute_env::reached("client.snapshot_resumed");
            (start, rest) = (unfinished.start, &rest[unfinished.stored..]);
        }
        let mut stamp = ProducerStamp {
            producer_id: ProducerId(random::<u64>().max(1)),
            ..ProducerStamp::NONE
        };
        loop {
            let batch = next_batch(
                header,
                &mut rest,
                self.snapshots.batch_bytes.min(BATCH_BYTES),
            )?;
            let batch = ConditionalBatch {
                topic: Arc::clone(self.snapshots),
                partition: self.partition,
                records: batch.record_count(),
                batch: batch.seal(stamp),
                condition: Condition::Offset(end),
            };
            if let (Answer::Actual(_), _) = batch.send(shared, self.source.deadline()).await? {
                return Ok(None);
            }
            end += u64::from(batch.records);
            stamp.epoch += 1;
            if rest.is_empty() {
                let sealed = BatchHeader::parse(&batch.batch).ok();
                return Ok(Some((
                    Snapshot {
                        header,
                        start,
                        stored: records.len(),
                        last: sealed.map(|it| v1::Fingerprint::of_written(end - 1, it.crc)),
                    },
                    end,
                )));
            }
        }
    }

    /// S37: frees what a complete snapshot replaces. It is the last complete one below the offset `end`.
    async fn free(&self, snapshot: Snapshot, loaded: &Loaded, end: u64) -> Result<()> {
        let (source, partition, cut) = (self.source, self.partition, snapshot.header.cut.offset);
        let routing = &source.client.shared.routing;
        if snapshot.start > loaded.snapshots.start {
            let request = v1::TrimRequest {
                topic_id: self.snapshots.id.to_wire(),
                partition,
                before: snapshot.start,
                // S38: the request can outlast a recovery, after which the earlier snapshot is the only one.
                seen: snapshot.last,
            };
            let leader = Destination::Leader(Arc::clone(self.snapshots), partition);
            let trimmed = routing.ask(&leader, source.deadline(), request).await;
            let trimmed = trimmed.map_err(|it| match it.error.exact() {
                Code::OffsetOutOfRange => Error::new(
                    Code::NotReady,
                    "a recovery has lost the newest snapshot: compact again",
                ),
                _ => it.error,
            });
            trimmed.map_err(|error| error.at(&self.snapshots.name, partition))?;
        }
        // After an accepted loss, the time can be unknown.
        let seen = snapshot
            .header
            .cut
            .seen()
            .filter(|it| it.broker_time_ms > 0);
        let committed = self.commit(cut, seen).await?;
        if committed > cut && source.bounds(self.snapshots, partition).await?.end == end {
            warn!(target: trace::TABLE, topic = &*source.topic.name, partition, committed, cut, "the group {COMPACT_GROUP} is ahead of the last snapshot, and is moved back");
            let request = v1::ResetOffsetsRequest {
                group: COMPACT_GROUP.to_owned(),
                offsets: vec![v1::OffsetReset {
                    topic_id: source.topic.id.to_wire(),
                    partition,
                    offset: Some(cut),
                    seen,
                }],
                force: false,
            };
            routing
                .ask(
                    &Destination::Coordinator(COMPACT_GROUP.into()),
                    source.deadline(),
                    request,
                )
                .await?;
        }
        Ok(())
    }

    /// Returns the group's offset, which a commit never lowers.
    async fn commit(&self, offset: u64, seen: Option<v1::Fingerprint>) -> Result<u64> {
        let mut metadata = CommitMetadata::default();
        if let Some(seen) = seen {
            metadata.push_seen(&seen);
        }
        let (source, partition) = (self.source, self.partition);
        let request = v1::CommitOffsetsRequest {
            group: COMPACT_GROUP.to_owned(),
            offsets: vec![v1::OffsetCommit {
                topic_id: source.topic.id.to_wire(),
                partition,
                offset,
                metadata: metadata.into_string(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let coordinator = Destination::Coordinator(COMPACT_GROUP.into());
        let answer = source
            .client
            .shared
            .routing
            .ask(&coordinator, source.deadline(), request)
            .await?;
        let result = answer
            .results
            .first()
            .ok_or_else(|| Error::new(Code::Protocol, "the coordinator left commits unanswered"))?;
        match &result.error {
            Some(error) => Err(Error::from_wire(error).at(&source.topic.name, partition)),
            None => Ok(result.offset),
        }
    }
}
