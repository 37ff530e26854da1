//! On a healed cluster, all writers write, and each reader gets what it is owed. The programs keep running meanwhile.
//!
//! - An acknowledged record is at its offset, unless it was stored in the period that an accident has lost.
//! - Readers, the group, the queue and the mirror get each acknowledged record of the log. A reader goes back or skips only with an
//!   event, or fails if it was told to. The Kafka reader begins anew after each recovery, and gets its whole partition.
//! - Each input of the transform since the last loss has exactly one result.
//! - The table has each key since the last loss, and a running table drops lost keys as a new one does.
//! - The archive has the log's batches with their offsets, times and checksums. At a fork, the archiver asks for a new place.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::LocalBoxFuture;
use qute_archive::Archive;
use qute_client::{Client, raw};

use super::ledger::Log;
use super::programs::{Role, number_of, numbers_in};
use super::{COPY, EVENTS, RESULTS, Run, TABLE, WITHIN, eventually};
use crate::archives::compare_batches;
use crate::until;

const READERS: [Role; 8] = [
    Role::Reader,
    Role::StrictReader,
    Role::KafkaReader,
    Role::Member,
    Role::Worker,
    Role::Table,
    Role::Transform,
    Role::Mirror,
];

pub(super) async fn read(client: &Client, topic: &str) -> Result<Log> {
    let mut log = Log::new();
    for record in crate::copies::read(client.consumer(topic)).await? {
        log.insert(
            (record.partition, record.offset),
            number_of(record.value_str()?)?,
        );
    }
    Ok(log)
}

async fn ends_of_events(client: &Client) -> Result<(raw::Topic, Vec<Range<u64>>)> {
    eventually("the events have ends", async || {
        let topic = raw::Topic::open(client, EVENTS).await?;
        let logs: qute_client::Result<Vec<_>> = topic.bounds().await.into_iter().collect();
        Ok((topic, logs?))
    })
    .await
}

impl Run {
    /// Hurries the writers until each has so many new records acknowledged.
    pub(super) async fn await_writes(&self, records: usize) -> Result<()> {
        let since = self.now();
        until("all writers write", WITHIN, async || {
            let mut slow = Role::WRITERS.to_vec();
            slow.retain(|it| self.ledger.lock().written_since(*it, since).len() < records);
            for writer in &slow {
                self.hurries[writer].notify_waiters();
            }
            ensure!(
                slow.is_empty(),
                "{slow:?} have written too little since {since:?}"
            );
            Ok(Some(()))
        })
        .await
    }

    /// Returns an archive that has the events from before the call.
    pub(super) fn judge(&self) -> LocalBoxFuture<'_, Result<Archive>> {
        Box::pin(async move {
            self.await_writes(1).await?;
            let (client, asked) = (self.client()?, self.now());
            let events =
                eventually("the events are read", async || read(&client, EVENTS).await).await?;
            self.ledger.lock().check_stored(&events, asked)?;
            let owed = READERS.map(|it| (it, self.ledger.lock().owed(it, &events)));
            let readers = async {
                for (reader, owed) in &owed {
                    let check = async || self.check_reader(&client, *reader, owed).await;
                    eventually("each reader gets all records", check).await?;
                }
                anyhow::Ok(())
            };
            let upkeep = async {
                let (topic, logs) = ends_of_events(&client).await?;
                self.judge_upkeep(&client).await?;
                self.await_archive(&topic, &logs).await
            };
            let ((), archive) = tokio::select! {
                biased;
                judged = async { tokio::try_join!(readers, upkeep) } => judged?,
                never = Box::pin(self.operate(&client)) => match never {},
            };
            self.check_mirror_warnings()?;
            self.note("all readers have caught up");
            self.count("verdicts");
            Ok(archive)
        })
    }

    async fn check_reader(&self, client: &Client, reader: Role, owed: &[usize]) -> Result<()> {
        match reader {
            Role::Transform => {
                let results = read(client, RESULTS).await?;
                let mut ledger = self.ledger.lock();
                ledger.check_once(&results).context("in the results")?;
                ledger
                    .received
                    .insert(reader, results.into_values().collect());
            }
            Role::Mirror => {
                let partitions = raw::Topic::open(client, COPY).await?.partitions();
                ensure!(partitions > 1, "the copy has not grown");
                let copies = read(client, COPY).await?.into_values().collect();
                self.ledger.lock().received.insert(reader, copies);
            }
            Role::Table => self.compare_with_new_table(client, owed).await?,
            _ => {}
        }
        self.ledger.lock().check_received(reader, owed)
    }

    async fn compare_with_new_table(&self, client: &Client, owed: &[usize]) -> Result<()> {
        let running = self.ledger.lock().received.get(&Role::Table).cloned();
        let new = numbers_in(&client.table(TABLE).open().await?)?;
        let missing = owed.iter().find(|it| !new.contains(*it));
        ensure!(missing.is_none(), "a new table lacks record {missing:?}");
        // Without the whole log, a lost snapshot takes keys from new tables only.
        let kept = running.iter().flatten().find(|it| !new.contains(*it));
        ensure!(
            kept.is_none() || self.setup.frees_table,
            "the running table keeps the lost record {kept:?}"
        );
        Ok(())
    }

    /// S38: the archive has this history and no other. S39: after a restore, the log equals the archive that it came from.
    async fn await_archive(&self, topic: &raw::Topic, logs: &[Range<u64>]) -> Result<Archive> {
        eventually("the archive equals the log", async || {
            let archive = self.store().sound();
            compare_batches(topic, logs, &archive, topic.id(), self.has_wrong_clocks()).await?;
            Ok(archive)
        })
        .await
    }

    fn check_mirror_warnings(&self) -> Result<()> {
        let has_loss = self.ledger.lock().has_loss_after(Duration::ZERO);
        for warning in self.mirror_notices.warnings() {
            let is_fork = warning.contains("has lost") || warning.contains("differs from its copy");
            ensure!(
                has_loss || !is_fork,
                "no recovery explains the mirror's warning: {warning}"
            );
            ensure!(
                has_loss || !warning.contains("out of order"),
                "the mirror warns: {warning}"
            );
        }
        Ok(())
    }
}
