//! A mirror copies a growing topic through kills and outages, while a group and a queue work on it. Then the source is lost,
//! and a failover must pass no unfinished record. A record's value is its number.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use qute_client::group::PartitionId;
use qute_client::{
    Client, ConsumedRecord, ConsumerBuilder, Position, ProducerConfig, Record, TopicSpec,
};
use qute_env::random::rng;
use qute_env::time::wall_clock;
use qute_operations::failover;
use qute_operations::mirror::{self, Mirroring};
use rand::RngExt as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Cluster;
use crate::jobs::{insist, one_of, up_to};
use crate::operation::{Notices, connect};
use crate::world::net::CallFault;
use crate::world::{Process, World};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const QUEUE: &str = "shipping";
const RECORDS: u64 = 120;
const KEYS: u64 = 12;
/// These are trimmed before anybody reads.
const TRIMMED: u64 = 5;
/// The number of a record that is written into the copy.
const FOREIGN: u64 = 1000;
const DAY: Duration = Duration::from_hours(24);

struct Run {
    /// Its first machine is the source, and the second one the destination.
    hosts: Arc<Cluster>,
    source: Client,
    destination: Client,
    /// What the programs of the group and the queue have acknowledged.
    done: RefCell<BTreeSet<(&'static str, u64)>>,
}

#[derive(Debug)]
struct MirrorEnd {
    /// How the copying has ended, or why it has not begun.
    copying: Result<Result<(), qute_operations::Error>>,
    notices: Notices,
}

/// Returns the counts of the run, or its violation.
pub(crate) async fn run(world: &Arc<World>) -> Result<BTreeMap<String, u64>> {
    let hosts = Cluster::new(world, &[""; 2]);
    for machine in &hosts.machines {
        machine.set("seeds", &machine.address);
        machine.set("expect", "1");
    }
    hosts.start_all().await?;
    let run = Run {
        source: Client::connect(&hosts.machines[0].address).await?,
        destination: Client::connect(&hosts.machines[1].address).await?,
        hosts,
        done: RefCell::default(),
    };
    run.source
        .create_topic(TopicSpec::new(TOPIC).partitions(1))
        .await?;
    run.produce(0..TRIMMED).await?;
    run.source.trim(TOPIC, 0, TRIMMED).await?;
    let consumer = || run.source.consumer(TOPIC);
    tokio::select! {
        biased;
        failed = async { tokio::try_join!(run.work(GROUP, consumer().group(GROUP)), run.work(QUEUE, consumer().queue(QUEUE))) } => drop(failed?),
        mirrored = run.mirror_through_faults() => mirrored?,
    }
    let mut planned = None;
    if rng().random() {
        // By then the programs have left, and their last calls have arrived.
        sleep(Duration::from_secs(5)).await;
        run.mirror_to_the_end().await?;
        let records = read(run.source.consumer(TOPIC)).await?;
        planned = Some([
            unfinished(&run.source, GROUP, &records).await?,
            unfinished(&run.source, QUEUE, &records).await?,
        ]);
    }
    run.hosts.machines[0].kill();
    run.judge(planned).await
}

fn number(record: &ConsumedRecord) -> Result<u64> {
    Ok(record.value_str()?.parse()?)
}

pub(crate) async fn read(consumer: ConsumerBuilder) -> Result<Vec<ConsumedRecord>> {
    let (mut consumer, mut records) = (consumer.until(Position::End).open().await?, Vec::new());
    while let Some(record) = consumer.next().await {
        records.push(ConsumedRecord::clone(&*record?));
    }
    Ok(records)
}

/// The numbers of the records that a group or a queue has yet to do.
async fn unfinished(
    client: &Client,
    name: &str,
    records: &[ConsumedRecord],
) -> Result<BTreeSet<u64>> {
    let group = client.groups().describe(name).await?;
    let queue = if name == QUEUE {
        client.groups().save_queue(&group).await?
    } else {
        None
    };
    let is_unfinished = |record: &&ConsumedRecord| {
        let commit = group
            .offsets
            .iter()
            .find(|it| it.partition.partition == record.partition);
        commit.is_none_or(|commit| {
            let id = PartitionId {
                topic: commit.partition.topic_id,
                partition: record.partition,
            };
            match queue.as_ref().and_then(|it| it.partitions.get(&id)) {
                Some(it) => {
                    record.offset >= it.end
                        || it.jobs.iter().any(|it| it.offsets.contains(&record.offset))
                }
                None => record.offset >= commit.offset,
            }
        })
    };
    records.iter().filter(is_unfinished).map(number).collect()
}

impl Run {
    async fn produce(&self, numbers: std::ops::Range<u64>) -> Result<()> {
        let producer = self.source.producer(ProducerConfig::default())?;
        for number in numbers {
            let record = Record::to(TOPIC)
                .key((number % KEYS).to_string())
                .value(number.to_string());
            producer
                .send(if number % 17 == 0 {
                    record.deliver_at(wall_clock() + DAY)
                } else {
                    record
                })
                .await?;
            sleep(up_to(one_of([0, 0, 800]))).await;
        }
        Ok(())
    }

