//! Idempotent Kafka producers through kills of `qute kafka` and of leaders, and across the wrap of their sequences at 2^31.
//!
//! Each round kills the gateway or the leader of one partition while its producer has requests in flight. The value of a record
//! is the offset that it has to get.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use qute_client::{Client, Position};
use qute_e2e::cluster::Cluster;
use qute_e2e::ports::Port;
use qute_e2e::process::{Process, log_end};
use qute_e2e::sized;
use qute_e2e::wait::LONG;
use qute_kafka_testing::{Bootstrap, Producer, Reader, Record};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::bins;

const TOPIC: &str = "orders";
/// In each round. The kill comes at the beginning of the second one.
const BURSTS: u32 = 4;
const BATCH_RECORDS: u32 = 25;

fn burst_records() -> u32 {
    BATCH_RECORDS * sized(5, 50)
}

fn value(offset: i64) -> String {
    format!("{offset:0100}")
}

struct Partition {
    producer: Producer,
    reader: Reader,
    /// The offset of the first record, and the one behind the last acknowledged one.
    written: std::ops::Range<i64>,
    /// The gateway that has acknowledged the last burst.
    gateway: watch::Sender<String>,
}

impl Partition {
    async fn open(
        bootstrap: &Bootstrap,
        client: &Client,
        number: u32,
        wrap_round: u32,
    ) -> Result<Self> {
        let mut producer = Producer::new(bootstrap, TOPIC, number.try_into()?).await?;
        // Even partitions wrap between two batches, and odd ones within one.
        let left = (wrap_round * BURSTS + 1) * burst_records() + 2 * BATCH_RECORDS + number % 2;
        let start = producer.approach_wrap(client, left).await?;
        let reader = Reader::new(bootstrap, TOPIC, number.try_into()?, start);
        Ok(Self {
            producer,
            reader,
            written: start..start,
            gateway: watch::Sender::default(),
        })
    }

    async fn write_and_read_round(&mut self) -> Result<()> {
        let mut unread = self.written.end..self.written.end + i64::from(BURSTS * burst_records());
        let write = async {
            for _ in 0..BURSTS {
                let end = self.written.end + i64::from(burst_records());
                let wanted =
                    Vec::from_iter((self.written.end..end).step_by(BATCH_RECORDS as usize));
                let batch = |&first: &i64| {
                    Vec::from_iter(
                        (first..)
                            .take(BATCH_RECORDS as usize)
                            .map(value)
                            .map(Record::new),
                    )
                };
                let batches = Vec::from_iter(wanted.iter().map(batch));
                let offsets = self.producer.send(&batches).await?;
                ensure!(
                    offsets == wanted,
                    "batches have the offsets {offsets:?} in place of {wanted:?}"
                );
                self.written.end = end;
                self.gateway
                    .send_replace(self.producer.gateway().context("no connection")?.to_owned());
            }
            Ok(())
        };
        let read = async {
            while !unread.is_empty() {
                for record in self.reader.poll().await? {
                    let wanted = unread.next();
                    ensure!(
                        wanted == Some(record.offset) && record.text() == value(record.offset),
                        "got {record:?} for {wanted:?}"
                    );
                }
            }
            Ok(())
        };
        tokio::try_join!(write, read).map(drop)
    }
}

struct Deployment {
    gateways: Vec<Process>,
    ports: Vec<Port>,
    cluster: Cluster,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Gateway(usize),
    Leader(usize),
}

impl Deployment {
    fn start() -> Result<Self> {
        let mut all = Self {
            gateways: Vec::new(),
            ports: vec![Port::take()?, Port::take()?, Port::take()?],
            cluster: Cluster::start(&bins(), sized(1, 3))?,
        };
        for place in 0..all.ports.len() {
            all.gateways.push(all.start_gateway(place)?);
        }
        Ok(all)
    }

    fn start_gateway(&self, place: usize) -> Result<Process> {
        let all = self
            .ports
            .iter()
            .enumerate()
            .map(|(id, port)| format!("{id}={}", port.address()));
        let words = [
            bins().qute.display().to_string(),
            format!("-b{}", self.cluster.bootstrap()),
            "kafka".to_owned(),
            format!("--id={place}"),
            format!("--listen={}", self.ports[place].address()),
            format!("--gateways={}", Vec::from_iter(all).join(",")),
        ];
        Process::start(&words, &self.cluster.dir().join("gateways.log"))
    }

    fn restart(&mut self, victim: Victim) -> Result<()> {
        match victim {
            Victim::Gateway(place) => self.gateways[place] = self.start_gateway(place)?,
            Victim::Leader(place) => self.cluster.start_one(place)?,
        }
        Ok(())
    }

