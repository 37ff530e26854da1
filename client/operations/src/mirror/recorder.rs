//! Writes the mirror's state into the destination. Where that is refused, the mirror warns and copies without it.

use std::cell::Cell;
use std::collections::BTreeMap;

use qute_client::{Compression, ErrorKind, Producer, ProducerConfig};
use qute_proto::ids::TopicId;
use tokio::sync::Mutex;

use super::errors::of_destination;
use super::state::links::LinkKey;
use super::state::map::{Changes, Key, Map};
use super::state::positions::PositionKey;
use super::state::runs::RunKey;
use super::{Mirroring, RETRY_PAUSE, state};
use crate::error::{Error, failure};

pub(super) struct Recorder<'a> {
    mirroring: &'a Mirroring<'a>,
    producer: Producer,
    pub(super) topic_id: Cell<Option<TopicId>>,
    pub(super) links: Mutex<Map<LinkKey>>,
    pub(super) runs: Mutex<Map<RunKey>>,
    pub(super) positions: Mutex<Map<PositionKey>>,
    is_usable: Cell<bool>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(mirroring: &'a Mirroring<'a>) -> Result<Self, Error> {
        let (client, topic) = (&mirroring.destination, &mirroring.state_topic);
        let config = ProducerConfig::default()
            .compression(Compression::Lz4)
            .delivery_timeout(mirroring.patience);
        Ok(Self {
            mirroring,
            producer: client
                .producer(config)
                .map_err(|error| of_destination(&error))?,
            topic_id: Cell::new(None),
            links: Mutex::new(Map::new(client, topic)),
            runs: Mutex::new(Map::new(client, topic)),
            positions: Mutex::new(Map::new(client, topic)),
            is_usable: Cell::new(false),
        })
    }

    pub(super) fn is_usable(&self) -> bool {
        self.is_usable.get()
    }

    /// Creates the topic, or reads what other processes have written.
    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        let (client, name) = (&self.mirroring.destination, &self.mirroring.state_topic);
        let reading = async {
            if self.topic_id.get().is_none() {
                let topic = match client.describe_topic(name).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        client.create_topic(state::topic_spec(name)).await
                    }
                    described => described,
                };
                let topic = match topic {
                    Err(error) if error.kind() == ErrorKind::Exists => {
                        client.describe_topic(name).await
                    }
                    topic => topic,
                };
                self.topic_id
                    .set(Some(topic.map_err(|error| failure(&error))?.id));
            }
            self.links.lock().await.catch_up().await?;
            self.runs.lock().await.catch_up().await?;
            self.positions.lock().await.catch_up().await?;
            self.is_usable.set(true);
            Ok(())
        };
        reading.await.or_else(|error| self.do_without(error))
    }

    /// Waits through an outage, unless the mirror has an end.
    pub(super) async fn update<K: Key>(
        &self,
        map: &Mutex<Map<K>>,
        changes: impl Fn(&BTreeMap<K, K::Value>) -> Changes<K, K::Value>,
    ) -> Result<(), Error> {
        let mut map = map.lock().await;
        while self.is_usable() {
            match map
                .update(&self.producer, self.mirroring.observer, &changes)
                .await
            {
                Err(error) if error.is_retriable() && !self.mirroring.options.end => {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                updated => return updated.or_else(|error| self.do_without(error)),
            }
        }
        Ok(())
    }

    fn do_without(&self, error: Error) -> Result<(), Error> {
        let error = error.at("destination");
        if error.is_retriable() {
            return Err(error);
        }
        self.is_usable.set(false);
        self.mirroring.warn_once(format!(
            "{}; without all rights for {} and feature level 3, the mirror saves nothing for `qute failover`, and other mirrors do not recognize its copies",
            error.message, self.mirroring.state_topic
        ));
        Ok(())
    }
}
