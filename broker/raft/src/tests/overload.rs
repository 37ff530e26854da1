//! Elections on brokers that are slow, and beside many groups that cannot elect anybody.

use std::time::Duration;

use futures::future::join_all;
use qute_proto::ids::PartitionId;
use qute_proto::internal::FrameKind;
use tokio::time::{Instant, sleep};

use super::harness::{Cluster, Numbers, eventually};
use super::paused::{IO_LATENCY, with_paused_clock};
use crate::{GroupId, GroupSpec, RaftReplica};

/// Opens a broker's replicas of so many further groups.
async fn open_groups(cluster: &Cluster, at: usize, count: u32) -> Vec<RaftReplica> {
    let mut replicas = Vec::new();
    for partition in 1..=count {
        let id = GroupId::new(PartitionId {
            partition,
            ..cluster.group.partition
        });
        let spec = GroupSpec {
            id,
            ..cluster.spec(at)
        };
        let opened = cluster
            .broker(at)
            .groups
            .open(spec, Box::new(Numbers::default()));
        replicas.push(opened.await.unwrap());
    }
    replicas
}

/// All brokers have a voter.
async fn initialize(cluster: &Cluster, replicas: &[RaftReplica]) {
    let voters = (0..cluster.brokers.len()).map(|at| (Cluster::replica(at), cluster.broker(at).id));
    let calls = replicas
        .iter()
        .map(|it| it.initialize(voters.clone().collect()));
    for initialized in join_all(calls).await {
        assert_eq!(initialized, Ok(true));
    }
}

#[test]
fn new_groups_elect_in_their_first_term_although_the_voter_is_slow() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(2).await;
        cluster.leader().await;
        let candidates = open_groups(&cluster, 0, 48).await;
        open_groups(&cluster, 1, 48).await;
        cluster
            .broker(1)
            .streams
            .set_vote_cost(Duration::from_millis(25));
        initialize(&cluster, &candidates).await;
        for candidate in candidates {
            assert_eq!(
                eventually("a leader", async || candidate.serving()).await,
                1
            );
        }
        cluster.stop_all().await;
    });
}

#[test]
fn failover_takes_one_term_although_each_vote_takes_a_second() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        let term = cluster.lead_on(0).await.leadership().term;
        sleep(Duration::from_secs(3)).await;
        for at in [1, 2] {
            cluster
                .broker(at)
                .streams
                .set_vote_cost(Duration::from_millis(1100));
        }
        cluster.stop(0).await;
        assert_eq!(cluster.leader().await.1.leadership().term, term + 1);
        cluster.stop_all().await;
    });
}

#[test]
fn s15_groups_without_a_quorum_delay_no_failover() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        // The other brokers are alive, and have no replicas of these groups.
        initialize(&cluster, &open_groups(&cluster, 1, 100).await).await;
        sleep(Duration::from_secs(3)).await;
        cluster.stop(0).await;
        let stopped = Instant::now();
        cluster.leader().await;
        let gap = stopped.elapsed();
        assert!(gap < Duration::from_millis(100), "{gap:?}");

        let voter = open_groups(&cluster, 2, 1).await.remove(0);
        eventually("a leader of the group that has a quorum now", async || {
            voter.leadership().leader
        })
        .await;
        drop(voter);
        cluster.stop_all().await;
    });
}

#[test]
fn s15_unanswered_elections_return_their_permits_although_others_get_votes() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(2).await;
        cluster.leader().await;
        cluster
            .broker(1)
            .lose_frames(|frame| frame.group.as_ref().is_some_and(|it| it.partition > 0));
        let unanswered = open_groups(&cluster, 0, 70).await;
        let transfers = async {
            for turn in 0..30 {
                cluster.lead_on(turn % 2).await;
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = initialize(&cluster, &unanswered) => {}
            () = transfers => panic!("the last groups have got no permits"),
        }
        drop(unanswered);
        cluster.stop_all().await;
    });
}

#[test]
fn candidate_does_not_stand_again_while_it_syncs_its_vote() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        for at in [1, 2] {
            cluster.handle(at).stand_for_election(false);
        }
        sleep(Duration::from_secs(3)).await;
        cluster.stop(0).await;
        sleep(Duration::from_secs(3)).await;
        let (kinds, received) = std::sync::mpsc::channel();
        cluster.broker(2).lose_frames(move |frame| {
            let _ = kinds.send(frame.kind());
            false
        });
        let usual = IO_LATENCY.replace(Duration::from_secs(1));
        cluster.handle(1).stand_for_election(true);
        eventually("a leader", async || {
            cluster.handle(1).is_leader().then_some(())
        })
        .await;
        IO_LATENCY.set(usual);
        let pre_votes = received
            .try_iter()
            .filter(|it| *it == FrameKind::PreVoteRequest);
        assert_eq!(pre_votes.count(), 1);
        cluster.stop_all().await;
    });
}
