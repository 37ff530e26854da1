//! Transfers between accounts in two topics, each with an entry in a table. Their producers are killed, frozen and replaced in the middle
//! of commits, while the topics grow and their replicas and leaders move. Ordinary records lie between them.
//!
//! - S45, S47: each reader, table, copy and archive gets a transfer whole or not at all, as its producer was told, and meets no fork.
//! - S46: the members of a group and of a queue finish their inputs in transactions, and each input gets exactly one successor.
//! - In the end no transaction is open, the lag is 0, and the queue has counted each job as finished and no aborted offset.
//!
//! A lossy recovery can split a transaction, so combined seeds judge and delete these topics before their first one.
//!
//! | module | holds |
//! | --- | --- |
//! | `programs` | the producers and the readers |
//! | `ledger` | what was sent and read, and the rules (pure) |
//! | `verdict` | reads the topics, the copy and the archive |
//! | `kafka` | the seeds in which Kafka's producers make the transfers |

pub(crate) mod kafka;
mod ledger;
mod programs;
mod verdict;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use qute_client::raw::tasks;
use qute_client::{Client, ClientConfig, TopicSpec, raw};
use qute_env::random::rng;
use qute_operations::mirror::{self, Mirroring};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::archives::{Store, is_outage};
use crate::handles::unless_missing;
use crate::jobs::{one_of, up_to};
use crate::operation::Notices;
use crate::world::net::CallFault;
use crate::world::{Host, Process, World};
use crate::{Cluster, until};
use ledger::{Outcome, Reader};
use programs::{Bank, Role, producer_config};

const ACCOUNTS: [&str; 2] = ["transfers.checking", "transfers.savings"];
/// A table.
const JOURNAL: &str = "transfers.journal";
const SUCCESSORS: &str = "transfers.successors";
const COPY_PREFIX: &str = "transfers.copy.";
const GROUP: &str = "transfers.group";
const QUEUE: &str = "transfers.queue";
const FOLLOWER_RACK: &str = "c";
/// For anything that a healed cluster owes.
const WITHIN: Duration = Duration::from_mins(4);

/// The role of each slot.
const ROLES: [Role; 12] = [
    Role::Teller,
    Role::Teller,
    Role::NamedTeller,
    Role::Compactor,
    Role::Consumer(Reader::Group),
    Role::Consumer(Reader::Group),
    Role::Consumer(Reader::Queue),
    Role::Consumer(Reader::Queue),
    Role::Consumer(Reader::OfLeaders),
    Role::Consumer(Reader::OfFollowers),
    Role::Table,
    Role::Archiver,
];
/// These slots end with the work.
const WRITERS: Range<usize> = 0..4;
const MEMBERS: Range<usize> = 4..8;
const READERS: Range<usize> = 8..ROLES.len();

pub(crate) struct Transfers {
    bank: Arc<Bank>,
    hosts: [Arc<Host>; 3],
    /// By slot. Behind them are the named producers that have a successor.
    processes: Mutex<Vec<Arc<Process>>>,
    mirror_notices: Notices,
}

/// A seed of its own range. Returns the counts of the run, or its violation.
pub(crate) async fn run(world: &Arc<World>) -> Result<BTreeMap<String, u64>> {
    let racks = ["a", "b", FOLLOWER_RACK, "d"];
    let cluster = Cluster::new(world, &racks[..one_of([3, 3, 4])]);
    cluster.start_all().await?;
    let config = ClientConfig::new(&cluster.bootstrap())?.call_timeout(Duration::from_secs(10));
    let hosts = [(); 3].map(|()| cluster.new_client_host());
    let transfers = Transfers::start(config, hosts).await?;
    let length = Duration::from_secs(20);
    tokio::try_join!(transfers.work(length), hit_brokers(&cluster, length))?;
    transfers.judge(false).await
}

pub(crate) async fn hit_brokers(cluster: &Cluster, length: Duration) -> Result<()> {
    let (end, network) = (Instant::now() + length, &cluster.world.network);
    while Instant::now() < end {
        let fault = one_of([CallFault::LostAnswer, CallFault::LateRequest]);
        network.set_call_fault(fault, one_of([false, true]));
        sleep(up_to(8000)).await;
        network.set_call_fault(fault, false);
        let mut machines = Vec::from_iter(&cluster.machines);
        machines.shuffle(&mut rng());
        machines.truncate(one_of([1, 1, 1, 3]));
        for machine in &machines {
            match rng().random_range(0..3) {
                0 => machine.kill(),
                1 => machine.cut_power(),
                _ => machine.set_frozen(true),
            }
        }
        sleep(up_to(4000)).await;
        for machine in machines {
            machine.power_on();
            machine.set_frozen(false);
        }
        cluster.start_all().await?;
    }
    Ok(())
}

