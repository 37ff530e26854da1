//! Workers of a queue in an outage, beside one that has crashed, and at the memory limit.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use qute_client::group::{JobFilter, JobState, PartitionId, SavedJobs, SavedPartition, SavedQueue};
use qute_client::{
    Client, ConsumedRecord, HandlerError, ProducerConfig, Record, RunPolicy, TopicSpec,
};
use qute_sim::world::Process;
use qute_sim::{Cluster, scenario};
use tokio::time::sleep;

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

/// Makes the first offsets of a topic parked jobs of `q`, each with a span of its own. They need no records.
async fn set_parked(client: &Client, topic: &str, end: u64) -> Result<()> {
    let id = PartitionId {
        topic: client.describe_topic(topic).await?.id,
        partition: 0,
    };
    let parked = |offset: u64| SavedJobs {
        offsets: offset..offset + 1,
        state: JobState::Parked,
        due_ms: 0,
        attempts: 0,
        crashes: 0,
        since_ms: 0,
    };
    let jobs = (0..end).map(parked).collect();
    let saved = SavedQueue {
        is_paused: false,
        partitions: [(id, SavedPartition { end, jobs })].into(),
    };
    Ok(client.groups().restore_queue("q", &saved).await?)
}

// In real time, an unoptimized broker on a busy machine can take longer for a page of jobs than the client waits.
#[test]
fn queue_at_the_memory_limit_takes_workers_and_lends_no_new_jobs_until_there_is_room() -> Result<()>
{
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
        set_parked(&client, "jobs", 1).await?;
        // At 224 bytes each, the last page passes the 40 MiB above which no ordinary member may join.
        set_parked(&client, "unread", 190_000).await?;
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
            set_parked(&client, "unread", 0).await?;
        }
        Ok(())
    })
}
