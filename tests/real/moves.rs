//! Replicas that are moved to other brokers while records are written and read.

use anyhow::{Context, Result, ensure};
use qute_client::{BrokerId, Client, ReplicaRole};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;

use crate::bins;
use crate::writing::ClientLoad;

const TOPIC: &str = "t";

/// The names of the brokers with replicas of the partition; the preferred leader first.
async fn placed(client: &Client) -> Result<Vec<BrokerId>> {
    let topic = client.describe_topic(TOPIC).await?;
    let replicas = topic.partitions[0].replicas.iter();
    let voters = replicas.filter(|it| it.role == ReplicaRole::Voter);
    Ok(voters.map(|it| it.broker).collect())
}

#[test]
fn all_replicas_move_to_other_brokers_under_load() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 5)?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    let before = load.runtime.block_on(placed(&load.client))?;
    let brokers = load.runtime.block_on(load.client.brokers())?;
    let others = brokers.iter().filter(|it| !before.contains(&it.id));
    let mut names: Vec<String> = others.map(|it| it.name.clone()).collect();
    let staying = brokers.iter().find(|it| it.id == before[2]);
    names.push(staying.context("no broker")?.name.clone());
    let to = names.join(",");
    let moved = cluster.qute(["partition", "move", TOPIC, "0", "--to", &to]);
    moved.run()?.ok()?;
    let after = load.runtime.block_on(placed(&load.client))?;
    let expected: Vec<BrokerId> = names
        .iter()
        .filter_map(|name| brokers.iter().find(|it| it.name == *name).map(|it| it.id))
        .collect();
    ensure!(after == expected, "{after:?}, not {expected:?}");
    // The brokers that have no replica any more delete the files.
    for broker in &before[..2] {
        let place = cluster.place_of(&broker.to_string())?;
        let dir = cluster.node(place)?.dir().to_owned();
        wait::until_true("the files to be deleted", wait::LONG, || {
            Ok(crate::impaired::segments(&dir, false)?.is_empty())
        })?;
    }
    load.end()?;
    cluster.stop()
}
