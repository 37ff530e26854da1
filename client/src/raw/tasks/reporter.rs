//! Reports in the background, which never fail or hold up the work.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_proto::task::Kind;
use qute_proto::v1::TaskOutcome;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::reports::{self, Report};
use crate::client::Client;
use crate::error::{Code, Error, ErrorKind, Result};
use crate::trace;

/// The time between two calls. No task is late within several times that.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after a final refusal, each of which can be a line in the audit log.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Records the tasks of one group. Cheap to clone; after the last clone, it tries once more to send what is left.
#[derive(Clone)]
pub struct Reporter {
    sender: Arc<Sender>,
    wake: mpsc::Sender<()>,
}

impl Reporter {
    /// Asks nobody before the first report.
    #[must_use]
    pub fn new(client: &Client, group: &str) -> Self {
        let sender = Arc::new(Sender {
            client: client.clone(),
            group: group.to_owned(),
            pending: Mutex::default(),
            has_warned: tokio::sync::Mutex::new(false),
        });
        let (wake, woken) = mpsc::channel(1);
        client.shared.runtime.spawn(Arc::clone(&sender).run(woken));
        Self { sender, wake }
    }

    /// Queues a report. It replaces a waiting one of the same task and outcome, so any rate is fine.
    pub fn report(&self, report: Report) {
        let key = (report.kind, report.name.clone(), report.outcome.to_wire());
        let mut pending = self.sender.pending.lock();
        let sequence = pending.next_sequence();
        pending.reports.insert(key, (sequence, report));
        // If the channel is full, the task will wake anyway.
        let _ = self.wake.try_send(());
    }

    /// Queues the removal of a task, in place of its waiting reports.
    pub fn forget(&self, kind: Kind, name: &str) {
        let mut pending = self.sender.pending.lock();
        let sequence = pending.next_sequence();
        pending
            .reports
            .retain(|_, (_, it)| it.kind != kind || it.name != name);
        pending.removals.insert((kind, name.to_owned()), sequence);
        let _ = self.wake.try_send(());
    }

    /// Sends what is waiting, for two seconds at most.
    ///
    /// # Cancel safety
    /// Safe: what is not answered keeps waiting.
    pub async fn flush(&self) {
        let _ = timeout(FLUSH_TIMEOUT, self.sender.send()).await;
    }
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

/// What the coordinator has not answered yet, each with its sequence number.
#[derive(Clone, Default)]
struct Pending {
    sequence: u64,
    reports: BTreeMap<(Kind, String, TaskOutcome), (u64, Report)>,
    removals: BTreeMap<(Kind, String), u64>,
}

impl Pending {
    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn remove_through(&mut self, last: u64) {
        self.reports.retain(|_, (sequence, _)| *sequence > last);
        self.removals.retain(|_, sequence| *sequence > last);
    }
}

struct Sender {
    client: Client,
    group: String,
    pending: Mutex<Pending>,
    /// Held during a call, so that a flush does not overtake it.
    has_warned: tokio::sync::Mutex<bool>,
}

impl Sender {
    async fn run(self: Arc<Self>, mut woken: mpsc::Receiver<()>) {
        let mut is_retry = false;
        while is_retry || woken.recv().await.is_some() {
            let error = self.send().await.err();
            is_retry = error.as_ref().is_some_and(Error::is_retriable) && !woken.is_closed();
            let is_refused = error.is_some_and(|it| !it.is_retriable());
            sleep(if is_refused { REFUSED_PAUSE } else { PAUSE }).await;
        }
    }

    /// Sends what is waiting. After a retriable error, it keeps waiting.
    async fn send(&self) -> Result<()> {
        let mut has_warned = self.has_warned.lock().await;
        let pending = self.pending.lock().clone();
        let last = pending.sequence;
        let result = self.deliver(pending).await;
        let refusals = match &result {
            Err(error) if error.is_retriable() => return Err(error.clone()),
            Err(error) => std::slice::from_ref(error),
            Ok(refusals) => refusals.as_slice(),
        };
        self.pending.lock().remove_through(last);
        // A deleted table needs no task.
        let matters =
            |it: &&Error| it.exact() != Code::UnknownTopic && it.kind() != ErrorKind::Closed;
        if !*has_warned && let Some(error) = refusals.iter().find(matters) {
            *has_warned = true;
            warn!(
                target: trace::GROUP, group = self.group.as_str(), %error,
                "a task is not recorded, so the cluster will not notice when it stops"
            );
        }
        result.map(drop)
    }

    /// Returns the refusals of single tasks.
    async fn deliver(&self, pending: Pending) -> Result<Vec<Error>> {
        let mut refusals = Vec::new();
        for (kind, name) in pending.removals.into_keys() {
            match reports::forget(&self.client, &self.group, kind, &name).await {
                Err(error) if error.is_retriable() => return Err(error),
                result => refusals.extend(result.err()),
            }
        }
        let by_sequence: BTreeMap<u64, Report> = pending.reports.into_values().collect();
        let ordered = Vec::from_iter(by_sequence.into_values());
        let results = reports::report(&self.client, &self.group, &ordered).await?;
        refusals.extend(results.into_iter().filter_map(|it| it.err()));
        Ok(refusals)
    }
}
