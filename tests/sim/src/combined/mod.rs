//! All features at once under the whole fault model, and then recovery commands in a random sequence.
//!
//! ```text
//! the programs start -> a general plan with all its checkers, an outbox, unique jobs, transfers and a ranked queue run beside them, their topic grows, and others are created -> verdict
//! for each recovery:    the loss and the command, with some programs frozen -> faults -> new records -> mostly a verdict
//! the ending:           two agents, one or none are left
//! ```
//!
//! | module | holds |
//! | --- | --- |
//! | `setup` | which programs a seed has |
//! | `programs` | the writers and readers, and which of their failures a loss explains |
//! | `agents`, `new_topics` | the agents and their operator; the topics that they have to find |
//! | `trims` | the trims ahead of the archivers, and the verdict on their gaps |
//! | `supervisor` | starts, kills and freezes the programs |
//! | `recoveries` | the accidents, and the operator's commands |
//! | `ledger` | what was written, read and lost, and what each reader is owed (pure) |
//! | `verdict` | waits until each reader has that |
//! | `upkeep`, `tasks` | the verdicts on the agents' work, and on what the cluster says about it |

mod agents;
mod ledger;
mod new_topics;
mod programs;
mod recoveries;
mod setup;
mod supervisor;
mod tasks;
mod trims;
mod upkeep;
mod verdict;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::FutureExt as _;
use parking_lot::Mutex;
use qute_check::plan::FaultKind;
use qute_check::{Driver, Plan, Report, Violation};
use qute_client::{Client, ClientConfig, TopicSpec};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::archives::Store;
use crate::cluster::{Deployed, Machine};
use crate::handles::Handles;
use crate::jobs::{one_of, up_to};
use crate::operation::Notices;
use crate::outbox::Outbox;
use crate::ranks::RankedQueue;
use crate::transfers::Transfers;
use crate::unique::UniqueJobs;
use crate::world::{Host, Process, World};
use agents::Settings;
use ledger::Ledger;
use programs::Role;
use recoveries::Recovery;
use setup::Setup;

/// It keeps everything, so only a loss excuses a record.
const EVENTS: &str = "feature.events";
/// The transform's output.
const RESULTS: &str = "feature.results";
/// The mirror copies within the cluster, so that faults and losses hit both of its sides.
const COPY_PREFIX: &str = "feature.copy.";
const COPY: &str = "feature.copy.feature.events";
/// Each record has a key of its own, so no later one hides that it was missed.
const TABLE: &str = "feature.table";
/// A new topic with a short retention.
const ORDERS: &str = "feature.orders";
/// A new table with few keys, which only agents compact.
const PRICES: &str = "feature.prices";
/// A new topic whose records the store refuses.
const BROKEN: &str = "feature.broken";
/// It loses records only to trims, which do not wait for the archive.
const CLICKS: &str = "feature.clicks";

/// For anything that a healed cluster owes.
const WITHIN: Duration = Duration::from_mins(4);
/// An outage can last as long as the plan's checks of liveness allow.
const OUTAGE_MAX: Duration = Duration::from_mins(30);

struct Run {
    cluster: Arc<Deployed>,
    driver: Driver,
    setup: Setup,
    settings: Cell<Settings>,
    ledger: Mutex<Ledger>,
    /// The places of the archive.
    stores: Mutex<Vec<Store>>,
    /// The highest offset that a trim has asked for.
    trimmed_below: Cell<u64>,
    /// The clocks have been behind in the present recovery.
    had_wrong_clocks: Cell<bool>,
    /// By running agent.
    owns_archive: Mutex<BTreeMap<Role, bool>>,
    /// Those whose loss the operator has accepted.
    incomplete_tables: Mutex<BTreeSet<String>>,
    mirror_notices: Notices,
    hosts: BTreeMap<Role, Arc<Host>>,
    processes: Mutex<BTreeMap<Role, Arc<Process>>>,
    /// Each ends the pause of one writer.
    hurries: BTreeMap<Role, Notify>,
    /// The programs that are started whenever they do not run.
    kept: Mutex<Vec<Role>>,
    /// The recoveries, forks, ends of programs and notices of agents so far. Each violation shows them.
    timeline: Mutex<String>,
}