    fn leader(&self, partition: usize) -> Result<usize> {
        let leader = qute_e2e::wait::until("a leader", LONG, || {
            Ok(self
                .cluster
                .leaders(TOPIC)?
                .remove(&(partition as u64))
                .flatten())
        })?;
        self.cluster.place_of(&leader)
    }

    /// It blocks only while no partition works.
    async fn round(&mut self, round: usize, partitions: &mut [Partition]) -> Result<()> {
        let target = round % partitions.len();
        let leader = (round % 3 == 1).then(|| self.leader(target)).transpose()?;
        let stays_down = round % 5 >= 3;
        let mut gateway = partitions[target].gateway.subscribe();
        let kill = async {
            gateway.changed().await?;
            sleep(Duration::from_millis(rand::random_range(0..3))).await;
            let victim = if let Some(place) = leader {
                self.cluster.node(place)?.kill()?;
                Victim::Leader(place)
            } else {
                let place = self
                    .ports
                    .iter()
                    .position(|it| it.address() == *gateway.borrow())
                    .context("an unknown gateway")?;
                self.gateways[place].kill()?;
                Victim::Gateway(place)
            };
            if !stays_down {
                self.restart(victim)?;
            }
            Ok(victim)
        };
        let work = try_join_all(partitions.iter_mut().map(Partition::write_and_read_round));
        let (_, victim) = timeout(LONG, async { tokio::try_join!(work, kill) }).await??;
        if stays_down {
            self.restart(victim)?;
        }
        for gateway in &mut self.gateways {
            ensure!(gateway.ended()?.is_none(), "a gateway has ended by itself");
        }
        self.cluster
            .nodes
            .iter_mut()
            .try_for_each(|it| it.wait_ready())
    }
}

/// Returns the number of records, as the Rust client finds them.
async fn read_all(client: &Client, partitions: &[Partition]) -> Result<u32> {
    let mut unread = Vec::from_iter(partitions.iter().map(|it| it.written.clone()));
    let mut consumer = client
        .consumer(TOPIC)
        .start(Position::Start)
        .until(Position::End)
        .open()
        .await?;
    let mut count = 0;
    while let Some(record) = timeout(LONG, consumer.next()).await? {
        let record = record?;
        let (offset, text) = (i64::try_from(record.offset)?, record.value_str()?);
        let wanted = unread[record.partition as usize].next();
        ensure!(
            wanted == Some(offset) && text == value(offset),
            "got {text} at {offset} for {wanted:?}"
        );
        record.ack();
        count += 1;
    }
    Ok(count)
}

#[test]
fn idempotent_records_are_stored_once_and_in_order_through_kills_and_the_wrap() -> Result<()> {
    // A partition wraps in a round that kills its gateway or its leader.
    let (kills, wrap_rounds): (u32, &[u32]) = sized((3, &[0, 1]), (50, &[0, 13, 26, 39]));
    let count = u32::try_from(wrap_rounds.len())?;
    let (began, mut deployment) = (Instant::now(), Deployment::start()?);
    deployment.cluster.create_topic(TOPIC, count, sized(1, 3))?;
    let bootstrap = Bootstrap {
        addresses: deployment.ports.iter().map(Port::address).collect(),
        timeout: Duration::from_secs(10),
    };
    let result = Runtime::new()?.block_on(async {
        let client = Client::connect(&deployment.cluster.bootstrap()).await?;
        let opening = (0..)
            .zip(wrap_rounds)
            .map(|(number, &round)| Partition::open(&bootstrap, &client, number, round));
        let mut partitions = timeout(LONG, try_join_all(opening)).await??;
        for round in 0..kills as usize {
            deployment
                .round(round, &mut partitions)
                .await
                .with_context(|| format!("round {round}"))?;
        }
        let records = read_all(&client, &partitions).await?;
        ensure!(records == count * kills * BURSTS * burst_records());
        ensure!(
            partitions
                .iter()
                .all(|it| i64::from(it.producer.sequence) + (1 << 31) == it.written.end)
        );
        let retries: usize = partitions.iter().map(|it| it.producer.retries).sum();
        ensure!(retries > 0, "no kill has hit a producer");
        println!(
            "{records} records, {kills} kills, {count} wraps, {retries} batches sent again, {:.0?}",
            began.elapsed()
        );
        Ok(())
    });
    result.inspect_err(|_| {
        eprintln!(
            "{}",
            log_end(&deployment.cluster.dir().join("gateways.log"))
        )
    })?;
    drop(deployment.gateways);
    deployment.cluster.stop()
}
