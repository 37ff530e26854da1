//! The writers and readers. A program that returns `Ok`, or the error of an outage, is started again. Other errors are violations.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use qute_client::{
    Client, Compression, ConsumedRecord, ConsumerBuilder, ErrorKind, Event, HandlerError,
    OutOfRange, Position, Producer, ProducerConfig, Record, RunPolicy, Table,
};
use qute_kafka_testing::{self as kafka, Bootstrap, ResponseError, error_of};
use qute_operations::mirror::{self, Mirroring};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{COPY_PREFIX, EVENTS, RESULTS, Run, TABLE};
use crate::jobs::{one_of, up_to};

/// With the threshold `records.producer_table`, brokers may forget a producer after 40 s.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Bursts write the records that matter, so the usual pace is slow.
const WRITE_PAUSE_MAX_MS: u64 = 3000;
const GATEWAYS: [u8; 2] = [1, 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Writer,
    KafkaWriter,
    TableWriter,
    /// It writes to the topics that are created during the run.
    NewWriter,
    Reader,
    /// It has [`OutOfRange::Fail`].
    StrictReader,
    /// It is not protected, so it begins anew after each loss.
    KafkaReader,
    Member,
    Worker,
    Transform,
    Table,
    Mirror,
    Compactor,
    Archiver,
    Agent(u8),
    Gateway(u8),
}

impl Role {
    pub(super) const WRITERS: [Self; 3] = [Self::Writer, Self::KafkaWriter, Self::TableWriter];
    pub(super) const AGENTS: [Self; 2] = [Self::Agent(1), Self::Agent(2)];
    pub(super) const ALL: [Self; 18] = [
        Self::Writer,
        Self::KafkaWriter,
        Self::TableWriter,
        Self::NewWriter,
        Self::Reader,
        Self::StrictReader,
        Self::KafkaReader,
        Self::Member,
        Self::Worker,
        Self::Transform,
        Self::Table,
        Self::Mirror,
        Self::Compactor,
        Self::Archiver,
        Self::AGENTS[0],
        Self::AGENTS[1],
        Self::Gateway(GATEWAYS[0]),
        Self::Gateway(GATEWAYS[1]),
    ];

    /// Whether its next process reads everything again.
    pub(super) fn begins_anew(self) -> bool {
        matches!(
            self,
            Self::Reader | Self::StrictReader | Self::KafkaReader | Self::Table
        )
    }
}

/// It can be found in a segment.
pub(super) fn value_of(number: usize) -> String {
    format!("record {number:06}")
}

pub(super) fn number_of(value: &str) -> Result<usize> {
    let number = value.strip_prefix("record ").and_then(|it| it.parse().ok());
    number.with_context(|| format!("nobody has written {value:?}"))
}

pub(super) fn numbers_in(table: &Table) -> Result<BTreeSet<usize>> {
    table.iter()?.map(|it| number_of(it.value_str()?)).collect()
}

pub(super) fn producer_config() -> ProducerConfig {
    ProducerConfig::default()
        .compression(Compression::None)
        .delivery_timeout(DELIVERY_TIMEOUT)
}

pub(super) fn mirror_options() -> mirror::Options {
    let mut options = mirror::Options::new(vec![EVENTS.to_owned()]);
    options.prefix = COPY_PREFIX.to_owned();
    options.compression = Compression::None;
    options
}

fn consumer(client: &Client, role: Role) -> ConsumerBuilder {
    let builder = client.consumer(EVENTS).start(Position::Start);
    let member = match role {
        Role::Reader => return builder.nearest_replica(one_of([false, true])),
        Role::StrictReader => return builder.out_of_range(OutOfRange::Fail),
        Role::Worker => builder.queue("workers"),
        Role::Transform => builder.group("transformers"),
        _ => builder.group("members"),
    };
    member
        .session_timeout(Duration::from_secs(4))
        .commit_interval(Duration::from_secs(1))
}

