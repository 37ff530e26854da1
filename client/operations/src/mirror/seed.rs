//! Copies a snapshot into one partition of a copy. Its progress outlasts an attempt, which each change of the topics ends.

use std::cell::Cell;
use std::sync::Arc;

use qute_client::raw::{self, SnapshotHeader};
use qute_client::{
    ConsumedRecord, ErrorKind, Event, OutOfRange, Position, ProducerConfig, TopicDescription,
    TopicId,
};
use qute_proto::topic::SNAPSHOT_SUFFIX;
use tokio::time::timeout;

use super::Mirroring;
use super::errors::{not_copied, of_destination};
use super::snapshots::marker_of;
use super::state::map::{READ_TIMEOUT, failed};
use super::state::runs::Pair;
use super::topics::copy_of;
use crate::error::Error;
use crate::history;

const SEED_BUFFER_BYTES: usize = 2 << 20;

/// What a seed is for. Its progress says nothing about another target.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) pair: Pair,
    /// Of the copy.
    pub(super) leader_epoch: u64,
    pub(super) cut_min: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// The snapshot topic and its leader epoch. With others, its offsets can have other records (S38).
    source: Option<(TopicId, u64)>,
    /// The copy has what it needs of the records below this offset.
    next: u64,
    /// As it was at `next`.
    scan: Scan,
}

