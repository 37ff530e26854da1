//! The client alone: records to write, and a broker that acknowledges every batch at once.

mod broker;

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use qute_client::{Producer, Record};

pub(crate) use broker::AcknowledgingBroker;

pub(crate) const TOPIC: &str = "bench";
const KEYS: usize = 1024;

pub(crate) async fn write(producer: &Producer, source: &mut Source, records: u32) -> Result<()> {
    for _ in 0..records {
        drop(producer.enqueue(source.next()).await?);
    }
    Ok(producer.flush().await?)
}

/// Gives records whose parts were made before: what a record allocates is the client's doing.
pub(crate) struct Source {
    topic: Arc<str>,
    keys: Vec<Bytes>,
    value: Bytes,
    next: usize,
}

impl Source {
    pub(crate) fn new(record_bytes: usize) -> Self {
        Self {
            topic: Arc::from(TOPIC),
            keys: (0..KEYS)
                .map(|key| Bytes::from(format!("key-{key:012}")))
                .collect(),
            value: Bytes::from(vec![b'x'; record_bytes]),
            next: 0,
        }
    }

    fn next(&mut self) -> Record {
        self.next += 1;
        let mut record = Record::to(Arc::clone(&self.topic)).value(self.value.clone());
        record.key = Some(self.keys[self.next % KEYS].clone());
        record
    }
}
