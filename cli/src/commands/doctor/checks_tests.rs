//! Checks against clusters that are made up.

#[path = "loss_tests.rs"]
mod loss;
#[path = "settling_tests.rs"]
mod settling;
#[path = "upkeep_tests.rs"]
mod upkeep;

use std::collections::BTreeSet;
use std::time::Duration;

use qute_client::raw::BrokerLoad;
use qute_client::{
    BrokerDescription, BrokerId, BrokerState, ClockReading, ClusterInfo, Error, KeyRanges,
    PartitionDescription, ReplicaCounts, ReplicaDescription, ReplicaRole, StorageSpace,
    TopicDescription, TopicId,
};

use super::super::disks::PartitionSize;
use super::super::gather::{Answer, WorkFindings};
use super::super::reach::is_loopback;
use super::super::report::{Status, listed};
use super::*;
use crate::port::PortOwner;
use crate::target::TargetOrigin;

fn target() -> Target {
    Target {
        credentials: crate::args::Credentials::default(),
        bootstrap: "h1:1,h2:1".parse().unwrap(),
        source: TargetOrigin::Flag,
    }
}

fn broker(id: u64, state: BrokerState) -> BrokerDescription {
    BrokerDescription {
        id: BrokerId(id),
        name: format!("b{id}"),
        address: format!("h{id}:1"),
        rack: String::new(),
        state,
    }
}

/// A broker that is well, in a cluster of two that is led by the first.
fn status(id: u64) -> BrokerStatus {
    BrokerStatus {
        address: format!("h{id}:1"),
        id: BrokerId(id),
        name: format!("b{id}"),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: None,
        round_trip: Duration::from_millis(2),
        clock: Some(ClockReading {
            time_ms: 1,
            ahead_ms: 3,
            error_ms: 2,
        }),
        storage: Some(StorageSpace {
            total_bytes: 100 << 30,
            available_bytes: 50 << 30,
            reserve_bytes: 1 << 30,
        }),
        replicas: Some(ReplicaCounts {
            desired: 4,
            open: 4,
            damaged: 0,
            unknown: 0,
            leading: 2,
            under_replicated: 0,
            repaired_segments: 0,
        }),
        faults: vec![],
        view: ClusterInfo {
            cluster_id: None,
            formed: true,
            controller: Some(BrokerId(1)),
            brokers: vec![broker(1, BrokerState::Alive), broker(2, BrokerState::Alive)],
            founding_brokers: 2,
            cluster_index: 7,
            topics: 1,
            partitions: 2,
            answered_by: format!("h{id}:1"),
            faults: vec![],
            unsettled: vec![],
            waits: vec![],
            topic_defaults: BTreeMap::new(),
            feature_level: 1,
            feature_level_max: 1,
        },
    }
}

fn answer(status: BrokerStatus) -> Answer {
    Answer {
        address: status.address.clone(),
        outcome: Ok(status),
        load: BrokerLoad::default(),
        listener: None,
    }
}

/// Where no broker answers, but perhaps somebody else.
async fn no_answer(address: &str, listener: Option<PortOwner>) -> Answer {
    Answer {
        address: address.to_owned(),
        outcome: Err(refused().await),
        load: BrokerLoad::default(),
        listener,
    }
}

/// An error as the client gives it when nobody listens.
async fn refused() -> Error {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    drop(socket);
    let client = qute_client::Client::lazy(qute_client::ClientConfig::new(&address).unwrap());
    client.unwrap().broker_status(&address).await.unwrap_err()
}

fn topic(replicas: &[u64], leader: Option<u64>) -> TopicDescription {
    let replica = |id: &u64| ReplicaDescription {
        broker: BrokerId(*id),
        address: None,
        role: ReplicaRole::Voter,
    };
    TopicDescription {
        name: "t".to_owned(),
        id: TopicId::GROUPS,
        partitions: vec![PartitionDescription {
            partition: 0,
            leader: leader.map(BrokerId),
            leader_epoch: 1,
            log_start_offset: None,
            high_watermark: None,
            replicas: replicas.iter().map(replica).collect(),
        }],
        key_ranges: KeyRanges::equal(1),
        config: BTreeMap::new(),
    }
}

