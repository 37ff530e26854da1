//! What Qute relies on in openraft, and where it departs from it (ADR 1).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RPCError;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, VoteRequest};
use openraft::storage::RaftLogReader as _;
use openraft::{ChangeMembers, RaftNetworkFactory as _, RaftNetworkV2};
use qute_log::fs::SimFs;
use qute_proto::ids::{BrokerId, Offset, ReplicaId};
use qute_proto::internal::FrameKind;
use tokio::time::{Instant, sleep, timeout};

use super::harness::{Broker, Cluster, WAIT_MAX, batch, eventually, is_replication_by};
use super::paused::with_paused_clock;
use crate::Refused;
use crate::network::Network;
use crate::storage::{LogStore, LogUse, Recovery};
use crate::testing::{Played, PlayedLeader};
use crate::types::{LogId, ReplicaNode, TypeConfig, log_id, vote};

/// Long enough for openraft to take a request.
const MOMENT: Duration = Duration::from_millis(30);
const SECOND: Duration = Duration::from_secs(1);

fn number(number: u64) -> Played {
    Played::Batch(batch(number, 8).payload, 1)
}

/// The network of a played leader on broker 0, whose follower on broker 1 has the uncommitted entries 0 to 2 of term 1.
async fn played_network() -> (Cluster, Network, ReplicaNode) {
    let cluster = Cluster::start(2).await;
    let follower = cluster.open(1).await;
    let entries = vec![Played::Members, number(1), number(2)];
    PlayedLeader { follower, term: 1 }
        .append(None, entries, None)
        .await;
    let (peers, broker) = (cluster.broker(0).peers.clone(), cluster.broker(1).id);
    eventually("a connection", async || {
        peers.is_connected(broker).then_some(())
    })
    .await;
    let network = Network {
        peers,
        group: cluster.group,
        replica: 99,
        log: std::sync::Weak::new(),
        needed_from: Arc::default(),
        back_pressure: Arc::default(),
        is_voter: Arc::default(),
        ballot: Arc::default(),
        stopped: Default::default(),
        delays_commits: true,
        commit_wanted: Arc::default(),
        leader_syncs: Arc::default(),
    };
    (cluster, network, ReplicaNode { broker })
}

/// Sends an append of term 1 without entries.
async fn append(
    client: &mut impl RaftNetworkV2<TypeConfig>,
    prev_index: u64,
    leader_commit: Option<LogId>,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    let input = futures::stream::iter([AppendEntriesRequest {
        vote: vote(1, 99, true),
        prev_log_id: Some(log_id(1, prev_index)),
        entries: Vec::new(),
        leader_commit,
    }]);
    let mut answers = client.stream_append(input, RPCOption::new(SECOND)).await?;
    answers.next().await.unwrap()
}

#[test]
fn commit_of_a_later_term_is_not_applied_with_an_old_vote() {
    with_paused_clock(async {
        let (mut cluster, mut network, node) = played_network().await;
        let mut client = network.new_client(2, &node).await;
        for commit in [log_id(1, 1), log_id(3, 5)] {
            append(&mut client, 2, Some(commit)).await.unwrap().unwrap();
            sleep(SECOND).await;
            assert_eq!(cluster.numbers[1].all(), [1]);
        }
        cluster.stop_all().await;
    });
}

#[test]
fn s30_restarted_follower_hears_no_commit_from_before_its_start() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        let leader = cluster.lead_on(0).await;
        cluster.stop(2).await;
        // Meanwhile the leader's back-off reaches its maximum.
        for number in 0..100 {
            cluster.write(number..number + 1, 8).await;
            sleep(MOMENT).await;
        }
        let committed = leader.applied().next_index - 1;

        let broker = Broker::start(cluster.dir(2), cluster.cluster).await;
        let (commits, heard) = std::sync::mpsc::channel();
        broker.lose_frames(move |frame| {
            if let Some(commit) = frame.append.as_ref().and_then(|it| it.leader_commit) {
                commits.send(commit.index).unwrap();
            }
            false
        });
        cluster.brokers[2] = Some(broker);
        cluster.introduce();
        cluster.open(2).await;
        cluster.converged(&Vec::from_iter(0..100)).await;
        assert_eq!(heard.try_iter().min(), Some(committed));
        drop(leader);
        cluster.stop_all().await;
    });
}

