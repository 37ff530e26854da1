//! Groups that are stored where release 6d508cb puts them, in a partition that another broker leads.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use qute_proto::internal::groups_command::Command;
use qute_proto::internal::{CommitClaims, JoinMember};
use qute_proto::partition::{partition_of, remainder_partition_of};
use qute_proto::v1::{self, ErrorCode};

use super::client::{
    FOREVER_MS, TestMember, code, commit, committed, coordinator, describe, groups, join, outcomes,
    start, topic,
};
use crate::broker::tests::cluster::TestCluster;
use crate::consumer_groups::GroupReplica;
use crate::consumer_groups::replica::partition_id;
use crate::wait::{LONG, found};

const PARTITIONS: u32 = 16;

fn source(group: &str) -> u32 {
    remainder_partition_of(group.as_bytes(), PARTITIONS)
}

fn home(group: &str) -> u32 {
    partition_of(group.as_bytes(), PARTITIONS)
}

async fn leader(cluster: &TestCluster, partition: u32) -> (usize, std::sync::Arc<GroupReplica>) {
    let serving = |at: usize| {
        let replicas = &cluster.brokers[at].as_ref()?.replicas;
        let replica = replicas.get::<GroupReplica>(partition_id(partition)).ok()?;
        replica.serving().map(|_| (at, replica))
    };
    found("a leader", async || (0..3).find_map(serving)).await
}

async fn apply(cluster: &TestCluster, partition: u32, command: Command) {
    let (reply, _) = found("a command to be applied", async || {
        let (_, replica) = leader(cluster, partition).await;
        replica.command(command.clone()).await.ok()
    })
    .await;
    assert_eq!(reply.code, 0, "{reply:?}");
}

/// Commits the same offset for the first partitions of the topic, with the longest metadata.
fn commit_of(group: &str, partitions: u32, offset: u64) -> Command {
    let offsets = (0..partitions).map(|partition| v1::OffsetCommit {
        topic_id: topic().to_wire(),
        partition,
        offset,
        leader_epoch: 7,
        metadata: "m".repeat(4096),
        ..v1::OffsetCommit::default()
    });
    let request = Some(v1::CommitOffsetsRequest {
        group: group.to_owned(),
        offsets: offsets.collect(),
        ..v1::CommitOffsetsRequest::default()
    });
    Command::Commit(CommitClaims { request })
}

/// A cluster with misplaced groups, each at offset 100 of partitions 0 and 1.
async fn start_with_groups<const N: usize>() -> (TestCluster, [String; N]) {
    let cluster = start().await;
    cluster
        .broker(0)
        .cluster
        .admin()
        .ensure_groups_topic(LONG)
        .await
        .unwrap();
    let mut names = Vec::new();
    for name in (0..1000).map(|number| format!("g{number:03}")) {
        if names.len() < N
            && leader(&cluster, source(&name)).await.0 != leader(&cluster, home(&name)).await.0
        {
            apply(&cluster, source(&name), commit_of(&name, 2, 100)).await;
            names.push(name);
        }
    }
    (cluster, names.try_into().unwrap())
}

fn enable_migration(cluster: &TestCluster, has_older_sources: bool) {
    for broker in cluster.brokers.iter().flatten() {
        let migration = broker.groups_api.migration();
        migration
            .has_older_sources
            .store(has_older_sources, Ordering::Relaxed);
        migration.is_forced.store(true, Ordering::Relaxed);
    }
}

async fn offsets(cluster: &TestCluster, group: &str) -> HashMap<u32, u64> {
    committed(cluster, coordinator(cluster, group).await, group).await
}

async fn listed(cluster: &TestCluster) -> Vec<String> {
    let mut names = Vec::new();
    for partition in 0..PARTITIONS {
        let page = found("a list of groups", async || {
            let mut client = groups(cluster, leader(cluster, partition).await.0).await;
            let request = v1::ListGroupsRequest {
                partition,
                ..v1::ListGroupsRequest::default()
            };
            let page = client.list_groups(request).await.unwrap().into_inner();
            page.error.is_none().then_some(page.groups)
        });
        names.extend(page.await.into_iter().map(|it| it.group));
    }
    names.sort();
    names
}

async fn delete(cluster: &TestCluster, group: &str) -> Option<ErrorCode> {
    let mut client = groups(cluster, leader(cluster, home(group)).await.0).await;
    let group = group.to_owned();
    let answer = client.delete_group(v1::DeleteGroupRequest { group }).await;
    code(answer.unwrap().into_inner().error)
}

