//! Many groups on one broker.

use anyhow::{Context, Result, ensure};
use qute_client::Client;
use qute_e2e::cluster::Cluster;
use qute_e2e::fleet::{self, Fleet};
use qute_e2e::member::Coordinators;
use qute_proto::v1::TopicSubscription;
use tokio::runtime::Runtime;

use crate::bins;

const TOPIC: &str = "t";
const PARTITIONS: u32 = 10;

/// `qute-bench groups` measures this with many more.
#[test]
fn many_groups_of_ten_partitions_survive_a_kill_with_what_they_committed() -> Result<()> {
    const COMMITS: u64 = 3;
    let groups = if qute_e2e::full_size() { 500 } else { 50 };
    let mut cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic(TOPIC, PARTITIONS, 1)?;
    let runtime = Runtime::new()?;
    let address = cluster.nodes.first().context("no broker")?.address();
    let fleet = runtime.block_on(async {
        let client = Client::connect(&address).await?;
        let topic = client.describe_topic(TOPIC).await?;
        let topic = TopicSubscription {
            topic_id: topic.id.to_wire(),
            partitions: PARTITIONS,
        };
        let coordinators = Coordinators::connect(&address).await?;
        let fleet = Fleet::join(&coordinators, &topic, groups, 60_000).await?;
        for offset in 1..=COMMITS {
            fleet.commit(&coordinators, offset).await?;
        }
        anyhow::Ok(fleet)
    })?;
    cluster.node(0)?.kill()?;
    cluster.start_all()?;
    runtime.block_on(async {
        let coordinators = Coordinators::connect(&address).await?;
        fleet::verify(&coordinators, groups, PARTITIONS, COMMITS).await?;
        let client = Client::connect(&address).await?;
        let listed = client.groups().list().await?;
        ensure!(listed.len() == groups, "{} groups", listed.len());
        let held =
            |it: &qute_client::group::GroupListing| it.members == 1 && it.offsets == PARTITIONS;
        ensure!(listed.iter().all(held), "{:?}", listed.first());
        anyhow::Ok(())
    })?;
    drop(fleet);
    cluster.stop()
}