async fn pair_on_simulated_disks() -> (Cluster, [SimFs; 2]) {
    let disks = [SimFs::new(1), SimFs::new(2)];
    let mut cluster = Cluster::start(0).await;
    for disk in &disks {
        cluster.add_broker_on(Arc::new(disk.clone())).await;
    }
    cluster.open_all().await;
    cluster.initialize(2).await;
    (cluster, disks)
}

#[tokio::test]
async fn s9_answer_from_before_a_loss_of_entries_does_not_count() {
    let (mut cluster, disks) = pair_on_simulated_disks().await;
    let leader = cluster.lead_on(0).await;
    let end = leader.log().next_index();
    let syncs = disks[1].hold_syncs();
    let admission = leader.admit(8).await.unwrap();
    let proposal = leader.propose(admission, batch(1, 8), None).unwrap();
    eventually("the entry", async || {
        (cluster.handle(1).log().next_index() > end).then_some(())
    })
    .await;

    // Heartbeats name an entry that the follower lacks, and nothing refills it.
    cluster.broker(1).streams.intercept_frames(|frame| {
        if let Some(prev) = frame.append.as_mut().and_then(|it| it.prev_log_id.as_mut()) {
            prev.index += 100;
        }
        frame.in_order
    });
    eventually("the conflict", async || {
        leader.send_heartbeat().await;
        leader
            .replicated_to(Cluster::replica(1))
            .is_none()
            .then_some(())
    })
    .await;
    drop(syncs);
    cluster.handle(1).log().sync().await.unwrap();
    timeout(MOMENT * 5, proposal).await.unwrap_err();
    assert_eq!(leader.replicated_to(Cluster::replica(1)), None);
    drop(leader);
    cluster.stop_all().await;
}

#[tokio::test]
async fn s18_answer_to_an_earlier_append_confirms_no_leader() {
    let (mut cluster, disks) = pair_on_simulated_disks().await;
    let leader = cluster.lead_on(0).await;
    #[expect(clippy::async_yields_async, reason = "the proposals are awaited later")]
    let propose = async |number| {
        let admission = leader.admit(8).await.unwrap();
        leader.propose(admission, batch(number, 8), None).unwrap()
    };
    let end = leader.log().next_index();

    // The first entry waits for the leader's fsync, and the second one for the follower's.
    let leader_syncs = disks[0].hold_syncs();
    let first = propose(1).await;
    eventually("the first answer", async || {
        (leader.replicated_to(Cluster::replica(1)) == Some(end + 1)).then_some(())
    })
    .await;
    let follower_syncs = disks[1].hold_syncs();
    let second = propose(2).await;
    eventually("the second entry", async || {
        (cluster.handle(1).log().next_index() == end + 2).then_some(())
    })
    .await;

    cluster
        .broker(1)
        .lose_frames(|frame| frame.append.is_some());
    let (confirmed, ()) = tokio::join!(leader.confirm(SECOND / 2), async {
        sleep(MOMENT).await;
        // This commit makes an append without entries.
        drop(leader_syncs);
        timeout(WAIT_MAX, first).await.unwrap().unwrap();
        sleep(MOMENT).await;
        drop(follower_syncs);
        timeout(WAIT_MAX, second).await.unwrap().unwrap();
    });
    assert_eq!(confirmed, Err(Refused::NotReady));
    drop(leader);
    cluster.stop_all().await;
}

#[tokio::test]
async fn snapshot_that_arrives_during_an_install_does_not_stop_the_replica() {
    let disk = SimFs::new(1);
    let mut cluster = Cluster::start(0).await;
    cluster.add_broker_on(Arc::new(disk.clone())).await;
    cluster.open(0).await;
    let [old, new] = [1, 2].map(|term| PlayedLeader {
        follower: cluster.handle(0),
        term,
    });
    old.append(None, vec![Played::Members], None).await;

    let syncs = disk.hold_syncs();
    // Its request is given up, and the install goes on.
    timeout(MOMENT, old.install((1, 10), Offset(0), Bytes::new()))
        .await
        .unwrap_err();
    let mut requests = [
        old.append(Some((1, 10)), vec![number(1), number(2)], None)
            .boxed(),
        new.append(Some((1, 11)), Vec::new(), None).boxed(),
        new.append(Some((1, 12)), Vec::new(), None).boxed(),
        new.install((1, 20), Offset(10), Bytes::new()).boxed(),
    ];
    for request in &mut requests {
        timeout(MOMENT, request).await.unwrap_err();
    }
    drop(syncs);
    timeout(WAIT_MAX, futures::future::join_all(requests))
        .await
        .unwrap();
    assert_eq!(new.follower.applied().next_index, 21);
    drop((old, new));
    cluster.stop_all().await;
}