impl Transfers {
    /// The topics whose first partitions are moved.
    pub(crate) const MOVED: [&str; 3] = [ACCOUNTS[0], ACCOUNTS[1], SUCCESSORS];

    /// Creates the topics, and starts the programs.
    pub(crate) async fn start(config: ClientConfig, hosts: [Arc<Host>; 3]) -> Result<Self> {
        let client = Client::lazy(config.clone())?;
        for topic in [ACCOUNTS[0], ACCOUNTS[1], SUCCESSORS, JOURNAL] {
            let mut spec = TopicSpec::new(topic).partitions(1);
            if topic == JOURNAL {
                // The agents of a combined seed leave it alone.
                spec = spec
                    .config("cleanup", "compact")
                    .config("auto_compact", "false");
            }
            client
                .create_topic(spec.config("retention_ms", "-1"))
                .await?;
        }
        let bank = Bank {
            config,
            ledger: Mutex::default(),
            store: Store::default(),
            commits: broadcast::Sender::new(64),
        };
        let transfers = Self {
            bank: Arc::new(bank),
            hosts,
            processes: Mutex::default(),
            mirror_notices: Notices::default(),
        };
        *transfers.processes.lock() = (0..ROLES.len()).map(|it| transfers.spawn(it)).collect();
        Ok(transfers)
    }

    fn spawn(&self, slot: usize) -> Arc<Process> {
        let (role, bank) = (ROLES[slot], Arc::clone(&self.bank));
        let process = Process::new(&self.hosts[slot % self.hosts.len()], &format!("{role:?}"));
        process.spawn(async move {
            while let Err(error) = Arc::clone(&bank).program(role, slot).await {
                assert!(is_outage(&error), "{role:?} has failed: {error:#}");
                sleep(Duration::from_secs(1)).await;
            }
        });
        process
    }

