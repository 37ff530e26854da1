//! The handler that Rust's `run` calls: it offers the record to Python's threads or tasks, and waits for the outcome.
//!
//! ```text
//!  offered -- Python begins it ---> running --- Python settles it ---> outcome
//!     |                                |
//!     '-> withdrawn                    '-> late: it keeps its slot ---> overdue: the run fails
//! ```
//!
//! The lower ways are taken after `attempt_timeout`, or when the run drops the future. A withdrawn job has had no attempt:
//! a blocked event loop or a held GIL must not make dead letters of jobs that never ran.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::future::OptionFuture;
use pyo3::prelude::*;
use qute_client::{ConsumedRecord, Failure, HandlerError, OrderBy};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::{Error, Result};
use crate::lock;
use crate::process::Local;
use crate::record::Record;
use crate::settings::Seconds;
use crate::waker::{Waiters, Waker};

type Outcome = Result<(), HandlerError>;
/// When Python has begun a job, or `None` if Rust has withdrawn it first.
type Start = Arc<OnceLock<Option<Instant>>>;

struct Offer {
    id: u64,
    record: ConsumedRecord,
    start: Start,
    outcome: oneshot::Sender<Outcome>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    offers: VecDeque<Offer>,
    /// The late jobs that Python has not heard of.
    newly_late: Vec<u64>,
    is_closed: bool,
    idle: Waiters,
}

pub(crate) struct Jobs {
    order: OrderBy,
    state: Mutex<State>,
    attempt_timeout: Duration,
    /// How long a handler may be late.
    pub(crate) grace: Duration,
    /// Counts the late handlers.
    pub(crate) late: watch::Sender<usize>,
    /// Cancelled once a handler has exceeded the grace.
    pub(crate) overdue: CancellationToken,
    /// The jobs that are offered, running or late.
    pub(crate) unfinished: TaskTracker,
}

impl Jobs {
    pub(crate) fn new(attempt_timeout: Duration, grace: Duration, order: OrderBy) -> Self {
        Self {
            attempt_timeout,
            grace,
            order,
            state: Mutex::default(),
            late: watch::Sender::new(0),
            overdue: CancellationToken::new(),
            unfinished: TaskTracker::new(),
        }
    }

    pub(crate) async fn handle(self: Arc<Self>, record: ConsumedRecord) -> Outcome {
        let _unfinished = self.unfinished.token();
        let is_ordered = self.order == OrderBy::Partition
            || (self.order == OrderBy::Key && record.key.is_some());
        let mut attempt = self.offer(record);
        let released = || Err(Failure::release("the handler has not run to its end").into());
        let (limit, mut since) = (self.attempt_timeout, Instant::now());
        loop {
            let waiting = OptionFuture::from(attempt.outcome.as_mut());
            if let Ok(outcome) = timeout_at(since + limit, waiting).await {
                attempt.outcome = None;
                return outcome.and_then(Result::ok).unwrap_or_else(released);
            }
            match *attempt.start.get_or_init(|| None) {
                Some(began) if began > since => since = began,
                Some(_) => break,
                None => return released(),
            }
        }
        // Neither the retry nor the key's next record may run beside a late handler.
        if is_ordered && let Some(outcome) = &mut attempt.outcome {
            self.await_late(attempt.id, outcome).await;
            attempt.outcome = None;
        }
        Err(format!("the handler took longer than {limit:?}").into())
    }

    fn offer(self: &Arc<Self>, record: ConsumedRecord) -> Attempt {
        let (outcome, receiver) = oneshot::channel();
        let mut state = lock(&self.state);
        state.last_id += 1;
        let (id, start) = (state.last_id, Start::default());
        state.offers.push_back(Offer {
            id,
            record,
            start: Arc::clone(&start),
            outcome,
        });
        state.idle.wake_one();
        Attempt {
            jobs: Arc::clone(self),
            id,
            start,
            outcome: Some(receiver),
        }
    }

