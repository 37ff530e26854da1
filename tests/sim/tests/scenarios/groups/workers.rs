//! Workers of a queue in an outage, beside one that has crashed, on a slow disk, and at the memory limit.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use qute_client::group::{JobFilter, JobState, PartitionId, SavedJobs, SavedPartition, SavedQueue};
use qute_client::{
    Client, ConsumedRecord, HandlerError, Position, ProducerConfig, Record, RunPolicy, TopicSpec,
};
use qute_proto::partition::partition_of;
use qute_sim::cluster::Inspect as _;
use qute_sim::world::Process;
use qute_sim::{Cluster, scenario};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{self, LONG, poll};
use crate::recovery::set_feature_level_max;

const SECOND: Duration = Duration::from_secs(1);

/// The offsets of the jobs that have begun.
type Begun = Arc<Mutex<Vec<u64>>>;

/// A job takes as many seconds as its value says.
async fn start_worker(cluster: &Cluster, begun: &Begun) -> Arc<Process> {
    let (process, bootstrap, begun) = (
        Process::new(&cluster.new_client_host(), "worker"),
        cluster.bootstrap(),
        Arc::clone(begun),
    );
    process.spawn(async move {
        let handle = move |job: ConsumedRecord| {
            begun.lock().push(job.offset);
            async move {
                sleep(SECOND * job.value_str()?.parse::<u32>()?).await;
                Ok::<_, HandlerError>(())
            }
        };
        let jobs = Client::connect(&bootstrap)
            .await?
            .consumer("jobs")
            .queue("q")
            .open()
            .await?;
        jobs.run(RunPolicy::default(), handle, std::future::pending())
            .await
    });
    sleep(5 * SECOND).await;
    process
}

async fn send(client: &Client, seconds: u32) -> Result<()> {
    client
        .producer(ProducerConfig::default())?
        .send(Record::to("jobs").value(seconds.to_string()))
        .await?;
    Ok(())
}

#[test]
fn s33_jobs_run_once_through_outages_of_the_broker_and_of_the_only_worker() -> Result<()> {
    scenario(async |world| {
        let (cluster, begun) = (Cluster::started(&world, 1, &[]).await?, Begun::default());
        let client = cluster.client().await?;
        client
            .create_topic(TopicSpec::new("jobs").partitions(1))
            .await?;
        let worker = start_worker(&cluster, &begun).await;
        for seconds in [2, 13, 65, 110] {
            send(&client, seconds).await?;
        }
        for is_broker in [true, true, false, true] {
            sleep(SECOND).await;
            if is_broker {
                cluster.machines[0].kill()
            } else {
                worker.set_frozen(true)
            }
            sleep(15 * SECOND).await;
            worker.set_frozen(false);
            cluster.start_all().await?;
            sleep(14 * SECOND).await;
        }
        let status = client.groups().queue_status("q").await?;
        ensure!(
            status.finished == 4 && *begun.lock() == [0, 1, 2, 3],
            "{status:?} {begun:?}"
        );
        Ok(())
    })
}

#[test]
fn s33_worker_keeps_its_job_although_a_join_without_an_answer_has_expired() -> Result<()> {
    scenario(async |world| {
        let (cluster, begun) = (Cluster::started(&world, 1, &[]).await?, Begun::default());
        let client = cluster.client().await?;
        client
            .create_topic(TopicSpec::new("jobs").partitions(1))
            .await?;
        let worker = start_worker(&cluster, &begun).await;
        let (network, host) = (&world.network, worker.host.ip);
        send(&client, 120).await?;
        sleep(SECOND).await;
        let until_members = async |count: usize| {
            while client.groups().describe("q").await?.members.len() != count {
                sleep(SECOND / 50).await;
            }
            anyhow::Ok(())
        };
        // The second outage begins while the answer to the join is on its way.
        network.set_distance(host, SECOND / 5);
        for _ in 0..2 {
            network.set_power(host, false);
            network.reset(host);
            timeout(LONG, until_members(0)).await??;
            network.set_power(host, true);
            timeout(LONG, until_members(1)).await??;
        }
        sleep(180 * SECOND).await;
        let status = client.groups().queue_status("q").await?;
        ensure!(
            status.finished == 1 && *begun.lock() == [0],
            "{status:?} {begun:?}"
        );
        Ok(())
    })
}

