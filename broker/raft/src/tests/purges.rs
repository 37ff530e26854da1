//! Replication goes on, wherever retention has asked the log to be purged.

use super::super::*;
use super::harness::{Cluster, WAIT_MAX, batch, eventually, is_replication_by};
use super::paused::with_paused_clock;

const RECORDS: u64 = 40;
const LOG_START: u64 = 32;

/// Three replicas with small segments.
async fn formed() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    cluster.log.segment_bytes = 4 << 10;
    cluster.open_all().await;
    cluster.initialize(3).await;
    cluster.lead_on(0).await;
    cluster
}

/// Writes the records and raises the log start. Nothing is purged yet.
async fn fill(cluster: &Cluster, log_start: u64) {
    cluster.write(0..RECORDS - 5, 1500).await;
    eventually("the log start", async || {
        let (_, leader) = cluster.leader().await;
        let command = leader.command(batch(log_start, 8).payload, 0, None, WAIT_MAX);
        command.await.ok()
    })
    .await;
    cluster.write(RECORDS - 5..RECORDS, 1500).await;
}

async fn purge(replica: &RaftReplica) {
    eventually("the purge", async || {
        replica.purge_log().await.unwrap();
        replica.log().purged()
    })
    .await;
}

/// With thinned checkpoints, the snapshot lies far in front of the first segment that is needed.
async fn with_snapshot_far_behind() -> Cluster {
    let cluster = formed().await;
    fill(&cluster, 8).await;
    cluster.converged(&Vec::from_iter(0..RECORDS)).await;
    for at in 0..3 {
        cluster.handle(at).stop_sending_before(LOG_START);
        purge(&cluster.handle(at)).await;
    }
    cluster
}

/// Replica 1 has restarted between the rise of the log start and its purge.
async fn with_restart_before_the_purge() -> Cluster {
    let mut cluster = formed().await;
    fill(&cluster, LOG_START).await;
    cluster.converged(&Vec::from_iter(0..RECORDS)).await;
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster
}

async fn writes_reach_all(mut cluster: Cluster) {
    cluster.write(RECORDS..RECORDS + 1, 100).await;
    cluster.converged(&Vec::from_iter(0..=RECORDS)).await;
    cluster.stop_all().await;
}

#[test]
fn snapshot_far_behind_the_log_start_stops_no_new_leader() {
    with_paused_clock(async {
        let mut cluster = with_snapshot_far_behind().await;
        cluster.stop(0).await;
        writes_reach_all(cluster).await;
    });
}

#[test]
fn snapshot_far_behind_the_log_start_stops_no_new_replica() {
    with_paused_clock(async {
        let mut cluster = with_snapshot_far_behind().await;
        cluster.add_learner().await;
        writes_reach_all(cluster).await;
    });
}

#[test]
fn restart_before_the_purge_only_delays_it() {
    with_paused_clock(async {
        let cluster = with_restart_before_the_purge().await;
        purge(&cluster.handle(1)).await;
        writes_reach_all(cluster).await;
    });
}

#[test]
fn restart_before_the_purge_stops_no_new_leader() {
    with_paused_clock(async {
        let cluster = with_restart_before_the_purge().await;
        cluster.handle(1).stop_sending_before(LOG_START);
        cluster.handle(1).purge_log().await.unwrap();
        cluster.lead_on(1).await;
        writes_reach_all(cluster).await;
    });
}

#[test]
fn restart_before_the_purge_stops_no_new_replica() {
    with_paused_clock(async {
        let mut cluster = with_restart_before_the_purge().await;
        cluster.lead_on(1).await.stop_sending_before(LOG_START);
        cluster.add_learner().await;
        writes_reach_all(cluster).await;
    });
}

#[test]
fn entries_that_no_snapshot_covers_are_sent_whatever_was_asked_for() {
    with_paused_clock(async {
        let mut cluster = formed().await;
        for at in 0..3 {
            cluster.handle(at).stop_sending_before(u64::MAX);
            cluster.handle(at).purge_log().await.unwrap();
        }
        fill(&cluster, LOG_START).await;
        cluster.add_learner().await;
        writes_reach_all(cluster).await;
    });
}

#[test]
fn follower_that_holds_up_the_purge_gets_the_snapshot() {
    with_paused_clock(async {
        let cluster = formed().await;
        cluster
            .broker(2)
            .lose_frames(|frame| is_replication_by(frame, 0) || is_replication_by(frame, 1));
        fill(&cluster, LOG_START).await;
        for at in 0..2 {
            cluster.handle(at).stop_sending_before(u64::MAX);
            purge(&cluster.handle(at)).await;
        }
        cluster.broker(2).lose_frames(|_| false);
        eventually("the snapshot", async || cluster.handle(2).log().purged()).await;
        writes_reach_all(cluster).await;
    });
}