    pub(crate) fn poll(&self, py: Python<'_>, waker: &Waker) -> PyResult<Option<Job>> {
        let Some(offer) = self.take_offer(waker)? else {
            return Ok(None);
        };
        Ok(Some(Job {
            id: offer.id,
            start: offer.start,
            record: Py::new(py, Record::new(py, offer.record))?,
            outcome: Local::new(Mutex::new(Some(offer.outcome))),
        }))
    }

    fn take_offer(&self, waker: &Waker) -> Result<Option<Offer>> {
        let mut state = lock(&self.state);
        if state.is_closed {
            return Err(Error::Ended);
        }
        let offer = state.offers.pop_front();
        match offer {
            Some(_) => state.idle.remove(waker),
            None => state.idle.add(waker),
        }
        Ok(offer)
    }

    pub(crate) fn take_late(&self) -> Vec<u64> {
        std::mem::take(&mut lock(&self.state).newly_late)
    }

    pub(crate) fn close(&self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.idle.wake_all();
    }

    /// Has a late task cancelled, and waits for the handler's end. False if it is overdue.
    async fn await_late(&self, id: u64, outcome: &mut oneshot::Receiver<Outcome>) -> bool {
        {
            let mut state = lock(&self.state);
            state.newly_late.push(id);
            state.idle.wake_all();
        }
        let has_ended = timeout(self.grace, outcome).await.is_ok();
        lock(&self.state).newly_late.retain(|it| *it != id);
        if !has_ended {
            self.overdue.cancel();
        }
        has_ended
    }
}

/// Rust's side of a job. It lives on the runtime's thread.
struct Attempt {
    jobs: Arc<Jobs>,
    id: u64,
    start: Start,
    /// `None` once it has come.
    outcome: Option<oneshot::Receiver<Outcome>>,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Some(mut outcome) = self.outcome.take() else {
            return;
        };
        let (jobs, id) = (Arc::clone(&self.jobs), self.id);
        if self.start.get_or_init(|| None).is_none() {
            lock(&jobs.state).offers.retain(|it| it.id != id);
            return;
        }
        jobs.late.send_modify(|count| *count += 1);
        self.jobs.unfinished.spawn(async move {
            if jobs.await_late(id, &mut outcome).await {
                jobs.late.send_modify(|count| *count -= 1);
            }
        });
    }
}

/// One attempt at a record. The first outcome counts.
#[pyclass(frozen, module = "qute_client._native")]
pub(crate) struct Job {
    #[pyo3(get)]
    id: u64,
    #[pyo3(get)]
    record: Py<Record>,
    start: Start,
    outcome: Local<Mutex<Option<oneshot::Sender<Outcome>>>>,
}

impl Job {
    fn settle(&self, outcome: Outcome) -> Result<()> {
        if let Some(sender) = lock(self.outcome.get()?).take() {
            // Nobody waits for an overdue handler.
            let _ = sender.send(outcome);
        }
        Ok(())
    }
}

#[pymethods]
impl Job {
    /// Starts the attempt's clock. False if the job is withdrawn, and must not run.
    fn begin(&self) -> bool {
        self.start.get_or_init(|| Some(Instant::now())).is_some()
    }

    fn succeed(&self) -> Result<()> {
        self.settle(Ok(()))
    }

    fn fail(&self, reason: String) -> Result<()> {
        self.settle(Err(reason.into()))
    }

    fn give_up(&self, reason: String) -> Result<()> {
        self.settle(Err(Failure::never_retry(reason).into()))
    }

    fn retry_after(&self, pause: Seconds, reason: String) -> Result<()> {
        self.settle(Err(Failure::retry_after(pause.0, reason).into()))
    }

    /// Gives the record back without counting the attempt, as dropping the job does.
    fn release(&self) -> Result<()> {
        *lock(self.outcome.get()?) = None;
        Ok(())
    }
}
