//! Jobs with handles, beside the other work of a seed. Their workers are killed and frozen, and both their topics grow.
//!
//! Each job gets an outcome that its kind and its cancellations explain, and each wait ends. The hook hears of each job that is done
//! or given up. No job starts once its handle has said that it is cancelled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::{join_all, pending};
use parking_lot::Mutex;
use qute_client::group::{JobFilter, JobState};
use qute_client::jobs::{Cancellation, Ended, JobClient, JobHandle, Outcome, RunningJob};
use qute_client::{
    Client, ClientConfig, ConsumedRecord, ErrorKind, Failure, HandlerError, ProducerConfig, Record,
    RunPolicy, TopicSpec,
};
use tokio::time::{Instant, sleep, timeout};

use crate::jobs::{insist, one_of, up_to};
use crate::until;
use crate::world::{Host, Process};

/// The topic and its queue.
const JOBS: &str = "handled";
const OUTCOMES: &str = "handled.outcomes";
const DEAD: &str = "handled.dead";
const JOB_COUNT: u32 = 40;
/// For anything that a healed cluster owes.
const WITHIN: Duration = Duration::from_mins(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Good,
    /// Its first attempt fails.
    Flaky,
    Rejected,
    /// It kills its worker.
    Poison,
}

#[derive(Debug)]
struct Job {
    kind: Kind,
    /// Once it is known to be stored.
    handle: Option<String>,
    has_cancel: bool,
    is_cancelled: bool,
    starts_after_cancel: u32,
    heard: Vec<Outcome>,
    /// What the wait has got that began amid the faults.
    awaited: Option<Outcome>,
}

/// A record's value is its key here.
type Ledger = Arc<Mutex<BTreeMap<u32, Job>>>;

pub(crate) struct Handles {
    config: ClientConfig,
    ledger: Ledger,
    has_dead_letters: bool,
    workers: Mutex<Vec<Arc<Process>>>,
}

impl Handles {
    /// Creates the topics, and starts a worker on each host.
    pub(crate) async fn start(config: ClientConfig, hosts: [Arc<Host>; 2]) -> Result<Self> {
        let admin = Client::lazy(config.clone())?.admin();
        for topic in [JOBS, OUTCOMES, DEAD] {
            let spec = TopicSpec::new(topic).partitions(1);
            let spec = spec.config("retention_ms", "-1");
            admin.create_topic(spec).await?;
        }
        let handles = Self {
            config,
            ledger: Ledger::default(),
            has_dead_letters: one_of([false, true]),
            workers: Mutex::default(),
        };
        *handles.workers.lock() = hosts.iter().map(|host| handles.worker(host)).collect();
        Ok(handles)
    }

    fn worker(&self, host: &Arc<Host>) -> Arc<Process> {
        let process = Process::new(host, "worker with outcomes");
        let ledger = Arc::clone(&self.ledger);
        let hook = move |ended: Ended| {
            let ledger = Arc::clone(&ledger);
            async move {
                sleep(up_to(one_of([0, 200]))).await;
                let mut ledger = ledger.lock();
                let job = ledger.get_mut(&ended.record.value_str()?.parse()?);
                job.ok_or("no such job")?.heard.push(ended.outcome);
                Ok::<_, HandlerError>(())
            }
        };
        let mut policy = RunPolicy::default().concurrency(one_of([1, 4]));
        policy = policy.keep_going(true).outcomes(true).on_outcome(hook);
        if self.has_dead_letters {
            policy = policy.dead_letters(DEAD);
        }
        let (ledger, own) = (Arc::clone(&self.ledger), Arc::clone(&process));
        let handler = move |record| handle(Arc::clone(&ledger), Arc::clone(&own), record);
        let config = self.config.clone();
        process.spawn(async move {
            let ended = async {
                let client = Client::lazy(config)?;
                let jobs = client.consumer(JOBS).queue(JOBS);
                let jobs = jobs.session_timeout(Duration::from_secs(4)).open().await?;
                jobs.run(policy, handler, pending()).await
            };
            let ended = Box::pin(ended).await;
            assert!(ended.is_ok(), "a worker has failed: {ended:?}");
        });
        process
    }