    /// Transfers and disturbs for about so long. The last producers die with their commits in flight.
    pub(crate) fn work(&self, length: Duration) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let end = Instant::now() + length;
            let writers = async {
                self.hit(WRITERS, end).await;
                let mut processes = self.processes.lock();
                processes.drain(ROLES.len()..).for_each(|it| it.kill());
                processes[WRITERS].iter().for_each(|it| it.kill());
            };
            let mirrors = async {
                while Instant::now() < end {
                    let life = sleep(Duration::from_secs(3) + up_to(12_000));
                    self.beside_mirror(life.map(Ok).boxed_local()).await?;
                }
                anyhow::Ok(())
            };
            let readers = async { tokio::join!(self.hit(MEMBERS, end), self.hit(READERS, end)) };
            tokio::try_join!(writers.map(Ok), readers.map(Ok), mirrors, self.operate(end))?;
            Ok(())
        })
    }

    async fn hit(&self, slots: Range<usize>, end: Instant) {
        while Instant::now() < end {
            let mut commits = self.bank.commits.subscribe();
            let committing = async {
                loop {
                    match commits.recv().await {
                        Ok(slot) if slots.contains(&slot) => return slot,
                        _ => {}
                    }
                }
            };
            let slot = timeout(up_to(4000), committing).await;
            let slot = slot.unwrap_or_else(|_| rng().random_range(slots.clone()));
            sleep(up_to(one_of([10, 50, 300]))).await;
            let (role, process) = (ROLES[slot], Arc::clone(&self.processes.lock()[slot]));
            // The successor of a reader would read everything again, and hide what that has skipped.
            let can_end = !READERS.contains(&slot) || role == Role::Archiver;
            let is_killed = can_end && one_of([false, true]);
            tracing::info!(?role, slot, is_killed, "a program is killed or frozen");
            match is_killed {
                true => process.kill(),
                false => process.set_frozen(true),
            }
            if is_killed || role == Role::NamedTeller {
                let successor = self.spawn(slot);
                let mut processes = self.processes.lock();
                processes[slot] = successor;
                processes.push(Arc::clone(&process));
            }
            sleep(up_to(if is_killed { 2000 } else { 6000 })).await;
            process.set_frozen(false);
        }
    }

    /// Its calls can fail in an outage, and are not repeated.
    async fn operate(&self, end: Instant) -> Result<()> {
        let admin = self.bank.client()?.admin();
        while Instant::now() < end {
            sleep(up_to(5000)).await;
            let mut brokers = admin.brokers().await.unwrap_or_default();
            brokers.shuffle(&mut rng());
            let brokers = Vec::from_iter(brokers.iter().take(3).map(|it| it.id));
            let topic = one_of(Self::MOVED);
            let done = match (rng().random_range(0..3), brokers.first()) {
                (0, Some(_)) => admin.move_replicas(topic, 0, &brokers).await,
                (1, Some(leader)) => admin.prefer_leader(topic, 0, *leader).await,
                _ => admin.grow_topic(topic, 2).await.map(drop),
            };
            tracing::info!(topic, ?done, "a topic of the transfers was changed");
        }
        Ok(())
    }

    /// Kills the mirror when `work` ends. It is a future of the caller's task, since a mirror stays on one thread.
    async fn beside_mirror(&self, work: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
        let process = Process::new(&self.hosts[0], "mirror of transfers");
        let mut mirror = Box::pin(process.enter(|| qute_env::task::bind(self.mirror())));
        let ended = tokio::select! {
            biased;
            ended = &mut mirror => ended,
            ended = work => ended,
        };
        process.kill();
        ended
    }

    /// Ends only with a violation.
    async fn mirror(&self) -> Result<()> {
        let mut options = mirror::Options::new(ACCOUNTS.map(str::to_owned).into());
        options.prefix = COPY_PREFIX.to_owned();
        loop {
            let (source, destination) = (self.bank.client()?, self.bank.client()?);
            match Mirroring::prepare(source, destination, &options, &self.mirror_notices).await {
                Ok(mirroring) => {
                    let ended = mirroring.run(&CancellationToken::new(), &mut |_| {}).await;
                    bail!("the mirror has ended: {ended:?}");
                }
                Err(error) => tracing::info!(%error, "the mirror cannot begin"),
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Commits one more transfer when the cluster is healed, checks all readers, and removes the topics. Returns the counts.
    pub(crate) fn judge(
        self,
        has_wrong_clocks: bool,
    ) -> LocalBoxFuture<'static, Result<BTreeMap<String, u64>>> {
        Box::pin(async move {
            let client = self.bank.client()?;
            let patient = producer_config().delivery_timeout(Duration::from_secs(20));
            let producer = client.producer(patient)?;
            let commit = async || Ok(Some(self.bank.transfer(&producer, None, 0).await?));
            until("a transfer is committed", WITHIN, commit).await?;
            let check = async || {
                // Each attempt reads whole topics.
                sleep(Duration::from_secs(2)).await;
                let checked = self.check(&client, has_wrong_clocks).boxed_local();
                timeout(WITHIN / 4, checked).await?.map(Some)
            };
            let agreed = until("all readers agree with the log", WITHIN, check);
            self.beside_mirror(agreed.boxed_local()).await?;
            self.processes.lock().iter().for_each(|it| it.kill());
            self.retire(&client).boxed_local().await?;
            let ledger = self.bank.ledger.lock();
            let mut counts = BTreeMap::new();
            for transfer in ledger.transfers.iter().filter(|it| it.topics.len() > 1) {
                let name = match (transfer.is_fenced, transfer.outcome) {
                    (true, _) => "fenced",
                    (_, Outcome::Committed) => "committed",
                    (_, Outcome::NotWritten) => "refused",
                    (_, Outcome::Unknown) => "unknown",
                };
                *counts.entry(format!("transfers.{name}")).or_default() += 1;
            }
            Ok(counts)
        })
    }

    async fn retire(&self, client: &Client) -> Result<()> {
        // S47: a trim to the end is refused while a transaction is open.
        until("no transaction is open", WITHIN, async || {
            for name in [ACCOUNTS[0], ACCOUNTS[1], SUCCESSORS] {
                let topic = raw::Topic::open(client, name).await?;
                for (partition, offsets) in (0..).zip(topic.bounds().await) {
                    client.trim(name, partition, offsets?.end).await?;
                }
            }
            Ok(Some(()))
        })
        .await?;
        until("the transfers are deleted", WITHIN, async || {
            for name in [GROUP, QUEUE] {
                unless_missing(client.groups().delete(name).await)?;
            }
            // The mirror is killed, so its last report would stay.
            for task in tasks::list(client).await.complete()? {
                if task.group.contains(COPY_PREFIX) {
                    tasks::forget(client, &task.group, task.kind, &task.name).await?;
                }
            }
            for topic in client.list_topics().await? {
                if topic.name.starts_with("transfers.") {
                    unless_missing(client.delete_topic(&topic.name).await)?;
                }
            }
            Ok(Some(()))
        })
        .await
    }
}
