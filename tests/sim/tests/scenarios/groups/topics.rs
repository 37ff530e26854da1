//! Groups whose topics change under them.

use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::{TopicPartition, TopicSpec};

use super::crew::{Crew, Plan, Writer};
use crate::harness::*;

const TOPIC: &str = "t";
const PARTITIONS: u32 = 3;
const PACE: Duration = Duration::from_millis(5);

/// So many records to each partition.
async fn write(cluster: &Cluster, rounds: u64) -> Result<()> {
    let writer = Writer::start(&cluster.bootstrap(), TOPIC, PARTITIONS, PACE);
    writer.wait_more(rounds).await?;
    writer.stop().await
}

async fn make_anew(crew: &Crew) -> Result<()> {
    crew.client.delete_topic(TOPIC).await?;
    let spec = TopicSpec::new(TOPIC).partitions(PARTITIONS);
    Ok(crew.client.create_topic(spec).await.map(drop)?)
}

/// S28: offsets of a topic are offsets of one incarnation.
#[test]
fn topic_made_anew_is_read_from_its_start() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 1).await?;
        let crew = Crew::new(&cluster, "g").await?;
        let member = crew.join("m", Plan::reads(TOPIC).commits_by_hand()).await?;
        write(&cluster, 50).await?;
        let written = crew.ends(TOPIC, PARTITIONS).await?;
        crew.wait_handled(&written).await?;
        member.wait_seen("commits", |seen| seen.commits > 0).await?;
        let old = crew.describe().await?;
        let old_ids: Vec<_> = old.claims.iter().map(|it| it.partition.topic_id).collect();

        make_anew(&crew).await?;
        member
            .wait_seen("the end of the old one", |seen| {
                seen.revoked.len() + seen.lost.len() >= PARTITIONS as usize
            })
            .await?;
        let before = member.seen(|seen| seen.records);
        write(&cluster, 5).await?;
        let ends = crew.ends(TOPIC, PARTITIONS).await?;
        let new: u64 = ends.values().map(|offsets| offsets.end).sum();
        // Everything from offset 0 on, though the group had committed far beyond in the old one.
        member
            .wait_seen("all of the new one", |seen| seen.records == before + new)
            .await?;
        let seen = crew.wait_stable(1, PARTITIONS as usize).await?;
        for claim in &seen.claims {
            ensure!(!old_ids.contains(&claim.partition.topic_id), "{claim:?}");
        }
        // The old one's offsets are forgotten.
        crew.wait_committed(&ends).await?;
        member.leave().await?;

        // While nobody is there, too.
        make_anew(&crew).await?;
        write(&cluster, 5).await?;
        let ends = crew.ends(TOPIC, PARTITIONS).await?;
        let late = crew.join("late", Plan::reads(TOPIC)).await?;
        let all: u64 = ends.values().map(|offsets| offsets.end).sum();
        late.wait_seen("all of the new one", |seen| seen.records == all)
            .await?;
        late.seen(|seen| {
            ensure!(
                seen.began.values().all(|(_, start)| *start == 0),
                "{:?}",
                seen.began
            );
            Ok(())
        })?;
        late.leave().await?;
        cluster.stop().await
    })
}

/// S27: new partitions raise the generation, and are read from their start; nothing else pauses or moves.
#[test]
fn partitions_added_are_shared_out_and_read_from_their_start() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 1).await?;
        let mut crew = Crew::new(&cluster, "g").await?;
        let members = [
            crew.join("a", Plan::reads(TOPIC)).await?,
            crew.join("b", Plan::reads(TOPIC)).await?,
        ];
        crew.wait_stable(2, PARTITIONS as usize).await?;
        write(&cluster, 10).await?;
        let more = PARTITIONS * 2;
        crew.client.add_partitions(TOPIC, more).await?;
        let writer = Writer::start(&cluster.bootstrap(), TOPIC, more, PACE);
        writer.wait_more(10).await?;
        writer.stop().await?;
        crew.wait_stable(2, more as usize).await?;
        let written = crew.ends(TOPIC, more).await?;
        crew.wait_handled(&written).await?;
        for partition in PARTITIONS..more {
            let place = TopicPartition::new(TOPIC, partition);
            let began = members
                .iter()
                .find_map(|m| m.seen(|seen| seen.began.get(&place).copied()));
            ensure!(
                began.map(|(_, start)| start) == Some(0),
                "{place}: {began:?}"
            );
        }
        let story = crew.check(&written).await?;
        ensure!(story.redelivered == 0, "{story:?}");
        for member in members {
            member.leave().await?;
        }
        cluster.stop().await
    })
}
