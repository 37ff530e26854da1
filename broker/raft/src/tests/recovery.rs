//! Groups that go on although most of their voters are lost (S24).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use qute_log::{StoppedStore, Store, StoreConfig};
use qute_proto::ids::BrokerId;

use super::super::*;
use super::harness::{Broker, Cluster, WAIT_MAX, eventually};
use super::paused::with_paused_clock;

fn range(numbers: std::ops::Range<u64>) -> Vec<u64> {
    numbers.collect()
}

/// What `qute-broker recover` does to a stopped broker.
async fn recover(cluster: &Cluster, at: usize, lost: &BTreeSet<BrokerId>) {
    let store = Store::open(StoreConfig::new(cluster.dir(at))).unwrap();
    give_up_brokers(&store, lost, &store.replicas()).unwrap();
    store.shutdown().await;
}

#[test]
fn s24_one_survivor_of_three_goes_on_and_refuses_the_lost_brokers() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(3).await;
        let (_, leader) = cluster.leader().await;
        cluster.propose(&leader, 0..100, 100).await;
        cluster.converged(&range(0..100)).await;
        drop(leader);
        let lost: BTreeSet<BrokerId> = [1, 2].map(|at| cluster.broker(at).id).into();
        cluster.stop_all().await;
        for _ in 0..2 {
            recover(&cluster, 0, &lost).await;
        }

        let survivor = cluster.restart(0).await;
        let (_, leader) = cluster.leader().await;
        // Clients that have seen later leaders on the lost brokers follow this one.
        assert!(leader.leadership().term > 1_000_000);
        drop(leader);
        cluster.propose(&survivor, 100..150, 100).await;
        assert_eq!(cluster.numbers[0].all(), range(0..150));

        // The first change of the members makes it permanent.
        assert!(survivor.members().is_joint);
        survivor
            .complete_change(Duration::from_secs(5))
            .await
            .unwrap();
        let members = survivor.members();
        assert!(!members.is_joint);
        assert_eq!(members.voters, [Cluster::replica(0)].into());

        // The other two are a majority of the old voters.
        for at in [1, 2] {
            cluster.restart(at).await;
        }
        let own = cluster.broker(0).id;
        eventually("a refusal", async || {
            let refusals = cluster.broker(1).peers.refusals();
            let reason = refusals.get(&own)?;
            reason.contains("was removed").then_some(())
        })
        .await;
        eventually("a leader of their own", async || {
            let leaders = [1, 2].map(|at| cluster.handle(at).leadership());
            leaders.iter().any(|it| it.is_local).then_some(())
        })
        .await;
        cluster.propose(&survivor, 150..200, 100).await;
        assert_eq!(cluster.numbers[0].all(), range(0..200));
        cluster.stop_all().await;
    });
}