pub(crate) async fn run(world: &Arc<World>, seed: u64) -> Result<Report> {
    let recoveries = Recovery::sequence(seed);
    // The recoveries rely on each broker having all partitions.
    let brokers = if recoveries.is_empty() {
        one_of([3, 4])
    } else {
        3
    };
    let moved = [Transfers::MOVED.as_slice(), &[UniqueJobs::MOVED]].concat();
    let plan = Plan {
        moved_partitions: moved.into_iter().map(|topic| (topic, 0)).collect(),
        ..Plan::beside_features(seed, brokers)
    };
    let cluster = Deployed::for_plan(world, &plan);
    let setup = Setup::choose(&recoveries);
    let settings = Settings {
        mirror: (!setup.roles.contains(&Role::Mirror)).then_some(0),
        ..Settings::default()
    };
    let run = Run {
        driver: Driver::new(cluster.clone(), plan)?,
        setup,
        settings: Cell::new(settings),
        ledger: Mutex::default(),
        stores: Mutex::new(vec![Store::default()]),
        trimmed_below: Cell::default(),
        had_wrong_clocks: Cell::default(),
        owns_archive: Mutex::default(),
        incomplete_tables: Mutex::default(),
        mirror_notices: Notices::default(),
        hosts: Role::ALL.map(|it| (it, cluster.new_program_host())).into(),
        processes: Mutex::default(),
        hurries: Role::WRITERS.map(|it| (it, Notify::new())).into(),
        kept: Mutex::default(),
        timeline: Mutex::default(),
        cluster,
    };
    run.note(&format!(
        "the seed has the recoveries {recoveries:?}, and {:?}",
        run.setup
    ));
    let main = async {
        let ended = tokio::select! {
            biased;
            Err(error) = run.keep_programs() => Err(error),
            ended = run.phases(&recoveries).boxed_local() => ended,
        };
        if ended.is_err() {
            run.note_tasks().await;
        }
        ended
    };
    let mut report = run.driver.supervise(main.boxed_local()).await;
    if let Some(first) = report.violations.first_mut() {
        first.message.push_str(&run.timeline.lock());
    }
    Ok(report)
}

impl Run {
    async fn phases(&self, recoveries: &[Recovery]) -> Result<Vec<Violation>> {
        self.driver.settle().await?;
        self.create_topics().await?;
        self.start_programs().await?;
        self.await_writes(1).await?;
        let hosts = [(); 2].map(|()| self.cluster.new_program_host());
        let outbox = Outbox::start(self.client_config()?, hosts).await?;
        let hosts = [(); 3].map(|()| self.cluster.new_program_host());
        let ranked = RankedQueue::start(self.client_config()?, hosts);
        let ranked = ranked.boxed_local().await?;
        let hosts = [(); 2].map(|()| self.cluster.new_program_host());
        let unique = UniqueJobs::start(self.client_config()?, hosts).await?;
        let length = self.driver.plan().duration;
        let hosts = [(); 2].map(|()| self.cluster.new_program_host());
        let handles = Handles::start(self.client_config()?, hosts).await?;
        let hosts = [(); 3].map(|()| self.cluster.new_program_host());
        let transfers = Transfers::start(self.client_config()?, hosts);
        let transfers = transfers.boxed_local().await?;
        let (violations, ..) = tokio::try_join!(
            self.driver.run_plan(),
            self.grow().boxed_local(),
            outbox.work(length).boxed_local(),
            ranked.work(length).map(anyhow::Ok).boxed_local(),
            unique.work(length).boxed_local(),
            self.create_new_topics().boxed_local(),
            self.trim_amid_faults(length).boxed_local(),
            handles.work(length).boxed_local(),
            transfers.work(length),
            self.disturb(length).map(anyhow::Ok),
            self.disturb_agent().map(anyhow::Ok),
        )?;
        if !violations.is_empty() {
            return Ok(violations);
        }
        self.driver.settle().await?;
        let outcomes = handles.judge().boxed_local().await;
        let outcomes = outcomes.map_err(|error| Violation::new("handles", format!("{error:#}")))?;
        self.note(&format!("{outcomes} jobs have outcomes"));
        let relayed = outbox.judge().boxed_local().await;
        let relayed = relayed.map_err(|error| Violation::new("outbox", format!("{error:#}")))?;
        self.note(&format!("the outbox has relayed {relayed} records"));
        let runs = ranked.judge().boxed_local().await;
        let runs = runs.map_err(|error| Violation::new("ranks", format!("{error:#}")))?;
        self.note(&format!("{runs} jobs have run under a limit"));
        let has_wrong_clocks = self.has_wrong_clocks();
        let stored = unique.judge(has_wrong_clocks).boxed_local().await;
        let stored = stored.map_err(|error| Violation::new("unique", format!("{error:#}")))?;
        self.note(&format!("{stored} unique jobs are stored"));
        let counts = transfers.judge(has_wrong_clocks).await;
        let counts = counts.map_err(|error| Violation::new("transfers", format!("{error:#}")))?;
        self.note(&format!("the transfers are {counts:?}"));
        self.trim_for_the_last_time().boxed_local().await?;
        self.judge().await?;
        for (number, &recovery) in recoveries.iter().enumerate() {
            self.driver.replace_damaged_disk().await?;
            self.driver.settle().await?;
            self.recover(recovery)
                .await
                .with_context(|| format!("in the recovery {recovery:?}"))?;
            // Otherwise the next loss meets readers that have not got over this one. After wrong clocks, S38 covers those only in
            // partitions that have got records with right times.
            let had_wrong_clocks = self.had_wrong_clocks.take();
            if number + 1 == recoveries.len() || one_of([true, true, false]) || had_wrong_clocks {
                self.judge().await?;
            }
        }
        self.judge_ending().boxed_local().await?;
        Ok(Vec::new())
    }