fn healthy() -> Findings {
    Findings {
        bootstrap: vec![answer(status(1)), answer(status(2))],
        advertised: vec![],
        unready: vec![],
        certificates: vec![],
        work: WorkFindings::default(),
        sizes: vec![],
        topics: Some(Ok(vec![topic(&[1, 2], Some(1))])),
    }
}

/// What the checks that don't pass are about.
fn trouble(findings: &Findings) -> Vec<(Status, &'static str, String)> {
    all(findings, &target())
        .into_iter()
        .filter(|check| check.status != Status::Ok)
        .inspect(|check| assert!(check.advice.is_some(), "{check:?}"))
        .map(|check| (check.status, check.check, check.subject))
        .collect()
}

fn edit(findings: &mut Findings, broker: usize, edit: impl FnOnce(&mut BrokerStatus)) {
    edit(findings.bootstrap[broker].outcome.as_mut().unwrap());
}

/// Changes what every broker thinks of the cluster.
fn edit_view(findings: &mut Findings, change: impl Fn(&mut ClusterInfo)) {
    for answer in &mut findings.bootstrap {
        if let Ok(status) = &mut answer.outcome {
            change(&mut status.view);
        }
    }
}

#[test]
fn insecure_broker_fails_with_the_way_to_tls() {
    let text = "it runs with --insecure: plaintext clients have full access";
    let check = fault(&status(1), text, false);
    assert_eq!(check.status, Status::Fail);
    assert!(check.advice.unwrap().contains("`qute cert`"));
}

#[test]
fn healthy_cluster_passes_every_check() {
    let checks = all(&healthy(), &target());
    assert!(
        checks.iter().all(|check| check.status == Status::Ok),
        "{checks:?}"
    );
    let kinds: BTreeSet<_> = checks.iter().map(|check| check.check).collect();
    let wanted = [
        "archive",
        "bootstrap",
        "broker",
        "clock",
        "cluster",
        "disk",
        "partitions",
        "replicas",
        "version",
    ];
    assert_eq!(kinds, BTreeSet::from(wanted));
}

#[tokio::test]
async fn nobody_there_fails_with_what_to_do_and_nothing_else_is_said() {
    let findings = Findings {
        bootstrap: vec![no_answer("h1:1", None).await],
        advertised: vec![],
        unready: vec![],
        certificates: vec![],
        work: WorkFindings::default(),
        sizes: vec![],
        topics: None,
    };
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "bootstrap", "h1:1".to_owned())]
    );
}

#[tokio::test]
async fn broker_that_only_the_others_reach_fails_by_its_advertised_address() {
    let mut findings = healthy();
    findings.bootstrap.pop();
    findings.advertised = vec![no_answer("h2:1", None).await];
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "broker", "b2".to_owned())]
    );
}

#[tokio::test]
async fn one_silent_address_of_several_is_a_warning() {
    let mut findings = healthy();
    findings.bootstrap.push(no_answer("h3:1", None).await);
    assert_eq!(
        trouble(&findings),
        [(Status::Warn, "bootstrap", "h3:1".to_owned())]
    );
}

/// As [`healthy`], with three brokers and a partition that all of them have.
fn three() -> Findings {
    let mut findings = healthy();
    findings.bootstrap.push(answer(status(3)));
    findings.topics = Some(Ok(vec![topic(&[1, 2, 3], Some(1))]));
    edit_view(&mut findings, |view| {
        view.brokers.push(broker(3, BrokerState::Alive));
    });
    findings
}

