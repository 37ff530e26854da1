//! One client with more streams and subscriptions than a broker takes on one connection.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Address, Lane};
use crate::testing::fake::proxy::Proxy;
use crate::testing::fake::{Fake, TOPIC};
use crate::{Client, Consumer, ConsumerBuilder, Position, Producer, ProducerConfig, Record};

const SECOND: Duration = Duration::from_secs(1);
/// More streams than a connection takes.
const MANY: usize = 270;

fn producer(client: &Client) -> Producer {
    client.producer(ProducerConfig::default()).unwrap()
}

async fn write(producer: &Producer) {
    producer.send(Record::to(TOPIC).value("x")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn many_producers_write_again_as_soon_as_a_pause_ends() {
    let fake = Fake::start(1, 1).await;
    let proxy = Proxy::start(Some(&fake.bootstrap())).await;
    let address = proxy.address.to_string();
    fake.state.lock().addresses.insert(1, address);
    let client = fake.client().await;
    let producers = Vec::from_iter((0..2 * MANY).map(|_| producer(&client)));
    join_all(producers.iter().map(write)).await;

    proxy.set_paused(true);
    let resume = async {
        sleep(SECOND * 3 / 2).await;
        assert_eq!(fake.values(0).len(), producers.len());
        proxy.set_paused(false);
    };
    let writes = timeout(SECOND * 8 / 5, join_all(producers.iter().map(write)));
    let (written, ()) = tokio::join!(writes, resume);
    written.unwrap();
    assert_eq!(fake.values(0).len(), 2 * producers.len());
}

/// `kind` gets a name that no other reader has.
async fn all_get_a_new_record(kind: fn(ConsumerBuilder, &str) -> ConsumerBuilder) {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let reads = join_all((0..MANY).map(|number| {
        let builder = client.consumer(TOPIC).start(Position::Start);
        let builder = kind(builder, &format!("g{number}"));
        async move {
            let mut reader = builder.open().await.unwrap();
            reader.next().await.unwrap().unwrap().ack();
            // It keeps its streams until all have read.
            reader
        }
    }));
    let writes = async {
        sleep(SECOND).await;
        write(&producer(&client)).await;
    };
    let (readers, ()) = tokio::join!(timeout(3 * SECOND, reads), writes);
    assert!(readers.is_ok(), "some readers wait for the connection");
}

#[tokio::test(start_paused = true)]
async fn many_consumers_all_read() {
    all_get_a_new_record(|builder, _| builder).await;
}

#[tokio::test(start_paused = true)]
async fn many_members_all_read() {
    all_get_a_new_record(|builder, name| builder.group(name)).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_work_spread_and_a_burst_of_short_ones_does_not() {
    let fake = Fake::start(1, 1).await;
    let (client, address) = (fake.client().await, Address::from(fake.bootstrap()));
    for (lane, dialled) in [(Lane::Append, 1), (Lane::Wait, 3), (Lane::Wait, 0)] {
        let before = client.stats().connections_opened;
        let deadline = crate::env::deadline(SECOND);
        let calls = (0..MANY).map(|_| {
            let silent = |_| std::future::pending::<Result<tonic::Response<()>, tonic::Status>>();
            client
                .shared
                .connections
                .call(&address, lane, deadline, silent)
        });
        join_all(calls).await;
        assert_eq!(
            client.stats().connections_opened - before,
            dialled,
            "{lane:?}"
        );
    }
}

async fn subscribed(client: &Client) -> Consumer {
    let consumer = client.consumer(TOPIC).open().await.unwrap();
    sleep(SECOND).await;
    consumer
}

#[tokio::test(start_paused = true)]
async fn subscriptions_of_all_consumers_count_for_their_connection() {
    let fake = Fake::start(1, 200).await;
    let client = fake.client().await;
    let mut consumers = join_all((0..50).map(|_| subscribed(&client))).await;
    let before = client.stats().connections_opened;
    drop(consumers.pop());
    sleep(SECOND).await;
    let _in_its_place = subscribed(&client).await;
    assert_eq!(client.stats().connections_opened, before);
    let _beyond = subscribed(&client).await;
    assert_eq!(client.stats().connections_opened, before + 1);
}
