//! `qute cluster rebalance|drain|undrain|remove`: what moves replicas between brokers.

use std::time::Duration;

use futures::StreamExt as _;
use qute_client::{
    BrokerDescription, BrokerId, BrokerState, Client, Drained, PartitionDescription, ProposedMove,
    ReplicaRole,
};
use serde::Serialize;
use tokio::time::Instant;

use crate::args::{Global, Output};
use crate::commands::goal::{ASK_INTERVAL, Patience};
use crate::commands::partition::{find, move_replicas};
use crate::connection::{connect, explain, explained};
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::output::{self, Report, say};
use crate::progress::waiting;
use crate::text::counted;

/// How often `drain` says how far it is.
const TOLD_EVERY: Duration = Duration::from_secs(5);
const VOTE_NEEDED: &str = "do not stop the broker yet: `__cluster` needs its vote until running brokers that are not drained have a majority";
/// Partitions that `rebalance` moves at the same time.
const MOVES_MAX: usize = 8;

async fn brokers(client: &Client) -> Result<Vec<BrokerDescription>, CommandError> {
    match waiting("asking for the brokers", client.brokers()).await {
        Ok(brokers) => Ok(brokers),
        Err(error) => Err(explain(client, &error).await),
    }
}

/// Moves that would spread the replicas, as people read them.
#[derive(Serialize)]
struct MoveRow {
    partition: String,
    from: Vec<String>,
    to: Vec<String>,
}

impl Report for Vec<MoveRow> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["PARTITION", "NOW", "AFTERWARDS"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &MoveRow| vec![it.partition.clone(), it.from.join(", "), it.to.join(", ")];
        self.iter().map(row).collect()
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}

/// Shows which replicas would move, and moves them if it is told to.
///
/// # Errors
/// The cluster refuses, or does not answer in time.
pub async fn rebalance(execute: bool, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let brokers = brokers(&client).await?;
    let moves = match waiting("asking for a plan", client.plan_moves()).await {
        Ok(moves) => moves,
        Err(error) => return Err(explain(&client, &error).await),
    };
    if moves.is_empty() {
        say("the replicas are spread evenly already");
        return match global.output {
            Output::Json => output::print(&Vec::<MoveRow>::new(), global.output),
            _ => Ok(Exit::Done),
        };
    }
    let name = |id: &BrokerId| {
        let broker = brokers.iter().find(|broker| broker.id == *id);
        broker.map_or_else(|| id.to_string(), |broker| broker.name.clone())
    };
    let planned = moves.iter().map(|it| MoveRow {
        partition: format!("{}/{}", it.topic, it.partition),
        from: it.from.iter().map(name).collect(),
        to: it.to.iter().map(name).collect(),
    });
    output::print(&planned.collect::<Vec<_>>(), global.output)?;
    let number = counted(moves.len(), "partition");
    if !execute {
        say(format_args!(
            "nothing was moved; with --execute, {number} would be"
        ));
        return Ok(Exit::Done);
    }
    let moving =
        async |it: ProposedMove| move_replicas(&client, &it.topic, it.partition, &it.to).await;
    let moving = futures::stream::iter(moves).map(moving);
    let mut moving = std::pin::pin!(moving.buffer_unordered(MOVES_MAX));
    let all = async {
        while let Some(moved) = moving.next().await {
            moved?;
        }
        Ok::<_, CommandError>(())
    };
    waiting(format!("moving {number}"), all).await?;
    say(format_args!("moved {number}"));
    Ok(Exit::Done)
}

/// Moves replicas or leaders away from a broker, and returns when it has none.
///
/// # Errors
/// There is no such broker, or no other one can take what it has.
pub async fn drain(broker: &str, for_restart: bool, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let id = find(&brokers(&client).await?, broker)?;
    let (drained, what) = match for_restart {
        true => (Drained::Leaders, "leader"),
        false => (Drained::Replicas, "replica"),
    };
    if let Err(error) = client.drain_broker(id, drained).await {
        return Err(explain(&client, &error).await);
    }
    let text = format!("moving the {what}s of {broker}, which continues if you interrupt");
    waiting(
        text,
        until_drained(&client, id, drained, what, global.admin_timeout()),
    )
    .await?;
    match for_restart {
        true => say(format_args!(
            "{broker} leads nothing until it restarts: restart it now"
        )),
        false => say(format_args!(
            "{broker} has no replicas: stop it and run `qute cluster remove {broker}`, or `undrain` it"
        )),
    }
    Ok(Exit::Done)
}