#[test]
fn members_change_only_after_a_commit_in_the_term_of_the_leader() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        cluster.lead_on(0).await;
        for at in [0, 2] {
            cluster
                .broker(at)
                .lose_frames(|frame| is_replication_by(frame, 1));
        }
        let leader = cluster.handle(1);
        eventually("its next term", async || {
            let (from, to) = (cluster.handle(0), cluster.broker(1).id);
            let _ = from.transfer_leadership_to(to, SECOND).await;
            leader.leadership().is_local.then_some(())
        })
        .await;

        let learner = BTreeMap::from([(ReplicaId(9), BrokerId(9))]);
        let added = leader.add_learners(learner, SECOND / 2).await;
        assert_eq!(added, Err(Refused::NotReady));
        let change = ChangeMembers::ReplaceAllVoters(BTreeSet::from([2]));
        assert_eq!(
            timeout(MOMENT, leader.write_change(change)).await,
            Ok(Err(Refused::NotReady))
        );
        assert!(leader.leadership().is_local && leader.members().is_committed);
        drop(leader);
        cluster.stop_all().await;
    });
}

/// The leader of the follower of [`played_network`].
fn played_leader(cluster: &Cluster) -> PlayedLeader {
    PlayedLeader {
        follower: cluster.handle(1),
        term: 1,
    }
}

#[test]
fn snapshot_inside_the_log_leaves_the_later_entries_to_be_applied() {
    with_paused_clock(async {
        let (mut cluster, ..) = played_network().await;
        let leader = played_leader(&cluster);
        leader.install((1, 1), Offset(1), Bytes::new()).await;
        leader.append(Some((1, 2)), Vec::new(), Some((1, 2))).await;
        cluster.converged(&[2]).await;
        drop(leader);
        cluster.stop_all().await;
    });
}

#[test]
fn calls_after_a_cancelled_wait_for_the_core_find_it_stopped() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(1).await;
        let (_, leader) = cluster.leader().await;
        assert!(leader.raft().shutdown().now_or_never().is_none());
        sleep(MOMENT).await;
        let proposed = leader.propose(leader.try_admit(8).unwrap(), batch(1, 8), None);
        assert_eq!(proposed.err(), Some(Refused::Stopped));
        assert_eq!(leader.processed().await, Err(Refused::Stopped));
        drop(leader);
        cluster.stop_all().await;
    });
}

#[test]
fn append_wakes_those_who_watch_the_leadership_only_in_a_new_term() {
    with_paused_clock(async {
        let (mut cluster, ..) = played_network().await;
        let mut leader = played_leader(&cluster);
        sleep(MOMENT).await;
        let mut metrics = leader.follower.raft().server_metrics();
        drop(metrics.borrow_and_update());
        for term in [1, 2] {
            leader.term = term;
            leader.append(Some((1, 2)), Vec::new(), None).await;
            assert_eq!(timeout(MOMENT, metrics.changed()).await.is_ok(), term == 2);
        }
        drop(leader);
        cluster.stop_all().await;
    });
}

#[test]
fn entries_that_wait_to_be_applied_hold_no_payloads() {
    with_paused_clock(async {
        let (mut cluster, ..) = played_network().await;
        let leader = played_leader(&cluster);
        // They take more than one read.
        let large = (3..6).map(|number| Played::Batch(batch(number, 1 << 20).payload, 1));
        leader
            .append(Some((1, 2)), large.collect(), Some((1, 5)))
            .await;
        cluster.converged(&[1, 2, 3, 4, 5]).await;

        let recovery = Recovery::new(Arc::default(), LogUse::Records);
        let mut store = LogStore::new(Arc::clone(leader.follower.log()), |_| false, recovery, None);
        let entries: Vec<_> = store.entries_stream(1..6_u64).await.collect().await;
        let sizes: Vec<usize> = entries
            .into_iter()
            .map(|it| it.unwrap().0.payload.len())
            .collect();
        assert_eq!(sizes, [0; 5]);
        drop((leader, store));
        cluster.stop_all().await;
    });
}