#[test]
fn s24_survivors_go_on_with_the_most_complete_log() {
    with_paused_clock(async {
        let mut cluster = Cluster::form(5).await;
        cluster.leader().await;
        cluster.stop(1).await;
        let (_, leader) = cluster.leader().await;
        cluster.propose(&leader, 0..100, 100).await;
        cluster.converged(&range(0..100)).await;
        drop(leader);
        let lost: BTreeSet<BrokerId> = [2, 3, 4].map(|at| cluster.broker(at).id).into();
        cluster.stop_all().await;
        for at in [0, 1] {
            recover(&cluster, at, &lost).await;
        }

        // This one has none of the records, and cannot lead.
        cluster.restart(1).await;
        cluster.restart(0).await;
        let (_, leader) = cluster.leader().await;
        cluster.propose(&leader, 100..200, 100).await;
        cluster.converged(&range(0..200)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn s24_learner_that_has_applied_more_commands_than_the_last_voter_leads() {
    with_paused_clock(async {
        let mut cluster = Cluster::start(4).await;
        cluster.log_use = LogUse::Commands;
        cluster.open_all().await;
        cluster.initialize(3).await;
        let (_, leader) = cluster.leader().await;
        let learner = (Cluster::replica(3), cluster.broker(3).id);
        let added = leader.add_learners([learner].into(), Duration::from_secs(5));
        added.await.unwrap();
        drop(leader);
        cluster.stop(0).await;
        let (_, leader) = cluster.leader().await;
        cluster.propose(&leader, 0..100, 100).await;
        cluster.converged(&range(0..100)).await;
        drop(leader);
        let lost: BTreeSet<BrokerId> = [1, 2].map(|at| cluster.broker(at).id).into();
        cluster.stop_all().await;
        for at in [0, 3] {
            recover(&cluster, at, &lost).await;
            cluster.restart(at).await;
        }

        let (first, leader) = cluster.leader().await;
        assert_eq!(first, 3);
        cluster.propose(&leader, 100..200, 100).await;
        cluster.converged(&range(0..200)).await;
        let changed = leader.complete_change(Duration::from_secs(5));
        changed.await.unwrap();
        let voters = [0, 3].map(Cluster::replica);
        assert_eq!(leader.members().voters, voters.into());
        drop(leader);
        cluster.stop_all().await;
    });
}

/// The survivors of a group whose replicas know different members. Brokers 0, 1 and 2 are its first voters. Broker 0 stops
/// after 10 records. Then all other brokers get replicas, `voters` become the voters, and 10 more records follow. Brokers
/// 1 and 2 are lost.
async fn with_stale_voter(brokers: usize, voters: &[usize], log_use: LogUse) -> Cluster {
    let mut cluster = Cluster::start(brokers).await;
    cluster.log_use = log_use;
    for at in 0..3 {
        cluster.open(at).await;
    }
    cluster.initialize(3).await;
    cluster.propose(&cluster.leader().await.1, 0..10, 8).await;
    cluster.converged(&range(0..10)).await;
    cluster.stop(0).await;
    for at in 3..brokers {
        cluster.open(at).await;
        let learner = [(Cluster::replica(at), cluster.broker(at).id)];
        let (_, leader) = cluster.leader().await;
        leader.add_learners(learner.into(), WAIT_MAX).await.unwrap();
    }
    eventually("other voters", async || {
        let voters = voters.iter().copied().map(Cluster::replica).collect();
        let (_, leader) = cluster.leader().await;
        if !BTreeSet::contains(&voters, &leader.replica()) {
            leader.transfer_leadership(Duration::from_secs(1)).await;
            return None;
        }
        leader.set_voters(voters, WAIT_MAX).await.ok()
    })
    .await;
    cluster.propose(&cluster.leader().await.1, 10..20, 8).await;
    cluster.converged(&range(0..20)).await;
    let lost: BTreeSet<BrokerId> = [1, 2].map(|at| cluster.broker(at).id).into();
    cluster.stop_all().await;
    for at in (3..brokers).chain([0]) {
        recover(&cluster, at, &lost).await;
    }
    cluster
}

/// Starts the survivors one after the other. Each one asks for an election before the next one runs.
async fn start_in_order(cluster: &mut Cluster, order: &[usize]) {
    let id = |at: &usize| StoppedStore::open(&cluster.dir(*at)).unwrap().identity();
    let brokers: BTreeSet<BrokerId> = order.iter().map(id).collect();
    for at in order.iter().copied() {
        let broker = Broker::start(cluster.dir(at), cluster.cluster).await;
        let known = KnownReplicas {
            brokers: brokers.clone(),
            replicas: None,
        };
        broker.groups.locate_replicas(move |_| Some(known.clone()));
        cluster.brokers[at] = Some(broker);
        cluster.introduce();
        let replica = cluster.open(at).await;
        replica.elect().await.unwrap();
        eventually("its members", async || replica.voters().pop_first()).await;
        replica.elect().await.unwrap();
        replica.processed().await.unwrap();
    }
}

async fn keeps_all_records(voters: &[usize], log_use: LogUse, order: &[usize]) {
    let mut cluster = with_stale_voter(order.len() + 2, voters, log_use).await;
    start_in_order(&mut cluster, order).await;
    let (first, _) = cluster.leader().await;
    assert_eq!(cluster.numbers[first].all(), range(0..20), "{order:?}");
    cluster.converged(&range(0..20)).await;

    // Once more in the other order, before the new members are permanent.
    cluster.stop_all().await;
    let reversed: Vec<usize> = order.iter().rev().copied().collect();
    start_in_order(&mut cluster, &reversed).await;
    eventually("one term", async || {
        let term = cluster.leader().await.1.leadership().term;
        let follows = |at: &usize| cluster.handle(*at).applied().term == term;
        order.iter().all(follows).then_some(())
    })
    .await;
    cluster.propose(&cluster.leader().await.1, 20..30, 8).await;
    cluster.converged(&range(0..30)).await;
    cluster.stop_all().await;
}

#[test]
fn s24_voter_that_missed_a_move_does_not_lead_in_any_order_of_starting() {
    with_paused_clock(async {
        let orders = [[0, 3], [3, 0]];
        let runs = orders.iter();
        join_all(runs.map(|order| keeps_all_records(&[0, 1, 3], LogUse::Records, order))).await;
    });
}

#[test]
fn s24_learner_that_the_last_voter_does_not_know_leads_in_any_order_of_starting() {
    with_paused_clock(async {
        for log_use in [LogUse::Records, LogUse::Commands] {
            let orders = [[0, 3], [3, 0]];
            let runs = orders.iter();
            join_all(runs.map(|order| keeps_all_records(&[0, 1, 2], log_use, order))).await;
        }
    });
}

#[test]
fn s24_former_voter_present_voter_and_learner_agree_in_any_order_of_starting() {
    with_paused_clock(async {
        for [first, second, third] in [[0, 3, 4], [3, 4, 0], [4, 0, 3]] {
            let orders = [[first, second, third], [first, third, second]];
            let runs = orders.iter();
            join_all(runs.map(|order| keeps_all_records(&[1, 2, 3], LogUse::Records, order))).await;
        }
    });
}

#[test]
fn s24_voter_that_is_passed_over_is_not_waited_for() {
    with_paused_clock(async {
        let mut cluster = with_stale_voter(4, &[0, 1, 3], LogUse::Records).await;
        let broker = Broker::start(cluster.dir(0), cluster.cluster).await;
        assert!(broker.groups.dispatcher().log_end(cluster.group).is_err());
        pass_over_replicas(&broker.store, &broker.store.replicas()).unwrap();
        cluster.brokers[0] = Some(broker);
        cluster.restart(3).await;
        eventually("the wish to open again", async || {
            cluster.handle(3).stopped()
        })
        .await;
        cluster.broker(3).groups.close(cluster.group).await;
        cluster.open(3).await;
        cluster.propose(&cluster.leader().await.1, 20..30, 8).await;
        cluster.converged(&range(0..30)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn s24_learner_with_the_longest_log_finds_out_that_its_voters_are_gone() {
    with_paused_clock(async {
        let mut cluster = with_stale_voter(5, &[0, 1, 3], LogUse::Records).await;
        for at in [0, 3] {
            let broker = Broker::start(cluster.dir(at), cluster.cluster).await;
            pass_over_replicas(&broker.store, &broker.store.replicas()).unwrap();
            cluster.brokers[at] = Some(broker);
        }
        cluster.restart(4).await;
        eventually("the wish to open again", async || {
            cluster.handle(4).stopped()
        })
        .await;
        cluster.broker(4).groups.close(cluster.group).await;
        cluster.open(4).await;
        cluster.propose(&cluster.leader().await.1, 20..30, 8).await;
        cluster.converged(&range(0..30)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn s24_new_replica_does_not_speak_for_a_longer_one_on_its_broker() {
    with_paused_clock(async {
        let mut cluster = with_stale_voter(3, &[0, 1, 2], LogUse::Records).await;
        let broker = Broker::start(cluster.dir(0), cluster.cluster).await;
        let (groups, store) = (broker.groups.clone(), broker.store.clone());
        cluster.brokers[0] = Some(broker);
        let old = store.replicas();
        let state = Box::new(cluster.numbers[0].clone());
        groups.open(cluster.spec(8), state).await.unwrap();
        assert!(groups.dispatcher().log_end(cluster.group).is_err());
        pass_over_replicas(&store, &old).unwrap();
        assert!(groups.dispatcher().log_end(cluster.group).is_ok());
        cluster.stop_all().await;
    });
}
