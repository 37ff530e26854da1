//! Who stands for election: in the middle of a change of the voters, and while impaired.

use std::collections::BTreeSet;
use std::time::Duration;

use qute_proto::internal::PeerFrame;

use super::harness::{Cluster, WAIT_MAX, eventually, is_replication_by};
use super::paused::with_paused_clock;
use crate::types::decode_membership;
use qute_log::EntryKind;

fn ends_joint_membership(frame: &PeerFrame) -> bool {
    let entries = frame.append.iter().flat_map(|append| &append.entries);
    entries
        .filter(|entry| entry.kind == EntryKind::Membership as u32)
        .map(|entry| decode_membership(&entry.payload).unwrap())
        .any(|members| members.get_joint_config().len() == 1)
}

/// Replica 0 has replaced the voter 2 by 3, and has died when only 2 had the last entry of that change.
async fn with_interrupted_move() -> Cluster {
    let mut cluster = Cluster::form(3).await;
    cluster.add_learner().await;
    let leader = cluster.lead_on(0).await;
    cluster.write(0..5, 100).await;
    cluster.converged(&Vec::from_iter(0..5)).await;
    for at in [1, 3] {
        cluster
            .broker(at)
            .lose_frames(|frame| is_replication_by(frame, 0) && ends_joint_membership(frame));
    }
    let voters = BTreeSet::from([0, 1, 3].map(Cluster::replica));
    let change = eventually("the change", async || {
        let leader = cluster.lead_on(0).await;
        leader.set_voters(voters.clone(), WAIT_MAX).await.ok()
    });
    let interrupted = eventually("the last entry on the leaving voter", async || {
        let are_joint = [1, 3]
            .iter()
            .all(|at| cluster.handle(*at).members().is_joint);
        (are_joint && cluster.handle(2).voters() == voters).then_some(())
    });
    tokio::select! {
        () = change => panic!("no majority has the last entry"),
        () = interrupted => {}
    }
    drop(leader);
    cluster.handle(2).stand_for_election(false);
    cluster.stop(0).await;
    cluster
}

async fn move_ends(mut cluster: Cluster) {
    cluster.write(5..10, 100).await;
    let members = cluster.lead_on(3).await.members();
    assert_eq!(members.voters, [0, 1, 3].map(Cluster::replica).into());
    cluster.converged(&Vec::from_iter(0..10)).await;
    cluster.stop_all().await;
}

#[test]
fn voter_whose_removal_is_not_committed_stands_for_election() {
    with_paused_clock(async {
        let cluster = with_interrupted_move().await;
        cluster.handle(2).stand_for_election(true);
        move_ends(cluster).await;
    });
}

#[test]
fn voter_whose_removal_is_not_committed_stands_after_a_restart() {
    with_paused_clock(async {
        let mut cluster = with_interrupted_move().await;
        cluster.stop(2).await;
        cluster.restart(2).await;
        move_ends(cluster).await;
    });
}

/// A paused clock advances only while no task has anything to do.
async fn assert_runtime_rests() {
    let (expire, expired) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        std::thread::sleep(WAIT_MAX);
        let _ = expire.send(());
    });
    tokio::time::pause();
    tokio::select! {
        () = tokio::time::sleep(Duration::from_secs(20)) => {}
        _ = expired => panic!("a task spins"),
    }
    tokio::time::resume();
}

/// The only replica of a group, which does not lead it.
async fn leaderless() -> Cluster {
    let mut cluster = Cluster::form(1).await;
    cluster.leader().await;
    cluster.stop(0).await;
    cluster.restart(0).await.stand_for_election(false);
    cluster
}

#[tokio::test]
async fn impaired_replica_without_a_leader_lets_the_driver_rest() {
    let mut cluster = leaderless().await;
    assert_runtime_rests().await;
    assert!(!cluster.handle(0).leadership().is_local);
    cluster.handle(0).stand_for_election(true);
    cluster.leader().await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn stopped_replica_without_a_leader_lets_the_driver_rest() {
    let mut cluster = leaderless().await;
    cluster.handle(0).raft().shutdown().await.unwrap();
    cluster.handle(0).stand_for_election(true);
    assert_runtime_rests().await;
    cluster.stop_all().await;
}

/// A follower begins a campaign whenever it lacks a leader for a moment, as it does during each transfer.
#[test]
fn voter_that_still_waits_for_its_turn_votes_at_once_when_the_next_leader_is_lost() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let last = cluster.handle(2);
        last.contact().give_up();
        last.peers().request_review();
        drop(last);
        tokio::time::sleep(Duration::from_millis(5)).await;
        cluster.lead_on(1).await;
        cluster.write(0..1, 100).await;
        cluster.converged(&[0]).await;
        cluster.stop(1).await;
        let stopped = tokio::time::Instant::now();
        cluster.leader().await;
        let gap = stopped.elapsed();
        assert!(gap < Duration::from_millis(100), "{gap:?}");
        cluster.stop_all().await;
    });
}
