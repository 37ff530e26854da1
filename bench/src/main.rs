//! `qute-bench`: load and measurements, one JSON object on standard output.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use qute_bench::abuse::AbuseArgs;
use qute_bench::agent::{self, AgentArgs};
use qute_bench::archive::{self, ArchiveArgs};
use qute_bench::compaction::{self, CompactionArgs};
use qute_bench::connections::ConnectionsArgs;
use qute_bench::failing_key::FailingKeyArgs;
use qute_bench::followers::{self, FollowersArgs};
use qute_bench::frozen::FrozenArgs;
use qute_bench::groups::{CommitsArgs, GroupsArgs};
use qute_bench::instructions::Case;
use qute_bench::load::LoadArgs;
use qute_bench::many_topics::ManyTopicsArgs;
use qute_bench::memory::MemoryArgs;
use qute_bench::pause::{self, PauseArgs};
use qute_bench::queue::QueueArgs;
use qute_bench::readers::ReadersArgs;
use qute_bench::rebalance::RebalanceArgs;
use qute_bench::target::{Target, TargetArgs};
use qute_bench::workload::WorkloadArgs;
use qute_bench::{
    abuse, client, connections, disk, failing_key, failover, frozen, groups, idle, instructions,
    load, many_topics, memory, queue, readers, rebalance, restart, scrape, transform, workload,
};
use qute_client::ClientConfig;
use serde_json::Value;

#[global_allocator]
static ALLOCATOR: client::CountingAllocator = client::CountingAllocator;

/// Load generator and measurements for Qute
#[derive(Parser)]
#[command(name = "qute-bench", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Write records and measure acknowledgement latency
    Produce {
        #[command(flatten)]
        args: LoadCommand,
        /// Clients that share the producers, each with connections of its own
        #[arg(long, default_value = "1")]
        clients: NonZeroUsize,
        /// Write to a tonic server in this process that only answers
        #[arg(long, conflicts_with = "brokers")]
        floor: bool,
    },
    /// Read a topic from start to end; an empty one is filled first
    Consume(LoadCommand),
    /// Write and read, and measure end-to-end latency
    EndToEnd(LoadCommand),
    /// Read at the tail, behind it and from the start, while records are written at a steady rate
    Readers(ReadersArgs),
    /// Read at the tail from the leader and from a follower, and measure end-to-end latency
    Followers(FollowersArgs),
    /// Connect repeatedly, and measure the broker's CPU cost of TLS
    Connections(ConnectionsArgs),
    /// Kill leaders of a cluster of three and measure how long writing stops
    Failover {
        /// How many kills
        #[arg(long, default_value_t = 10)]
        kills: usize,
        /// Stop the brokers cleanly instead (SIGTERM)
        #[arg(long)]
        clean: bool,
        /// Partitions, with a writer each
        #[arg(long, default_value_t = 6)]
        partitions: u32,
        /// Records per second over all partitions
        #[arg(long, default_value_t = 300)]
        rate: u32,
    },
    /// Freeze one broker of three and measure what that costs the others
    Frozen(FrozenArgs),
    /// Pause a broker and measure how soon many producers write again, on one client and on eight
    Pause(PauseArgs),
    /// Send huge requests, open silent connections and read no answers, and measure what that costs a
    /// producer
    Abuse(AbuseArgs),
    /// Let the records of one key fail, and measure what that costs the handlers of the other keys
    FailingKey(FailingKeyArgs),
    /// Read many topics with a backlog slowly, and measure the memory that this takes
    ManyTopics(ManyTopicsArgs),
    /// Write small batches by `transform`, `append_at` and short-lived producers, and follow a broker's memory
    Memory(MemoryArgs),
    /// Restart a broker that holds many records
    Restart {
        /// Brokers
        #[arg(long, default_value_t = 1)]
        brokers: usize,
        /// Records
        #[arg(long, default_value_t = 500_000)]
        records: usize,
        /// Value size in bytes
        #[arg(long, default_value_t = 1024)]
        record_bytes: usize,
    },
    /// CPU, memory and restart time of brokers with many idle replicas
    Idle {
        /// Brokers
        #[arg(long, default_value_t = 3)]
        brokers: usize,
        /// Partitions
        #[arg(long, default_value_t = 100)]
        partitions: u32,
        /// Replication factor
        #[arg(long, default_value_t = 3)]
        replicas: u32,
        /// How long to watch
        #[arg(long, value_parser = humantime::parse_duration, default_value = "30s")]
        watch: Duration,
    },
    /// Time and size of a scrape of three brokers and the exporter
    Scrape {
        /// Partitions, in rising order
        #[arg(long, value_delimiter = ',', default_value = "100,1000,3000")]
        partitions: Vec<u32>,
    },
    /// Many groups: memory and disk of their coordinators, restart after a kill, heartbeats
    Groups(GroupsArgs),
    /// Commits per second, one in flight per member
    Commits(CommitsArgs),
    /// How busy the workers of a queue with one partition are
    Queue(QueueArgs),
    /// Memory and checkpoint size of a queue with delayed records
    Delayed {
        /// Delayed records, in rising order
        #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
        records: Vec<u64>,
    },
    /// The share of a worker's time that good jobs get beside jobs that always fail
    FailingJobs {
        #[arg(long, default_value_t = 1000)]
        jobs: u64,
    },
    /// How many times workers fetch the bytes of their jobs
    QueueFetch,
    /// Key the flights anew, in turn by a plain loop and by `transform`
    Transform {
        /// How often each is measured
        #[arg(long, default_value_t = 5)]
        pairs: usize,
        /// How often the input has the flights
        #[arg(long, default_value_t = 3)]
        copies: usize,
    },
    /// Archive a topic in a directory, read it there and restore it: rates against the plain commands, and peak memory
    Archive(ArchiveArgs),
    /// Compact one large partition: time and peak memory of the first round, one after changes, and an idle one
    Compaction(CompactionArgs),
    /// CPU, memory and requests to the store of an agent with many idle topics
    Agent(AgentArgs),
    /// Join a group at once, then kill members: how long until every partition has an owner
    Rebalance(RebalanceArgs),
    /// Client cost on one core, with a broker that acknowledges at once: the producer's records per second and
    /// allocations per record, and the key partitioner's nanoseconds
    Client {
        /// Records per case
        #[arg(long, default_value_t = 2_000_000)]
        records: u32,
        /// Partitions
        #[arg(long, default_value_t = 6)]
        partitions: u32,
        /// Value size in bytes
        #[arg(long, default_value_t = 100)]
        record_bytes: usize,
    },
    /// Run workload files of the OpenMessaging Benchmark
    Workload(WorkloadArgs),
    /// Do the fixed work of one case, whose instructions `bench/instructions` counts
    Instructions {
        /// The case; without it, all cases are listed
        case: Option<Case>,
    },
    /// Raw disk performance, without Qute
    Disk {
        /// Directory to write in
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        /// How long each case runs
        #[arg(long, value_parser = humantime::parse_duration, default_value = "3s")]
        each: Duration,
    },
}