    /// Replaces the workers that have ended. It never ends itself.
    async fn keep_workers(&self) {
        let keep = async |place: usize| {
            loop {
                let worker = Arc::clone(&self.workers.lock()[place]);
                worker.ended().await;
                sleep(up_to(1000)).await;
                self.workers.lock()[place] = self.worker(&worker.host);
            }
        };
        tokio::join!(keep(0), keep(1));
    }

    /// Submits, cancels and disturbs for about so long.
    pub(crate) async fn work(&self, length: Duration) -> Result<()> {
        let (end, client) = (Instant::now() + length, Client::lazy(self.config.clone())?);
        let jobs = client.jobs(JOBS);
        let follow = async |number| {
            sleep(length * number / JOB_COUNT / 2).await;
            let followed = Box::pin(self.follow(&client, &jobs, number));
            let followed = tokio::time::timeout_at(end, followed).await;
            followed.unwrap_or(Ok(()))
        };
        let all = async {
            let followed = join_all((0..JOB_COUNT).map(follow));
            let (followed, ..) = tokio::join!(followed, self.grow(&client, end), self.hit(end));
            followed.into_iter().collect()
        };
        tokio::select! {
            biased;
            ended = all => ended,
            () = self.keep_workers() => bail!("the workers are not kept"),
        }
    }

    async fn follow(&self, client: &Client, jobs: &JobClient, number: u32) -> Result<()> {
        let job = Job {
            kind: match number {
                5 => Kind::Poison,
                _ => one_of([Kind::Good, Kind::Good, Kind::Flaky, Kind::Rejected]),
            },
            handle: None,
            has_cancel: one_of([false, false, true]),
            is_cancelled: false,
            starts_after_cancel: 0,
            heard: Vec::new(),
            awaited: None,
        };
        let has_cancel = job.has_cancel;
        self.ledger.lock().insert(number, job);
        let change = |change: &dyn Fn(&mut Job)| self.ledger.lock().get_mut(&number).map(change);
        let Some(handle) = submit(client, jobs, number).await? else {
            return Ok(());
        };
        change(&|job| job.handle = Some(handle.to_string()));
        if has_cancel {
            sleep(up_to(one_of([0, 1500]))).await;
            let answer = match one_of([false, true]) {
                true => handle.stop().await,
                false => handle.cancel().await,
            };
            change(&|job| job.is_cancelled = matches!(answer, Ok(Cancellation::Cancelled)));
        }
        let outcome = handle.wait().await;
        let outcome = outcome.with_context(|| format!("waiting for job {number}"))?;
        change(&|job| job.awaited = Some(outcome.clone()));
        Ok(())
    }

