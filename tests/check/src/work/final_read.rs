//! Reads what a cluster holds: the topics through the client, and the disks of stopped brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use qute_client::{
    Client, ConsumedRecord, Event, OffsetSpec, Position, ReplicaRole, TopicDescription,
    TopicPartition, Topics,
};
use qute_env::task::spawn_blocking;
use qute_log::{EntryKind, LogEntry, StoppedStore};
use qute_proto::batch::BatchView;
use qute_proto::ids::PartitionId;
use tokio::time::sleep;

use super::deadline::Deadline;
use super::payload::{identify, identify_parts};
use crate::deployment::Deployment;
use crate::history::{
    Change, DeadLetter, FinalPartition, FinalTopics, RecordId, StoredEntry, StoredReplica,
};

/// Reads the wanted topics from their start to their end.
///
/// # Errors
/// The last obstacle, if that has not succeeded within `limit`, and makes no more progress.
pub async fn read_topics(
    client: &Client,
    is_wanted: impl Fn(&str) -> bool,
    limit: Duration,
) -> Result<FinalTopics> {
    let deadline = Deadline::after(limit);
    let mut obstacle = anyhow!("no answer");
    loop {
        let read = async {
            let (mut all, mut count) = (FinalTopics::new(), 0);
            let mut progress = || {
                count += 1;
                deadline.note(count);
            };
            for topic in client.list_topics().await? {
                if is_wanted(&topic.name) {
                    all.extend(read_topic(client, &topic, &mut progress).await?);
                }
            }
            Ok(all)
        };
        tokio::select! {
            biased;
            () = deadline.passed() => return Err(obstacle.context(format!("the topics were not read within {limit:?}"))),
            read = read => match read {
                Ok(all) => return Ok(all),
                Err(error) => obstacle = error,
            },
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn read_topic(
    client: &Client,
    topic: &TopicDescription,
    mut on_progress: impl FnMut(),
) -> Result<FinalTopics> {
    let numbers = || topic.partitions.iter().map(|it| it.partition);
    let places = Topics::partitions(numbers().map(|number| (&topic.name, number)));
    let mut consumer = client.consumer(places).until(Position::End).open().await?;
    let mut records = BTreeMap::<u32, BTreeMap<_, _>>::new();
    let mut letters = BTreeMap::<u32, Vec<_>>::new();
    let mut timestamps = BTreeMap::<u32, BTreeMap<u64, i64>>::new();
    while let Some(event) = consumer.next_event().await {
        match event? {
            Event::Batch(batch) => {
                for record in batch.iter() {
                    on_progress();
                    let id = identify(record);
                    timestamps
                        .entry(record.partition)
                        .or_default()
                        .insert(record.offset, record.timestamp_ms);
                    letters
                        .entry(record.partition)
                        .or_default()
                        .extend(dead_letter(record));
                    records
                        .entry(record.partition)
                        .or_default()
                        .insert(record.offset, id);
                }
            }
            Event::Failed(place, error) => return Err(error).context(place),
            _ => {}
        }
    }
    let mut searches = BTreeMap::<u32, Vec<_>>::new();
    for (&partition, read) in &timestamps {
        let queries = timestamp_queries(partition, read);
        let listed = client.offsets_at_timestamps(&topic.name, &queries).await?;
        searches.insert(
            partition,
            queries.iter().map(|it| it.1).zip(listed).collect(),
        );
        on_progress();
    }
    // Afterwards, because retention goes on during the read.
    let queries: Vec<_> = numbers().map(|number| (number, OffsetSpec::End)).collect();
    let listed = client.list_offsets(&topic.name, &queries).await?;
    let partitions = topic
        .partitions
        .iter()
        .zip(listed)
        .map(|(described, listed)| {
            let partition = described.partition;
            let voters = described
                .replicas
                .iter()
                .filter(|it| it.role == ReplicaRole::Voter);
            let log = FinalPartition {
                id: PartitionId {
                    topic: topic.id,
                    partition,
                },
                voters: voters.count(),
                source: topic.key_ranges.source_of(partition),
                log_start: listed.log_start_offset,
                records: records.remove(&partition).unwrap_or_default(),
                letters: letters.remove(&partition).unwrap_or_default(),
                timestamps: timestamps.remove(&partition).unwrap_or_default(),
                searches: searches.remove(&partition).unwrap_or_default(),
            };
            (TopicPartition::new(&topic.name, partition), log)
        });
    Ok(partitions.collect())
}

/// The timestamps of a few records, and the times just after them.
fn timestamp_queries(partition: u32, read: &BTreeMap<u64, i64>) -> Vec<(u32, i64)> {
    let sample = read.values().rev().step_by(read.len() / 3 + 1);
    sample
        .flat_map(|&ms| [(partition, ms), (partition, ms + 1)])
        .collect()
}

fn dead_letter(record: &ConsumedRecord) -> Option<DeadLetter> {
    let origin = record.dead_letter_origin()?;
    Some(DeadLetter {
        record: identify(record)?.of_dead_letter()?,
        error: origin.error,
        attempts: origin.attempts,
    })
}

/// Reads all logs of these machines, whose brokers must not run. A log that cannot be read is left out.
///
/// # Errors
/// A data directory does not open.
pub async fn read_disks(
    deployment: &dyn Deployment,
    machines: &[usize],
) -> Result<Vec<StoredReplica>> {
    let mut replicas = Vec::new();
    for &machine in machines {
        let (fs, dir) = deployment.disk(machine);
        let read = spawn_blocking(move || {
            StoppedStore::open_on(fs, &dir).map(|store| read_store(machine, &store))
        });
        replicas.extend(
            read.await?
                .with_context(|| format!("the disk of machine {machine}"))?,
        );
    }
    Ok(replicas)
}

/// Reads what a forced recovery has to keep, and what it may lose.
///
/// # Errors
/// As [`read_disks`].
pub async fn forced_recovery(
    deployment: &dyn Deployment,
    survivors: &[usize],
    lost: &[usize],
) -> Result<Change> {
    let (survivors, lost) = (
        read_disks(deployment, survivors).await?,
        read_disks(deployment, lost).await?,
    );
    // What follows a gap can be part of a torn tail.
    let whole = survivors
        .iter()
        .filter_map(|it| it.entries.chunk_by(|a, b| a.index + 1 == b.index).next());
    let surviving = BTreeSet::from_iter(whole.flat_map(records_of));
    let destroyed = lost.iter().flat_map(|replica| {
        let records = records_of(&replica.entries).filter(|it| !surviving.contains(it));
        records.map(|(id, offset)| (id, replica.partition.partition, offset))
    });
    let last = |it: &StoredReplica| it.entries.last().map(|it| (it.term, it.index));
    let mut unconfirmed = BTreeSet::new();
    for replica in &survivors {
        let is_longer =
            |it: &StoredReplica| it.partition == replica.partition && last(it) > last(replica);
        if let Some(committed) = replica.committed
            && !survivors.iter().any(is_longer)
        {
            let tail = replica.entries.partition_point(|it| it.index <= committed);
            unconfirmed.extend(records_of(&replica.entries[tail..]));
        }
    }
    Ok(Change::ForcedRecovery {
        unconfirmed,
        destroyed: destroyed.collect(),
        surviving,
    })
}

fn records_of(entries: &[StoredEntry]) -> impl Iterator<Item = (RecordId, u64)> {
    let records = entries
        .iter()
        .flat_map(|it| it.records.iter().zip(it.base_offset..));
    records.filter_map(|(id, offset)| Some(((*id)?, offset)))
}

fn read_store(machine: usize, store: &StoppedStore) -> Vec<StoredReplica> {
    let replicas = store.replicas().filter_map(|key| {
        let entries = store.entries(key);
        let entries = entries
            .inspect_err(|error| tracing::warn!(machine, %key, %error, "a log cannot be read"));
        Some(StoredReplica {
            machine,
            partition: key.partition,
            committed: store.committed(key),
            entries: entries.ok()?.iter().map(stored_entry).collect(),
        })
    });
    replicas.collect()
}

fn stored_entry(entry: &LogEntry) -> StoredEntry {
    let payload = (entry.kind == EntryKind::Batch).then(|| entry.payload.clone());
    let records = payload.and_then(|it| BatchView::parse(it).ok()?.records().ok());
    let records = records.into_iter().flatten().map_while(Result::ok);
    StoredEntry {
        index: entry.index,
        term: entry.term,
        checksum: entry.checksum,
        base_offset: entry.base_offset,
        records: records
            .map(|it| identify_parts(it.key.as_deref(), it.value.as_deref(), &it.headers))
            .collect(),
    }
}