#[test]
fn new_job_does_not_wait_for_the_session_of_a_watcher_that_is_dead_or_frozen() -> Result<()> {
    scenario(async |world| {
        let (cluster, begun) = (Cluster::started(&world, 1, &[]).await?, Begun::default());
        let client = cluster.client().await?;
        client
            .create_topic(TopicSpec::new("jobs").partitions(1))
            .await?;
        let first = start_worker(&cluster, &begun).await;
        let second = start_worker(&cluster, &begun).await;
        first.kill();
        send(&client, 0).await?;
        sleep(SECOND).await;
        ensure!(*begun.lock() == [0]);
        sleep(15 * SECOND).await;
        start_worker(&cluster, &begun).await;
        second.set_frozen(true);
        // Its last waiting call has ended by then.
        sleep(3 * SECOND).await;
        send(&client, 0).await?;
        sleep(SECOND * 7 / 2).await;
        ensure!(*begun.lock() == [0, 1]);
        Ok(())
    })
}

#[test]
fn idle_workers_begin_a_burst_of_jobs_within_a_few_commits() -> Result<()> {
    const WORKERS: usize = 40;
    const FSYNC_MAX: Duration = Duration::from_millis(20);
    scenario(async |world| {
        let cluster = Cluster::started(&world, 1, &[]).await?;
        let client = cluster.client().await?;
        client
            .create_topic(TopicSpec::new("jobs").partitions(1))
            .await?;
        let begun = Arc::new(Mutex::new(Vec::new()));
        let mut workers = tokio::task::JoinSet::new();
        for _ in 0..WORKERS {
            let begun = Arc::clone(&begun);
            let handle = move |_| {
                begun.lock().push(Instant::now());
                std::future::pending::<Result<(), HandlerError>>()
            };
            let jobs = client.consumer("jobs").queue("q").open().await?;
            let policy = RunPolicy::default().concurrency(1);
            let run = jobs.run(policy, handle, std::future::pending());
            qute_env::task::spawn_in(&mut workers, run);
        }
        // Longer than any call waits.
        sleep(8 * SECOND).await;
        cluster.machines[0].host.set_slow_disk(Some(FSYNC_MAX));
        let producer = client.producer(ProducerConfig::default().linger(SECOND))?;
        for _ in 0..WORKERS {
            drop(producer.enqueue(Record::to("jobs").value("job")).await?);
        }
        producer.flush().await?;
        sleep(2 * SECOND).await;
        let begun = begun.lock().clone();
        ensure!(begun.len() == WORKERS, "{} have begun", begun.len());
        let spread = begun[WORKERS - 1] - begun[0];
        ensure!(spread < 6 * FSYNC_MAX, "{spread:?}");
        Ok(())
    })
}

#[test]
fn s25_retries_shrink_at_level_6_and_run_under_the_next_coordinator() -> Result<()> {
    const JOBS: u32 = 200;
    scenario(async |world| {
        set_feature_level_max("5");
        let cluster = harness::Cluster::prepare(&world, 3);
        cluster.start_all().await?;
        cluster.create_topic("jobs", 1, 3).await?;
        let client = cluster.client().await?;
        let producer = client.producer(ProducerConfig::default())?;
        for _ in 0..JOBS {
            drop(producer.enqueue(Record::to("jobs").value("job")).await?);
        }
        producer.flush().await?;
        let is_repaired = Arc::new(AtomicBool::new(false));
        let succeeds = Arc::clone(&is_repaired);
        let handle = move |_| {
            let result = succeeds.load(Relaxed).then_some(());
            std::future::ready(result.context("the service is down"))
        };
        let jobs = client.consumer("jobs").queue("q").open().await?;
        let policy = RunPolicy::default().backoff(20 * SECOND, 20 * SECOND);
        let _worker = qute_env::task::spawn(jobs.run(policy, handle, std::future::pending()));
        let coordinator_with = |job_bytes: Range<f64>| {
            let bytes = |it: &harness::Machine| it.metric("qute_group_state_bytes", &[]);
            let fits = |bytes: f64| job_bytes.contains(&(bytes / f64::from(JOBS)));
            (cluster.machines.iter()).position(|it| bytes(it).is_some_and(fits))
        };
        poll::until("spans", LONG, async || Ok(coordinator_with(224.0..260.0))).await?;

        cluster.stop().await?;
        set_feature_level_max("");
        cluster.start_all().await?;
        let coordinator = poll::until("packed retries", LONG, async || {
            cluster.run("cluster finalize").await?;
            Ok(coordinator_with(30.0..60.0))
        })
        .await?;
        cluster.machines[coordinator].kill();
        is_repaired.store(true, Relaxed);
        // No record is written any more, so only their due times start the jobs.
        poll::until_true("all jobs", LONG, async || {
            Ok(client.groups().queue_status("q").await?.finished == u64::from(JOBS))
        })
        .await
    })
}

