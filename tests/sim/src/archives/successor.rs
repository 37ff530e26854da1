//! The life of the second cluster: it is restored, and the group, the queue, the table and the archive go on in it.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context as _, Result, bail, ensure};
use qute_archive::{Archive, Archiver};
use qute_client::{Client, ConsumerBuilder, Position, TopicDescription, TopicId, raw};
use tokio::time::timeout;

use super::verdict::{check_order, check_records};
use super::{READERS, Run, TOPIC, WITHIN, logs, numbered, queue, table};
use crate::jobs::{insist, one_of, up_to};

impl Run {
    pub(super) async fn come_back(
        &self,
        originals: &[TopicDescription],
        is_ahead: bool,
    ) -> Result<()> {
        let archived = async |name: &str| {
            let original = originals.iter().find(|it| it.name == name);
            self.archived(name, original.context("no topic")?.id).await
        };
        let (events, jobs, prices) = tokio::try_join!(
            archived(TOPIC),
            archived(queue::TOPIC),
            archived(table::TOPIC)
        )?;
        let load = one_of([None, Some(up_to(one_of([2000, 60_000])))]);
        let mut options = qute_operations::restore::Options::default();
        options.load = load;
        self.restore(&options, is_ahead).await?;

        let client = self.cluster.client().await?;
        let restored = logs(&client).await?;
        ensure!(
            restored
                .iter()
                .map(|it| it.end)
                .eq(events.iter().map(|it| it.end))
                && (load.is_some() || restored.iter().all(|it| it.start == 0)),
            "{restored:?} is restored of {events:?}"
        );
        self.count(
            "restored",
            restored.iter().map(|it| it.end - it.start).sum(),
        );
        for it in originals {
            let config = client.describe_topic(&it.name).await?.config;
            ensure!(
                config == it.config,
                "{} has the settings {config:?}",
                it.name
            );
        }
        for it in originals {
            if [TOPIC, queue::TOPIC, table::TOPIC].contains(&it.name.as_str()) {
                let topic = raw::Topic::open(&client, &it.name).await?;
                let bounds: Vec<_> =
                    insist(async || topic.bounds().await.into_iter().collect()).await;
                let compared =
                    compare_batches(&topic, &bounds, &self.sound_archive(), it.id, false).await?;
                self.count("compared_batches", compared);
            }
        }
        self.restore_again(&options).await?;
        self.read(client.consumer(TOPIC), &restored)
            .await
            .context("in the restored log")?;

        let (unfinished, delayed) = self.jobs.keep(&jobs);
        self.count("unfinished_jobs", unfinished);
        self.count("delayed_jobs", delayed);
        tokio::try_join!(
            async {
                self.jobs
                    .judge(&client)
                    .await
                    .context("in the restored queue")
            },
            async {
                self.prices
                    .judge(&client, &prices)
                    .await
                    .context("in the restored table")
            },
            async {
                self.continue_group(&client, &restored, is_ahead)
                    .await
                    .context("in the restored group")?;
                self.continue_archive(&client).await
            },
        )
        .map(drop)
    }

    /// The group gets all from the backup's positions on, and the new records that take the offsets of lost ones.
    async fn continue_group(
        &self,
        client: &Client,
        restored: &[Range<u64>],
        is_ahead: bool,
    ) -> Result<()> {
        let backup = self.last_backup().await?;
        let document = serde_json::to_value(&backup)?;
        let mut groups = backup.groups;
        let saved: BTreeMap<_, _> = groups
            .remove(READERS)
            .and_then(|mut it| it.remove(TOPIC))
            .unwrap_or_default();
        self.produce(client, 40..42).await?;
        let mut unread = logs(client).await?;
        for ((partition, log), unread) in (0..).zip(restored).zip(&mut unread) {
            // A group that has a commit does not resume below the backup's log start.
            let start =
                document["logs"][TOPIC]["partitions"][format!("{partition}")]["start"].as_u64();
            let start = start.filter(|_| !saved.is_empty()).unwrap_or(0);
            let position = saved
                .get(&partition)
                .copied()
                .unwrap_or(log.start)
                .max(start);
            ensure!(
                log.start <= position && (is_ahead || position <= log.end),
                "partition {partition} has {log:?} for the position {position}"
            );
            // The first cluster's group has left no holes.
            ensure!(
                position == start
                    || self
                        .handled
                        .lock()
                        .iter()
                        .any(|it| it.0 == (partition, position - 1)),
                "the position {position} in partition {partition} passes unhandled records"
            );
            unread.start = position.min(log.end);
            self.count("unread_records", log.end - unread.start);
            self.count("positions_beyond_the_end", (position > log.end).into());
        }
        self.read(client.consumer(TOPIC).group(READERS), &unread)
            .await
    }

