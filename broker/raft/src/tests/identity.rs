use std::collections::HashMap;
use std::time::Duration;

use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::internal::PeerHello;
use qute_proto::v1::ErrorCode;

use super::harness::{Broker, Cluster, eventually};
use crate::peer::{HelloRefusal, Identity, KnownPeers, PROTOCOL_VERSIONS};
use crate::{Peers, dial_unencrypted};

const OWN: Identity = Identity {
    broker: BrokerId(1),
    boot: 3,
    process: 11,
};

fn cluster() -> ClusterId {
    ClusterId::from_wire(&[7; 16]).unwrap()
}

fn hello(broker: u64, boot: u64, process: u64) -> PeerHello {
    PeerHello {
        history: None,
        cluster_id: cluster().to_wire(),
        broker_id: broker,
        boot,
        oldest_protocol_version: *PROTOCOL_VERSIONS.start(),
        newest_protocol_version: *PROTOCOL_VERSIONS.end(),
        process_id: process,
        // Boot 1 was process 16, boot 5 process 20: one line for all that are not copies.
        earlier_process_ids: (1..boot).rev().map(|boot| boot + 15).collect(),
    }
}

fn accept(peers: &KnownPeers, hello: &PeerHello) -> Result<(), HelloRefusal> {
    peers.accept(OWN, Some(cluster()), hello).map(|_| ())
}

