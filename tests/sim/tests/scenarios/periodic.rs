//! Periodic jobs through kills, wrong clocks, new leaders and deleted records.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use qute_client::group::{JobState, PeriodicStatus};
use qute_client::{Client, ClientConfig, ConsumedRecord, Periodic, Record, RunPolicy, Schedule};
use qute_env::random::rng;
use qute_env::time::unix_ms;
use qute_sim::world::net::CallFault;
use qute_sim::world::{Host, Process};
use rand::RngExt as _;

use crate::harness::*;
use crate::recovery::set_feature_level_max;

const YEAR_MS: i64 = 365 * 86_400_000;

fn start_worker(cluster: &Cluster, host: &Arc<Host>, every_ms: i64) -> Arc<Process> {
    let (process, bootstrap) = (Process::new(host, "worker"), cluster.bootstrap());
    process.spawn(async move {
        let ended = work(&bootstrap, every_ms).await;
        assert!(ended.is_ok(), "a worker has ended: {ended:?}");
    });
    process
}

async fn work(bootstrap: &str, every_ms: i64) -> Result<()> {
    let client = Client::lazy(ClientConfig::new(bootstrap)?)?;
    let schedule = Schedule::every(Duration::from_millis(every_ms.cast_unsigned()))?;
    let job = Periodic::new("report", schedule, Record::to("jobs")).catch_up(Duration::MAX);
    let mut jobs = client
        .consumer("jobs")
        .queue("q")
        .periodic(job)
        .open()
        .await?;
    while let Some(job) = jobs.next().await {
        job?.ack();
    }
    Ok(())
}

async fn status_when(
    client: &Client,
    what: &str,
    holds: impl Fn(&PeriodicStatus) -> bool,
) -> Result<PeriodicStatus> {
    poll::until(what, LONG, async || {
        Ok(client
            .groups()
            .queue_status("q")
            .await?
            .periodic
            .pop()
            .filter(&holds))
    })
    .await
}

/// Each tick from the first one on is stored once, in order, and not before its time. Returns their number.
fn check_ticks(records: &[ConsumedRecord], first_ms: u64, every_ms: i64) -> Result<i64> {
    let mut count = 0;
    for tick in records
        .iter()
        .filter(|it| it.headers.iter().any(|it| it.name == Periodic::HEADER))
    {
        let expected_ms = first_ms.cast_signed() + count * every_ms;
        ensure!(
            tick.timestamp_ms == expected_ms,
            "not tick {expected_ms}: {tick:?}"
        );
        ensure!(
            tick.broker_time_ms.cast_signed() + 100 >= expected_ms,
            "too early: {tick:?}"
        );
        count += 1;
    }
    Ok(count)
}

#[test]
fn s32_three_workers_with_kills_and_clock_steps_store_each_tick_once() -> Result<()> {
    const EVERY_MS: i64 = 2000;
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("jobs", 1, 3).await?;
        let client = cluster.client().await?;
        let hosts = [YEAR_MS, 0, -YEAR_MS].map(|ahead_ms| {
            let host = cluster.new_client_host();
            host.step_clock(ahead_ms);
            world.network.expose_calls(host.ip);
            host
        });
        let mut workers = hosts
            .each_ref()
            .map(|it| start_worker(&cluster, it, EVERY_MS));
        status_when(&client, "a tick", |it| it.last_tick_ms.is_some()).await?;
        let first_ms = cluster.read("jobs", |it| it).await?[0]
            .timestamp_ms
            .cast_unsigned();
        for round in 0..6_usize {
            cluster.produce("jobs", "ordinary").await?;
            let fault = [CallFault::LostAnswer, CallFault::LateRequest][round % 2];
            world.network.set_call_fault(fault, true);
            let (killed, frozen) = (round % 3, (round + 1) % 3);
            // The faults come while the workers store a tick.
            let until_tick_ms = unix_ms().next_multiple_of(EVERY_MS.cast_unsigned()) - unix_ms();
            let pause_ms = until_tick_ms + rng().random_range(0..20_u64);
            sleep(Duration::from_millis(pause_ms)).await;
            workers[killed].kill();
            workers[frozen].set_frozen(true);
            // Each broker dies once, and so do the leader and the coordinator.
            let brokers = round / 2..round.div_ceil(2);
            cluster.machines[brokers.clone()]
                .iter()
                .for_each(Machine::kill);
            hosts[frozen].step_clock(rng().random_range(-YEAR_MS..YEAR_MS));
            sleep(Duration::from_secs(3)).await;
            world.network.set_call_fault(fault, false);
            workers[frozen].set_frozen(false);
            workers[killed] = start_worker(&cluster, &hosts[killed], EVERY_MS);
            cluster.start_some(brokers).await?;
        }
        let end_ms = unix_ms();
        status_when(&client, "all ticks", |it| it.last_tick_ms > Some(end_ms)).await?;
        let count = check_ticks(&cluster.read("jobs", |it| it).await?, first_ms, EVERY_MS)?;
        ensure!(
            count > (end_ms - first_ms).cast_signed() / EVERY_MS,
            "only {count} ticks"
        );
        workers.iter().for_each(|it| it.kill());
        cluster.stop().await
    })
}