    async fn continue_archive(&self, client: &Client) -> Result<()> {
        let archive = self.sound_archive();
        Archiver::new(client, archive.clone(), [TOPIC])
            .run_to_end()
            .await?;
        let all = Vec::from_iter(logs(client).await?.iter().map(|it| 0..it.end));
        for (partition, log) in (0..).zip(&all) {
            client.trim(TOPIC, partition, one_of([0, log.end])).await?;
        }
        let found = archive.verify(&[], |_, _| {}).await?;
        ensure!(
            found.problems.is_empty() && found.expired.is_empty(),
            "{found:?}"
        );
        self.read(client.consumer(TOPIC).archive(archive), &all)
            .await
            .context("through the origin")
    }

    async fn read(&self, reader: ConsumerBuilder, offsets: &[Range<u64>]) -> Result<()> {
        let reader = reader.start(Position::Start).until(Position::End);
        let (mut reader, mut read) = (reader.open().await?, Vec::new());
        while let Some(record) = timeout(WITHIN, reader.next()).await? {
            let record = record?;
            read.push(numbered(&record)?);
            record.ack();
        }
        let repeats = check_records(&self.written.lock(), offsets, &read)?;
        ensure!(repeats == 0, "{repeats} records come again");
        check_order(&read)
    }
}

/// S39: each batch up to these ends has the offset, the broker time and the checksum of the one that is archived for the topic `id`.
/// Returns their number.
///
/// After wrong clocks, a restore can meet a time in the future. That batch and the later ones of the restore get the present.
pub(crate) async fn compare_batches(
    topic: &raw::Topic,
    logs: &[Range<u64>],
    archive: &Archive,
    id: TopicId,
    has_wrong_clocks: bool,
) -> Result<u64> {
    let identity = |it: &raw::Batch| (it.base_offset, it.broker_time_ms, it.batch.header().crc);
    let (name, mut compared) = (topic.name(), 0);
    for (number, offsets) in (0..).zip(logs) {
        let log = topic.partition(number);
        let read = async || -> qute_client::Result<Vec<raw::Batch>> {
            let mut reader = log.read(log.bounds().await?, 1 << 30).await?;
            let mut batches = Vec::<raw::Batch>::new();
            while let Some(more) = reader.next().await? {
                batches.extend(more);
            }
            batches.retain(|it| it.base_offset < offsets.end);
            Ok(batches)
        };
        let history = archive.history(name, id, number).await?;
        let mut changed = Vec::new();
        // The newest one first, since an archive that is behind lacks it.
        for batch in insist(read).await.iter().rev() {
            let chunk = history.read(batch.end() - 1).await?;
            let (stored, archived) = (
                identity(batch),
                chunk.and_then(|it| it.batches.first().map(identity)),
            );
            match archived {
                Some(it) if it == stored => {}
                Some(it) if has_wrong_clocks && (it.0, it.2) == (stored.0, stored.2) => {
                    changed.push((stored.0, stored.1, it.1));
                }
                _ => bail!("{name}/{number} has {stored:?}, and its archive {archived:?}"),
            }
            compared += 1;
        }
        if let (Some(&(newest, ..)), Some(&(_, stored_ms, archived_ms))) =
            (changed.first(), changed.last())
        {
            let origin = archive.origin(name, id).await?;
            let restored_end = origin.and_then(|it| it.ends.get(number as usize).copied());
            ensure!(
                restored_end.is_some_and(|end| newest < end) && stored_ms < archived_ms,
                "{name}/{number} has other times than its archive at {changed:?}"
            );
        }
    }
    Ok(compared)
}
