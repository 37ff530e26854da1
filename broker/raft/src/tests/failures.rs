use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use qute_proto::ids::ReplicaId;
use qute_proto::internal::{self, FrameKind, GroupLeader, PeerFrame};
use tokio::time::Instant;

use super::super::*;
use super::harness::{Cluster, WAIT_MAX, batch, eventually};
use super::paused::with_paused_clock;
use crate::peer::{RequestError, Traffic, Urgency};
use qute_log::fs::{Fault, FaultOp, Fs as _, SimFs};

async fn ask(cluster: &Cluster, frame: PeerFrame) -> Result<PeerFrame, RequestError> {
    let target = cluster.broker(1).id;
    let connection = cluster.broker(0).peers.connection(target, Traffic::Control);
    let deadline = Instant::now() + Duration::from_secs(10);
    let mut answer = connection.send(frame, Urgency::Now, deadline).await?;
    answer.wait(deadline).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_for_another_replica_id_is_refused() {
    // S9: a replica that came back under a new id is never taken for the old one.
    let mut cluster = Cluster::form(3).await;
    cluster.leader().await;
    let frame = PeerFrame {
        group: Some(cluster.group.to_wire()),
        target: 99,
        kind: FrameKind::VoteRequest.into(),
        ..Default::default()
    };
    let error = ask(&cluster, frame.clone()).await.unwrap_err();
    assert!(matches!(error, RequestError::Refused(_)), "{error}");
    assert!(
        error.to_string().contains("replica 99 is not here"),
        "{error}"
    );

    let unknown = PeerFrame {
        group: Some(GroupId::CLUSTER.to_wire()),
        ..frame
    };
    let error = ask(&cluster, unknown).await.unwrap_err();
    assert!(error.to_string().contains("not open here"), "{error}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_that_make_no_sense_are_refused_and_the_stream_lives_on() {
    let mut cluster = Cluster::form(3).await;
    let (_, leader) = cluster.leader().await;
    let kinds = [
        FrameKind::Unspecified,
        FrameKind::AppendRequest,
        FrameKind::AppendResponse,
        FrameKind::VoteRequest,
        FrameKind::PreVoteRequest,
        FrameKind::SnapshotRequest,
        FrameKind::TransferRequest,
    ];
    for kind in kinds {
        let frame = PeerFrame {
            group: Some(cluster.group.to_wire()),
            target: Cluster::replica(1).0,
            kind: kind.into(),
            payload: vec![0xff; 100].into(),
            ..Default::default()
        };
        let error = ask(&cluster, frame).await.unwrap_err();
        assert!(
            matches!(error, RequestError::Refused(_)),
            "{kind:?}: {error}"
        );
    }
    let no_group = PeerFrame {
        target: 2,
        kind: FrameKind::VoteRequest.into(),
        ..Default::default()
    };
    assert!(ask(&cluster, no_group).await.is_err());
    cluster.propose(&leader, 0..10, 100).await;
    drop(leader);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_request_with_an_impossible_term_is_refused_and_leaves_the_group_alone() {
    let mut cluster = Cluster::form(3).await;
    let (_, leader) = cluster.leader().await;
    let term = leader.leadership().term;
    for kind in [FrameKind::VoteRequest, FrameKind::PreVoteRequest] {
        let request = internal::VoteRequest {
            vote: Some(internal::Vote {
                term: u64::MAX,
                voted_for: Cluster::replica(0).0,
                has_voted_for: true,
                committed: false,
            }),
            last_log_id: Some(internal::LogId {
                term: u64::MAX,
                index: u64::MAX,
            }),
            leadership_transfer: true,
        };
        let frame = PeerFrame {
            group: Some(cluster.group.to_wire()),
            target: Cluster::replica(1).0,
            kind: kind.into(),
            payload: request.encode_to_vec().into(),
            ..Default::default()
        };
        let error = ask(&cluster, frame).await.unwrap_err();
        assert!(error.to_string().contains("out of range"), "{error}");
    }
    assert_eq!(leader.leadership().term, term);
    cluster.propose(&leader, 0..10, 100).await;
    drop(leader);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_without_a_successor_is_refused() {
    let mut cluster = Cluster::form(2).await;
    cluster.write(0..1, 100).await;
    let last = types::log_id_at(cluster.handle(1).log().last().unwrap());
    let frame = |kind: FrameKind| PeerFrame {
        group: Some(cluster.group.to_wire()),
        target: Cluster::replica(1).0,
        kind: kind.into(),
        ..Default::default()
    };
    let heartbeat = openraft::raft::AppendEntriesRequest {
        vote: types::vote(last.leader_id, Cluster::replica(0).0, true),
        prev_log_id: Some(last),
        entries: Vec::new(),
        leader_commit: Some(types::log_id(last.leader_id, u64::MAX)),
    };
    let read = internal::ReadEntriesRequest {
        last: u64::MAX,
        after: Some(types::log_id_to_wire(last)),
        ..Default::default()
    };
    let frames = [
        PeerFrame {
            append: Some(codec::append_request_to_wire(&heartbeat)),
            ..frame(FrameKind::AppendRequest)
        },
        PeerFrame {
            payload: read.encode_to_vec().into(),
            ..frame(FrameKind::ReadEntriesRequest)
        },
    ];
    for frame in frames {
        let error = ask(&cluster, frame).await.unwrap_err();
        assert!(error.to_string().contains("out of range"), "{error}");
    }
    cluster.write(1..2, 100).await;
    cluster.stop_all().await;
}

#[test]
fn follower_that_is_full_refuses_and_catches_up_once_there_is_room() {
    with_paused_clock(async {
        // S4: running out of space is no failure; append never meets it.
        let disk = Arc::new(SimFs::new(4));
        disk.set_capacity(24 << 20);
        let mut cluster = Cluster::start(2).await;
        let small = cluster.add_broker_on(disk.clone()).await;
        cluster.open(0).await;
        cluster.open(1).await;
        cluster.initialize(3).await;
        let (_, leader) = cluster.leader().await;
        let follower = cluster.open(small).await;

        let count = 400;
        for from in (0..count).step_by(50) {
            cluster.propose(&leader, from..from + 50, 64 << 10).await;
        }
        let lag = follower.applied().next_offset.0;
        assert!(lag < count, "24 MiB hold {lag} batches of 64 KiB?");
        assert!(!*follower.log().failed().borrow(), "full is not failed");
        assert!(follower.metrics().running_state.is_ok());

        disk.set_capacity(1 << 30);
        let all: Vec<u64> = (0..count).collect();
        cluster.converged(&all).await;
        drop((leader, follower));
        cluster.stop_all().await;
    });
}

#[test]
fn leader_elected_on_full_disks_commits_in_its_term_and_can_be_read() {
    with_paused_clock(async {
        // S4: looking for where a follower's log ends takes no space, nor does a blank.
        let disks = [5, 6, 7].map(|seed| Arc::new(SimFs::new(seed)));
        let mut cluster = Cluster::start(0).await;
        for disk in &disks {
            disk.set_capacity(1 << 30);
            cluster.add_broker_on(disk.clone()).await;
        }
        cluster.open_all().await;
        cluster.initialize(3).await;
        let (first, leader) = cluster.leader().await;
        let count = 200;
        for from in (0..count).step_by(10) {
            // S15: on a busy machine the lease runs out between two rounds, or within a longer one.
            eventually("a quorum", async || leader.confirm(WAIT_MAX).await.ok()).await;
            cluster.propose(&leader, from..from + 10, 64 << 10).await;
        }
        let all: Vec<u64> = (0..count).collect();
        cluster.converged(&all).await;
        let used = |disk: &SimFs| {
            let space = disk.space(Path::new("/data")).unwrap();
            space.total_bytes - space.available_bytes
        };
        // Blocks are written ahead by a thread that looks at the space four times a second: what it is
        // still about to write must not come out of the little that is left.
        let mut seen = (Instant::now(), Vec::new());
        eventually("nothing written ahead", async || {
            let now: Vec<u64> = disks.iter().map(|disk| used(disk)).collect();
            if now != seen.1 {
                seen = (Instant::now(), now);
            }
            (seen.0.elapsed() > Duration::from_millis(500)).then_some(())
        })
        .await;
        // Another program takes the space: a quarter of the disk reserve is left.
        for disk in &disks {
            let used = used(disk);
            disk.set_capacity(used + used / 200);
        }
        eventually("no space", async || {
            leader.admit(1000).await.err().map(|_| ())
        })
        .await;
        drop(leader);
        cluster.stop(first).await;

        let (second, leader) = cluster.leader().await;
        assert_ne!(second, first);
        assert_eq!(leader.applied().next_offset.0, count);
        assert_eq!(cluster.numbers[second].all(), all);
        // Data is still refused.
        let refused = leader.admit(1000).await.err();
        assert!(matches!(refused, Some(Refused::StorageFull)));
        drop(leader);
        cluster.stop_all().await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_disk_fails_leads_no_more_and_says_why() {
    // S4
    let disks = [8, 9, 10].map(|seed| Arc::new(SimFs::new(seed)));
    let mut cluster = Cluster::start(0).await;
    for disk in &disks {
        cluster.add_broker_on(disk.clone()).await;
    }
    cluster.open_all().await;
    cluster.initialize(3).await;
    let (first, leader) = cluster.leader().await;
    cluster.propose(&leader, 0..10, 100).await;
    let mut watch = leader.watch_leadership();
    assert!(watch.current().is_local && leader.stopped().is_none());

    disks[first].inject(Fault {
        op: FaultOp::Sync,
        path_contains: "topics".to_owned(),
        skip: 0,
        times: u64::MAX,
        errno: 5,
    });
    let admission = leader.admit(100).await.unwrap();
    let doomed = leader.propose(admission, batch(10, 100), None).unwrap();
    let now = tokio::time::timeout(WAIT_MAX, watch.changed())
        .await
        .unwrap();
    assert!(now.is_none_or(|now| !now.is_local), "{now:?}");
    assert!(!leader.leadership().is_local && !watch.current().is_local);
    let reason = leader.stopped().unwrap();
    assert!(reason.contains("sync"), "{reason}");
    drop(tokio::time::timeout(WAIT_MAX, doomed).await.unwrap());
    let (second, _) = cluster.leader().await;
    assert_ne!(second, first);
    drop((leader, watch));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_opened_twice_is_refused() {
    let mut cluster = Cluster::form(1).await;
    let again = cluster
        .broker(0)
        .groups
        .open(cluster.spec(0), Box::new(cluster.numbers[0].clone()));
    assert!(matches!(again.await, Err(OpenError::AlreadyOpen { .. })));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listed_replica_without_its_files_is_damaged_and_not_made_anew() {
    // S6
    let mut cluster = Cluster::form(1).await;
    let (_, leader) = cluster.leader().await;
    cluster.propose(&leader, 0..10, 100).await;
    drop(leader);
    cluster.stop(0).await;
    std::fs::remove_dir_all(cluster.dir(0).join("topics")).unwrap();
    std::fs::create_dir(cluster.dir(0).join("topics")).unwrap();
    let broker = super::harness::Broker::start(cluster.dir(0), cluster.cluster).await;
    let opened = broker
        .groups
        .open(cluster.spec(0), Box::new(cluster.numbers[0].clone()));
    let error = opened.await.unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_that_ends_below_its_checkpoint_is_damage() {
    // S1: openraft would purge everything and go on.
    let cluster = stopped_with_checkpoints().await;
    // A checkpoint from beyond the end, as an older log under a newer checkpoint has.
    let replica_dir = find_dir_with_checkpoints(&cluster.dir(0));
    let newest = newest_checkpoint(&replica_dir);
    let broker = super::harness::Broker::start(cluster.dir(0), cluster.cluster).await;
    let key = qute_log::ReplicaKey {
        partition: cluster.group.partition,
        replica: ReplicaId(1),
    };
    let log = broker.store.open_log(key, cluster.log).unwrap();
    log.truncate_after(Some(2)).await.unwrap();
    drop(log);
    assert!(newest > 2);
    let opened = broker
        .groups
        .open(cluster.spec(0), Box::new(cluster.numbers[0].clone()));
    let error = opened.await.unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s7_damage_that_the_start_of_raft_finds_is_reported_as_damage() {
    let cluster = stopped_with_checkpoints().await;
    // Without checkpoints, the start applies the log from its beginning.
    let replica_dir = find_dir_with_checkpoints(&cluster.dir(0));
    for entry in std::fs::read_dir(&replica_dir).unwrap() {
        let path = entry.unwrap().path();
        if path.to_string_lossy().contains(".ckpt") {
            std::fs::remove_file(path).unwrap();
        }
    }
    let first = replica_dir.join(format!("{:020}.log", 0));
    let mut bytes = std::fs::read(&first).unwrap();
    bytes[1000..1100].fill(0xff);
    std::fs::write(&first, bytes).unwrap();
    let broker = super::harness::Broker::start(cluster.dir(0), cluster.cluster).await;
    let opened = broker
        .groups
        .open(cluster.spec(0), Box::new(cluster.numbers[0].clone()));
    let error = opened.await.unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("Read Logs"), "{error}");
    broker.stop().await;
}

/// One stopped broker whose log has several segments.
async fn stopped_with_checkpoints() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    cluster.log.segment_bytes = 4 << 10;
    cluster.open_all().await;
    cluster.initialize(1).await;
    let (_, leader) = cluster.leader().await;
    cluster.propose(&leader, 0..40, 500).await;
    eventually("a checkpoint for each closed segment", async || {
        let log = leader.log();
        (log.checkpoint_indexes().len() + 1 == log.segment_bases().len()).then_some(())
    })
    .await;
    drop(leader);
    cluster.stop(0).await;
    cluster
}

fn find_dir_with_checkpoints(dir: &std::path::Path) -> std::path::PathBuf {
    let mut stack = vec![dir.to_path_buf()];
    while let Some(dir) = stack.pop() {
        for entry in std::fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                stack.push(path);
            } else if path.extension().is_some_and(|it| it == "ckpt") {
                return dir;
            }
        }
    }
    panic!("no checkpoint");
}

fn newest_checkpoint(dir: &std::path::Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap();
    files
        .filter_map(|file| file.unwrap().path().file_stem()?.to_str()?.parse().ok())
        .max()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_hints_reach_every_peer_if_the_sender_leads_the_group() {
    let mut cluster = Cluster::form(3).await;
    let heard: Arc<Mutex<Vec<GroupLeader>>> = Arc::default();
    for at in [1, 2] {
        let heard = Arc::clone(&heard);
        cluster
            .broker(at)
            .peers
            .on_hints(Arc::new(move |hints| heard.lock().extend(hints.leaders)));
    }
    let from = cluster.broker(0);
    let leader = GroupLeader {
        group: Some(cluster.group.to_wire()),
        broker_id: from.id.0,
        term: 6,
    };
    let about_another = GroupLeader {
        broker_id: from.id.0 ^ 1,
        term: 7,
        ..leader.clone()
    };
    eventually("connections", async || {
        let connected = [1, 2]
            .iter()
            .all(|at| from.peers.is_connected(cluster.broker(*at).id));
        if !connected {
            from.peers.broadcast_hints(Vec::new());
        }
        connected.then_some(())
    })
    .await;
    from.peers
        .broadcast_hints(vec![about_another, leader.clone()]);
    eventually("hints", async || (heard.lock().len() == 2).then_some(())).await;
    assert!(heard.lock().iter().all(|heard| *heard == leader));
    cluster.stop_all().await;
}