    async fn work(&self, name: &'static str, consumer: ConsumerBuilder) -> Result<()> {
        let (mut consumer, pause_ms) = (consumer.open().await?, one_of([0, 400, 1200]));
        while let Some(record) = consumer.next().await {
            let record = record?;
            sleep(up_to(pause_ms)).await;
            if name == QUEUE && number(&record)? % 13 == 0 {
                record.retry_after(DAY);
            } else {
                self.done.borrow_mut().insert((name, number(&record)?));
                record.ack();
            }
        }
        bail!("{name} has ended")
    }

    async fn mirror(&self, end: bool, stop: &CancellationToken) -> MirrorEnd {
        let notices = Notices::default();
        let mut options = mirror::Options::new(vec![TOPIC.to_owned()]);
        options.end = end;
        let preparing = async {
            let source = connect(&self.hosts.machines[0].address).await?;
            let destination = connect(&self.hosts.machines[1].address).await?;
            Mirroring::prepare(source, destination, &options, &notices).await
        };
        let copying = match stop.run_until_cancelled(preparing).await {
            Some(Ok(mirroring)) => Ok(mirroring.run(stop, &mut |_| {}).await),
            Some(Err(error)) => Err(error.into()),
            None => Err(anyhow!("it was stopped")),
        };
        tracing::info!(?copying, "a mirror has ended");
        MirrorEnd { copying, notices }
    }

    async fn mirror_to_the_end(&self) -> Result<()> {
        let ended = self.mirror(true, &CancellationToken::new()).await;
        ensure!(
            matches!(ended.copying, Ok(Ok(()))) && ended.notices.warnings().is_empty(),
            "{ended:?}"
        );
        Ok(())
    }

    async fn mirror_through_faults(&self) -> Result<()> {
        // So that there are positions, whenever the source is lost.
        for name in [GROUP, QUEUE] {
            while self
                .source
                .groups()
                .offsets(name)
                .await
                .unwrap_or_default()
                .is_empty()
            {
                sleep(Duration::from_millis(200)).await;
            }
        }
        self.mirror_to_the_end().await?;
        let writing = async {
            self.produce(TRIMMED..40).await?;
            insist(async || self.source.grow_topic(TOPIC, 2).await).await;
            self.produce(40..80).await?;
            if rng().random_ratio(1, 4) {
                let record = Record::to(TOPIC).partition(0).value(FOREIGN.to_string());
                self.destination
                    .producer(ProducerConfig::default())?
                    .send(record)
                    .await?;
            }
            let partitions = one_of([2, 3, 5]);
            insist(async || self.source.grow_topic(TOPIC, partitions).await).await;
            self.produce(80..RECORDS).await
        };
        let latest = RefCell::new(None);
        tokio::select! {
            biased;
            failed = self.keep_mirror(&latest) => failed?,
            ended = async { tokio::try_join!(writing, self.cause_outages()) } => drop(ended?),
        }
        latest.take().context("no mirror has run")?.kill();
        Ok(())
    }