#[test]
fn unanswered_requests_delay_neither_the_next_heartbeat_nor_closing() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(2).await;
        let leader = cluster.lead_on(0).await;
        cluster.broker(1).lose_frames(|_| true);
        leader.send_heartbeat().await;
        sleep(MOMENT).await;
        cluster.broker(1).lose_frames(|frame| frame.in_order);
        leader.confirm(SECOND / 2).await.unwrap();

        let proposal = leader.propose(leader.try_admit(8).unwrap(), batch(1, 8), None);
        timeout(MOMENT, proposal.unwrap()).await.unwrap_err();
        drop(leader);
        let began = Instant::now();
        assert!(cluster.broker(0).groups.close(cluster.group).await);
        assert!(began.elapsed() < SECOND);
        cluster.stop_all().await;
    });
}

#[test]
fn s14_only_the_successor_of_the_present_leader_overrides_its_lease() {
    with_paused_clock(async {
        let (mut cluster, mut network, node) = played_network().await;
        let mut client = network.new_client(2, &node).await;
        append(&mut client, 2, None).await.unwrap().unwrap();
        for (term, is_transfer, is_granted) in
            [(2, false, false), (3, true, false), (2, true, true)]
        {
            let mut request =
                VoteRequest::<TypeConfig>::new(vote(term, 7, false), Some(log_id(1, 2)));
            request.leadership_transfer_from = is_transfer.then_some(vote(term - 1, 99, true));
            let response = client.vote(request, RPCOption::new(SECOND)).await.unwrap();
            assert_eq!(response.vote_granted, is_granted, "term {term}");
        }
        cluster.stop_all().await;
    });
}

#[test]
fn reopened_follower_holds_no_lease_against_its_restarted_leader() {
    with_paused_clock(async {
        let (mut cluster, mut network, node) = played_network().await;
        cluster.broker(1).groups.close(cluster.group).await;
        sleep(MOMENT).await;
        cluster.open(1).await;
        sleep(MOMENT).await;
        let mut client = network.new_client(2, &node).await;
        let request = VoteRequest::<TypeConfig>::new(vote(2, 99, false), Some(log_id(1, 2)));
        let response = client.pre_vote(request, RPCOption::new(SECOND)).await;
        assert!(response.unwrap().vote_granted);
        cluster.stop_all().await;
    });
}

#[test]
fn reopened_follower_stands_at_once_when_it_is_asked_to() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(2).await;
        cluster.lead_on(0).await;
        cluster.broker(1).groups.close(cluster.group).await;
        cluster
            .broker(1)
            .lose_frames(|frame| frame.append.is_some());
        sleep(MOMENT).await;
        let (kinds, received) = std::sync::mpsc::channel();
        cluster.broker(0).lose_frames(move |frame| {
            let _ = kinds.send(frame.kind());
            false
        });
        cluster.open(1).await;
        sleep(MOMENT).await;
        cluster.handle(1).elect().await.unwrap();
        sleep(MOMENT).await;
        assert!(
            received
                .try_iter()
                .any(|kind| kind == FrameKind::PreVoteRequest)
        );
        cluster.stop_all().await;
    });
}

#[test]
fn followers_of_a_quiet_group_hold_no_elections() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(2).await;
        cluster.lead_on(0).await;
        let (kinds, received) = std::sync::mpsc::channel();
        cluster.broker(0).lose_frames(move |frame| {
            let _ = kinds.send(frame.kind());
            false
        });
        // The follower hears nothing for longer than openraft's timer would wait.
        cluster
            .broker(1)
            .lose_frames(|frame| frame.append.is_some());
        sleep(SECOND * 5).await;
        assert!(
            received
                .try_iter()
                .all(|kind| kind != FrameKind::PreVoteRequest)
        );
        cluster.stop_all().await;
    });
}
