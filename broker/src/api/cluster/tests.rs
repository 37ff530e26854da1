//! Whole brokers without their client side: forming, joining, topics, restarts with other ports, copies.

mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use qute_proto::ids::BrokerId;
use qute_proto::internal::peer_client::PeerClient;
use qute_proto::internal::{BrokerAddress, PeerHello, ProbeRequest};
use qute_proto::v1::TopicInfo;
use tokio_stream::StreamExt as _;

use super::*;
use crate::records::replica::Replica;
use crate::wait::{LONG, found, until};
use nodes::{Node, seat, start, start_over, three, topic};
use qute_log::StoreConfig;
use qute_log::fs::{Fault, FaultOp, SimFs};

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_form_create_restart_with_other_ports_and_delete() {
    let mut trio = three().await;
    let ids: BTreeSet<_> = trio.nodes.iter().map(Node::id).collect();
    assert_eq!(ids.len(), 3);
    let (info, index) = trio.create(&topic("t", 6, 0)).await;
    assert_eq!(info.partitions.len(), 6);
    assert!(info.partitions.iter().all(|p| p.replicas.len() == 3));
    let mut leaders = BTreeSet::new();
    for node in &trio.nodes {
        // S28: whoever is asked has caught up with the creation.
        let request = MetadataRequest {
            min_cluster_index: index,
            ..MetadataRequest::default()
        };
        let metadata = node.metadata(request).await;
        assert!(metadata.error.is_none() && metadata.cluster_index >= index);
        assert_eq!(metadata.brokers.len(), 3);
        leaders.extend(node.leaders("t").await);
    }
    // Spread: the first replicas of the placement lead.
    assert_eq!(leaders, ids);

    // All of them with other ports.
    trio.stop_all().await;
    trio.start_all(3).await;
    for node in &trio.nodes {
        node.leaders("t").await;
    }
    // One of them with another port, while the others stay and their seeds name the old one.
    let moved = trio.nodes.remove(1);
    let id = moved.id();
    moved.stop().await;
    let seeds = trio.seeds();
    let moved = start(trio.dirs[1].path(), seat(), &seeds, 3).await;
    moved.ready().await;
    assert_eq!(moved.id(), id);
    let address = moved.cluster.me().client_address.clone();
    let caught_up = MetadataRequest {
        min_cluster_index: moved
            .metadata(MetadataRequest::default())
            .await
            .cluster_index,
        ..MetadataRequest::default()
    };
    trio.nodes.insert(1, moved);
    for node in &trio.nodes {
        let metadata = node.metadata(caught_up.clone()).await;
        let info = metadata.brokers.iter().find(|b| b.broker_id == id).unwrap();
        assert_eq!(info.address, address);
        node.leaders("t").await;
    }

    trio.at_leader(async |mut client| {
        let request = DeleteTopicRequest {
            name: "t".to_owned(),
            ..Default::default()
        };
        match client
            .delete_topic(request)
            .await
            .unwrap()
            .into_inner()
            .error
        {
            Some(error) => Err(error),
            None => Ok(()),
        }
    })
    .await;
    // The files go, and the tombstones once each broker has reported it (S22).
    for node in &trio.nodes {
        until("the files to go", || {
            node.store.replicas().len() == 1 && node.cluster.view().tombstones.is_empty()
        })
        .await;
    }
    trio.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newcomer_joins_and_a_copy_of_it_is_refused() {
    let mut trio = three().await;
    let dir = tempfile::tempdir().unwrap();
    let seeds = trio.seeds();
    let fourth = start(dir.path(), seat(), &seeds, 3).await;
    fourth.ready().await;
    let id = fourth.id();
    assert_eq!(fourth.cluster.view().brokers.len(), 4);
    fourth.stop().await;

    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    let original = start(dir.path(), seat(), &seeds, 3).await;
    original.ready().await;
    assert_eq!(original.id(), id);
    // S23
    let copied = start(copy.path(), seat(), &seeds, 3).await;
    let is_named = |reason: &str| reason.contains(&id.to_string()) && reason.contains("copy");
    waits_for(&copied, is_named).await;
    assert_eq!(*copied.cluster.watch_fatal().borrow(), None);
    assert!(original.cluster.watch_fatal().borrow().is_none());
    copied.stop().await;
    original.stop().await;
    trio.stop_all().await;
}

// S23
#[tokio::test(flavor = "multi_thread")]
async fn caller_of_no_cluster_does_not_get_the_place_of_a_member() {
    let mut trio = three().await;
    let (host, member) = (&trio.nodes[0], &trio.nodes[1]);
    host.knows(member).await;
    let address = host.cluster.me().peer_address.clone();
    let mut client = PeerClient::connect(format!("http://{address}"))
        .await
        .unwrap();
    let mut claim = async |broker_id| {
        let caller = BrokerAddress {
            broker_id,
            boot: 1_000,
            peer_address: "127.0.0.1:9".to_owned(),
            ..member.cluster.me().clone()
        };
        let hello = PeerHello {
            cluster_id: Vec::new().into(),
            broker_id,
            boot: caller.boot,
            ..member.peers.hello()
        };
        let request = ProbeRequest {
            hello: Some(hello),
            caller: Some(caller),
            expect: 0,
        };
        let response = client.probe(request).await.unwrap().into_inner();
        assert_eq!(response.error, None);
        let known = host.cluster.directory().addresses.get(BrokerId(broker_id));
        known.map(|known| known.peer_address)
    };
    assert_eq!(
        claim(member.id()).await.as_ref(),
        Some(&member.cluster.me().peer_address)
    );
    // A stranger may ask for its place: it may be about to join.
    assert_eq!(claim(77).await.as_deref(), Some("127.0.0.1:9"));
    trio.stop_all().await;
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_of_one_answers_typed_errors_and_pushes_changes() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), seat(), &[], 0).await;
    node.ready().await;
    let mut client = node.client().await;
    let mut pushed = client
        .watch_metadata(WatchMetadataRequest::default())
        .await
        .unwrap()
        .into_inner();
    let first = pushed.next().await.unwrap().unwrap();
    assert!(first.topics.is_empty() && first.error.is_none());

    let mut create = async |request: CreateTopicRequest| -> Option<ErrorCode> {
        let response = client.create_topic(request).await.unwrap().into_inner();
        response.error.map(|error| error.code())
    };
    for name in [
        "",
        ".",
        "..",
        "../x",
        "a/b",
        "__groups",
        "caf\u{e9}",
        &"x".repeat(250),
    ] {
        assert_eq!(
            create(topic(name, 1, 1)).await,
            Some(ErrorCode::InvalidTopicName),
            "{name}"
        );
    }
    assert_eq!(
        create(topic("t", 1, 2)).await,
        Some(ErrorCode::InvalidArgument)
    );
    assert_eq!(
        create(topic("t", 5000, 1)).await,
        Some(ErrorCode::InvalidArgument)
    );
    assert_eq!(
        create(topic("t", 1, 3)).await,
        Some(ErrorCode::NotEnoughBrokers)
    );
    let mut unknown = topic("t", 1, 1);
    unknown
        .config
        .insert("retention".to_owned(), "1".to_owned());
    assert_eq!(create(unknown).await, Some(ErrorCode::InvalidArgument));
    assert_eq!(create(topic("t", 0, 0)).await, None);
    assert_eq!(create(topic("t", 0, 0)).await, Some(ErrorCode::TopicExists));
    assert_eq!(node.leaders("t").await.len(), 6);

    // Pushed until all leaders are known.
    let complete = async {
        loop {
            let push = pushed.next().await.unwrap().unwrap();
            if push
                .topics
                .iter()
                .any(|t| t.partitions.iter().all(|p| p.leader != 0))
            {
                return;
            }
        }
    };
    tokio::time::timeout(LONG, complete).await.unwrap();

    let request = MetadataRequest {
        authoritative: true,
        topics: vec!["t".to_owned(), "unknown".to_owned()],
        ..MetadataRequest::default()
    };
    let metadata = node.metadata(request).await;
    assert!(metadata.authoritative && metadata.topics.len() == 1);
    let mut client = node.client().await;
    let request = DeleteTopicRequest {
        name: "unknown".to_owned(),
        ..Default::default()
    };
    let error = client
        .delete_topic(request)
        .await
        .unwrap()
        .into_inner()
        .error
        .unwrap();
    assert!(error.code() == ErrorCode::UnknownTopic && error.authoritative);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_of_a_topic_gets_its_changes_and_nothing_of_others() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), seat(), &[], 0).await;
    node.ready().await;
    let mut client = node.client().await;
    let mut watch = async |topics: Vec<String>, names: bool| {
        let request = WatchMetadataRequest {
            selected: true,
            topics,
            names,
            ..WatchMetadataRequest::default()
        };
        let watch = client.watch_metadata(request).await;
        let mut watch = watch.unwrap().into_inner();
        (watch.next().await.unwrap().unwrap(), watch)
    };
    let (first, mut of_t) = watch(vec!["t".to_owned()], false).await;
    assert!(first.topics.is_empty() && !first.brokers.is_empty() && !first.changes);
    assert_eq!(first.absent, ["t"]);
    let (first, mut of_names) = watch(Vec::new(), true).await;
    assert!(first.absent.is_empty() && first.names.is_empty());
    let too_many = vec!["x".to_owned(); 10_001];
    let (refused, _) = watch(too_many, false).await;
    assert_eq!(refused.error.unwrap().code(), ErrorCode::InvalidArgument);

    let mut client = node.client().await;
    for name in ["a", "b", "t", "z"] {
        let created = client.create_topic(topic(name, 2, 1)).await.unwrap();
        assert_eq!(created.into_inner().error, None);
        node.leaders(name).await;
    }
    let delete = DeleteTopicRequest {
        name: "t".to_owned(),
        ..Default::default()
    };
    let led = async {
        let mut leaders = BTreeMap::new();
        while leaders.len() < 2 || leaders.values().any(|leader| *leader == 0) {
            let push = of_t.next().await.unwrap().unwrap();
            assert!(push.changes && push.names.is_empty() && push.absent.is_empty());
            for info in &push.topics {
                assert_eq!((info.name.as_str(), info.partition_count), ("t", 2));
                let partitions = info.partitions.iter();
                leaders.extend(partitions.map(|it| (it.partition, it.leader)));
            }
        }
    };
    tokio::time::timeout(LONG, led).await.unwrap();
    let deleted = client.delete_topic(delete).await.unwrap().into_inner();
    assert_eq!(deleted.error, None);
    let gone = async { while of_t.next().await.unwrap().unwrap().absent != ["t"] {} };
    tokio::time::timeout(LONG, gone).await.unwrap();
    let names = async {
        let mut names = BTreeSet::new();
        while names != BTreeSet::from(["a", "b", "z"].map(str::to_owned)) {
            let push = of_names.next().await.unwrap().unwrap();
            assert!(push.topics.is_empty());
            names.extend(push.names);
            names.retain(|name| !push.absent.contains(name));
        }
    };
    tokio::time::timeout(LONG, names).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_waiting_for_its_seeds_answers_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let gone = seat().address;
    let node = start(dir.path(), seat(), std::slice::from_ref(&gone), 2).await;
    let metadata = node.metadata(MetadataRequest::default()).await;
    assert_eq!(metadata.error.unwrap().code(), ErrorCode::NotReady);
    let mut client = node.client().await;
    let described = client
        .describe_cluster(DescribeClusterRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(!described.formed);
    let hello = client
        .hello(HelloRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert!(hello.cluster_id.is_empty() && hello.broker_id == node.id());
    let error = client
        .create_topic(topic("t", 1, 1))
        .await
        .unwrap()
        .into_inner()
        .error;
    assert_eq!(error.unwrap().code(), ErrorCode::NotReady);
    // The reason names the seed.
    waits_for(&node, |wait| wait.contains(&gone)).await;
    node.stop().await;
}

/// A topic `t` of one partition, led by the only broker.
async fn create_alone(node: &Node) {
    node.ready().await;
    let created = node.client().await.create_topic(topic("t", 1, 1)).await;
    assert_eq!(created.unwrap().into_inner().error, None);
    node.leaders("t").await;
    node.ready().await;
}

async fn waits_for(node: &Node, said: impl Fn(&str) -> bool) -> String {
    found("the reason why the broker is not ready", async || {
        let waits = node.cluster.readiness().waits();
        waits.into_iter().find(|wait| said(wait))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn s4_replica_whose_disk_failed_is_closed_and_named() {
    let disk = SimFs::new(1);
    let mut config = StoreConfig::new("/data");
    config.fs = Arc::new(disk.clone());
    // Beside a write of `__cluster`, the batch would be synced in the journal, which has no fault.
    config.journal_segments_min = usize::MAX;
    let node = start_over(config, seat(), &[], 1).await;
    create_alone(&node).await;
    assert_eq!(node.cluster.health().progress().open, 1);
    assert_eq!(node.cluster.health().faults(), Vec::<String>::new());
    let (partition, replica) = node.replicas.all::<Replica>().pop_first().unwrap();
    disk.inject(Fault {
        op: FaultOp::Sync,
        path_contains: partition.topic.to_string(),
        skip: 0,
        times: u64::MAX,
        errno: 5,
    });
    let admission = replica.group().admit(10).await.unwrap();
    let doomed = qute_log::LogEntry::batch(vec![0; 10].into(), 1, 0);
    let doomed = replica.group().propose(admission, doomed, None).unwrap();
    assert!(doomed.await.is_err());
    let wait = waits_for(&node, |wait| wait.contains("has failed")).await;
    assert!(wait.starts_with("t/0: replica "), "{wait}");
    let [of_replica, of_journal] = <[String; 2]>::try_from(node.faults().await).unwrap();
    assert_eq!(of_replica, wait);
    assert!(of_journal.contains("journal is off"), "{of_journal}");
    let progress = node.cluster.health().progress();
    assert_eq!((progress.open, progress.desired), (0, 1));
    assert_eq!(replica.serving(), None);
    drop(replica);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s7_damaged_replica_keeps_its_broker_from_being_ready() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), seat(), &[], 1).await;
    create_alone(&node).await;
    let (partition, _) = node.replicas.all::<Replica>().pop_first().unwrap();
    node.stop().await;
    let topic_dir = dir.path().join("topics").join(partition.topic.to_string());
    std::fs::remove_dir_all(topic_dir).unwrap();

    let node = start(dir.path(), seat(), &[], 1).await;
    let wait = waits_for(&node, |wait| wait.contains("is damaged")).await;
    assert!(wait.starts_with("t/0: "), "{wait}");
    assert_eq!(node.faults().await, [wait]);
    node.stop().await;
}

/// Partitions led, and of those the ones that lack a voter, of all these brokers.
async fn led_and_lacking(nodes: &[Node]) -> (u32, u32) {
    let mut sums = (0, 0);
    for node in nodes {
        let replicas = node.described().await.replicas.unwrap();
        sums.0 += replicas.leading;
        sums.1 += replicas.under_replicated;
    }
    sums
}

async fn until_led_and_lacking(nodes: &[Node], wanted: (u32, u32)) {
    found("led and under-replicated partitions", async || {
        (led_and_lacking(nodes).await == wanted).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_tells_its_time_its_space_and_whose_voters_are_missing() {
    let mut trio = three().await;
    trio.create(&topic("t", 2, 3)).await;
    until_led_and_lacking(&trio.nodes, (2, 0)).await;

    let before = qute_raft::wall_ms();
    let described = trio.nodes[0].described().await;
    let after = qute_raft::wall_ms();
    assert!((before..=after).contains(&described.time_ms));
    let storage = described.storage.unwrap();
    assert!(storage.available_bytes <= storage.total_bytes && storage.available_bytes > 0);
    assert!(storage.reserve_bytes < storage.total_bytes);
    let replicas = described.replicas.unwrap();
    assert_eq!((replicas.desired, replicas.open), (2, 2));
    assert_eq!((replicas.damaged, replicas.unknown), (0, 0));

    trio.nodes.pop().unwrap().stop().await;
    until_led_and_lacking(&trio.nodes, (2, 2)).await;
    trio.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousand_watches_share_the_metadata_and_all_see_every_change() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), seat(), &[], 0).await;
    node.ready().await;
    let made_before = node.api.metadata.computed();
    let mut watches = Vec::new();
    for _ in 0..10 {
        let mut client = node.client().await;
        for _ in 0..100 {
            let watch = client.watch_metadata(WatchMetadataRequest::default()).await;
            watches.push(watch.unwrap().into_inner());
        }
    }
    let mut seeing = tokio::task::JoinSet::new();
    for mut watch in watches {
        seeing.spawn(async move {
            let (mut index, mut epochs, mut pushes) = (0, BTreeMap::new(), 0);
            loop {
                let push = watch.next().await.unwrap().unwrap();
                pushes += 1;
                // S28: nothing goes back.
                assert!(push.cluster_index >= index);
                index = push.cluster_index;
                let topic = push.topics.first();
                for one in topic.iter().flat_map(|topic| &topic.partitions) {
                    let known = epochs.entry(one.partition).or_insert(0);
                    assert!(one.leader_epoch >= *known);
                    *known = one.leader_epoch;
                }
                let is_led = |topic: &TopicInfo| {
                    topic.partitions.len() == 12 && topic.partitions.iter().all(|p| p.leader != 0)
                };
                if topic.is_some_and(is_led) {
                    return pushes;
                }
            }
        });
    }
    let mut client = node.client().await;
    let created = client.create_topic(topic("t", 6, 1)).await.unwrap();
    assert!(created.into_inner().error.is_none());
    let add = AddPartitionsRequest {
        name: "t".to_owned(),
        partitions: 12,
        topic_id: bytes::Bytes::new(),
        partitions_in_order: 0,
        validate_only: false,
    };
    let added = client.add_partitions(add).await.unwrap();
    assert!(added.into_inner().error.is_none());
    let mut pushes = 0;
    let all = async {
        while let Some(seen) = seeing.join_next().await {
            pushes += seen.unwrap();
        }
    };
    tokio::time::timeout(LONG, all).await.unwrap();
    let made = node.api.metadata.computed() - made_before;
    assert!(
        made * 5 < pushes,
        "computed {made} times for {pushes} pushes"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_describes_no_topic_after_changes_of_others() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), seat(), &[], 0).await;
    node.ready().await;
    let mut client = node.client().await;
    let request = WatchMetadataRequest {
        selected: true,
        topics: vec!["watched".to_owned()],
        names: true,
        ..WatchMetadataRequest::default()
    };
    let mut watch = client.watch_metadata(request).await.unwrap().into_inner();
    let mut next = async || {
        let message = tokio::time::timeout(LONG, watch.message()).await;
        message.unwrap().unwrap().unwrap()
    };
    client.create_topic(topic("watched", 1, 1)).await.unwrap();
    let is_led = |topic: &TopicInfo| topic.partitions.iter().any(|it| it.leader != 0);
    while !next().await.topics.iter().any(is_led) {}
    let before = node.api.metadata.computed();
    for name in ["a", "b", "c", "d"] {
        client.create_topic(topic(name, 2, 1)).await.unwrap();
        while next().await.names != [name] {}
    }
    // The watched partition may be reported as initialized meanwhile.
    assert!(node.api.metadata.computed() <= before + 1);
    node.stop().await;
}
