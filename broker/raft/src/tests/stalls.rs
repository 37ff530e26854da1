//! A leader that cannot commit gives way, unless its followers are the cause.

use std::sync::Arc;
use std::time::Duration;

use qute_log::fs::{Fs as _, SimFs};

use super::super::*;
use super::harness::{Cluster, WAIT_MAX, batch, eventually, is_replication_by};
use super::paused::with_paused_clock;

/// Replica 0 leads, and all have five records.
async fn filled(cluster: Cluster) -> Cluster {
    cluster.write(0..5, 100).await;
    cluster.lead_on(0).await;
    eventually("equal logs", async || {
        let end = |at| cluster.handle(at).applied().next_index;
        (end(0) == end(1) && end(0) == end(2)).then_some(())
    })
    .await;
    cluster
}

/// Gets a record into the log of replica 0.
async fn append(cluster: &Cluster, number: u64, size: usize) -> Proposal {
    let leader = cluster.handle(0);
    eventually("an entry in the log", async || {
        leader.confirm(WAIT_MAX).await.ok()?;
        let admission = leader.admit(size).await.unwrap();
        let mut proposal = leader
            .propose(admission, batch(number, size), None)
            .unwrap();
        leader.processed().await.unwrap();
        futures::poll!(&mut proposal)
            .is_pending()
            .then_some(proposal)
    })
    .await
}

fn break_replication(cluster: &Cluster, follower: usize) {
    cluster
        .broker(follower)
        .lose_frames(|frame| is_replication_by(frame, 0));
}

async fn another_leads(cluster: &Cluster) {
    eventually("another leader", async || {
        (cluster.leader().await.0 != 0).then_some(())
    })
    .await;
}

async fn gives_way(mut cluster: Cluster) {
    let stuck = append(&cluster, 99, 100).await;
    another_leads(&cluster).await;
    assert!(cluster.handle(0).stalled().is_some());
    assert_eq!(cluster.handle(2).stalled(), None);
    cluster.write(5..10, 100).await;
    cluster.converged(&Vec::from_iter(0..10)).await;
    assert_eq!(stuck.await, Err(Refused::OutcomeUnknown), "S11");
    cluster.stop_all().await;
}

#[test]
fn leader_whose_replication_is_stuck_gives_way() {
    with_paused_clock(async {
        let cluster = filled(Cluster::form(3).await).await;
        break_replication(&cluster, 1);
        break_replication(&cluster, 2);
        gives_way(cluster).await;
    });
}

#[test]
fn stalled_leader_votes_for_a_follower_that_lacks_only_its_uncommitted_entries() {
    with_paused_clock(async {
        let mut cluster = filled(Cluster::form(3).await).await;
        cluster.stop(1).await;
        break_replication(&cluster, 2);
        gives_way(cluster).await;
    });
}

#[test]
fn s14_stalled_leader_never_votes_for_a_follower_that_lacks_committed_entries() {
    with_paused_clock(async {
        let mut cluster = filled(Cluster::form(3).await).await;
        break_replication(&cluster, 2);
        cluster.write(5..10, 100).await;
        cluster.stop(1).await;
        drop(append(&cluster, 10, 100).await);
        let leader = cluster.handle(0);
        let term = leader.leadership().term;
        eventually("the stall", async || leader.stalled()).await;
        eventually("the same leader in a new term", async || {
            assert!(!cluster.handle(2).leadership().is_local);
            let now = leader.leadership();
            (now.is_local && now.term > term).then_some(())
        })
        .await;
        cluster.broker(2).lose_frames(|_| false);
        cluster.converged(&Vec::from_iter(0..=10)).await;
        cluster.lead_on(0).await;
        assert_eq!(leader.stalled(), None);
        drop(leader);
        cluster.stop_all().await;
    });
}

async fn on_simulated_disks() -> (Cluster, [Arc<SimFs>; 3]) {
    let disks = [1, 2, 3].map(|seed| Arc::new(SimFs::new(seed)));
    let mut cluster = Cluster::start(0).await;
    for disk in &disks {
        disk.set_capacity(1 << 30);
        cluster.add_broker_on(disk.clone()).await;
    }
    cluster.log.segment_bytes = 4 << 10;
    cluster.open_all().await;
    cluster.initialize(3).await;
    (filled(cluster).await, disks)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_purge_hangs_on_its_disk_gives_way() {
    let (mut cluster, disks) = on_simulated_disks().await;
    cluster.write(5..15, 1500).await;
    let leader = cluster.lead_on(0).await;
    eventually("a checkpoint below the log start", async || {
        let command = leader.command(batch(15, 8).payload, 0, None, WAIT_MAX);
        command.await.ok()?;
        leader.log().checkpoint_indexes().pop()
    })
    .await;
    let held = disks[0].hold_syncs();
    leader.purge_log().await.unwrap();
    another_leads(&cluster).await;
    assert!(leader.stalled().is_some());
    cluster.write(15..20, 100).await;
    drop((held, leader));
    cluster.converged(&Vec::from_iter(0..20)).await;
    cluster.stop_all().await;
}

/// The record waits for longer than a stalled leader stays, and nobody is accused.
async fn assert_stays(cluster: &Cluster, proposal: Proposal) {
    let waited = tokio::time::timeout(Duration::from_secs(12), proposal).await;
    assert!(waited.is_err(), "{waited:?}");
    assert_eq!(cluster.handle(0).stalled(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_followers_are_full_or_slow_stays() {
    const SIZE: usize = 6 << 20;
    // Either follower would make a quorum.
    let (mut cluster, disks) = on_simulated_disks().await;
    let space = disks[1].space("/data".as_ref()).unwrap();
    disks[1].set_capacity(space.total_bytes - space.available_bytes + (1 << 20));
    eventually("no space", async || cluster.handle(1).try_admit(SIZE).err()).await;
    let held = disks[2].hold_syncs();
    assert_stays(&cluster, append(&cluster, 5, SIZE).await).await;
    drop(held);
    disks[1].set_capacity(1 << 30);
    cluster.converged(&Vec::from_iter(0..=5)).await;
    cluster.stop_all().await;
}
