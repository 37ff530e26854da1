//! `qute cluster ...`. `brokers` takes one round over the brokers known, 3 s at most, and waits for a cluster that is forming. `info`
//! takes a second round for their readiness.

mod backup;
mod brokers;
mod restore;

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use qute_client::{
    BrokerId, BrokerState, Client, ClusterInfo, Error, UnreadyBroker, UnsettledPartition,
};
use qute_proto::topic::is_reserved;

use crate::args::{self, Global};
use crate::connection::{
    check_cluster, config_for, connect, explain, explained, failure, nobody_answers,
};
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::output::{self, Broker, Cluster, Copying, NotReady, Unsettled, say};
use crate::progress::waiting;
use crate::target::Target;
use crate::text::counted;
pub(crate) use backup::preview as preview_backup;
pub(crate) use brokers::preview_removal;
pub(crate) use restore::{run as restore, run_from as restore_from};

/// Brokers that were started a moment ago may not listen yet.
const STARTING: Duration = Duration::from_secs(1);
/// How often a cluster that is forming is asked.
const ASK_AGAIN: Duration = Duration::from_millis(100);
const OLDER_BROKER: &str = "a broker has an older release than this `qute`, so newer features stay off; upgrade or remove it, and finalize again";

/// Runs the command.
///
/// # Errors
/// Nobody answers, the cluster refuses, or (for `info`) it is not complete or not ready.
pub async fn run(command: args::ClusterCommand, global: &Global) -> Result<Exit, CommandError> {
    match command {
        args::ClusterCommand::Info => info(global, false).await,
        args::ClusterCommand::Brokers => list_brokers(global).await,
        args::ClusterCommand::Rebalance { leaders: true, .. } => spread_leaders(global).await,
        args::ClusterCommand::Rebalance { execute, .. } => {
            brokers::rebalance(execute, global).await
        }
        args::ClusterCommand::Drain {
            broker,
            for_restart,
        } => brokers::drain(&broker, for_restart, global).await,
        args::ClusterCommand::Undrain { broker } => brokers::undrain(&broker, global).await,
        args::ClusterCommand::Remove { broker } => brokers::remove(&broker, global).await,
        args::ClusterCommand::Finalize => finalize(global).await,
        args::ClusterCommand::RotateKeys => rotate_keys(global).await,
        args::ClusterCommand::Backup { file, with_access } => {
            backup::run(file.as_deref(), with_access, global).await
        }
        args::ClusterCommand::Restore(args) => {
            restore(&args, &args::RestoreOptions::default(), global).await
        }
    }
}

pub(crate) async fn info(global: &Global, allows_unready: bool) -> Result<Exit, CommandError> {
    let (target, client) = lazy(global)?;
    let info = match waiting("asking the brokers", client.cluster_info()).await {
        Ok(info) => info,
        Err(error) => return Err(nobody_answers(&error, &target).await),
    };
    check_cluster(&client, &target).await?;
    let unready = waiting("asking the brokers", client.unready_brokers(&info.brokers)).await;
    output::print(&described(&info, &unready), global.output)?;
    if allows_unready {
        return Ok(Exit::Done);
    }
    complete(&info)?;
    if unready.is_empty() {
        return Ok(Exit::Done);
    }
    let mut names: Vec<&str> = unready.iter().map(|it| it.name.as_str()).collect();
    // A broker with a new disk has the name of its predecessor.
    names.sort_unstable();
    names.dedup();
    Err(
        CommandError::error(format!("not ready: {}", names.join(", ")))
            .hint("stop no other broker until all are ready"),
    )
}

async fn list_brokers(global: &Global) -> Result<Exit, CommandError> {
    let (target, client) = lazy(global)?;
    let formed = formed(&client, global.admin_timeout());
    let info = match waiting("waiting for the cluster", formed).await {
        Ok(info) => info,
        Err(error) => return Err(nobody_answers(&error, &target).await),
    };
    check_cluster(&client, &target).await?;
    if !info.formed {
        return complete(&info);
    }
    output::print(&listed(&info), global.output)
}

/// No view is waited for: a cluster that is still forming has none, and may be asked.
fn lazy(global: &Global) -> Result<(Target, Client), CommandError> {
    let target = Target::resolve(global)?;
    let client = Client::lazy(config_for(&target, global)?).map_err(|error| failure(&error))?;
    Ok((target, client))
}

async fn spread_leaders(global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    match waiting("moving leaders", client.balance_leaders()).await {
        Ok(0) => say(format_args!("the leaders are spread evenly already")),
        Ok(moved) => {
            let moved = counted(moved, "partition");
            say(format_args!("the leaders are spread evenly: {moved} moved"));
        }
        Err(error) => return Err(explain(&client, &error).await),
    }
    Ok(Exit::Done)
}

async fn rotate_keys(global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    match waiting("replacing the key", client.rotate_gossip_key()).await {
        Ok(()) => say("the brokers have a new key for gossip"),
        Err(error) => return Err(explain(&client, &error).await),
    }
    Ok(Exit::Done)
}

async fn finalize(global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let level = match waiting("raising the feature level", client.finalize_features()).await {
        Ok(level) => level,
        Err(error) => return Err(explain(&client, &error).await),
    };
    say(format_args!("the cluster has feature level {level}"));
    if level < qute_broker::feature_level_max() {
        say(format_args!("warning: {OLDER_BROKER}"));
    }
    Ok(Exit::Done)
}