#[test]
fn yearly_tick_outlasts_its_record_and_doctor_names_a_job_that_has_stopped() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic("jobs", 1, 1).await?;
        let (client, host) = (cluster.client().await?, cluster.new_client_host());
        let worker = start_worker(&cluster, &host, YEAR_MS);
        let declared = status_when(&client, "the job", |it| it.next_tick_ms.is_some()).await?;
        cluster.machines[0].host.step_clock(YEAR_MS);
        status_when(&client, "its tick", |it| it.last_tick_ms.is_some()).await?;
        let first_ms = declared.next_tick_ms.context("no next tick")?;
        ensure!(check_ticks(&cluster.read("jobs", |it| it).await?, first_ms, YEAR_MS)? == 1);

        worker.kill();
        client.trim("jobs", 0, 1).await?;
        cluster.stop().await?;
        sleep(Duration::from_secs(61)).await;
        cluster.start_all().await?;
        status_when(&client, "the late job", |it| it.is_late).await?;
        let doctor = cluster
            .qute(["doctor", "--output", "json"])
            .await?
            .json()?
            .to_string();
        ensure!(
            doctor.contains("no worker of queue q stores the ticks"),
            "{doctor}"
        );

        let worker = start_worker(&cluster, &host, YEAR_MS);
        status_when(&client, "the next worker", |it| !it.is_late).await?;
        ensure!(cluster.read("jobs", |it| it).await?.is_empty());
        let described = cluster
            .run("queue describe q --output json")
            .await?
            .json()?;
        ensure!(
            described["periodic"][0]["last_tick_ms"] == first_ms,
            "{described}"
        );

        cluster.machines[0].host.step_clock(-YEAR_MS);
        status_when(&client, "the clock's error", |it| it.error.is_some()).await?;
        worker.kill();
        cluster.stop().await
    })
}

#[test]
fn s25_level_4_refuses_a_periodic_job_and_stores_no_cause_of_a_parked_one() -> Result<()> {
    scenario(async |world| {
        set_feature_level_max("4");
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic("jobs", 1, 1).await?;
        let refused = work(&cluster.bootstrap(), 1000).await;
        let refused = refused.err().context("declared at level 4")?.to_string();
        ensure!(refused.contains("feature level 5"), "{refused}");
        ensure!(cluster.read("jobs", |it| it).await?.is_empty());

        cluster.produce("jobs", "a\n").await?;
        let client = cluster.client().await?;
        let worker = client.consumer("jobs").queue("q").open().await?;
        let policy = RunPolicy::default().attempts_max(1);
        let reject = |_: ConsumedRecord| std::future::ready(Err::<(), _>(std::fmt::Error));
        let ended = worker.run(policy, reject, std::future::pending()).await;
        ensure!(ended.is_err());
        let parked = client
            .groups()
            .list_jobs("q", Some(JobState::Parked), None, 9)
            .await?;
        ensure!(parked.len() == 1 && parked[0].cause.is_none(), "{parked:?}");
        cluster.stop().await
    })
}
