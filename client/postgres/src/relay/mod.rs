//! The relay of an outbox, over any [`Store`]. It is no part of the stable interface. ADR 33 has the reasons, and S41 the rule.
//!
//! ```text
//!  new rows --route--> lanes, one for each partition --batch, written first--> append under a mark --> delete
//!      |                   |
//!      '-------------------'--> set aside
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `store.rs` | what the database keeps |
//! | `send.rs` | the calls of Qute, and which failures are the fault of a row |
//! | `lane.rs` | the life of a batch |
//! | `topic.rs` | routing, and the order of keys when a topic changes |
//! | `active.rs` | the rounds of the relay that has the lease |
//! | `report.rs` | its task, for `qute doctor` |

mod active;
mod lane;
mod report;
mod send;
pub mod store;
mod topic;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_client::{Client, raw};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use self::active::Active;
use self::report::Task;
use self::store::Store;
use crate::error::{Error, Result};

/// How often a relay asks for the lease.
const STANDBY_PAUSE: Duration = Duration::from_millis(250);
/// How long a relay that is cut off leaves the lease to the others.
const YIELD_PAUSE: Duration = Duration::from_secs(1);
/// How long a stopping relay waits for its batches, and how long it takes at most.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The search for overdue rows passes all deleted ones that an old snapshot keeps. So it pauses for so many times its length.
const OVERDUE_PAUSES: u32 = 100;
const OVERDUE_PAUSE_MAX: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Relays until `stop` resolves or the client is closed. Rows are set aside once their topic has been missing or denied for `grace`.
///
/// # Errors
/// What the store refuses for good before it has answered once.
pub async fn run(
    client: &Client,
    store: &mut dyn Store,
    grace: Duration,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let (stopping, is_stopping) = watch::channel(false);
    let mut work = serve(client, store, grace, is_stopping);
    tokio::select! {
        biased;
        result = &mut work => return result,
        () = stop => {}
        () = raw::closing(client) => {}
    }
    stopping.send_replace(true);
    timeout(STOP_TIMEOUT, work).await.unwrap_or(Ok(()))
}

fn serve<'a>(
    client: &'a Client,
    store: &'a mut dyn Store,
    grace: Duration,
    mut stop: watch::Receiver<bool>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (mut task, mut has_started) = (None, false);
        let mut warnings = Warnings::default();
        while !*stop.borrow() {
            let result = match store.acquire().await {
                Ok(Some(state)) => {
                    has_started = true;
                    let task = task.insert(Task::new(client, &state));
                    lead(Active::new(client, state, grace), store, task, &mut stop).await
                }
                Ok(None) => {
                    if task.take().is_some() || !has_started {
                        info!("another relay is active, and this one stands by");
                    }
                    has_started = true;
                    Ok(())
                }
                Err(error) if !has_started && is_misconfigured(&error) => return Err(error),
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                if warnings.is_due("database") {
                    warn!(%error, "the relay cannot use its database: retrying");
                }
                task.iter().for_each(|task| task.failed(&error));
            }
            _ = timeout(STANDBY_PAUSE, stop.wait_for(|is_stopping| *is_stopping)).await;
        }
        Ok(())
    })
}

/// Relays until the lease is lost or given up.
async fn lead(
    mut active: Active<'_>,
    store: &mut dyn Store,
    task: &Task,
    stop: &mut watch::Receiver<bool>,
) -> Result<()> {
    info!(task = task.name(), "this relay is active");
    let (mut overdue, mut search_at) = (Vec::new(), Instant::now());
    let mut reported_at: Option<Instant> = None;
    while !*stop.borrow() && !active.is_cut_off {
        if !active.round(store).await? {
            return Ok(());
        }
        // A cause that is new is reported sooner.
        let interval = report::INTERVAL / if active.has_refused { 10 } else { 1 };
        if reported_at.is_none_or(|it| it.elapsed() >= interval) {
            let refused = store.refused().await?;
            let began = Instant::now();
            if search_at <= began {
                overdue = store.overdue().await?;
                search_at =
                    Instant::now() + (began.elapsed() * OVERDUE_PAUSES).min(OVERDUE_PAUSE_MAX);
            }
            task.succeeded(&active, &overdue, refused);
            if !std::mem::take(&mut active.has_refused) {
                active.probe();
            }
            reported_at = Some(Instant::now());
        }
        tokio::select! {
            paused = active.pause() => paused?,
            _ = stop.changed() => {}
        }
    }
    if active.is_cut_off {
        warn!("this relay cannot use the cluster, so it lets any other relay take over");
    }
    active.stop(store, Instant::now() + DRAIN_TIMEOUT).await?;
    _ = timeout(YIELD_PAUSE, stop.wait_for(|is_stopping| *is_stopping)).await;
    Ok(())
}

/// Whether waiting does not help: a table or a right is missing, the login is refused, or the database does not exist.
fn is_misconfigured(error: &Error) -> bool {
    let class = error.code().and_then(|code| code.get(..2));
    matches!(error, Error::Setup(_)) || matches!(class, Some("28" | "3D" | "42"))
}

/// Lets each kind of warning through once in a while.
#[derive(Debug, Default)]
struct Warnings(BTreeMap<&'static str, Instant>);

impl Warnings {
    fn is_due(&mut self, kind: &'static str) -> bool {
        let last = self.0.get(kind);
        let is_due = last.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.0.insert(kind, Instant::now());
        }
        is_due
    }
}