/// The dry run of `finalize`.
pub(crate) async fn preview_finalize(global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let info = explained(&client, client.cluster_info().await).await?;
    let (present, new) = (
        info.feature_level,
        info.feature_level_max.max(info.feature_level),
    );
    let mut preview = Preview::new();
    if new < qute_broker::feature_level_max() {
        preview.warn(OLDER_BROKER);
    }
    if new == present {
        return preview.finish(
            &format!("leave the feature level at {present}"),
            global.output,
        );
    }
    preview.lose(Lost::Downgrade, format!("feature level {present}"));
    let effect = format!(
        "raise the feature level from {present} to {new} for good, so that releases without that level can no longer run"
    );
    preview.finish(&effect, global.output)
}

/// Waits until the cluster is formed and its founding brokers are registered, up to the limit: whoever has
/// just started brokers wants to see them.
async fn formed(client: &Client, limit: Duration) -> Result<ClusterInfo, Error> {
    let began = Instant::now();
    loop {
        let asked = client.cluster_info().await;
        let waited = began.elapsed();
        match &asked {
            Ok(info) if waited >= limit || (info.formed && registered(info)) => return asked,
            Err(error) if !error.is_retriable() || waited >= STARTING.min(limit) => return asked,
            _ => tokio::time::sleep(ASK_AGAIN).await,
        }
    }
}

fn registered(info: &ClusterInfo) -> bool {
    usize::try_from(info.founding_brokers).is_ok_and(|founding| info.brokers.len() >= founding)
}

/// # Errors
/// What the cluster lacks.
fn complete(info: &ClusterInfo) -> Result<Exit, CommandError> {
    if info.is_complete() {
        return Ok(Exit::Done);
    }
    let lacks = if !info.formed {
        "the cluster is not formed yet".to_owned()
    } else if info.controller.is_none() {
        "__cluster has no leader".to_owned()
    } else {
        format!(
            "{} of the {} founding brokers are registered",
            info.brokers.len(),
            info.founding_brokers
        )
    };
    Err(
        CommandError::error(format!("{lacks} (says {})", info.answered_by))
            .hint("`/readyz` of each broker says what it waits for"),
    )
}

fn described(info: &ClusterInfo, unready: &[UnreadyBroker]) -> Cluster {
    let not_ready = unready.iter().map(|it| NotReady {
        broker: it.name.clone(),
        reasons: it.reasons.clone(),
    });
    let controller = info
        .brokers
        .iter()
        .find(|broker| Some(broker.id) == info.controller);
    Cluster {
        cluster_id: info.cluster_id.map(|id| id.to_string()),
        formed: info.formed,
        controller: info.controller.map(|id| id.to_string()),
        controller_address: controller.map(|broker| broker.address.clone()),
        founding_brokers: info.founding_brokers,
        brokers: info.brokers.len(),
        brokers_alive: info
            .brokers
            .iter()
            .filter(|broker| matches!(broker.state, BrokerState::Alive | BrokerState::Draining))
            .count(),
        topics: info.topics,
        partitions: info.partitions,
        feature_level: info.feature_level,
        feature_level_max: info.feature_level_max,
        unsettled: unsettled(info),
        waits: info.waits.clone(),
        faults: info.faults.clone(),
        ready: info.is_complete() && unready.is_empty(),
        not_ready: not_ready.collect(),
    }
}

/// Tables show only the first few. Among partitions with the same trouble, those of `__groups` would hide all others.
fn worst_first(partitions: &[UnsettledPartition]) -> Vec<&UnsettledPartition> {
    let mut sorted = Vec::from_iter(partitions);
    sorted.sort_by_key(|it| {
        let only_moves = it.is_led && it.behind.is_empty();
        (
            it.is_led,
            only_moves,
            is_reserved(&it.topic),
            Reverse(it.behind.len()),
        )
    });
    sorted
}

/// The partitions that are not as they shall be, the worst first, with the names of brokers.
pub fn unsettled(info: &ClusterInfo) -> Vec<Unsettled> {
    let name = |id: BrokerId| {
        let broker = info.brokers.iter().find(|broker| broker.id == id);
        broker.map_or_else(|| id.to_string(), |broker| broker.name.clone())
    };
    let partitions = worst_first(&info.unsettled)
        .into_iter()
        .map(|partition| Unsettled {
            partition: format!("{}/{}", partition.topic, partition.partition),
            since_ms: partition.since_ms,
            led: partition.is_led,
            behind: partition.behind.iter().map(|it| name(*it)).collect(),
            copies: partition
                .copies
                .iter()
                .map(|copy| Copying {
                    broker: name(copy.broker),
                    copied_bytes: copy.copied_bytes,
                    total_bytes: copy.total_bytes,
                })
                .collect(),
        });
    partitions.collect()
}

fn listed(info: &ClusterInfo) -> Vec<Broker> {
    let broker = |broker: &qute_client::BrokerDescription| Broker {
        id: broker.id.to_string(),
        name: broker.name.clone(),
        state: broker.state.to_string(),
        address: broker.address.clone(),
        rack: broker.rack.clone(),
    };
    info.brokers.iter().map(broker).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_without_a_leader_come_first_and_those_that_only_move_last() {
        let partition = |topic: &str, is_led, behind| UnsettledPartition {
            topic: topic.to_owned(),
            partition: 0,
            since_ms: 0,
            is_led,
            behind: vec![BrokerId(1); behind],
            copies: vec![],
        };
        let sorted = [
            partition("d", false, 0),
            partition("__groups", false, 2),
            partition("c", true, 2),
            partition("b", true, 1),
            partition("__groups", true, 1),
            partition("a", true, 0),
        ];
        let reversed = Vec::from_iter(sorted.iter().rev().cloned());
        assert_eq!(worst_first(&reversed), Vec::from_iter(&sorted));
    }
}