/// `blocked_max` is the time that a broker has to join, if the drain cannot end without one.
async fn until_drained(
    client: &Client,
    broker: BrokerId,
    drained: Drained,
    what: &str,
    blocked_max: Duration,
) -> Result<(), CommandError> {
    const HINT: &str = "the drain stays active and resumes when it can; `undrain` takes it back";
    let mut patience = Patience::new();
    let (mut told, mut unblocked_at) = ((usize::MAX, Instant::now()), Instant::now());
    loop {
        let mut info = explained(client, client.cluster_info().await).await?;
        let topics = explained(client, client.list_all_topics().await).await?;
        let partitions = topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it)));
        let left = Vec::from_iter(partitions.filter(|(_, it)| match drained {
            Drained::Replicas => it.replicas.iter().any(|it| it.broker == broker),
            _ => it.leader == Some(broker),
        }));
        let is_undrained =
            |it: &BrokerDescription| it.id == broker && it.state == BrokerState::Alive;
        if info.controller.is_some() && info.brokers.iter().any(is_undrained) {
            return Err(CommandError::error(
                "the drain was taken back, or has ended with a restart",
            ));
        }
        if left.is_empty() {
            if drained != Drained::Replicas
                || explained(client, client.can_spare_drained(broker).await).await?
            {
                return Ok(());
            }
            info.waits.push(VOTE_NEEDED.to_owned());
        }
        let mut obstacles = left.iter().filter_map(|(topic, it)| {
            Some(format!(
                "{topic}/{} {}",
                it.partition,
                obstacle(it, broker, drained, &info.brokers)?
            ))
        });
        match obstacles.next() {
            // The other partitions still move meanwhile.
            Some(obstacle)
                if unblocked_at.elapsed() > blocked_max && obstacles.count() + 1 == left.len() =>
            {
                return Err(CommandError::error(format!(
                    "{} cannot move: {obstacle}",
                    counted(left.len(), what)
                ))
                .hint(HINT));
            }
            Some(obstacle) => patience.note(&obstacle),
            None => unblocked_at = Instant::now(),
        }
        patience
            .look(left.len(), what, &info)
            .map_err(|error| error.hint(HINT))?;
        if (1..told.0).contains(&left.len()) && told.1.elapsed() > TOLD_EVERY {
            told = (left.len(), Instant::now());
            say(format_args!("{} left", counted(left.len(), what)));
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// Why a partition cannot leave the broker, as long as the other brokers stay as they are.
fn obstacle(
    partition: &PartitionDescription,
    broker: BrokerId,
    drained: Drained,
    brokers: &[BrokerDescription],
) -> Option<&'static str> {
    let usable = brokers
        .iter()
        .filter(|it| !matches!(it.state, BrokerState::Dead | BrokerState::Draining));
    let mut others = usable.map(|it| it.id).filter(|it| *it != broker);
    let has_replica = |id| partition.replicas.iter().any(|it| it.broker == id);
    match drained {
        _ if partition
            .replicas
            .iter()
            .any(|it| it.role != ReplicaRole::Voter) =>
        {
            None
        }
        Drained::Replicas => others
            .all(has_replica)
            .then_some("has a replica on every other broker that is alive: add a broker, or lower its topic's `replicas`"),
        _ => (!others.any(has_replica))
            .then_some("has no other replica that could lead, and stops with this broker"),
    }
}

/// Uses a broker again.
///
/// # Errors
/// There is no such broker, or the cluster does not answer in time.
pub async fn undrain(broker: &str, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let id = find(&brokers(&client).await?, broker)?;
    if let Err(error) = client.drain_broker(id, Drained::Nothing).await {
        return Err(explain(&client, &error).await);
    }
    say(format_args!("{broker} gets replicas and leaders again"));
    Ok(Exit::Done)
}

/// Removes a broker for good.
///
/// # Errors
/// It has replicas, or there is no such broker.
pub async fn remove(broker: &str, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let id = find(&brokers(&client).await?, broker)?;
    if let Err(error) = client.remove_broker(id).await {
        let mut refusal = explain(&client, &error).await;
        if error.code() == "invalid_argument" {
            // The broker's state is the cause, not a value, and the message says what to do.
            refusal.hint = None;
        }
        return Err(refusal);
    }
    say(format_args!("{broker} was removed"));
    Ok(Exit::Done)
}

/// The dry run of [`remove`].
pub(crate) async fn preview_removal(broker: &str, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let id = find(&brokers(&client).await?, broker)?;
    let topics = explained(&client, client.list_all_topics().await).await?;
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let hosted = partitions.filter(|it| it.replicas.iter().any(|it| it.broker == id));
    if let replicas @ 1.. = hosted.count() {
        return Err(CommandError::error(format!(
            "broker {broker} has {}: drain it first",
            counted(replicas, "replica")
        )));
    }
    let mut preview = Preview::new();
    preview.lose(Lost::Broker, broker);
    if !explained(&client, client.can_spare_drained(id).await).await? {
        preview.warn("`__cluster` may need its vote, and the removal waits until running brokers that are not drained have a majority");
    }
    let effect =
        format!("remove broker {broker} for good, so that its data directory cannot join again");
    preview.finish(&effect, global.output)
}