impl Run {
    pub(super) fn program(&self, role: Role) -> LocalBoxFuture<'_, Result<()>> {
        match role {
            Role::Writer | Role::TableWriter => self.write(role).boxed_local(),
            Role::Reader | Role::StrictReader | Role::Member | Role::Worker => {
                self.consume(role).boxed_local()
            }
            Role::NewWriter => self.write_new_topics().boxed_local(),
            Role::KafkaWriter => self.write_by_kafka().boxed_local(),
            Role::KafkaReader => self.read_by_kafka().boxed_local(),
            Role::Transform => self.transform().boxed_local(),
            Role::Table => self.follow_table().boxed_local(),
            Role::Mirror => self.mirror().boxed_local(),
            Role::Compactor => self.compact().boxed_local(),
            Role::Archiver => self.archive().boxed_local(),
            Role::Agent(_) => self.run_agent(role).boxed_local(),
            Role::Gateway(id) => self.serve_kafka(id).boxed_local(),
        }
    }

    /// A program says that records are lost. What it knows of the log is no older than `since`.
    pub(super) fn reports_loss(&self, role: Role, since: Duration, text: &str) -> Result<()> {
        ensure!(
            self.ledger.lock().has_loss_after(since),
            "no recovery explains its report of a loss: {text}"
        );
        self.count(&format!("losses_reported.{role:?}"));
        self.note(&format!("{role:?} reports: {text}"));
        Ok(())
    }

    /// Waits for the writer's next turn, and returns the number of its record.
    async fn next_record(&self, writer: Role, topic: &'static str) -> usize {
        tokio::select! {
            biased;
            () = self.hurries[&writer].notified() => {}
            _ = self.driver.load().rest(up_to(WRITE_PAUSE_MAX_MS)) => {}
        }
        self.ledger.lock().send(writer, topic, self.now())
    }

    fn acknowledge(&self, number: usize, place: Option<(u32, u64)>) {
        tracing::info!(number, ?place, "a record is acknowledged");
        self.ledger.lock().acknowledge(number, place, self.now());
        self.count("acknowledged");
    }

    async fn write(&self, role: Role) -> Result<()> {
        let topic = if role == Role::Writer { EVENTS } else { TABLE };
        let client = self.client()?;
        let producer = client.producer(producer_config())?;
        loop {
            let number = self.next_record(role, topic).await;
            self.send(&producer, topic, number, number).await;
        }
    }

    pub(super) async fn send(
        &self,
        producer: &Producer,
        topic: &'static str,
        key: usize,
        number: usize,
    ) {
        let record = Record::to(topic).key(key.to_string());
        match producer.send(record.value(value_of(number))).await {
            Ok(it) => self.acknowledge(number, Some(it.partition).zip(it.offset)),
            Err(error) => tracing::info!(number, %error, "a record has failed"),
        }
    }

    async fn consume(&self, role: Role) -> Result<()> {
        let since = if role.begins_anew() {
            self.now()
        } else {
            Duration::ZERO
        };
        let client = self.client()?;
        let mut events = consumer(&client, role).open().await?;
        let mut positions = BTreeMap::new();
        while let Some(event) = events.next_event().await {
            match event.map_err(qute_client::Error::from) {
                Ok(Event::Batch(batch)) => {
                    for record in batch {
                        let (partition, offset) = (record.partition, record.offset);
                        let position = positions.insert(partition, offset + 1).unwrap_or(offset);
                        ensure!(
                            position == offset || !role.begins_anew(),
                            "it goes from offset {position} to {offset} of partition {partition} without saying so"
                        );
                        let number = number_of(record.value_str()?)?;
                        tracing::info!(number, partition, offset, "a record is handled");
                        self.ledger.lock().receive(role, number);
                        record.ack();
                    }
                }
                Ok(Event::OffsetReset {
                    partition,
                    from,
                    to,
                }) => {
                    let text = format!("{partition} goes from offset {from} to {to}");
                    ensure!(
                        role != Role::StrictReader,
                        "it was told to fail, but {text}"
                    );
                    self.reports_loss(role, since, &text)?;
                    positions.insert(partition.partition, to);
                }
                Ok(_) => {}
                Err(error)
                    if role == Role::StrictReader && error.kind() == ErrorKind::OutOfRange =>
                {
                    return self.reports_loss(role, since, &error.to_string());
                }
                Err(error) => bail!("its consumer has stopped: {error}"),
            }
        }
        bail!("its stream has ended")
    }

    async fn transform(&self) -> Result<()> {
        let client = self.client()?;
        let inputs = consumer(&client, Role::Transform).open().await?;
        let handle = |input: ConsumedRecord| {
            let mut result = Record::to(RESULTS);
            result.value = input.value.clone();
            std::future::ready(Ok::<_, HandlerError>(vec![result]))
        };
        let ended = inputs
            .transform(RunPolicy::default(), handle, std::future::pending())
            .await;
        bail!("its run has ended: {:?}", ended.err())
    }

    async fn follow_table(&self) -> Result<()> {
        let client = self.client()?;
        let error = match client.table(TABLE).allow_stale(true).open().await {
            Ok(table) => loop {
                if let Some(error) = table.error().filter(|it| !it.is_retriable()) {
                    break error;
                }
                let numbers = numbers_in(&table)?;
                self.ledger.lock().received.insert(Role::Table, numbers);
                sleep(Duration::from_millis(500)).await;
            },
            Err(error) => error,
        };
        if error.code() != "table_incomplete" {
            return Err(error.into());
        }
        self.reports_loss(Role::Table, Duration::ZERO, &error.to_string())
    }

    async fn compact(&self) -> Result<()> {
        let client = self.client()?;
        loop {
            let compactor = client.compactor(TABLE).force(true);
            match compactor.compact().await {
                Err(error) if error.code() == "table_incomplete" => {
                    self.reports_loss(Role::Compactor, Duration::ZERO, &error.to_string())?;
                    compactor.accept_loss(true).compact().await?
                }
                compacted => compacted?,
            };
            self.count("compactions");
            // Each snapshot has a producer id of its own, and a small producer table must not fill up.
            sleep(Duration::from_secs(4) + up_to(6000)).await;
        }
    }

    async fn mirror(&self) -> Result<()> {
        let options = mirror_options();
        let (source, destination) = (self.client()?, self.client()?);
        let prepared =
            Mirroring::prepare(source, destination, &options, &self.mirror_notices).await;
        match prepared {
            Ok(mirroring) => {
                mirroring
                    .run(&CancellationToken::new(), &mut |_| {})
                    .await?
            }
            Err(error) => self.note(&format!("Mirror cannot begin: {error}")),
        }
        Ok(())
    }

    fn gateway(&self, id: u8) -> SocketAddr {
        SocketAddr::new(self.hosts[&Role::Gateway(id)].ip, 9092)
    }

    async fn serve_kafka(&self, id: u8) -> Result<()> {
        let mut config = qute_kafka::Config::new(self.client_config()?);
        config.id = id.into();
        config.listen = self.gateway(id);
        for id in GATEWAYS {
            config.gateways.insert(id.into(), self.gateway(id).into());
        }
        match qute_kafka::Gateway::bind(config).await {
            Ok(gateway) => gateway.run(CancellationToken::new()).await,
            Err(error) => self.note(&format!("Gateway({id}) cannot begin: {error}")),
        }
        Ok(())
    }

    fn bootstrap(&self) -> Bootstrap {
        Bootstrap {
            addresses: GATEWAYS.map(|id| self.gateway(id).to_string()).into(),
            timeout: Duration::from_secs(4),
        }
    }

    async fn write_by_kafka(&self) -> Result<()> {
        let since = self.now();
        let mut producer = kafka::Producer::new(&self.bootstrap(), EVENTS, 0).await?;
        loop {
            // A producer that brokers may have forgotten is replaced.
            let Ok(number) = timeout(
                DELIVERY_TIMEOUT / 2,
                self.next_record(Role::KafkaWriter, EVENTS),
            )
            .await
            else {
                return Ok(());
            };
            let batches = [vec![kafka::Record::new(value_of(number))]];
            let Ok(sent) = timeout(DELIVERY_TIMEOUT, producer.send(&batches)).await else {
                return Ok(());
            };
            if let Some(
                error
                @ (ResponseError::OutOfOrderSequenceNumber | ResponseError::UnknownProducerId),
            ) = error_of(&sent)
            {
                return self.reports_loss(Role::KafkaWriter, since, &error.to_string());
            }
            self.acknowledge(number, Some(0).zip(u64::try_from(sent?[0]).ok()));
        }
    }

    async fn read_by_kafka(&self) -> Result<()> {
        let mut reader = kafka::Reader::new(&self.bootstrap(), EVENTS, 0, 0);
        reader.position = reader.list_offset(kafka::requests::EARLIEST).await?;
        loop {
            let polled = reader.poll().await;
            if error_of(&polled) == Some(ResponseError::OffsetOutOfRange) {
                let text = format!("offset {} is out of range", reader.position);
                return self.reports_loss(Role::KafkaReader, Duration::ZERO, &text);
            }
            let records = polled?;
            for record in &records {
                let number = number_of(&record.text())?;
                self.ledger.lock().receive(Role::KafkaReader, number);
            }
            if records.is_empty() {
                sleep(up_to(1000)).await;
            }
        }
    }
}