    /// The agents come first, so that a compactor frees nothing that the archive lacks.
    async fn start_programs(&self) -> Result<()> {
        self.run_only(&Role::AGENTS);
        let client = self.client()?;
        eventually("an agent holds the table", async || {
            let is_held = new_topics::are_held(&client, &[TABLE]).await;
            is_held.then_some(()).context("it has no retention_groups")
        })
        .await?;
        self.run_only(&self.setup.roles);
        Ok(())
    }

    async fn create_topics(&self) -> Result<()> {
        let topic = |name: &str| {
            TopicSpec::new(name)
                .partitions(1)
                .config("retention_ms", "-1")
        };
        let mut table = topic(TABLE)
            .config("cleanup", "compact")
            .config("batch_bytes", "1024");
        if self.setup.frees_table {
            table = table
                .config("retention_ms", "2000")
                .config("segment_ms", "5000");
        }
        let client = self.client()?;
        for spec in [topic(EVENTS), topic(RESULTS), topic(CLICKS), table] {
            client.create_topic(spec).await?;
        }
        Ok(())
    }

    async fn grow(&self) -> Result<()> {
        sleep(up_to(8000)).await;
        let client = self.client()?;
        let grow = async || Ok(Some(client.grow_topic(EVENTS, 2).await?));
        crate::until("the events get a second partition", OUTAGE_MAX, grow).await?;
        Ok(())
    }

    fn has_wrong_clocks(&self) -> bool {
        self.driver.plan().faults.contains(&FaultKind::ClockStep)
    }

    /// Without the spare machine.
    fn brokers(&self) -> &[Machine] {
        &self.cluster.machines[..self.cluster.machines.len() - 1]
    }

    fn client_config(&self) -> qute_client::Result<ClientConfig> {
        let addresses = Vec::from_iter(self.brokers().iter().map(|it| it.address.as_str()));
        Ok(ClientConfig::new(&addresses.join(","))?.call_timeout(Duration::from_secs(10)))
    }

    /// A new client in the caller's process.
    fn client(&self) -> qute_client::Result<Client> {
        Client::lazy(self.client_config()?)
    }

    fn store(&self) -> Store {
        self.stores.lock().last().cloned().unwrap_or_default()
    }

    /// As in the log.
    fn now(&self) -> Duration {
        self.cluster.world.elapsed()
    }

    fn count(&self, what: &str) {
        self.driver.count(format!("combined.{what}"));
    }

    fn note(&self, text: &str) {
        tracing::info!("{text}");
        let line = format!("\n  {:.3?}: {text}", self.now());
        self.timeline.lock().push_str(&line);
    }
}

/// Repeats an attempt until it succeeds. Its pauses are longer than those of [`crate::until`], because attempts read whole topics.
async fn eventually<T>(what: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        let result = timeout(WITHIN, attempt().boxed_local()).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(answer) => return Ok(answer),
            Err(error) if began.elapsed() >= WITHIN => {
                let message = format!("not within {WITHIN:?}: {what}: {error:#}");
                return Err(Violation::new("combined", message).into());
            }
            Err(_) => sleep(Duration::from_millis(500) + began.elapsed() / 5).await,
        }
    }
}
