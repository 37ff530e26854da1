//! Two coordinators believed: the old one is cut off from the other brokers, but not from a member.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::TopicSpec;

use super::crew::{Crew, Plan, Writer};
use crate::harness::*;

const TOPIC: &str = "t";
const GROUP: &str = "g";
const PARTITIONS: u32 = 6;
const PACE: Duration = Duration::from_millis(250);

/// S26: what it does not confirm keeps no session alive, so the member stops by itself before the new
/// coordinator gives its partitions away.
#[test]
fn member_of_a_deposed_coordinator_stops_before_others_have_its_partitions() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        let net = PeerNet::before(&cluster)?;
        cluster.start_all().await?;
        // One replica: whoever leads a partition leads it, cut off or not.
        cluster.create_topic(TOPIC, PARTITIONS, 1).await?;
        cluster
            .read(TOPIC, |consumer| consumer.group(GROUP))
            .await?;
        let described = cluster.client().await?.groups().describe(GROUP).await?;
        let old = cluster.place_of(described.coordinator)?;
        let rest = [1, 2].map(|step| &cluster.machines[(old + step) % 3]);
        let others = rest.map(|it| it.address.as_str());
        let mut crew = Crew::at(&cluster, &others.join(","), GROUP).await?;
        let lonely = crew.join("lonely", Plan::reads(TOPIC)).await?;
        crew.wait_stable(1, PARTITIONS as usize).await?;

        // For this member there is no other broker.
        let own = lonely.process.host.ip;
        let cuts = rest
            .iter()
            .flat_map(|it| [(own, it.host.ip), (it.host.ip, own)]);
        world.network.set_faults(cuts.collect(), Vec::new());
        let writer = Writer::start(&others.join(","), TOPIC, PARTITIONS, PACE);
        lonely
            .wait_seen("records", |seen| !seen.began.is_empty())
            .await?;

        net.cut_off(old);
        let heir = crew.join("heir", Plan::reads(TOPIC)).await?;
        heir.wait_seen("all partitions", |seen| {
            seen.assigned.len() == PARTITIONS as usize
        })
        .await?;
        let news = crew.describe().await?.coordinator;
        ensure!(cluster.place_of(news)? != old, "nobody has taken over");
        heir.wait_seen("records of each", |seen| {
            seen.began.len() == PARTITIONS as usize
        })
        .await?;
        // It is connected to the old one as before, and has stopped.
        lonely.seen(|seen| {
            ensure!(
                seen.lost.len() == PARTITIONS as usize,
                "lost {:?}",
                seen.lost
            );
            ensure!(seen.assigned.is_empty(), "has {:?}", seen.assigned);
            Ok(())
        })?;
        let records = lonely.seen(|seen| seen.records);
        writer.wait_more(10).await?;
        ensure!(lonely.seen(|seen| seen.records) == records, "it reads on");

        // It reaches the others, and is a member again.
        world.network.set_faults(BTreeSet::new(), Vec::new());
        net.heal();
        crew.client.create_topic(TopicSpec::new("news")).await?;
        crew.wait_stable(2, PARTITIONS as usize).await?;
        lonely
            .wait_seen("what it has now", |seen| seen.assigned.len() == 3)
            .await?;
        writer.wait_more(10).await?;
        writer.stop().await?;
        let written = crew.ends(TOPIC, PARTITIONS).await?;
        crew.wait_handled(&written).await?;
        crew.check(&written).await?;
        for member in [lonely, heir] {
            member.leave().await?;
        }
        cluster.stop().await
    })
}
