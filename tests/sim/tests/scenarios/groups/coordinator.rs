//! Coordinators that die in the middle of commits, and clusters that go down as a whole.

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::RngExt;

use super::crew::{Crew, Member, Plan, Writer, claims_of};
use crate::harness::*;

const TOPIC: &str = "t";
const PARTITIONS: u32 = 4;
const PACE: Duration = Duration::from_millis(500);

/// The place of the broker that coordinates the group.
async fn coordinator_of(crew: &Crew, cluster: &Cluster) -> Result<usize> {
    let coordinator = crew.describe().await?.coordinator;
    cluster.place_of(coordinator)
}

/// Waits until every member has confirmed another commit.
async fn wait_commits(members: &[Member]) -> Result<()> {
    let commits: Vec<u64> = members
        .iter()
        .map(|m| m.seen(|seen| seen.commits))
        .collect();
    for (member, commits) in members.iter().zip(commits) {
        member
            .wait_seen("another commit", |seen| seen.commits > commits + 1)
            .await?;
    }
    Ok(())
}

/// S26, S27: no committed offset is lost or goes back, and the members go on as they were.
#[test]
fn coordinator_killed_repeatedly_mid_commit_loses_no_committed_offset() -> Result<()> {
    scenario(async |world| {
        let kills = if qute_e2e::full_size() { 20 } else { 4 };
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 3).await?;
        let mut crew = Crew::new(&cluster, "g").await?;
        crew.watch_offsets();
        let mut members = Vec::new();
        for i in 0..4 {
            // Longer than a few elections take: commits, which the kills wait for, go on
            // before sessions do.
            let plan = Plan::reads(TOPIC).commits_by_hand();
            let plan = plan.with(|builder| builder.session_timeout(Duration::from_secs(60)));
            members.push(crew.join(&format!("m{i}"), plan).await?);
        }
        let before = crew.wait_stable(4, PARTITIONS as usize).await?;
        let writer = Writer::start(&cluster.bootstrap(), TOPIC, PARTITIONS, PACE);
        for kill in 0..kills {
            let place = coordinator_of(&crew, &cluster).await?;
            // A commit follows each record within 10 ms. The kills meet it at each of its stages.
            let records = || members[0].seen(|seen| seen.records);
            let (before, since) = (records(), Instant::now());
            while records() == before {
                ensure!(since.elapsed() < LONG, "no records");
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(kill * 12 / (kills - 1))).await;
            cluster.machines[place].kill();
            wait_commits(&members).await?;
            cluster.machines[place].start()?;
            cluster.machines[place].wait_ready().await?;
        }
        let after = crew.wait_stable(4, PARTITIONS as usize).await?;
        for member in &members {
            member.seen(|seen| {
                ensure!(
                    seen.lost.is_empty(),
                    "{} lost {:?}",
                    member.name(),
                    seen.lost
                );
                Ok(())
            })?;
        }
        ensure!(claims_of(&after) == claims_of(&before), "claims have moved");
        writer.stop().await?;
        let written = crew.ends(TOPIC, PARTITIONS).await?;
        crew.wait_handled(&written).await?;
        crew.wait_committed(&written).await?;
        for member in members {
            member.leave().await?;
        }
        let story = crew.check(&written).await?;
        ensure!(story.redelivered == 0, "{story:?}");
        cluster.stop().await
    })
}