#[tokio::test]
async fn dead_brokers_and_what_lives_on_them_are_named() {
    let mut findings = three();
    let dead = |view: &mut ClusterInfo| view.brokers[1].state = BrokerState::Dead;
    edit_view(&mut findings, dead);
    let warned = (Status::Warn, "partitions", "t/0".to_owned());
    let failed = (Status::Fail, "partitions", "t/0".to_owned());
    let b2 = |status| (status, "broker", "b2".to_owned());
    // It may have come back a moment ago.
    assert_eq!(trouble(&findings), [b2(Status::Warn), warned.clone()]);
    findings.bootstrap.remove(1);
    findings.advertised.push(no_answer("h2:1", None).await);
    assert_eq!(trouble(&findings), [b2(Status::Fail), warned]);
    findings.topics = Some(Ok(vec![topic(&[1, 2, 3], Some(2))]));
    assert_eq!(trouble(&findings)[1], failed, "the leader is gone");
    // Whoever leads it: without a majority nothing can be written.
    findings.topics = Some(Ok(vec![topic(&[1, 2, 3], Some(1))]));
    edit_view(&mut findings, |view| {
        view.brokers[2].state = BrokerState::Dead
    });
    let checks = all(&findings, &target());
    let partitions = checks.iter().find(|it| it.check == "partitions").unwrap();
    assert_eq!(partitions.status, Status::Fail);
    // These brokers do not report a forced recovery, after which a start could lose records (S24).
    assert!(partitions.message.contains("never start them"));
    // b3 answers, so it needs no start.
    assert_eq!(
        partitions.advice.as_deref(),
        Some("start b2; see the check of broker b3 above")
    );
}

#[test]
fn suspect_broker_is_a_warning() {
    let mut findings = three();
    edit_view(&mut findings, |view| {
        view.brokers[1].state = BrokerState::Suspect
    });
    assert_eq!(
        trouble(&findings),
        [(Status::Warn, "broker", "b2".to_owned())]
    );
}

#[tokio::test]
async fn frozen_broker_is_told_from_a_dead_one() {
    for state in [BrokerState::Alive, BrokerState::Suspect, BrokerState::Dead] {
        let mut findings = three();
        findings.bootstrap[1] = no_answer("h2:1", Some(PortOwner::Silent)).await;
        edit_view(&mut findings, |view| view.brokers[1].state = state);
        let checks = all(&findings, &target());
        let broker = checks
            .iter()
            .find(|check| check.check == "broker" && check.subject == "b2");
        let broker = broker.unwrap();
        assert_eq!(broker.status, Status::Fail);
        assert!(broker.message.contains("frozen"), "{broker:?}");
        let advice = broker.advice.as_ref().unwrap();
        assert!(advice.contains("do not start a second one"), "{advice}");
    }
}

#[test]
fn broker_that_hears_no_gossip_is_named_instead_of_those_that_it_suspects() {
    for deaf in 0..3 {
        let mut findings = healthy();
        findings.bootstrap.push(answer(status(3)));
        edit_view(&mut findings, |view| {
            view.brokers.push(broker(3, BrokerState::Alive))
        });
        edit(&mut findings, deaf, |status| {
            for other in status
                .view
                .brokers
                .iter_mut()
                .filter(|it| it.id != status.id)
            {
                other.state = BrokerState::Suspect;
            }
        });
        assert_eq!(
            trouble(&findings),
            [(Status::Warn, "broker", format!("b{}", deaf + 1))]
        );
    }
}

#[test]
fn leader_without_a_replica_fails() {
    let mut findings = healthy();
    findings.topics = Some(Ok(vec![topic(&[2], Some(1))]));
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "partitions", "t/0".to_owned())]
    );
}

#[test]
fn partition_without_leader_fails_and_silent_voters_warn() {
    let mut findings = healthy();
    findings.topics = Some(Ok(vec![topic(&[1, 2], None)]));
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "partitions", "t/0".to_owned())]
    );
    let mut findings = healthy();
    edit(&mut findings, 0, |status| {
        status.replicas.as_mut().unwrap().under_replicated = 1
    });
    assert_eq!(
        trouble(&findings),
        [(Status::Warn, "partitions", "1 partition".to_owned())]
    );
    let blames_network =
        |findings: &Findings| format!("{:?}", all(findings, &target())).contains("network");
    assert!(blames_network(&findings));
    edit(&mut findings, 1, |status| {
        status.replicas.as_mut().unwrap().damaged = 1
    });
    assert!(!blames_network(&findings));
}

