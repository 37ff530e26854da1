//! Handlers of groups, queues and transforms: those that block, their errors, and the close of their client.

mod blocking;
mod causes;
mod close;
mod layers;
mod typed;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::testing::Cluster;
use qute_client::{
    Client, ConsumedRecord, ConsumerBuilder, ErrorKind, Failure, HandlerError, ProducerConfig,
    Record, RunPolicy,
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(60);
const TOPIC: &str = "orders";
const RESULTS: &str = "invoices";
const DEAD: &str = "orders-failed";
const GROUP: &str = "billing";

/// One partition with so many records. They have no keys.
async fn filled(records: u64) -> (Cluster, Client) {
    let cluster = Cluster::new().topic(TOPIC, 1);
    let cluster = cluster.topic(RESULTS, 1).topic(DEAD, 1);
    let client = cluster.client();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for _ in 0..records {
        drop(producer.enqueue(Record::to(TOPIC)).await.unwrap());
    }
    producer.flush().await.unwrap();
    (cluster, client)
}

fn member(client: &Client, is_queue: bool) -> ConsumerBuilder {
    match is_queue {
        true => client.consumer(TOPIC).queue(GROUP),
        false => client.consumer(TOPIC).group(GROUP),
    }
}
