//! How soon followers learn what is committed, and how many appends that takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use qute_proto::internal::FrameKind;
use tokio::time::{Instant, sleep};

use super::harness::{Cluster, WAIT_MAX, batch, eventually, is_replication_by};
use super::paused::with_paused_clock;

const MS: Duration = Duration::from_millis(1);
/// Some steps on a disk, and the shortest delay of a commit.
const AT_ONCE: Duration = Duration::from_millis(20);

/// Replica 0 leads, and its followers let commits wait.
async fn written() -> Cluster {
    let cluster = Cluster::form(3).await;
    cluster.lead_on(0).await;
    eventually("a connection to the leader", async || {
        let peers = &cluster.broker(1).peers;
        peers.is_connected(cluster.broker(0).id).then_some(())
    })
    .await;
    write_slowly(&cluster, 0..5).await;
    cluster
}

async fn write_slowly(cluster: &Cluster, numbers: std::ops::Range<u64>) {
    let leader = cluster.handle(0);
    leader.confirm(WAIT_MAX).await.unwrap();
    for number in numbers {
        sleep(MS * 20).await;
        cluster.propose(&leader, number..number + 1, 100).await;
    }
}

/// How long it takes until a follower has applied what the leader has.
async fn lag(cluster: &Cluster, follower: usize) -> Duration {
    let (began, end) = (Instant::now(), cluster.handle(0).applied().next_index);
    eventually("the commit", async || {
        (cluster.handle(follower).applied().next_index >= end).then_some(())
    })
    .await;
    began.elapsed()
}

#[test]
fn follower_without_readers_gets_one_append_for_each_batch_and_the_last_commit_within_a_second() {
    with_paused_clock(async {
        let mut cluster = written().await;
        let appends = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&appends);
        sleep(AT_ONCE).await;
        cluster.broker(1).lose_frames(move |frame| {
            counted.fetch_add(is_replication_by(frame, 0).into(), Ordering::Relaxed);
            false
        });
        write_slowly(&cluster, 5..105).await;
        assert!(cluster.numbers[1].all().len() > 85, "it applies in rounds");
        assert_eq!(cluster.handle(1).sync_state(), crate::SyncState::InSync);
        assert!((AT_ONCE..MS * 600).contains(&lag(&cluster, 1).await));
        assert_eq!(appends.load(Ordering::Relaxed), 101);
        cluster.converged(&Vec::from_iter(0..105)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn new_reader_of_a_follower_gets_the_commit_that_waits_and_all_later_ones_at_once() {
    with_paused_clock(async {
        let mut cluster = written().await;
        sleep(AT_ONCE).await;
        assert!(cluster.numbers[1].all().len() < 5);
        cluster.handle(1).note_reader();
        assert!(lag(&cluster, 1).await < AT_ONCE);
        for number in 5..100 {
            write_slowly(&cluster, number..number + 1).await;
            assert!(lag(&cluster, 1).await < AT_ONCE, "{number}");
        }
        cluster.stop_all().await;
    });
}

#[test]
fn new_reader_whose_request_is_lost_gets_the_commit_when_its_wait_ends() {
    with_paused_clock(async {
        let mut cluster = written().await;
        let leader = cluster.broker(0);
        leader.lose_frames(|frame| frame.kind() == FrameKind::CommitWanted);
        cluster.handle(1).note_reader();
        assert!(lag(&cluster, 1).await < MS * 600);
        cluster.stop_all().await;
    });
}

#[test]
fn command_is_applied_at_once_by_followers_without_readers() {
    with_paused_clock(async {
        let mut cluster = written().await;
        let command = 0_u64.to_le_bytes().to_vec().into();
        let leader = cluster.handle(0);
        leader.command(command, 0, None, WAIT_MAX).await.unwrap();
        drop(leader);
        for follower in [1, 2] {
            assert!(lag(&cluster, follower).await < AT_ONCE);
        }
        cluster.stop_all().await;
    });
}

#[test]
fn commit_that_waits_when_the_leader_stops_is_told_by_the_next_one() {
    with_paused_clock(async {
        let mut cluster = written().await;
        for follower in [1, 2] {
            let broker = cluster.broker(follower);
            broker.lose_frames(|frame| {
                frame
                    .append
                    .as_ref()
                    .is_some_and(|it| it.entries.is_empty())
                    && is_replication_by(frame, 0)
            });
        }
        cluster.stop(0).await;
        assert!(cluster.numbers[1].all().len() < 5);
        cluster.converged(&Vec::from_iter(0..5)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn s35_commit_mark_does_not_wait_with_the_applying_and_is_current_at_a_stop() {
    with_paused_clock(async {
        let mut cluster = written().await;
        let follower = cluster.handle(1);
        let unmarked =
            || follower.log().next_index() - 1 - follower.log().committed().unwrap().index;
        sleep(AT_ONCE).await;
        assert!(cluster.numbers[1].all().len() < 4);
        assert_eq!(unmarked(), 1);
        cluster.broker(1).groups.learn_commits().await;
        assert_eq!(unmarked(), 0);
        drop(follower);
        cluster.stop_all().await;
    });
}

#[test]
fn commit_that_is_lost_on_its_way_to_a_quiet_follower_is_told_again() {
    with_paused_clock(async {
        let mut cluster = written().await;
        sleep(AT_ONCE).await;
        let follower = cluster.broker(1);
        follower.lose_frames(|frame| frame.append.is_some());
        sleep(MS * 1000).await;
        assert!(cluster.numbers[1].all().len() < 5);
        follower.lose_frames(|_| false);
        cluster.converged(&Vec::from_iter(0..5)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn leader_of_five_commits_once_a_second_follower_answers() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(5).await;
        cluster.lead_on(0).await;
        write_slowly(&cluster, 0..5).await;
        for follower in 2..5 {
            let broker = cluster.broker(follower);
            broker.lose_frames(|frame| is_replication_by(frame, 0));
        }
        let leader = cluster.handle(0);
        let admission = leader.admit(100).await.unwrap();
        let mut proposal = leader.propose(admission, batch(5, 100), None).unwrap();
        sleep(MS * 100).await;
        assert!(futures::poll!(&mut proposal).is_pending());
        cluster.broker(2).lose_frames(|_| false);
        assert!(proposal.await.is_ok());
        drop(leader);
        cluster.stop_all().await;
    });
}

/// The leader's own fsync is needed for each commit, and is reported with the follower's answer.
#[test]
fn leader_with_one_follower_commits_without_delay() {
    with_paused_clock(async {
        let mut cluster = written().await;
        cluster.stop(2).await;
        for number in 5..20 {
            let began = Instant::now();
            cluster
                .propose(&cluster.handle(0), number..number + 1, 100)
                .await;
            assert!(began.elapsed() < AT_ONCE, "{number}");
        }
        cluster.stop_all().await;
    });
}