/// Copies the snapshots whose cuts are `cut_min` or higher, until one is complete. Returns false if none is.
///
/// # Cancel safety
/// The next call with this `progress` repeats only the records that were in flight.
pub(super) async fn copy_snapshot(
    mirroring: &Mirroring<'_>,
    table: &TopicDescription,
    partition: u32,
    copy: &Arc<str>,
    cut_min: u64,
    progress: &Cell<Progress>,
) -> Result<bool, Error> {
    let unread = |error: &qute_client::Error| failed(error).at("source");
    let snapshots = format!("{}{SNAPSHOT_SUFFIX}", table.name);
    let silent = |_| {
        Error::retriable(format!(
            "source: {snapshots}/{partition} cannot be read at present"
        ))
    };
    let start = match resume(mirroring, &snapshots, partition, progress.get()).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        start => start.map_err(|error| unread(&error))?,
    };
    let Progress {
        source,
        next,
        mut scan,
    } = start;
    if scan.is_complete() {
        return Ok(true);
    }
    let save = |last: &ConsumedRecord, scan: Scan| {
        let next = last.offset + 1;
        progress.set(Progress { source, next, scan });
    };
    let reader = mirroring
        .source
        .consumer((snapshots.as_str(), partition))
        .out_of_range(OutOfRange::Fail)
        .buffer_bytes(SEED_BUFFER_BYTES)
        .start(Position::Offset(next))
        .until(Position::End);
    let opened = timeout(READ_TIMEOUT, reader.open()).await.map_err(silent)?;
    let mut reader = opened.map_err(|error| unread(&error))?;
    let config = ProducerConfig::default()
        .compression(mirroring.options.compression)
        .delivery_timeout(mirroring.options.timeout);
    let producer = mirroring
        .destination
        .producer(config)
        .map_err(|error| of_destination(&error))?;
    while let Some(event) = timeout(READ_TIMEOUT, reader.next_event())
        .await
        .map_err(silent)?
    {
        let batch = match event.map_err(|error| unread(&error.into()))? {
            Event::Batch(batch) => batch,
            Event::Failed(_, error) => return Err(unread(&error)),
            _ => continue,
        };
        let mut tickets = Vec::new();
        for record in batch.iter() {
            if scan
                .takes(record, table, cut_min)
                .map_err(|error| unread(&error))?
            {
                let ticket = producer.enqueue(copy_of(record, copy)).await;
                tickets.push((
                    record,
                    scan,
                    ticket.map_err(|error| not_copied(record, error.cause()))?,
                ));
            }
        }
        for (record, scan, ticket) in tickets {
            ticket
                .await
                .map_err(|error| not_copied(record, error.cause()))?;
            save(record, scan);
            mirroring.copied.update(|it| it + 1);
        }
        if let Some(last) = batch.last() {
            save(last, scan);
        }
        if scan.is_complete() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Begins anew if the snapshots have been replaced, or trimmed beyond `saved`.
async fn resume(
    mirroring: &Mirroring<'_>,
    snapshots: &str,
    partition: u32,
    saved: Progress,
) -> qute_client::Result<Progress> {
    let id = raw::Topic::open(&mirroring.source, snapshots).await?.id();
    let present = history::check(&mirroring.source, (snapshots, partition, None)).await?;
    let source = Some((id, present.leader_epoch));
    if saved.source == source && present.log.start <= saved.next {
        return Ok(saved);
    }
    Ok(Progress {
        source,
        next: present.log.start,
        scan: Scan::default(),
    })
}

/// The way through a partition of snapshots.
#[derive(Clone, Copy, Default)]
struct Scan {
    /// Of the snapshot that has been taken from its first record on.
    header: Option<SnapshotHeader>,
    taken: u64,
    /// The records that the last marker has announced end here. Others were produced by mistake.
    announced: u64,
}

impl Scan {
    fn takes(
        &mut self,
        record: &ConsumedRecord,
        table: &TopicDescription,
        cut_min: u64,
    ) -> qute_client::Result<bool> {
        if self.is_complete() {
            return Ok(false);
        }
        if let Some(marker) = marker_of(record)? {
            let header = marker.header;
            let fits = match marker.records_before {
                0 => header.topic_id == table.id && header.cut.offset >= cut_min,
                before => self.header == Some(header) && self.taken == before,
            };
            self.header = fits.then_some(header);
            self.taken = marker.records_before;
            self.announced = self.taken + marker.origins.len() as u64;
        }
        let takes = record.key.is_some() && self.header.is_some() && self.taken < self.announced;
        self.taken += u64::from(takes);
        Ok(takes)
    }

    fn is_complete(&self) -> bool {
        self.header.is_some_and(|it| it.records == self.taken)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use qute_client::Record;
    use qute_client::testing::Cluster;

    use super::*;
    use crate::mirror::Options;
    use crate::observer::Notice;

    #[tokio::test(start_paused = true)]
    async fn seed_that_is_dropped_after_each_step_finishes() {
        const KEYS: usize = 48;
        let cluster = Cluster::new().compacted_topic("t", 1).topic("dr.t", 1);
        let client = cluster.client();
        let producer = client.producer(ProducerConfig::default()).unwrap();
        for key in 0..KEYS {
            let mut value = Vec::new();
            while value.len() < 2 * SEED_BUFFER_BYTES / KEYS {
                value.extend(qute_env::random::random::<u128>().to_le_bytes());
            }
            let record = Record::to("t").key(key.to_string()).value(value);
            producer.send(record).await.unwrap();
        }
        client.compactor("t").force(true).compact().await.unwrap();
        let table = client.describe_topic("t").await.unwrap();
        let mut options = Options::new(vec!["t".to_owned()]);
        options.prefix = "dr.".to_owned();
        let observer = |_: Notice| {};
        let prepared = Mirroring::prepare(client.clone(), client.clone(), &options, &observer);
        let mirroring = prepared.await.unwrap();
        let (copy, progress) = (Arc::<str>::from("dr.t"), Cell::default());
        let mut drops = 0;
        loop {
            let before = mirroring.copied();
            let step = poll_fn(|_| match mirroring.copied() > before {
                true => Poll::Ready(()),
                false => Poll::Pending,
            });
            tokio::select! {
                biased;
                is_whole = copy_snapshot(&mirroring, &table, 0, &copy, 1, &progress) => {
                    assert!(is_whole.unwrap() && drops > 0);
                    break;
                }
                () = step => drops += 1,
            }
            assert!(drops <= KEYS);
        }
        let keys = cluster.records("dr.t").into_iter().map(|it| it.key.clone());
        assert_eq!(std::collections::BTreeSet::from_iter(keys).len(), KEYS);
        assert_eq!(mirroring.copied(), KEYS as u64);
    }
}
