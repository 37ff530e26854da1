//! Which tables this agent compacts: those with consent that hash to it. [`compact::keep`] runs their rounds.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use qute_client::raw::tasks::{self, AGENT_GROUP, Kind};
use qute_client::raw::{Consent, Membership};
use qute_proto::partition::hash_of;
use qute_proto::topic::COMPACT_GROUP;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::context::{Context, Topics};
use super::group::{POLL_INTERVAL, join, members};
use super::options::CompactTask;
use super::problems::of_cluster;
use crate::compact;
use crate::error::Error;
use crate::tasks::AGENT;
use crate::text::counted;

const SUBJECT: &str = "compaction";
const ROLE_PREFIX: &str = "compact/";
/// An archiver's uploads can take as much again.
const SHARED_MEMORY_BYTES: usize = 128 << 20;
const FORGET_PAUSE: Duration = Duration::from_secs(3);

pub(super) fn keep<'a>(context: &'a Context<'a>, task: &'a CompactTask) -> LocalBoxFuture<'a, ()> {
    context.repeat(SUBJECT, move || {
        Box::pin(async move {
            let mut membership = None;
            let working = work(context, task, &mut membership);
            let ended = context.stop.run_until_cancelled(working).await;
            if let Some(membership) = membership {
                membership.leave().await;
            }
            ended.unwrap_or(Ok(()))
        })
    })
}

async fn work(
    context: &Context<'_>,
    task: &CompactTask,
    membership: &mut Option<Membership>,
) -> Result<(), Error> {
    // The default of consent is settled when a cluster is founded, and so before its first topic.
    let _ = context
        .topics
        .subscribe()
        .wait_for(|it| !it.is_empty())
        .await;
    let consent = Consent::of(&context.client).await.map_err(of_cluster)?;
    let (publish, owned) = watch::channel(BTreeSet::new());
    tokio::select! {
        biased;
        error = share(context, consent, membership, &publish) => Err(error),
        error = run_rounds(context, task, owned) => Err(error),
        never = forget_withdrawn(context, consent) => match never {},
    }
}

/// Publishes this agent's tables. While the group's coordinator is silent, the last known members count.
async fn share(
    context: &Context<'_>,
    consent: Consent,
    membership: &mut Option<Membership>,
    publish: &watch::Sender<BTreeSet<String>>,
) -> Error {
    let (client, mut listed) = (&context.client, context.topics.subscribe());
    // A cluster without tables, as that of `qute dev` often is, gets no group for them.
    let _ = listed
        .wait_for(|all| all.iter().any(|it| consent.covers(&it.config)))
        .await;
    let me = format!("{ROLE_PREFIX}{:016x}", qute_env::random::random::<u64>());
    let membership = &*membership.insert(join(client, &me));
    let _ = timeout(POLL_INTERVAL, membership.joined()).await;
    let (mut others, mut is_outdated) = (Vec::<String>::new(), true);
    loop {
        if let Some(error) = membership.failure() {
            return of_cluster(error);
        }
        if let Ok(mut names) = members(client, AGENT_GROUP).await {
            names.retain(|it| it.starts_with(ROLE_PREFIX) && *it != me);
            is_outdated |= names != others;
            others = names;
        }
        if is_outdated {
            let topics = Topics::clone(&listed.borrow_and_update());
            let tables = topics.iter().filter(|it| consent.covers(&it.config));
            let owned = tables.filter(|it| owns(&me, &others, &it.name));
            let owned = BTreeSet::from_iter(owned.map(|it| it.name.clone()));
            if owned != *publish.borrow() {
                let tables = counted(owned.len(), "table");
                context.observer.inform(format!("compacting {tables}"));
                publish.send_replace(owned);
            }
        }
        is_outdated = timeout(POLL_INTERVAL, listed.changed()).await.is_ok();
    }
}

/// Rendezvous hashing. Agents of different releases must agree on it, or a table can be left out.
fn owns(me: &str, others: &[String], table: &str) -> bool {
    let weight = |agent: &str| hash_of(format!("{table} {agent}").as_bytes());
    let own = (weight(me), me);
    others.iter().all(|it| (weight(it), it.as_str()) <= own)
}

/// The rounds have a task of their own, so that their computing delays no hold, archive or mirror.
async fn run_rounds(
    context: &Context<'_>,
    task: &CompactTask,
    owned: watch::Receiver<BTreeSet<String>>,
) -> Error {
    let mut options = compact::Options::new(&context.options.runner, task.every);
    let shares_memory = !context.options.groups().is_empty();
    options.bytes_max = task
        .memory_bytes
        .or(shares_memory.then_some(SHARED_MEMORY_BYTES));
    let mut rounds = compact::keep(&context.client, options, owned);
    let (send, mut receive) = mpsc::channel::<compact::Ended>(256);
    let mut running = JoinSet::new();
    qute_env::task::spawn_in(&mut running, async move {
        while let Some(ended) = rounds.next().await {
            let _ = send.send(ended).await;
        }
    });
    while let Some(ended) = receive.recv().await {
        let subject = format!("table {}", ended.table);
        match ended.result {
            Ok(partitions) => {
                context.problems.solved(&subject);
                if partitions.iter().any(|it| it.keyless_records > 0) {
                    let subject = format!("snapshots of {}", ended.table);
                    context
                        .problems
                        .warn(&subject, "they leave out records without a key");
                }
            }
            // It was deleted, and leaves the list in a moment.
            Err(error) if error.code() == "unknown_topic" => {}
            // An outage hits all tables alike.
            Err(error) if error.is_retriable() => context
                .problems
                .failed(SUBJECT, &of_cluster(error).at(&subject)),
            Err(error) => context.problems.failed(&subject, &of_cluster(error)),
        }
    }
    match running.join_next().await {
        Some(Err(panic)) => Error::failed(panic.to_string()),
        _ => Error::failed("the rounds have ended"),
    }
}

/// Forgets the agents' tasks of topics without consent, also if it was withdrawn while no agent ran. Each list of topics
/// repeats that, which covers failures and late reports.
async fn forget_withdrawn(context: &Context<'_>, consent: Consent) -> Infallible {
    let (client, mut listed) = (&context.client, context.topics.subscribe());
    loop {
        sleep(FORGET_PAUSE).await;
        let recorded = tasks::list(client).await.tasks;
        let topics = Topics::clone(&listed.borrow_and_update());
        let refusing = topics.iter().filter(|it| !consent.covers(&it.config));
        let refusing = BTreeSet::from_iter(refusing.map(|it| Some(it.id)));
        for task in recorded {
            if task.kind == Kind::Compact
                && task.runner.starts_with(AGENT)
                && refusing.contains(&task.topic_id)
            {
                let _ = tasks::forget(client, COMPACT_GROUP, task.kind, &task.name).await;
            }
        }
        let _ = listed.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_table_has_one_owner_and_a_death_moves_only_the_dead_agents_share() {
        let agents = ["compact/1", "compact/2", "compact/3"].map(str::to_owned);
        let mut shares = [0; 3];
        for table in (0..900).map(|it| format!("table-{it}")) {
            let owners =
                Vec::from_iter((0..3).filter(|it: &usize| owns(&agents[*it], &agents, &table)));
            assert_eq!(owners.len(), 1, "{table}");
            assert!(owns(&agents[owners[0]], &agents[..2], &table));
            shares[owners[0]] += 1;
        }
        assert!(
            shares.iter().all(|it| (240..360).contains(it)),
            "{shares:?}"
        );
    }
}
