//! The topics that are created amid the faults. Only the agents protect them from their short retention.

use std::time::Duration;

use anyhow::Result;
use qute_client::{Client, ErrorKind, TopicSpec};
use tokio::time::sleep;

use super::agents::holds;
use super::programs::Role;
use super::{BROKEN, ORDERS, OUTAGE_MAX, PRICES, Run};
use crate::jobs::{one_of, up_to};
use crate::until;

/// Record `n` has the key `n % KEYS`.
pub(super) const KEYS: usize = 8;
const TOPICS: [&str; 3] = [ORDERS, PRICES, BROKEN];
/// Retention acts on settings that are up to 5 s old, so a record that follows a hold is safe.
const RETENTION_MS: &str = "5000";

/// Whether all these topics exist, and an agent has made their retention wait.
pub(super) async fn are_held(client: &Client, names: &[&str]) -> bool {
    let mut topics = client.list_topics().await.unwrap_or_default();
    topics.retain(|it| names.contains(&it.name.as_str()) && !holds(it).is_empty());
    topics.len() == names.len()
}

impl Run {
    pub(super) async fn create_new_topics(&self) -> Result<()> {
        let client = self.client()?;
        for name in TOPICS {
            sleep(up_to(1500)).await;
            let mut spec = TopicSpec::new(name)
                .partitions(1)
                .config("retention_ms", RETENTION_MS);
            if name == PRICES {
                spec = spec.config("cleanup", "compact");
            }
            until("a new topic is created", OUTAGE_MAX, async || match client
                .create_topic(spec.clone())
                .await
            {
                Err(error) if error.kind() != ErrorKind::Exists => Err(error.into()),
                _ => Ok(Some(())),
            })
            .await?;
            self.note(&format!("{name} is created"));
        }
        Ok(())
    }

    pub(super) async fn write_new_topics(&self) -> Result<()> {
        let client = self.client()?;
        // While no agent reaches the cluster, nothing is promised for a topic without a hold.
        while !are_held(&client, &TOPICS).await {
            sleep(Duration::from_secs(1)).await;
        }
        self.note("the new topics are held, and get records");
        let producer = client.producer(super::programs::producer_config())?;
        let write = async |topic: &'static str| {
            let number = self.ledger.lock().send(Role::NewWriter, topic, self.now());
            self.send(&producer, topic, number % KEYS, number).await;
        };
        for topic in TOPICS {
            write(topic).await;
        }
        loop {
            self.driver.load().rest(up_to(4000)).await;
            write(one_of([PRICES, PRICES, PRICES, ORDERS, ORDERS, BROKEN])).await;
        }
    }
}