async fn remove_first_offset(cluster: &TestCluster, group: &str) -> Option<ErrorCode> {
    let mut client = groups(cluster, leader(cluster, home(group)).await.0).await;
    let request = v1::ResetOffsetsRequest {
        group: group.to_owned(),
        offsets: vec![v1::OffsetReset {
            topic_id: topic().to_wire(),
            partition: 0,
            offset: None,
        }],
        force: false,
    };
    code(
        client
            .reset_offsets(request)
            .await
            .unwrap()
            .into_inner()
            .error,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn misplaced_groups_are_migrated_once_and_newer_changes_win() {
    let (mut cluster, names) = start_with_groups().await;
    let [deleted, reset, newer, large, crashed] = &names;
    apply(&cluster, home(newer), commit_of(newer, 1, 5)).await;
    // Three pages, of which an interrupted migration has stored a part.
    apply(&cluster, source(large), commit_of(large, 300, 100)).await;
    apply(&cluster, home(large), commit_of(large, 50, 100)).await;
    let member = JoinMember {
        join: Some(join(crashed, FOREVER_MS)),
        ..JoinMember::default()
    };
    apply(&cluster, source(crashed), Command::Join(member)).await;
    enable_migration(&cluster, false);

    let done = |code: Option<ErrorCode>| code.is_none().then_some(());
    found("the deletion", async || {
        done(delete(&cluster, deleted).await)
    })
    .await;
    found("the reset", async || {
        done(remove_first_offset(&cluster, reset).await)
    })
    .await;
    // Other brokers take over, and the restarted one remembers nothing.
    let (at, _) = leader(&cluster, home(deleted)).await;
    cluster.abort(at).await;
    assert_eq!(listed(&cluster).await, names[1..]);
    cluster.restart(at).await;
    enable_migration(&cluster, false);
    cluster.ready().await;

    assert_eq!(offsets(&cluster, deleted).await, [].into());
    assert_eq!(offsets(&cluster, reset).await, [(1, 100)].into());
    assert_eq!(offsets(&cluster, newer).await, [(0, 5), (1, 100)].into());
    assert_eq!(
        offsets(&cluster, crashed).await,
        [(0, 100), (1, 100)].into()
    );
    let described = describe(&cluster, coordinator(&cluster, large).await, large).await;
    let stored = described
        .offsets
        .iter()
        .map(|it| (it.offset, it.leader_epoch, it.metadata.len()));
    assert_eq!(stored.collect::<Vec<_>>(), [(100, 7, 4096); 300]);
    for name in &names {
        let (_, replica) = leader(&cluster, source(name)).await;
        assert!(replica.state().read(|groups| groups.get(name).is_none()));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_migration_refuses_new_consumers_and_lets_running_ones_go_on() {
    let (cluster, [idle, running]) = start_with_groups().await;
    let at = coordinator(&cluster, &running).await;
    let mut member = TestMember::start(&cluster, at, join(&running, FOREVER_MS)).await;
    let (generation, id) = (
        member.asked().await.generation,
        member.join.member_id.clone(),
    );
    assert_eq!(
        member.publish(generation, &[(&id, &[0, 1, 2, 3])]).await,
        None
    );
    enable_migration(&cluster, true);

    let at = coordinator(&cluster, &running).await;
    let mut member = TestMember::start(&cluster, at, member.join.clone()).await;
    assert_eq!(
        outcomes(&member.commit(&cluster, at, &[(0, 1, 5)]).await),
        [Ok(5)]
    );
    let (at, _) = leader(&cluster, home(&idle)).await;
    let mut refused = TestMember::open(&cluster, at, join(&idle, FOREVER_MS)).await;
    refused.next().await;
    assert_eq!(code(refused.error.take()), Some(ErrorCode::NotReady));
    found("a commit", async || {
        let answer = commit(&cluster, at, &idle, (Bytes::new(), 0), &[(0, 0, 9)]).await;
        answer.error.is_none().then_some(())
    })
    .await;
    assert_eq!(delete(&cluster, &idle).await, Some(ErrorCode::NotReady));
    assert_eq!(
        remove_first_offset(&cluster, &idle).await,
        Some(ErrorCode::NotReady)
    );

    enable_migration(&cluster, false);
    assert_eq!(offsets(&cluster, &idle).await, [(0, 9), (1, 100)].into());
    assert_eq!(offsets(&cluster, &running).await, [(0, 5), (1, 100)].into());
    // Only the partition without a commit starts again, at the migrated offset.
    member.until_claims(&[(0, 1), (1, 2), (2, 1), (3, 1)]).await;
    cluster.shutdown().await;
}