#[test]
fn broker_that_has_repaired_segments_is_named() {
    let mut findings = healthy();
    edit(&mut findings, 1, |status| {
        status.replicas.as_mut().unwrap().repaired_segments = 2
    });
    assert_eq!(
        trouble(&findings),
        [(Status::Warn, "replicas", "b2".to_owned())]
    );
}

#[test]
fn controller_counts_only_if_it_says_so_itself() {
    let mut findings = healthy();
    edit(&mut findings, 0, |status| status.view.controller = None);
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "cluster", "-".to_owned())]
    );
    assert!(format!("{:?}", all(&findings, &target())).contains("all brokers run"));
}

#[test]
fn unformed_and_half_registered_clusters_fail() {
    let mut findings = healthy();
    edit_view(&mut findings, |view| view.founding_brokers = 3);
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "cluster", "-".to_owned())]
    );
    let mut findings = healthy();
    findings.topics = None;
    edit_view(&mut findings, |view| view.formed = false);
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "cluster", "-".to_owned())]
    );
}

#[test]
fn clocks_warn_and_fail_beyond_what_the_measurement_can_be_off() {
    let judged = |ahead_ms, error_ms| {
        let mut findings = healthy();
        edit(&mut findings, 1, |status| {
            status.clock = Some(ClockReading {
                time_ms: 1,
                ahead_ms,
                error_ms,
            });
        });
        trouble(&findings)
    };
    let both = |status| {
        vec![
            (status, "clock", "b2".to_owned()),
            (status, "clock", "brokers".to_owned()),
        ]
    };
    assert_eq!(judged(900, 1), []);
    assert_eq!(judged(-1500, 2), both(Status::Warn));
    assert_eq!(judged(60_000, 2), both(Status::Fail));
    // An answer that took long says little.
    assert_eq!(judged(1500, 1400), []);
    assert_eq!(judged(i64::MIN, 0), both(Status::Fail));
}

#[test]
fn disk_warns_early_and_fails_once_its_broker_counts_it_as_full() {
    let judged = |available_bytes| {
        let mut findings = healthy();
        edit(&mut findings, 0, |status| {
            status.storage.as_mut().unwrap().available_bytes = available_bytes;
        });
        trouble(&findings).pop().map(|(status, ..)| status)
    };
    assert_eq!(judged(50 << 30), None);
    assert_eq!(judged(9 << 30), Some(Status::Warn));
    assert_eq!(judged((1 << 30) + (8 << 20)), Some(Status::Warn));
    assert_eq!(judged((1 << 30) + (8 << 20) - 1), Some(Status::Fail));
    assert_eq!(judged(1 << 30), Some(Status::Fail));
    assert_eq!(judged(0), Some(Status::Fail));
}

#[test]
fn short_disk_names_its_largest_topics_or_where_to_find_them() {
    let mut short = status(1);
    short.storage.as_mut().unwrap().available_bytes = 9 << 30;
    let size = |topic: &str, broker, bytes| PartitionSize {
        topic: topic.to_owned(),
        brokers: vec![BrokerId(broker), BrokerId(3)],
        bytes,
    };
    let mut sizes = vec![
        size("a", 1, Some(100)),
        size("b", 1, Some(300)),
        size("b", 1, Some(300)),
        size("c", 1, Some(500)),
        size("c", 2, Some(900)),
        size("d", 1, Some(200)),
    ];
    let message = disks::check(&short, &sizes).unwrap().message;
    assert!(
        message.ends_with("topics: b 600 B, c 500 B, d 200 B"),
        "{message}"
    );
    sizes.push(size("e", 1, None));
    let message = disks::check(&short, &sizes).unwrap().message;
    assert!(message.ends_with("could be measured)"), "{message}");
    let advice = disks::check(&short, &[]).unwrap().advice.unwrap();
    assert!(advice.contains("qute_partition_size_bytes"), "{advice}");
}

