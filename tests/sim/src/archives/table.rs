//! A compacted topic, whose beginning the archive mostly has only as a snapshot. The oracle is the archived writes.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use qute_archive::{Archive, Archiver, GROUP};
use qute_client::{Client, ProducerConfig, Record, TopicSpec};
use qute_env::random::rng;
use rand::RngExt as _;
use tokio::time::sleep;

use super::numbered;
use super::verdict::{Place, Write, check_table, is_below};
use crate::jobs::{insist, one_of, up_to};

pub(super) const TOPIC: &str = "prices";
const SNAPSHOTS: &str = "prices.snapshot";
const KEYS: u64 = 12;
/// Two records fill a batch of a snapshot.
const VALUE_BYTES: usize = 350;

/// The acknowledged writes.
#[derive(Default)]
pub(super) struct Prices(Mutex<BTreeMap<Place, Write>>);

impl Prices {
    /// Returns whether a restore needs a snapshot.
    pub(super) async fn create(&self, client: &Client, archive: Archive) -> Result<bool> {
        let topic = TopicSpec::new(TOPIC)
            .partitions(one_of([1, 2]))
            .config("cleanup", "compact")
            .config("batch_bytes", "1024")
            .config("retention_groups", GROUP);
        client.create_topic(topic).await?;
        self.write(client, 0..KEYS, 0).await?;
        let cuts = client.compactor(TOPIC).compact().await?;
        let needs_snapshot = one_of([true, true, false]);
        if needs_snapshot {
            for it in cuts {
                client
                    .trim(TOPIC, it.partition, one_of([it.cut.div_ceil(2), it.cut]))
                    .await?;
            }
            let archiver = Archiver::new(client, archive, [TOPIC, SNAPSHOTS]);
            archiver.allow_gaps(true).run_to_end().await?;
        }
        Ok(needs_snapshot)
    }

    async fn write(
        &self,
        client: &Client,
        keys: impl Iterator<Item = u64>,
        pause_ms: u64,
    ) -> Result<()> {
        let producer = client.producer(ProducerConfig::default())?;
        for key in keys {
            let value = rng().random_ratio(3, 4).then(|| rng().random::<u64>());
            let mut record = Record::to(TOPIC).key(key.to_string());
            record.value = value.map(|it| format!("{it:0VALUE_BYTES$}").into());
            let sent = producer.send(record).await?;
            let place = (sent.partition, sent.offset.context("no offset")?);
            self.0.lock().insert(place, (key, value));
            sleep(up_to(pause_ms)).await;
        }
        Ok(())
    }

    /// Writes and compacts. Half of the keys stay as they were in the beginning.
    pub(super) async fn change(&self, client: &Client, count: usize, pause_ms: u64) -> Result<()> {
        let keys = (0..count).map(|_| rng().random_range(0..KEYS / 2) * 2);
        self.write(client, keys, pause_ms).await?;
        let compactor = client.compactor(TOPIC).force(true);
        insist(async || compactor.compact().await).await;
        Ok(())
    }

    pub(super) async fn judge(&self, client: &Client, archived: &[Range<u64>]) -> Result<()> {
        self.0.lock().retain(|place, _| is_below(*place, archived));
        self.compare(client).await?;
        self.change(client, 3, 0).await?;
        self.compare(client).await.context("after a new snapshot")
    }

    async fn compare(&self, client: &Client) -> Result<()> {
        let (table, mut found) = (client.table(TOPIC).open().await?, BTreeMap::new());
        for key in 0..KEYS {
            if let Some(record) = table.get(key.to_string())? {
                found.insert(key, numbered(&record)?);
            }
        }
        ensure!(
            table.iter()?.len() == found.len(),
            "it has keys that were never written"
        );
        check_table(&self.0.lock(), &found)
    }
}