#[derive(clap::Args)]
struct LoadCommand {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    load: LoadArgs,
}

fn main() -> Result<()> {
    let report = match Cli::parse().command {
        Command::Produce {
            args,
            clients,
            floor: true,
        } => load::floor(&args.load, clients),
        Command::Produce { args, clients, .. } => {
            with_target(&args, load::prepare, async |config, load| {
                load::produce_through(config, load, clients).await
            })
        }
        Command::Consume(args) => with_target(&args, load::fill, load::consume),
        Command::EndToEnd(args) => with_target(&args, load::prepare, load::end_to_end),
        Command::Followers(args) => followers::measure(&args),
        Command::Readers(args) => readers::measure(&args),
        Command::Connections(args) => connections::measure(&args),
        Command::Failover {
            kills,
            clean,
            partitions,
            rate,
        } => failover::measure(kills, clean, partitions, rate),
        Command::Frozen(args) => frozen::measure(&args),
        Command::Pause(args) => pause::measure(&args),
        Command::Abuse(args) => abuse::measure(&args),
        Command::FailingKey(args) => failing_key::measure(&args),
        Command::ManyTopics(args) => many_topics::measure(&args),
        Command::Memory(args) => memory::measure(&args),
        Command::Restart {
            brokers,
            records,
            record_bytes,
        } => restart::measure(brokers, records, record_bytes),
        Command::Idle {
            brokers,
            partitions,
            replicas,
            watch,
        } => idle::measure(brokers, partitions, replicas, watch),
        Command::Scrape { partitions } => scrape::measure(&partitions),
        Command::Groups(args) => groups::measure(&args),
        Command::Commits(args) => groups::commits(&args),
        Command::Queue(args) => queue::busy(&args),
        Command::FailingJobs { jobs } => queue::failing(jobs),
        Command::QueueFetch => queue::fetched(),
        Command::Delayed { records } => queue::delayed(&records),
        Command::Transform { pairs, copies } => transform::measure(pairs, copies),
        Command::Archive(args) => archive::measure(&args),
        Command::Compaction(args) => compaction::measure(&args),
        Command::Agent(args) => agent::measure(&args),
        Command::Rebalance(args) => rebalance::measure(&args),
        Command::Client {
            records,
            partitions,
            record_bytes,
        } => client::measure(records, partitions, record_bytes),
        Command::Workload(args) => workload::measure(&args),
        Command::Instructions { case } => instructions::run(case),
        Command::Disk { dir, each } => disk::probe(&dir, each),
    }?;
    println!("{report:#}");
    Ok(())
}

/// Opens the target, runs the load against it, and closes it.
fn with_target(
    args: &LoadCommand,
    prepare: impl AsyncFnOnce(ClientConfig, &LoadArgs) -> Result<()>,
    run: impl AsyncFnOnce(ClientConfig, &LoadArgs) -> Result<Value>,
) -> Result<Value> {
    let mut target = Target::open(&args.target)?;
    let config = ClientConfig::new(&target.bootstrap())?.tls(target.tls());
    let runtime = tokio::runtime::Runtime::new()?;
    // Creating a thousand partitions, or filling them, takes seconds of CPU, which are no part of the load.
    runtime.block_on(prepare(config.clone(), &args.load))?;
    let before = target.used()?;
    let mut report = runtime.block_on(run(config, &args.load))?;
    if let Some(brokers) = args.target.brokers {
        report["brokers"] = brokers.into();
        let megabytes = load::moved_megabytes(&report);
        let used = target.used()?;
        let per_batch = report["batches"]
            .as_u64()
            .map(|batches| used.per_batch(&before, batches));
        report["used"] = used.since(&before, megabytes);
        if let Some(per_batch) = per_batch {
            report["used_per_batch"] = per_batch;
        }
    }
    target.close()?;
    Ok(report)
}
