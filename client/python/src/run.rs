//! Rust's `run` as a task, which ends once Python's handlers have ended, too.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use qute_client::{OrderBy, RunEnd, RunPolicy, RunReport};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::call::Call;
use crate::connection::Connector;
use crate::error::{Error, Result};
use crate::jobs::{Job, Jobs};
use crate::process::Local;
use crate::reader::Reader;
use crate::waker::Waker;

/// A cancelled task needs some turns of its loop to end, however short `stop_timeout` is.
const CANCEL_GRACE_MIN: Duration = Duration::from_secs(1);

struct Shared {
    reader: Arc<Reader>,
    policy: RunPolicy,
    jobs: Arc<Jobs>,
    /// The handlers are tasks, and not threads.
    can_cancel: bool,
    aborted: CancellationToken,
}

impl Shared {
    async fn run(&self) -> Result<RunReport> {
        let consumer = match self.reader.take().await {
            Err(Error::Ended) => return Ok(RunReport::default()),
            taken => taken?,
        };
        let stopping = &self.reader.stopping;
        let running = async {
            let jobs = Arc::clone(&self.jobs);
            let handler = move |record| Arc::clone(&jobs).handle(record);
            let report = consumer
                .run(self.policy.clone(), handler, stopping.cancelled())
                .await;
            stopping.cancel();
            self.jobs.unfinished.close();
            report
        };
        let (report, ()) = tokio::join!(running, self.await_handlers());
        let report = report?;
        match self.jobs.overdue.is_cancelled() || *self.jobs.late.borrow() > 0 {
            true => Err(Error::LateHandler),
            false => Ok(report),
        }
    }

    /// Stops the run if a handler is overdue, and gives the others their time after a stop.
    async fn await_handlers(&self) {
        let (jobs, stopping) = (&self.jobs, &self.reader.stopping);
        stopping.run_until_cancelled(jobs.overdue.cancelled()).await;
        stopping.cancel();
        match self.can_cancel {
            true => jobs.unfinished.wait().await,
            false => drop(timeout(jobs.grace, jobs.unfinished.wait()).await),
        }
    }
}

#[pyclass(frozen, module = "qute_client._native")]
pub(crate) struct Run {
    connector: Arc<Connector>,
    shared: Local<Arc<Shared>>,
    #[pyo3(get)]
    concurrency: usize,
    /// For how many seconds a handler may go on after it should have ended.
    #[pyo3(get)]
    grace: f64,
}

impl Run {
    pub(crate) fn new(
        connector: Arc<Connector>,
        reader: Arc<Reader>,
        policy: RunPolicy,
        order: OrderBy,
        can_cancel: bool,
    ) -> Self {
        let (concurrency, attempt_timeout, mut grace) = policy.limits();
        if can_cancel {
            grace = grace.max(CANCEL_GRACE_MIN);
        }
        // Only the jobs know when Python begins an attempt.
        let jobs = Arc::new(Jobs::new(attempt_timeout, grace, order));
        let policy = policy.attempt_timeout(Duration::MAX);
        let shared = Shared {
            reader,
            policy: policy.late_handlers(jobs.late.subscribe()),
            jobs,
            can_cancel,
            aborted: CancellationToken::new(),
        };
        Self {
            connector,
            shared: Local::new(Arc::new(shared)),
            concurrency,
            grace: grace.as_secs_f64(),
        }
    }
}

#[pymethods]
impl Run {
    fn start(&self) -> Result<Call> {
        let shared = Arc::clone(self.shared.get()?);
        Call::spawn(async move {
            tokio::select! {
                biased;
                () = shared.aborted.cancelled() => Err(Error::Closed("the run was interrupted")),
                report = shared.run() => report.map(ReportFields::from),
            }
        })
    }

    /// Raises `EOFError` after `abort`.
    fn poll_job(&self, py: Python<'_>, waker: &Waker) -> PyResult<Option<Job>> {
        self.shared.get()?.jobs.poll(py, waker)
    }

    /// Takes the ids of the jobs whose handlers should be cancelled. They wake those who wait in `poll_job`.
    fn take_late(&self) -> Result<Vec<u64>> {
        Ok(self.shared.get()?.jobs.take_late())
    }

    fn is_client_closed(&self) -> bool {
        self.connector.check_open().is_err()
    }

    /// Lets the running handlers finish, and starts no others.
    fn stop(&self) -> Result<()> {
        self.shared.get()?.reader.stop();
        Ok(())
    }

    /// Ends the run at once. Later outcomes do not count, and the member leaves in the background.
    fn abort(&self) {
        if let Ok(shared) = self.shared.get() {
            shared.aborted.cancel();
            shared.jobs.close();
        }
    }
}

/// Becomes a dictionary with the fields of Python's `RunReport`.
#[derive(IntoPyObject)]
struct ReportFields {
    handled: u64,
    failed_attempts: u64,
    dead_lettered: u64,
    parked: u64,
    interrupted: u64,
    skipped: u64,
    end_reached: bool,
}

impl From<RunReport> for ReportFields {
    fn from(report: RunReport) -> Self {
        Self {
            handled: report.handled,
            failed_attempts: report.failed_attempts,
            dead_lettered: report.dead_lettered,
            parked: report.parked,
            interrupted: report.interrupted,
            skipped: report.skipped,
            end_reached: report.end == RunEnd::EndReached,
        }
    }
}
