//! Three workers declare one periodic job, and are frozen and killed while they store its ticks. Their clocks jump.
//!
//! S32: each tick since the declaration is stored once, and in order.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::LocalBoxFuture;
use qute_client::raw::tasks;
use qute_client::{Client, ClientConfig, Periodic, Position, Record, Schedule, TopicSpec};
use qute_env::time::unix_ms;
use tokio::time::sleep;

use super::verdict::in_time;
use super::{Run, one_of, up_to};
use crate::world::{Host, Process};

/// The topic and its queue.
const JOBS: &str = "periodic";
const DAY_MS: i64 = 86_400_000;

impl Run {
    /// The job ticks during `phase`, and so shares its outages. Returns the counts of both.
    pub(super) async fn with_periodic_job(
        &self,
        phase: LocalBoxFuture<'_, Result<BTreeMap<String, u64>>>,
    ) -> Result<BTreeMap<String, u64>> {
        let topic = TopicSpec::new(JOBS).partitions(one_of([1, 2]));
        self.client.create_topic(topic).await?;
        let every_ms = one_of([1000, 3000, 7000]);
        let mut workers = [(); 3].map(|()| {
            let host = self.cluster.new_client_host();
            self.cluster.world.network.expose_calls(host.ip);
            let process = self.start_scheduler(&host, every_ms);
            (host, process)
        });
        let mut counts = tokio::select! {
            biased;
            counts = phase => counts?,
            never = self.disturb(&mut workers, every_ms) => match never {},
        };
        let end_ms = unix_ms();
        let ticks = in_time(async || self.check_ticks(every_ms, end_ms).await).await?;
        workers.iter().for_each(|(_, process)| process.kill());
        counts.insert("jobs.ticks".to_owned(), ticks);
        Ok(counts)
    }

    fn start_scheduler(&self, host: &Arc<Host>, every_ms: u64) -> Arc<Process> {
        let process = Process::new(host, "scheduler");
        let bootstrap = self.cluster.bootstrap();
        process.spawn(async move {
            let ended = work(&bootstrap, every_ms).await;
            assert!(ended.is_ok(), "a scheduler has ended: {ended:?}");
        });
        process
    }

    async fn disturb(
        &self,
        workers: &mut [(Arc<Host>, Arc<Process>); 3],
        every_ms: u64,
    ) -> Infallible {
        loop {
            sleep(Duration::from_millis(every_ms - unix_ms() % every_ms) + up_to(20)).await;
            let (host, process) = &mut workers[one_of([0_usize, 1, 2])];
            host.step_clock(one_of([-DAY_MS, 0, DAY_MS]));
            if one_of([false, true]) {
                process.kill();
                *process = self.start_scheduler(host, every_ms);
            } else {
                process.set_frozen(true);
            }
            sleep(up_to(8000)).await;
            process.set_frozen(false);
        }
    }

    /// Returns the number of the ticks, which have to reach beyond `end_ms`.
    async fn check_ticks(&self, every_ms: u64, end_ms: u64) -> Result<u64> {
        let listed = tasks::list(&self.client).await.tasks;
        let job = listed.into_iter().find_map(|it| it.periodic);
        let job = job.context("the periodic job has no task")?;
        ensure!(job.last_tick_ms > end_ms, "the ticks have stopped: {job:?}");
        let reader = self.client.consumer(JOBS).start(Position::Start);
        let mut ticks = reader.until(Position::End).open().await?;
        let first_ms = (job.since_ms + 1).next_multiple_of(every_ms);
        let mut next_ms = first_ms;
        while let Some(tick) = ticks.next().await {
            let tick_ms = tick?.timestamp_ms.cast_unsigned();
            ensure!(
                tick_ms == next_ms,
                "tick {tick_ms} is stored in place of {next_ms}"
            );
            next_ms += every_ms;
        }
        ensure!(
            next_ms > job.last_tick_ms,
            "tick {next_ms} is reported, but not stored"
        );
        Ok((next_ms - first_ms) / every_ms)
    }
}

async fn work(bootstrap: &str, every_ms: u64) -> Result<()> {
    let client = Client::lazy(ClientConfig::new(bootstrap)?)?;
    let schedule = Schedule::every(Duration::from_millis(every_ms))?;
    let job = Periodic::new("report", schedule, Record::to(JOBS)).catch_up(Duration::MAX);
    let builder = client.consumer(JOBS).queue(JOBS).periodic(job);
    let mut jobs = loop {
        match builder.clone().open().await {
            Err(error) if error.is_retriable() => sleep(Duration::from_secs(1)).await,
            opened => break opened?,
        }
    };
    while let Some(job) = jobs.next().await {
        job?.ack();
    }
    Ok(())
}
