//! The handler that Rust's `run` calls: it offers the record to Python's threads or tasks, and waits for the outcome.
//!
//! ```text
//!  offered -- Python begins it ---> running --- Python settles it ---> outcome
//!     |                                |
//!     '-> withdrawn                    '-> late: Rust's run watches it until it ends
//! ```
//!
//! The lower ways are taken after `attempt_timeout`, or when the run drops the future. A withdrawn job has had no attempt:
//! a blocked event loop or a held GIL must not make dead letters of jobs that never ran.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::future::OptionFuture;
use pyo3::prelude::*;
use qute_client::{ConsumedRecord, Failure, HandlerError, LateHandler, Stall};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error::{Error, Result};
use crate::lock;
use crate::process::Local;
use crate::record::Record;
use crate::settings::Seconds;
use crate::waker::{Waiters, Waker};

type Outcome = Result<(), HandlerError>;
type Unsettled = (oneshot::Sender<Outcome>, TaskTrackerToken);
/// When Python has begun a job, or `None` if Rust has withdrawn it first.
type Start = Arc<OnceLock<Option<Instant>>>;
/// The topic, the partition and the offset of a job.
pub(crate) type Place = (Arc<str>, u32, u64);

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
    late: BTreeMap<u64, (Place, watch::Sender<Stall>)>,
    /// The late jobs that Python has not heard of.
    newly_late: Vec<u64>,
    is_closed: bool,
    idle: Waiters,
}

pub(crate) struct Jobs {
    /// The handlers are tasks or processes, and not threads.
    pub(crate) can_cancel: bool,
    state: Mutex<State>,
    attempt_timeout: Duration,
    /// How long a handler may be late.
    pub(crate) grace: Duration,
    /// The jobs that Python has taken and not settled.
    taken: TaskTracker,
    /// The jobs that are offered, running, or late within the grace.
    pub(crate) unfinished: TaskTracker,
}

impl Jobs {
    pub(crate) fn new(attempt_timeout: Duration, grace: Duration, can_cancel: bool) -> Self {
        Self {
            attempt_timeout,
            grace,
            can_cancel,
            state: Mutex::default(),
            taken: TaskTracker::new(),
            unfinished: TaskTracker::new(),
        }
    }

    pub(crate) async fn handle(self: Arc<Self>, record: ConsumedRecord) -> Outcome {
        let _unfinished = self.unfinished.token();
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
        match attempt.abandon() {
            Some(stall) => Err(LateHandler::new(limit, stall, self.can_cancel).into()),
            None => released(),
        }
    }

    fn offer(self: &Arc<Self>, record: ConsumedRecord) -> Attempt {
        let (outcome, receiver) = oneshot::channel();
        let place = (Arc::clone(&record.topic), record.partition, record.offset);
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
            place,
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
            outcome: Local::new(Mutex::new(Some((offer.outcome, self.taken.token())))),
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

    pub(crate) fn late(&self) -> Vec<(u64, Place)> {
        let state = lock(&self.state);
        state
            .late
            .iter()
            .map(|(id, (place, _))| (*id, place.clone()))
            .collect()
    }

    pub(crate) fn explain(&self, id: u64, stall: Stall) {
        if let Some((_, sender)) = lock(&self.state).late.get(&id) {
            sender.send_replace(stall);
        }
    }

    async fn await_late(
        self: Arc<Self>,
        id: u64,
        mut outcome: oneshot::Receiver<Outcome>,
        unfinished: TaskTrackerToken,
    ) {
        let has_ended = timeout(self.grace, &mut outcome).await.is_ok();
        // The run's end does not wait for an overdue handler.
        let _unfinished = has_ended.then_some(unfinished);
        if !has_ended {
            let _ = outcome.await;
        }
        let mut state = lock(&self.state);
        state.newly_late.retain(|it| *it != id);
        state.late.remove(&id);
    }
}

/// Rust's side of a job. It lives on the runtime's thread.
struct Attempt {
    jobs: Arc<Jobs>,
    place: Place,
    id: u64,
    start: Start,
    /// `None` once it has come.
    outcome: Option<oneshot::Receiver<Outcome>>,
}

impl Attempt {
    /// Withdraws the job, or has its handler cancelled. In that case it returns a channel that closes at the handler's end.
    fn abandon(&mut self) -> Option<watch::Receiver<Stall>> {
        let outcome = self.outcome.take()?;
        let (jobs, id) = (&self.jobs, self.id);
        let mut state = lock(&jobs.state);
        if self.start.get_or_init(|| None).is_none() {
            state.offers.retain(|it| it.id != id);
            return None;
        }
        // Python's watchdog corrects this, unless the GIL is held.
        let (sender, stall) = watch::channel(match jobs.taken.len() {
            1 => Stall::Blocking,
            _ => Stall::Unknown,
        });
        state.late.insert(id, (self.place.clone(), sender));
        state.newly_late.push(id);
        state.idle.wake_all();
        drop(state);
        tokio::spawn(Arc::clone(jobs).await_late(id, outcome, jobs.unfinished.token()));
        Some(stall)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.abandon();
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
    outcome: Local<Mutex<Option<Unsettled>>>,
}

impl Job {
    fn settle(&self, outcome: Outcome) -> Result<()> {
        if let Some((sender, _)) = lock(self.outcome.get()?).take() {
            // Nobody waits for a withdrawn job.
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