#[tokio::test(start_paused = true)]
async fn peer_that_reconnects_is_accepted() {
    // S23
    let peers = KnownPeers::default();
    accept(&peers, &hello(2, 5, 20)).unwrap();
    accept(&peers, &hello(2, 5, 20)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn peer_with_an_equal_or_older_boot_from_another_process_is_refused() {
    // S23: a copied or a rolled-back data directory.
    let peers = KnownPeers::default();
    accept(&peers, &hello(2, 5, 20)).unwrap();
    for boot in [5, 4] {
        let refusal = accept(&peers, &hello(2, boot, 21)).unwrap_err();
        assert!(matches!(refusal, HelloRefusal::Copied { .. }), "{refusal}");
    }
    accept(&peers, &hello(2, 5, 20)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn peer_with_a_newer_boot_is_refused_while_the_known_process_is_alive() {
    // S23: opening a copy raises its boot, so newer does not mean genuine.
    let peers = KnownPeers::default();
    let known = peers
        .accept(OWN, Some(cluster()), &hello(2, 5, 20))
        .unwrap();
    let refusal = accept(&peers, &hello(2, 6, 21)).unwrap_err();
    assert!(matches!(refusal, HelloRefusal::InUse { .. }), "{refusal}");
    tokio::time::advance(Duration::from_secs(2)).await;
    peers.heard(&known, 0);
    tokio::time::advance(Duration::from_secs(2)).await;
    assert!(accept(&peers, &hello(2, 6, 21)).is_err());
    assert!(!known.superseded.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn peer_that_restarted_is_accepted_and_its_old_streams_end() {
    // S23
    let peers = KnownPeers::default();
    tokio::time::advance(Duration::from_secs(60)).await;
    let old = peers
        .accept(OWN, Some(cluster()), &hello(2, 5, 20))
        .unwrap();
    peers.lost(&old);
    accept(&peers, &hello(2, 6, 21)).unwrap();
    assert!(old.superseded.is_cancelled());
    assert!(
        accept(&peers, &hello(2, 5, 20)).is_err(),
        "the old one is gone"
    );
}

#[tokio::test(start_paused = true)]
async fn peer_with_a_boot_older_than_the_clusters_records_is_refused() {
    // S23
    let peers = KnownPeers::default();
    peers.learn_registered(BrokerId(2), 9, 24);
    assert!(accept(&peers, &hello(2, 8, 23)).is_err());
    assert!(accept(&peers, &hello(2, 9, 25)).is_err(), "another process");
    accept(&peers, &hello(2, 9, 24)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn peer_rolled_back_stays_refused_however_often_it_starts() {
    // S23: each start raises its boot, but the process that was met is not in its line.
    let peers = KnownPeers::default();
    tokio::time::advance(Duration::from_secs(60)).await;
    let known = peers
        .accept(OWN, Some(cluster()), &hello(2, 5, 20))
        .unwrap();
    peers.lost(&known);
    // Rolled back to boot 3 (process 18), then started again and again.
    let mut line: Vec<u64> = vec![18, 17, 16];
    for boot in 4..12 {
        let rolled_back = PeerHello {
            earlier_process_ids: line.clone(),
            ..hello(2, boot, 100 + boot)
        };
        let refusal = accept(&peers, &rolled_back).unwrap_err();
        assert!(matches!(refusal, HelloRefusal::Copied { .. }), "{refusal}");
        line.insert(0, 100 + boot);
    }
    accept(&peers, &hello(2, 6, 21)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn peer_met_by_others_at_a_newer_boot_is_known_by_it() {
    // S23: a copy of boot 5 would pass for a restart here, but the cluster has accepted boot 6.
    let peers = KnownPeers::default();
    tokio::time::advance(Duration::from_secs(60)).await;
    let old = peers
        .accept(OWN, Some(cluster()), &hello(2, 5, 20))
        .unwrap();
    peers.learn_registered(BrokerId(2), 6, 21);
    assert!(old.superseded.is_cancelled());
    assert!(accept(&peers, &hello(2, 6, 99)).is_err());
    assert!(accept(&peers, &hello(2, 7, 22)).is_ok());
}

#[tokio::test(start_paused = true)]
async fn stranger_is_refused() {
    let peers = KnownPeers::default();
    let other = PeerHello {
        cluster_id: ClusterId::random().to_wire(),
        ..hello(2, 5, 20)
    };
    assert!(matches!(
        accept(&peers, &other),
        Err(HelloRefusal::WrongCluster { .. })
    ));
    let none = PeerHello {
        cluster_id: Default::default(),
        ..hello(2, 5, 20)
    };
    assert_eq!(accept(&peers, &none), Err(HelloRefusal::NotFormed));
    for bad in [
        hello(0, 5, 20),
        hello(2, 5, 0),
        PeerHello {
            cluster_id: vec![1, 2, 3].into(),
            ..hello(2, 5, 20)
        },
    ] {
        assert!(matches!(
            accept(&peers, &bad),
            Err(HelloRefusal::Malformed(_))
        ));
    }
}

#[tokio::test(start_paused = true)]
async fn highest_common_protocol_version_is_used_and_none_is_refused() {
    let peers = KnownPeers::default();
    let speaking = |oldest, newest| PeerHello {
        oldest_protocol_version: oldest,
        newest_protocol_version: newest,
        ..hello(2, 5, 20)
    };
    let (own_oldest, own_newest) = (*PROTOCOL_VERSIONS.start(), *PROTOCOL_VERSIONS.end());
    for (oldest, newest, common) in [
        (own_oldest, own_newest, own_newest),
        (own_oldest, own_newest + 3, own_newest),
        (own_newest, own_newest + 1, own_newest),
        (0, own_oldest, own_oldest),
    ] {
        let peer = peers.accept(OWN, Some(cluster()), &speaking(oldest, newest));
        assert_eq!(
            peer.unwrap().protocol_version,
            common,
            "{oldest} to {newest}"
        );
    }
    for (oldest, newest) in [
        (own_newest + 1, own_newest + 2),
        (0, own_oldest - 1),
        (2, 1),
    ] {
        let refusal = accept(&peers, &speaking(oldest, newest)).unwrap_err();
        assert_eq!(refusal, HelloRefusal::ProtocolVersion { oldest, newest });
        assert_eq!(refusal.to_wire().code(), ErrorCode::ProtocolVersion);
    }
}

#[tokio::test(start_paused = true)]
async fn start_counter_far_above_the_known_one_is_refused() {
    // S23: the genuine broker could never start again with a higher one.
    let peers = KnownPeers::default();
    assert!(accept(&peers, &hello_at(2, u64::MAX)).is_err());
    peers.learn_registered(BrokerId(2), 5, 20);
    assert!(accept(&peers, &hello_at(2, (1 << 32) + 6)).is_err());
    accept(&peers, &hello(2, 5, 20)).unwrap();
}

/// A hello that lists as many earlier processes as fit, none of which is known.
fn hello_at(broker: u64, boot: u64) -> PeerHello {
    PeerHello {
        boot,
        earlier_process_ids: vec![0; 1023],
        ..hello(broker, 1, 99)
    }
}

#[tokio::test(start_paused = true)]
async fn strangers_do_not_fill_the_memory_and_members_are_kept() {
    let peers = KnownPeers::default();
    peers.learn_registered(BrokerId(2), 5, 20);
    for broker in 3..10_000 {
        accept(&peers, &hello(broker, 1, 16)).unwrap();
    }
    assert!(peers.len() < 200, "{}", peers.len());
    assert!(accept(&peers, &hello(2, 5, 21)).is_err(), "forgotten");
}

#[tokio::test(start_paused = true)]
async fn another_process_with_this_brokers_own_identity_is_refused() {
    // S23
    let peers = KnownPeers::default();
    assert!(accept(&peers, &hello(1, 3, 12)).is_err());
    accept(&peers, &hello(1, 3, 11)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_of_a_running_broker_is_refused_by_its_peers_and_told_so() {
    // S23: the same identity and boot in another process, with another, empty store.
    let mut cluster = Cluster::form(3).await;
    cluster.leader().await;
    let original = cluster.broker(1).peers.identity();
    let dir = tempfile::tempdir().unwrap();
    let config = qute_log::StoreConfig::new(dir.path().join("data"));
    let store = qute_log::Store::open(config).unwrap();
    let copy = Identity {
        process: original.process + 1,
        ..original
    };
    let clone = Broker::start_as(copy, store, cluster.cluster).await;
    let mut addresses = HashMap::new();
    for at in [0, 2] {
        let peer = cluster.broker(at);
        eventually("the genuine broker is connected", async || {
            peer.peers.send_hints(original.broker, Vec::new());
            peer.peers.is_connected(original.broker).then_some(())
        })
        .await;
        addresses.insert(peer.id, peer.address.to_string());
        clone.peers.set_addresses(addresses.clone());
        clone.peers.send_hints(peer.id, Vec::new());
    }
    let reason = eventually("the refusal", async || {
        clone.peers.refusals().into_values().next()
    })
    .await;
    assert!(reason.contains("copy"), "{reason}");
    assert!(!clone.peers.is_connected(cluster.broker(0).id));
    clone.stop().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_stops_while_it_connects_is_not_heard_any_more() {
    let mut cluster = Cluster::form(1).await;
    let host = cluster.broker(0);
    let addresses = HashMap::from([(host.id, host.address.to_string())]);
    for caller in 0..40 {
        let identity = Identity {
            broker: BrokerId(100 + caller),
            boot: 1,
            process: 100 + caller,
        };
        let peers = Peers::new(identity, &[], dial_unencrypted());
        peers.set_cluster(cluster.cluster);
        peers.set_addresses(addresses.clone());
        peers.send_hints(host.id, Vec::new());
        tokio::time::sleep(Duration::from_micros(100 * caller)).await;
        peers.shutdown().await;
    }
    eventually("silence of all but the host itself", async || {
        host.peers.alive().keys().eq([&host.id]).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn s23_process_that_is_younger_than_a_member_has_heard_is_outdated() {
    let identity = Identity {
        broker: BrokerId(2),
        boot: 1,
        process: 16,
    };
    let [reverted, witness] = [OWN, identity].map(|it| Peers::new(it, &[], dial_unencrypted()));
    for peers in [&reverted, &witness] {
        peers.set_cluster(cluster());
        peers.ages().history.get_or_init(Default::default);
    }
    witness.ages().remember(qute_proto::internal::HeardAge {
        broker_id: OWN.broker.0,
        boot: OWN.boot,
        process_id: OWN.process,
        age: 7,
    });
    let accepts_at = |age| {
        reverted
            .ages()
            .own
            .store(age, std::sync::atomic::Ordering::Relaxed);
        reverted.check_hello(&witness.hello()).is_ok()
    };
    assert!(accepts_at(6), "a stranger is no witness");
    reverted.set_addresses(HashMap::from([(BrokerId(2), "127.0.0.1:1".to_owned())]));
    assert!(accepts_at(7));
    assert!(!accepts_at(6));
    assert!(reverted.ages().outdated.is_cancelled());
}
