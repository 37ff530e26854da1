//! Which replicas are opened and initialized.
//!
//! A broker that starts, or refills its replica of `__cluster`, goes through former views with former replicas.

use std::time::Duration;

use qute_log::VoteRecord;
use qute_proto::ids::{BrokerId, ReplicaId};

use super::{FirstPlacement, Replacement, ReplicaSpec, ReplicaState};
use crate::records::testing::{TestBroker, TestReplica, WAIT_MAX, spec};

fn successor() -> TestReplica {
    TestReplica {
        replica: ReplicaId(20),
        ..spec(0)
    }
}

#[tokio::test]
async fn removed_replica_does_not_wait_for_its_successor_to_close() {
    let broker = TestBroker::start().await;
    broker.open_empty(spec(0)).await;
    broker.delete(spec(0)).await;
    broker.open_empty(successor()).await;
    assert_eq!(broker.opened(spec(0)).await, ReplicaState::Removed);
    broker.stop().await;
}

#[tokio::test]
async fn s9_replica_that_was_removed_before_it_had_files_is_never_created() {
    let broker = TestBroker::start().await;
    broker.delete(spec(0)).await;
    let broker = broker.restart().await;
    assert_eq!(broker.opened(spec(0)).await, ReplicaState::Removed);
    assert!(broker.store.replicas().is_empty());
    broker.stop().await;
}

/// Older releases have not recorded the removal of a replica without files.
#[tokio::test]
async fn s22_replica_of_a_former_view_gives_way_to_its_successor_and_keeps_its_files() {
    let broker = TestBroker::start().await;
    broker.open_empty(spec(0)).await;
    broker.change(|desired| desired.replicas.clear());
    broker.opened(successor()).await;
    let runs = |state: &ReplicaState| matches!(state, ReplicaState::Running { .. });
    broker.until(successor().key(), runs).await;
    let has_ended = |state: &ReplicaState| *state == ReplicaState::Removed;
    broker.until(spec(0).key(), has_ended).await;
    assert_eq!(broker.store.replicas(), [spec(0).key(), successor().key()]);
    broker.stop().await;
}

#[tokio::test]
async fn s10_replica_that_has_voted_and_gets_no_entry_initializes_its_group() {
    let broker = TestBroker::start().await;
    let replica = broker.open_empty(spec(0)).await;
    let vote = VoteRecord {
        term: 7,
        voted_for: Some(9),
        committed: false,
    };
    replica.group().log().save_vote(vote).await.unwrap();
    drop(replica);
    let broker = broker.restart().await;
    let wanted = ReplicaSpec {
        settings: spec(0).settings,
        first: Some(FirstPlacement {
            voters: [(spec(0).replica, BrokerId(1))].into(),
            delay: Duration::ZERO,
        }),
        ..ReplicaSpec::default()
    };
    broker.change(|desired| _ = desired.replicas.insert(spec(0).key(), wanted));
    let elected = async {
        loop {
            let raft = broker.replicas.raft(spec(0).partition);
            match raft.map(|raft| raft.leadership()) {
                Some(leadership) if leadership.is_local => return leadership.term,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let term = tokio::time::timeout(WAIT_MAX, elected).await.unwrap();
    assert!((8..100).contains(&term), "{term}");
    broker.stop().await;
}

/// A closed replica that stays would keep the survivors of a forced recovery from electing a leader.
#[tokio::test]
async fn s24_removal_that_has_begun_ends_although_its_tombstone_is_withheld() {
    let (broker, key) = (TestBroker::start().await, spec(0).key());
    broker.open_empty(spec(0)).await;
    broker.change(|desired| {
        desired.tombstones.insert(key);
        desired.replaced.insert(key, Replacement::UnconfirmedMove);
    });
    broker.until(key, |it| *it == ReplicaState::Removing).await;
    broker.change(|desired| {
        desired.tombstones.clear();
        desired.replaced.insert(key, Replacement::Move);
    });
    broker.until(key, |it| *it == ReplicaState::Removed).await;
    broker.stop().await;
}