#[test]
fn replicas_that_are_damaged_fail_and_those_missing_or_unknown_warn() {
    let judged = |change: fn(&mut ReplicaCounts)| {
        let mut findings = healthy();
        edit(&mut findings, 0, |status| {
            change(status.replicas.as_mut().unwrap())
        });
        trouble(&findings)
    };
    let one = |status| vec![(status, "replicas", "b1".to_owned())];
    assert_eq!(judged(|counts| counts.damaged = 1), one(Status::Fail));
    assert_eq!(judged(|counts| counts.open = 3), one(Status::Warn));
    assert_eq!(judged(|counts| counts.unknown = 1), one(Status::Warn));
}

#[test]
fn versions_that_differ_warn_and_brokers_that_tell_little_are_old() {
    let mut findings = healthy();
    edit(&mut findings, 1, |status| {
        status.version = "9.9.9".to_owned();
        (status.clock, status.storage, status.replicas) = (None, None, None);
    });
    assert_eq!(
        trouble(&findings),
        [
            (Status::Warn, "version", "brokers".to_owned()),
            (Status::Warn, "clock", "b2".to_owned()),
        ]
    );
}

#[test]
fn faults_fail_and_an_address_that_another_broker_has_is_told() {
    let mut findings = healthy();
    edit(&mut findings, 0, |status| {
        status.faults = vec!["t/0: damaged".to_owned()]
    });
    assert_eq!(
        trouble(&findings),
        [(Status::Fail, "fault", "b1".to_owned())]
    );
    let mut findings = healthy();
    edit(&mut findings, 1, |status| status.id = BrokerId(9));
    assert_eq!(
        trouble(&findings),
        [
            (Status::Warn, "bootstrap", "h2:1".to_owned()),
            (Status::Fail, "broker", "b2".to_owned())
        ]
    );
}

#[test]
fn loopback_address_of_a_broker_that_is_elsewhere_warns() {
    let mut findings = healthy();
    let mut moved = findings.bootstrap.pop().unwrap();
    moved.address = "127.0.0.1:1".to_owned();
    findings.advertised = vec![moved];
    for answer in findings
        .bootstrap
        .iter_mut()
        .chain(&mut findings.advertised)
    {
        let view = &mut answer.outcome.as_mut().unwrap().view;
        view.brokers[1].address = "127.0.0.1:1".to_owned();
    }
    assert_eq!(
        trouble(&findings),
        [(Status::Warn, "broker", "b2".to_owned())]
    );
    for (address, loopback) in [
        ("localhost:1", true),
        ("[::1]:7700", true),
        ("10.0.0.1:1", false),
        ("host:1", false),
    ] {
        assert_eq!(is_loopback(address), loopback, "{address}");
    }
}

#[test]
fn long_lists_are_cut() {
    let names: Vec<String> = (0..7).map(|i| format!("t/{i}")).collect();
    assert_eq!(listed(&names), "t/0, t/1, t/2, t/3, t/4 and 2 more");
    assert_eq!(listed(&names[..1]), "t/0");
}

#[test]
fn bootstrap_address_of_a_removed_broker_is_a_warning() {
    let mut findings = healthy();
    let mut removed = status(3);
    removed.view.cluster_index -= 1;
    removed.view.brokers.push(broker(3, BrokerState::Alive));
    findings.bootstrap.push(answer(removed));
    assert_eq!(
        trouble(&findings),
        [(Status::Warn, "bootstrap", "h3:1".to_owned())]
    );
}

#[tokio::test]
async fn broker_is_said_to_have_no_replicas_only_if_all_topics_show_that() {
    for state in [BrokerState::Draining, BrokerState::Dead] {
        for (replicas, topics, is_empty) in
            [([1, 2], 1, true), ([1, 3], 1, false), ([1, 2], 2, false)]
        {
            let mut findings = healthy();
            findings.topics = Some(Ok(vec![topic(&replicas, Some(1))]));
            findings.bootstrap.push(match state {
                BrokerState::Dead => no_answer("h3:1", None).await,
                _ => answer(status(3)),
            });
            edit_view(&mut findings, |view| view.topics = topics);
            let check = one_broker(&findings, &broker(3, state));
            let advice = check.advice.unwrap();
            assert_eq!(
                advice.starts_with("it has no replicas"),
                is_empty,
                "{advice}"
            );
        }
    }
}