/// Makes the first offsets of a topic parked jobs of `q`. They need no records. With a crash, each takes 224 bytes.
async fn set_parked(client: &Client, topic: &str, end: u64, crashes: u32) -> Result<()> {
    let id = PartitionId {
        topic: client.describe_topic(topic).await?.id,
        partition: 0,
    };
    let parked = |offset: u64| SavedJobs {
        offsets: offset..offset + 1,
        state: JobState::Parked,
        due_ms: 0,
        attempts: 0,
        crashes,
        since_ms: 0,
    };
    let jobs = (0..end).map(parked).collect();
    let saved = SavedQueue {
        is_paused: false,
        partitions: [(id, SavedPartition { end, jobs })].into(),
    };
    Ok(client.groups().restore_queue("q", &saved).await?)
}

/// A queue and an ordinary group in the same partition of `__groups` as `q` get the first record of `jobs`.
async fn check_neighbours(client: &Client) -> Result<()> {
    let names = (0..).map(|number| format!("neighbour-{number}"));
    let names = names.filter(|it| partition_of(it.as_bytes(), 16) == partition_of(b"q", 16));
    for (name, is_queue) in names.zip([true, false]) {
        let consumer = client.consumer("jobs").start(Position::Start);
        let mut member = match is_queue {
            true => consumer.queue(&name).open().await?,
            false => consumer.group(&name).open().await?,
        };
        let next = timeout(SECOND, member.next()).await;
        let record = next.with_context(|| format!("{name} gets nothing"))?;
        ensure!(record.context("it has ended")??.offset == 0);
        if is_queue {
            ensure!(!client.groups().queue_status(&name).await?.is_full);
        }
        member.close(30 * SECOND).await?;
    }
    Ok(())
}

// In real time, an unoptimized broker on a busy machine can take longer for a page of jobs than the client waits.
#[test]
fn queue_at_the_memory_limit_stops_alone_and_takes_workers_until_there_is_room() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::started(&world, 1, &[]).await?;
        let client = cluster.client().await?;
        for topic in ["jobs", "unread"] {
            let spec = TopicSpec::new(topic).partitions(1);
            client.create_topic(spec).await?;
        }
        send(&client, 0).await?;
        send(&client, 0).await?;
        let groups = client.groups();
        set_parked(&client, "jobs", 1, 0).await?;
        for (crashes, is_full) in [(0, false), (1, true)] {
            set_parked(&client, "unread", 190_000, crashes).await?;
            ensure!(groups.queue_status("q").await?.is_full == is_full);
        }
        check_neighbours(&client).await?;
        // This also stores the partition's end, so without the limit the first exchange would lend both jobs.
        let first = JobFilter::job(("jobs", 0), 0);
        groups.run_jobs_now("q", first).await?;

        for (offset, is_full) in [(0, true), (1, false)] {
            let mut worker = client.consumer("jobs").queue("q").open().await?;
            let job = worker.next().await.context("the queue has ended")??;
            let listing = groups.describe("q").await?.listing;
            let queue = listing.queue.context("the group is no queue")?;
            ensure!((job.offset, queue.held) == (offset, 1), "{job:?} {queue:?}");
            ensure!((queue.unfinished_max == 0) == is_full, "{queue:?}");
            _ = job.ack();
            worker.close(30 * SECOND).await?;
            set_parked(&client, "unread", 0, 0).await?;
        }
        Ok(())
    })
}