    async fn keep_mirror(&self, latest: &RefCell<Option<Arc<Process>>>) -> Result<()> {
        let host = self.hosts.new_client_host();
        loop {
            let process = Process::new(&host, "mirror");
            let stop = CancellationToken::new();
            latest.replace(Some(Arc::clone(&process)));
            let mut mirror =
                Box::pin(process.enter(|| qute_env::task::bind(self.mirror(false, &stop))));
            if let Ok(ended) = timeout(up_to(one_of([6_000, 25_000])), &mut mirror).await {
                ensure!(
                    ended.copying.is_err(),
                    "a mirror has ended by itself: {ended:?}"
                );
            } else if rng().random() {
                stop.cancel();
                let ended = timeout(Duration::from_secs(40), &mut mirror)
                    .await
                    .context("a mirror does not stop")?;
                let said = format!("{ended:?}");
                ensure!(
                    !said.contains("out of order") && !said.contains("has lost"),
                    "{said}"
                );
            }
            process.kill();
            sleep(Duration::from_millis(100) + up_to(2000)).await;
        }
    }

    async fn cause_outages(&self) -> Result<()> {
        let network = &self.hosts.world.network;
        for _ in 0..one_of([0, 1, 2]) {
            sleep(up_to(15_000)).await;
            network.set_call_fault(CallFault::LostAnswer, rng().random());
            sleep(up_to(3000)).await;
            network.set_call_fault(CallFault::LostAnswer, false);
            self.hosts.machines[one_of([0, 1])].kill();
            sleep(up_to(4000)).await;
            self.hosts.start_all().await?;
        }
        Ok(())
    }

    /// `planned` is what was unfinished in the source, if the mirror has reached its end.
    async fn judge(&self, planned: Option<[BTreeSet<u64>; 2]>) -> Result<BTreeMap<String, u64>> {
        let address = &self.hosts.machines[1].address;
        // What the killed mirror has sent or begun takes effect.
        sleep(Duration::from_secs(4)).await;
        let notices = Notices::default();
        let mut options = failover::Options::default();
        options.execute = true;
        let report = failover::run(&connect(address).await?, &options, &notices).await?;
        ensure!(report.failed_groups == 0, "{notices:?}");
        let client = Client::connect(address).await?;
        let records = read(client.consumer(TOPIC)).await?;
        let copies = check_order(&client, &records).await?;
        for (index, name) in [GROUP, QUEUE].into_iter().enumerate() {
            let carried = unfinished(&client, name, &records).await?;
            let passed = copies
                .keys()
                .find(|it| !carried.contains(it) && !self.done.borrow().contains(&(name, **it)));
            ensure!(passed.is_none(), "{name} has passed {passed:?}");
            let Some(planned) = planned.as_ref().map(|it| &it[index]) else {
                continue;
            };
            ensure!(
                (TRIMMED..RECORDS).all(|it| copies.contains_key(&it)),
                "the copy lacks records: {copies:?}"
            );
            let is_excused = |it: &u64| {
                *it == FOREIGN || copies[it] > 1 || name == GROUP && copies.contains_key(&FOREIGN)
            };
            let again = carried.difference(planned).find(|it| !is_excused(it));
            ensure!(again.is_none(), "{name} does {again:?} again");
        }
        let counts = [
            ("records", copies.len()),
            ("repeats", records.len() - copies.len()),
            ("planned", planned.iter().len()),
        ];
        Ok(counts
            .into_iter()
            .map(|(name, count)| (format!("copies.{name}"), count as u64))
            .collect())
    }
}

/// A key's records first appear in order, and none lies above the barrier behind which the key has moved. Counts each number.
async fn check_order(client: &Client, records: &[ConsumedRecord]) -> Result<BTreeMap<u64, u32>> {
    let ranges = client.describe_topic(TOPIC).await?.key_ranges;
    let (mut copies, mut newest) = (BTreeMap::new(), BTreeMap::new());
    for record in records {
        let number = number(record)?;
        let count = copies.entry(number).or_insert(0);
        *count += 1;
        let Some(key) = &record.key else { continue };
        ensure!(
            *count > 1 || newest.insert(key, number) < Some(number),
            "{number} is out of order"
        );
        let mut partition = ranges.partition_of(key);
        while let Some(source) = ranges.source_of(partition) {
            let is_below = matches!(source.barrier, qute_client::Barrier::At(offset) if record.offset < offset);
            ensure!(
                source.partition != record.partition || is_below,
                "{number} lies above {source:?}"
            );
            partition = source.partition;
        }
    }
    Ok(copies)
}
