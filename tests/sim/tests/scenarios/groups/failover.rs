//! Coordinators that go, seen in raw gRPC: nothing committed is lost, nobody expires early.

use std::time::Duration;

use anyhow::Result;
use qute_proto::ids::BrokerId;
use qute_proto::v1::ErrorCode;

use super::wire::{FOREVER_MS, Group, join, outcomes};
use crate::harness::*;

#[test]
fn s26_members_go_on_under_a_new_coordinator_and_nobody_expires_before_a_full_timeout() -> Result<()>
{
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut member = group.start(join("g", FOREVER_MS)).await?;
        let lost = group.start(join("g", 5000)).await?;
        member.asked_about(2).await?;
        member.take_all().await?;
        let answer = member.commit(&[(0, 1, 42)]).await?;
        assert_eq!(outcomes(&answer), [Ok(42)]);
        let (claims, generation) = (member.claims(), member.update.generation);
        let epoch = member.joined.unwrap().coordinator_epoch;

        let killed = Instant::now();
        group.machine.kill();
        member.ended().await?;
        let next = Group::find(&cluster, "g").await?;
        assert_ne!(next.machine.name, group.machine.name);
        // The session goes on: no new generation, the same claims, the commit kept.
        let mut resumed = next.start(member.join.clone()).await?;
        assert!(resumed.joined.unwrap().coordinator_epoch > epoch);
        assert_eq!(resumed.claims(), claims);
        assert_eq!(resumed.update.generation, generation);
        assert_eq!(next.committed().await?, [(0, 42)].into());
        let answer = resumed.commit(&[(0, 1, 43)]).await?;
        assert_eq!(outcomes(&answer), [Ok(43)]);
        // The one that does not come back gets a whole timeout of its own.
        resumed
            .until(|it| it.update.generation > generation)
            .await?;
        assert!(killed.elapsed() >= Duration::from_secs(5));
        let members = next.describe().await?.members;
        assert!(members.iter().all(|it| it.member_id != lost.join.member_id));
        cluster.stop().await
    })
}

#[test]
fn coordinator_that_is_shut_down_sends_its_members_to_the_next_one() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let group = Group::find(&cluster, "g").await?;
        let mut member = group.start(join("g", FOREVER_MS)).await?;
        let (stopped, error) = tokio::join!(group.machine.terminate(), member.ended());
        let error = stopped.and(error)?.unwrap();
        assert!(
            matches!(error.code(), ErrorCode::NotLeader | ErrorCode::NotReady),
            "{error:?}"
        );
        let next = Group::find(&cluster, "g").await?;
        let resumed = next.start(member.join.clone()).await?;
        assert_eq!(resumed.update.generation, member.update.generation);
        cluster.stop().await
    })
}

#[test]
fn coordinator_without_a_quorum_acknowledges_no_heartbeat_and_sends_its_members_away() -> Result<()>
{
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        let net = PeerNet::before(&cluster)?;
        cluster.start_all().await?;
        let group = Group::find(&cluster, "g").await?;
        let mut member = group.start(join("g", FOREVER_MS)).await?;
        member.beat(1);
        member.until(|it| it.acked == 1).await?;
        net.cut_off(cluster.place_of(BrokerId(group.broker_id().unwrap()))?);
        member.beat(2);
        // S26: it may believe that it leads, and can't prove it.
        let error = member.ended().await?.unwrap();
        assert!(
            matches!(error.code(), ErrorCode::NotLeader | ErrorCode::NotReady),
            "{error:?}"
        );
        assert_eq!(member.acked, 1);
        let refused = group.describe().await?.error.unwrap();
        assert!(matches!(
            refused.code(),
            ErrorCode::NotLeader | ErrorCode::NotReady
        ));
        net.heal();
        cluster.stop().await
    })
}

#[test]
fn commits_survive_coordinators_that_are_killed_one_after_the_other() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let mut acknowledged = 0;
        for delay_ms in [1, 2, 4] {
            let group = Group::find(&cluster, "g").await?;
            let (count, mut counted) = tokio::sync::watch::channel(0);
            let committing = async {
                while let Ok(answer) = group.commit(&[(0, 0, acknowledged + 1)]).await
                    && answer.error.is_none()
                {
                    acknowledged += 1;
                    assert_eq!(outcomes(&answer), [Ok(acknowledged)]);
                    count.send_modify(|count| *count += 1);
                }
            };
            let killing = async {
                counted.wait_for(|count| *count >= 20).await.unwrap();
                // The kills meet the next commit at different stages.
                sleep(Duration::from_millis(delay_ms)).await;
                group.machine.kill();
            };
            tokio::time::timeout(LONG, async { tokio::join!(committing, killing) }).await?;
            let next = Group::find(&cluster, "g").await?;
            let offsets = next.committed().await?;
            // One may have been committed without an answer.
            assert!((acknowledged..=acknowledged + 1).contains(&offsets[&0]));
            acknowledged = offsets[&0];
            cluster.start_all().await?;
        }
        let group = Group::find(&cluster, "g").await?;
        let behind = group.commit(&[(0, 0, 1)]).await?;
        assert_eq!(outcomes(&behind), [Ok(acknowledged)]);
        cluster.stop().await
    })
}