    /// An outage can outlast the work, and then the topics stay as they are.
    async fn grow(&self, client: &Client, end: Instant) {
        for topic in [OUTCOMES, JOBS] {
            sleep(up_to(3000)).await;
            while Instant::now() < end && client.admin().grow_topic(topic, 2).await.is_err() {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    async fn hit(&self, end: Instant) {
        while Instant::now() < end {
            sleep(up_to(4000)).await;
            let worker = Arc::clone(&self.workers.lock()[one_of([0, 1])]);
            if one_of([false, true]) {
                worker.kill();
                continue;
            }
            worker.set_frozen(true);
            sleep(up_to(6000)).await;
            worker.set_frozen(false);
        }
    }

    /// Checks each job once the cluster is healed, and then removes all traces. Returns the number of outcomes.
    pub(crate) async fn judge(self) -> Result<usize> {
        let client = Client::lazy(self.config.clone())?;
        let outcomes = tokio::select! {
            biased;
            judged = Box::pin(self.judge_jobs(&client)) => judged?,
            () = self.keep_workers() => bail!("the workers are not kept"),
        };
        self.workers.lock().iter().for_each(|it| it.kill());
        let remove = async || {
            unless_missing(client.admin().groups().delete(JOBS).await)?;
            for topic in [JOBS, OUTCOMES, DEAD] {
                unless_missing(client.admin().delete_topic(topic).await)?;
            }
            Ok(Some(()))
        };
        until("the jobs with handles are retired", WITHIN, remove).await?;
        Ok(outcomes)
    }

    async fn judge_jobs(&self, client: &Client) -> Result<usize> {
        let is_idle = async || {
            let groups = client.admin().groups();
            let it = groups.queue_status(JOBS).await?;
            // Parked jobs can fill a queue with a small limit. This is what `qute doctor` then advises.
            if it.is_full && it.parked > 0 {
                let parked = JobFilter::state(JobState::Parked);
                groups.cancel_jobs(JOBS, parked).await?;
            }
            Ok((it.ready + it.running + it.retrying == 0).then_some(()))
        };
        until("the jobs with handles have ended", WITHIN, is_idle).await?;
        let texts = Vec::from_iter(
            (self.ledger.lock().iter())
                .filter_map(|(number, it)| Some((*number, it.handle.clone()?))),
        );
        for (number, text) in &texts {
            let handle = client.jobs(JOBS).handle(text)?;
            let outcome = timeout(WITHIN, handle.wait()).await;
            let outcome = outcome.with_context(|| format!("the wait for job {number} hangs"))?;
            let outcome = outcome.with_context(|| format!("waiting for job {number}"))?;
            let status = insist(async || handle.status().await).await;
            let job = &self.ledger.lock()[number];
            for outcome in job.awaited.iter().chain([&outcome]) {
                check(*number, job, outcome)
                    .with_context(|| format!("job {number} {job:?} has {outcome:?}"))?;
            }
            ensure!(status.outcome.is_some(), "job {number} has {status:?}");
        }
        Ok(texts.len())
    }
}

/// Some jobs take the way of an outbox. `None` if the job may not be stored.
async fn submit(client: &Client, jobs: &JobClient, number: u32) -> Result<Option<JobHandle>> {
    let mut record = Record::to(JOBS).value(number.to_string());
    if one_of([true, true, false]) {
        return Ok(jobs.submit(record).await.ok());
    }
    let handle = jobs.handle(&record.identify_job())?;
    let producer = client.producer(ProducerConfig::default())?;
    Ok(producer.send(record).await.ok().map(|_| handle))
}

async fn handle(
    ledger: Ledger,
    own: Arc<Process>,
    record: ConsumedRecord,
) -> Result<(), HandlerError> {
    let number: u32 = record.value_str()?.parse()?;
    let kind = {
        let mut ledger = ledger.lock();
        let job = ledger.get_mut(&number).ok_or("no such job")?;
        job.starts_after_cancel += u32::from(job.is_cancelled);
        job.kind
    };
    let running = RunningJob::current().ok_or("the handler has no job")?;
    running.set_progress("begun");
    sleep(up_to(one_of([10, 10, 2000]))).await;
    match kind {
        Kind::Poison => {
            own.kill();
            pending().await
        }
        Kind::Rejected => Err(Failure::never_retry("rejected").into()),
        Kind::Flaky if record.attempt == 1 => Err("flaky".into()),
        Kind::Good | Kind::Flaky => {
            running.set_result(number.to_string());
            Ok(())
        }
    }
}

fn check(number: u32, job: &Job, outcome: &Outcome) -> Result<()> {
    ensure!(
        job.starts_after_cancel == 0,
        "it has begun after it was cancelled"
    );
    match outcome {
        Outcome::Cancelled => {
            ensure!(job.has_cancel, "nobody has cancelled it");
            return Ok(());
        }
        Outcome::Done(value) => {
            let is_own = value.as_deref() == Some(number.to_string().as_bytes());
            ensure!(
                is_own && matches!(job.kind, Kind::Good | Kind::Flaky),
                "it cannot have that result"
            );
        }
        Outcome::GivenUp(cause) => {
            let is_rejected = job.kind == Kind::Rejected && cause == "rejected";
            ensure!(
                is_rejected || cause.contains("have crashed"),
                "it cannot have that cause"
            );
        }
        _ => bail!("the outcome is unknown"),
    }
    ensure!(
        job.heard.contains(outcome),
        "the hook has not heard of that"
    );
    Ok(())
}

pub(crate) fn unless_missing<T>(result: qute_client::Result<T>) -> Result<()> {
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
