//! Offsets that expire, are reset and deleted, as people do it.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use qute_client::TopicPartition;
use qute_client::group::OffsetCommit;

use super::crew::{Crew, Plan, Writer};
use crate::harness::*;

const TOPIC: &str = "t";
const PARTITIONS: u32 = 3;
const PACE: std::time::Duration = std::time::Duration::from_millis(2);
/// Longer than the retention of offsets in these tests.
const IDLE: std::time::Duration = std::time::Duration::from_secs(4);

async fn write(cluster: &Cluster, rounds: u64) -> Result<()> {
    let writer = Writer::start(&cluster.bootstrap(), TOPIC, PARTITIONS, PACE);
    writer.wait_more(rounds).await?;
    writer.stop().await
}

fn all_at(offset: u64) -> BTreeMap<TopicPartition, u64> {
    (0..PARTITIONS)
        .map(|p| (TopicPartition::new(TOPIC, p), offset))
        .collect()
}

/// Commits without membership.
async fn commit(crew: &Crew, offset: u64) -> Result<()> {
    let offsets = (0..PARTITIONS).map(|p| OffsetCommit::new(TOPIC, p, offset));
    let offsets: Vec<_> = offsets.collect();
    let groups = crew.client.groups();
    Ok(groups.commit(&crew.group, offsets).await?)
}

#[test]
fn offsets_of_an_idle_group_expire_with_their_records_and_those_of_a_living_one_stay() -> Result<()>
{
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        cluster.set("group_offsets_retention_ms", "2000");
        cluster.start_all().await?;
        cluster.create_topic(TOPIC, PARTITIONS, 1).await?;
        let (idle, living) = (
            Crew::new(&cluster, "idle").await?,
            Crew::new(&cluster, "living").await?,
        );
        write(&cluster, 10).await?;
        let member = living
            .join("m", Plan::reads(TOPIC).commits_by_hand())
            .await?;
        let written = living.ends(TOPIC, PARTITIONS).await?;
        living.wait_handled(&written).await?;
        let offsets = living.wait_committed(&written).await?;

        commit(&idle, 5).await?;
        sleep(IDLE).await;
        ensure!(idle.offsets().await? == all_at(5));
        cluster.run("topic trim t --before 6").await?;
        poll::until_true("the offsets to expire", LONG, async || {
            Ok(idle.offsets().await?.is_empty())
        })
        .await?;
        let gone = idle.client.groups().describe("idle").await;
        ensure!(gone.is_err_and(|error| error.code() == "unknown_group"));
        // Those of the living one are older.
        ensure!(living.offsets().await? == offsets);
        member.leave().await?;
        // S29: a leader that does not answer may have the records.
        cluster.run("topic trim t --before end -p 1 -p 2").await?;
        let leader = cluster.describe_topic(TOPIC).await?.partitions[0].leader;
        let leader = cluster.place_of(leader.context("no leader")?)?;
        cluster.machines[leader].kill();
        sleep(2 * IDLE).await;
        cluster.start_some(leader..leader + 1).await?;
        ensure!(living.offsets().await? == offsets);
        cluster.run("topic trim t --before end").await?;
        poll::until_true("the group to expire", LONG, async || {
            let listed = living.client.groups().list().await?;
            Ok(listed.is_empty())
        })
        .await?;
        cluster.stop().await
    })
}

#[test]
fn throw_away_groups_neither_exhaust_the_limit_nor_displace_a_reused_group() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 1);
        cluster.set("group_offsets_retention_ms", "2000");
        // Each partition of `__groups` keeps idle groups while it has no more than two groups.
        cluster.set("groups_max", "64");
        cluster.start_all().await?;
        cluster.create_topic(TOPIC, 1, 1).await?;
        cluster.produce(TOPIC, "a\n").await?;
        for unread in [1, 0] {
            ensure!(cluster.read(TOPIC, |it| it.group("monthly")).await?.len() == unread);
        }
        let groups = cluster.client().await?.groups();
        for round in 0..5 {
            for home in 0..16 {
                let name = (0..1000)
                    .map(|number| format!("once-{round}-{number}"))
                    .find(|it| qute_client::partition_of(it.as_bytes(), 16) == home)
                    .context("no name")?;
                groups
                    .commit(&name, vec![OffsetCommit::new(TOPIC, 0, 1)])
                    .await?;
            }
            sleep(IDLE).await;
        }
        assert_eq!(groups.list().await?.len(), 32);
        ensure!(
            cluster
                .read(TOPIC, |it| it.group("monthly"))
                .await?
                .is_empty()
        );
        cluster.stop().await
    })
}