/// With all members, whose sessions begin anew; and without any.
#[test]
fn all_brokers_killed_at_once_keep_offsets_members_and_claims() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 3).await?;
        let mut crew = Crew::new(&cluster, "g").await?;
        crew.watch_offsets();
        let mut members = Vec::new();
        for i in 0..2 {
            members.push(
                crew.join(&format!("m{i}"), Plan::reads(TOPIC).commits_by_hand())
                    .await?,
            );
        }
        crew.wait_stable(2, PARTITIONS as usize).await?;
        let writer = Writer::start(&cluster.bootstrap(), TOPIC, PARTITIONS, PACE);
        wait_commits(&members).await?;
        for machine in &cluster.machines {
            machine.kill();
        }
        cluster.start_all().await?;
        crew.wait_stable(2, PARTITIONS as usize).await?;
        wait_commits(&members).await?;
        writer.stop().await?;
        let written = crew.ends(TOPIC, PARTITIONS).await?;
        crew.wait_handled(&written).await?;
        let offsets = crew.wait_committed(&written).await?;
        for member in members {
            member.leave().await?;
        }
        crew.check(&written).await?;

        for machine in &cluster.machines {
            machine.kill();
        }
        cluster.start_all().await?;
        // Connections of before are found broken first.
        let kept = poll::until("an answer", LONG, async || Ok(crew.offsets().await.ok())).await?;
        ensure!(kept == offsets, "{kept:?} instead of {offsets:?}");
        // Whoever comes goes on from there: there is nothing to read.
        let late = crew.join("late", Plan::reads(TOPIC)).await?;
        crew.wait_stable(1, PARTITIONS as usize).await?;
        let writer = Writer::start(&cluster.bootstrap(), TOPIC, PARTITIONS, PACE);
        late.wait_seen("the next records", |seen| {
            seen.began.len() == PARTITIONS as usize
        })
        .await?;
        late.seen(|seen| {
            for (place, (_, start)) in &seen.began {
                ensure!(offsets.get(place) == Some(start), "{place} from {start}");
            }
            Ok(())
        })?;
        writer.stop().await?;
        late.leave().await?;
        cluster.stop().await
    })
}

/// A short spell of chaos: members and brokers killed, frozen and brought back at random.
#[test]
fn members_and_brokers_killed_at_random_handle_everything_at_least_once() -> Result<()> {
    scenario(async |world| {
        let rounds = if qute_e2e::full_size() { 12 } else { 6 };
        let mut rng = qute_env::random::rng();
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic(TOPIC, PARTITIONS, 3).await?;
        let mut crew = Crew::new(&cluster, "g").await?;
        crew.watch_offsets();
        let mut members = Vec::new();
        let mut born = 0;
        let mut next = async |crew: &Crew| {
            born += 1;
            let plan = match born % 2 {
                0 => Plan::reads(TOPIC),
                _ => Plan::reads(TOPIC).commits_by_hand(),
            };
            crew.join(&format!("m{born}"), plan).await
        };
        for _ in 0..4 {
            members.push(next(&crew).await?);
        }
        crew.wait_stable(4, PARTITIONS as usize).await?;
        let writer = Writer::start(&cluster.bootstrap(), TOPIC, PARTITIONS, PACE);
        let mut frozen = Vec::new();
        for _ in 0..rounds {
            writer.wait_more(rng.random_range(1..4)).await?;
            let deed = rng.random_range(0..10);
            match deed {
                0..=2 if members.len() > 1 => {
                    let victim = rng.random_range(0..members.len());
                    members.swap_remove(victim).kill();
                }
                3 | 4 if members.len() > 1 => {
                    let sleeper = rng.random_range(0..members.len());
                    let sleeper = members.swap_remove(sleeper);
                    sleeper.process.set_frozen(true);
                    frozen.push(sleeper);
                }
                5 if members.len() > 1 => {
                    let leaver = rng.random_range(0..members.len());
                    members.swap_remove(leaver).leave().await?;
                }
                6 | 7 => {
                    let place = rng.random_range(0..cluster.machines.len());
                    cluster.machines[place].kill();
                    cluster.machines[place].start()?;
                    cluster.machines[place].wait_ready().await?;
                }
                8 => {
                    let place = coordinator_of(&crew, &cluster).await?;
                    cluster.machines[place].kill();
                    cluster.machines[place].start()?;
                    cluster.machines[place].wait_ready().await?;
                }
                _ => members.extend(frozen.pop().inspect(|it| it.process.set_frozen(false))),
            }
            if members.len() < 3 {
                members.push(next(&crew).await?);
            }
        }
        for member in frozen {
            member.process.set_frozen(false);
            members.push(member);
        }
        crew.wait_stable(members.len(), PARTITIONS as usize).await?;
        writer.stop().await?;
        let written = crew.ends(TOPIC, PARTITIONS).await?;
        crew.wait_handled(&written).await?;
        crew.check(&written).await?;
        for member in members {
            member.leave().await?;
        }
        cluster.stop().await
    })
}
