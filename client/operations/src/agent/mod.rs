//! Does the upkeep of a cluster: compaction, lag, archives, backups and mirrors.
//!
//! ```text
//!  metadata watch --> topics --+--> holds: every agent adds the groups of its archives and mirrors to retention_groups
//!                              '--> tables: those that hash to this agent
//!  group qute-agent --> one owner for the lag, and one for each archive and mirror
//! ```
//!
//! An agent keeps nothing that it could not lose. Ownership only saves work: each task is safe if two processes run it.
//!
//! | file | holds |
//! | --- | --- |
//! | `options.rs`, `status.rs` | what an agent does, and what it has done |
//! | `connection.rs` | which cluster is behind a bootstrap list |
//! | `context.rs`, `problems.rs` | what the tasks share, and their retries; warnings that are not repeated |
//! | `group.rs` | the agents' group, and owners |
//! | `topics.rs`, `rights.rs` | the list of topics; whether the agent may see all of them |
//! | `holds.rs` | `retention_groups` |
//! | `tables.rs`, `lag.rs`, `archives.rs`, `mirrors.rs` | one kind of task each |

mod archives;
mod connection;
mod context;
mod group;
mod holds;
mod lag;
mod mirrors;
mod options;
mod problems;
mod rights;
mod status;
mod tables;
mod topics;

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::observer::Observer;
use context::Context;
pub use options::{ArchiveTask, CompactTask, LagTask, MeasureLag, MirrorTask, Options};
use problems::Problems;
pub use status::Status;

const CONNECT_PAUSE: Duration = Duration::from_secs(1);
/// How long tasks may take to commit and to leave their groups.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs an agent until `stop` is cancelled. Every failure is told to the observer and retried.
///
/// # Cancel safety
/// As after a crash, a mirror repeats the records since its last commit.
pub fn run<'a>(
    options: &'a Options,
    observer: &'a dyn Observer,
    status: &'a watch::Sender<Status>,
    stop: &'a CancellationToken,
) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        let problems = Problems::new(observer);
        let connect = || stop.run_until_cancelled(connection::connect(&options.cluster));
        while let Some(connected) = connect().await {
            match connected {
                Ok(client) => {
                    problems.solved("cluster");
                    let context = Context {
                        options,
                        observer,
                        status,
                        problems: &problems,
                        client,
                        stop: stop.child_token(),
                        topics: watch::Sender::default(),
                    };
                    serve(&context).await;
                    status.send_replace(Status::default());
                }
                Err(error) => problems.failed("cluster", &error),
            }
            stop.run_until_cancelled(sleep(CONNECT_PAUSE)).await;
        }
    })
}

/// Returns after a stop, or when another cluster has taken this one's place. A client never changes its cluster (S28), so
/// nothing that was begun here reaches the next one.
async fn serve(context: &Context<'_>) {
    if let Some(id) = qute_client::raw::cluster_id(&context.client) {
        context.observer.inform(format!("serving cluster {id}"));
    }
    let on_contact = |has_contact: bool| match has_contact {
        true => context.problems.solved("cluster"),
        false => context
            .problems
            .warn("cluster", "no broker answers; trying again"),
    };
    let overdue = async {
        let replaced = connection::replaced(&context.client, &on_contact);
        if context.stop.run_until_cancelled(replaced).await.is_some() {
            let warning =
                "the brokers belong to another cluster now, and the agent goes on with that one";
            return context.observer.warn(warning);
        }
        sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = overdue => {}
        _ = tasks(context).count() => {}
    }
}

fn tasks<'a>(context: &'a Context<'a>) -> FuturesUnordered<LocalBoxFuture<'a, ()>> {
    let options = context.options;
    let mut tasks = vec![topics::follow(context), rights::watch(context)];
    tasks.extend(options.compact.iter().map(|it| tables::keep(context, it)));
    tasks.extend(options.lag.iter().map(|it| lag::keep(context, it)));
    tasks.extend(
        options
            .archives
            .iter()
            .map(|it| archives::keep(context, it)),
    );
    tasks.extend(options.mirrors.iter().map(|it| mirrors::keep(context, it)));
    FuturesUnordered::from_iter(tasks)
}