#[test]
fn reset_by_command_line_moves_offsets_only_when_told_to_and_only_without_members() -> Result<()> {
    scenario(async |world| {
        const RECORDS: u64 = 20;
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 1).await?;
        let crew = Crew::new(&cluster, "g").await?;
        write(&cluster, RECORDS).await?;
        let ends = crew.ends(TOPIC, PARTITIONS).await?;
        let ends: BTreeMap<_, _> = ends
            .into_iter()
            .map(|(place, it)| (place, it.end))
            .collect();
        commit(&crew, 10).await?;
        let reset = async |words: &[&str]| {
            cluster
                .qute([&["group", "reset", "g"], words].concat())
                .await
        };
        // Shown, not done.
        reset(&["--to", "start"]).await?.ok()?;
        ensure!(crew.offsets().await? == all_at(10));
        reset(&["--to", "start", "--execute"]).await?.ok()?;
        ensure!(crew.offsets().await? == all_at(0));
        reset(&["--to", "end", "--execute"]).await?.ok()?;
        ensure!(crew.offsets().await? == ends);
        reset(&["--to", "7", "--execute"]).await?.ok()?;
        ensure!(crew.offsets().await? == all_at(7));

        // From there a member goes on; while it is there, offsets are its own.
        let member = crew.join("m", Plan::reads(TOPIC).commits_by_hand()).await?;
        member
            .wait_seen("records", |seen| seen.began.len() == PARTITIONS as usize)
            .await?;
        member.seen(|seen| {
            let right = seen.began.values().all(|(_, start)| *start == 7);
            ensure!(right, "{:?}", seen.began);
            Ok(())
        })?;
        let written = ends
            .iter()
            .map(|(place, end)| (place.clone(), 7..*end))
            .collect();
        crew.wait_handled(&written).await?;
        poll::until_true("commits", LONG, async || Ok(crew.offsets().await? == ends)).await?;
        reset(&["--to", "start", "--execute"]).await?.expect(1)?;
        ensure!(crew.offsets().await? == ends);
        // By force: its claims get new epochs, and it reads everything again.
        let records = member.seen(|seen| seen.records);
        let claims = crew.claims().await?;
        reset(&["--to", "start", "--execute", "--force"])
            .await?
            .ok()?;
        let all: u64 = ends.values().sum();
        member
            .wait_seen("everything again", |seen| seen.records == records + all)
            .await?;
        for (place, (holder, epoch)) in crew.claims().await? {
            let before = claims.get(&place).context("not held before")?;
            ensure!(holder == before.0 && epoch > before.1, "{place}: {epoch}");
        }
        member.leave().await?;
        cluster.stop().await
    })
}

#[test]
fn delete_by_command_line_forgets_a_group_without_members_and_no_other() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 1).await?;
        let crew = Crew::new(&cluster, "g").await?;
        write(&cluster, 10).await?;
        let member = crew.join("m", Plan::reads(TOPIC)).await?;
        crew.wait_stable(1, PARTITIONS as usize).await?;
        cluster.qute(["group", "delete", "g"]).await?.expect(1)?;
        member.leave().await?;
        ensure!(!crew.offsets().await?.is_empty());
        cluster.qute(["group", "delete", "g"]).await?.ok()?;
        ensure!(crew.offsets().await?.is_empty());
        let groups = crew.client.groups();
        let gone = groups.describe("g").await;
        ensure!(gone.is_err_and(|error| error.code() == "unknown_group"));
        // It begins anew.
        let member = crew.join("again", Plan::reads(TOPIC)).await?;
        member
            .wait_seen("records", |seen| seen.began.len() == PARTITIONS as usize)
            .await?;
        member.seen(|seen| {
            let right = seen.began.values().all(|(_, start)| *start == 0);
            ensure!(right, "{:?}", seen.began);
            Ok(())
        })?;
        member.leave().await?;
        cluster.stop().await
    })
}
