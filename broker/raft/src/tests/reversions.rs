//! S9: followers that lose entries which they have acknowledged.

use std::time::Duration;

use super::super::*;
use super::harness::{Broker, Cluster, eventually};
use super::paused::with_paused_clock;

/// Writes two more records, and waits until the leader knows that all running replicas have them.
async fn write(cluster: &Cluster) {
    let (at, _) = cluster.leader().await;
    let next = cluster.numbers[at].all().len() as u64;
    cluster.write(next..next + 2, 100).await;
    eventually("all acknowledgements", async || {
        let (_, leader) = cluster.leader().await;
        let end = Some(leader.log().next_index());
        let mut running = (0..3).filter(|at| cluster.brokers[*at].is_some());
        running
            .all(|at| leader.replicated_to(Cluster::replica(at)) == end)
            .then_some(())
    })
    .await;
}

/// Restarts a broker without opening its replica.
async fn restart(cluster: &mut Cluster, at: usize) {
    cluster.stop(at).await;
    cluster.brokers[at] = Some(Broker::start(cluster.dir(at), cluster.cluster).await);
    cluster.introduce();
}

/// Restarts a broker whose disk forgets the last entry.
async fn lose_entry(cluster: &mut Cluster, at: usize) {
    let key = cluster.handle(at).log().key();
    restart(cluster, at).await;
    let log = cluster.broker(at).store.open_log(key, cluster.log).unwrap();
    log.truncate_after(Some(log.next_index() - 2))
        .await
        .unwrap();
}

async fn lose_and_refill(cluster: &mut Cluster, at: usize) {
    write(cluster).await;
    lose_entry(cluster, at).await;
    cluster.open(at).await;
    write(cluster).await;
    eventually("the loss on record", async || {
        cluster.handle(at).reversions().is_refilled().then_some(())
    })
    .await;
    assert_eq!(cluster.handle(at).stopped(), None);
}

#[test]
fn s9_follower_that_loses_synced_entries_twice_is_damaged_unless_its_group_needs_it() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        lose_and_refill(&mut cluster, 2).await;

        cluster.lead_on(1).await;
        write(&cluster).await;
        lose_entry(&mut cluster, 2).await;
        cluster.open(2).await;
        let reason = eventually("its end", async || cluster.handle(2).stopped()).await;
        assert!(reason.contains("twice"), "{reason}");

        restart(&mut cluster, 2).await;
        eventually("connections", async || {
            let is_connected = |at| cluster.broker(2).peers.is_connected(cluster.broker(at).id);
            (0..2).all(is_connected).then_some(())
        })
        .await;
        let state = Box::new(cluster.numbers[2].clone());
        let opened = cluster.broker(2).groups.open(cluster.spec(2), state).await;
        assert!(
            matches!(opened, Err(OpenError::Damaged { .. })),
            "{opened:?}"
        );
        cluster.write(100..101, 100).await;

        // Another broker fails before it is replaced.
        cluster.stop(0).await;
        cluster.open(2).await;
        cluster.write(101..102, 100).await;
        cluster.restart(0).await;
        eventually("its end again", async || cluster.handle(2).stopped()).await;
        cluster.stop_all().await;
    });
}

#[test]
fn s9_follower_stays_while_the_other_one_runs_but_takes_no_entries() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        lose_and_refill(&mut cluster, 2).await;
        cluster.broker(1).lose_frames(|frame| frame.in_order);
        cluster.write(100..102, 100).await;
        lose_entry(&mut cluster, 2).await;
        cluster.open(2).await;
        cluster.write(102..103, 100).await;
        // Longer than an attempt to retire.
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.handle(2).stopped(), None);
        cluster.broker(1).lose_frames(|_| false);
        eventually("its end", async || cluster.handle(2).stopped()).await;
        cluster.stop_all().await;
    });
}

#[test]
fn s9_loss_counts_if_an_append_finds_it_before_any_heartbeat() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        write(&cluster).await;
        lose_entry(&mut cluster, 2).await;
        // Only the heartbeat that reports a loss has no commit index.
        cluster.broker(2).lose_frames(|frame| {
            !frame.in_order
                && frame
                    .append
                    .as_ref()
                    .is_some_and(|it| it.leader_commit.is_some())
        });
        let follower = cluster.open(2).await;
        write(&cluster).await;
        eventually("the loss on record", async || {
            follower.reversions().is_refilled().then_some(())
        })
        .await;
        drop(follower);
        cluster.stop_all().await;
    });
}

#[test]
fn s9_restarts_and_new_leaders_are_no_second_loss() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        lose_and_refill(&mut cluster, 2).await;
        for leader in [1, 0] {
            cluster.stop(2).await;
            write(&cluster).await;
            cluster.lead_on(leader).await;
            cluster.restart(2).await;
            write(&cluster).await;
            assert!(cluster.handle(2).reversions().is_refilled());
        }
        cluster.stop_all().await;
    });
}

#[test]
fn s9_two_followers_that_lose_entries_twice_leave_a_quorum() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        for at in [1, 2] {
            lose_and_refill(&mut cluster, at).await;
        }
        for at in [1, 2] {
            lose_entry(&mut cluster, at).await;
        }
        for at in [1, 2] {
            cluster.open(at).await.stand_for_election(false);
        }
        cluster.write(100..101, 100).await;
        let has_stopped = |at: &usize| cluster.handle(*at).stopped().is_some();
        let first = eventually("the end of one", async || (1..3).find(has_stopped)).await;
        let second = 3 - first;
        cluster.stop(second).await;
        cluster.restart(second).await;
        // Longer than the pause between two attempts to retire.
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.write(101..102, 100).await;
        assert_eq!(cluster.handle(second).stopped(), None);

        let new = cluster.add_learner().await;
        let voters = [0, second, new].map(Cluster::replica);
        eventually(
            "the end of the other, once the first is replaced",
            async || {
                let (_, leader) = cluster.leader().await;
                if leader.voters() != voters.into() {
                    leader
                        .set_voters(voters.into(), Duration::from_secs(10))
                        .await
                        .ok()?;
                }
                cluster.handle(second).stopped()
            },
        )
        .await;
        cluster.write(102..103, 100).await;
        cluster.stop_all().await;
    });
}
