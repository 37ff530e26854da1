//! The default of `auto_compact`, the links of snapshot topics, and what is kept for Kafka's clients.

use super::*;

const COMPACT: (&str, &str) = ("cleanup", "compact");
const FOR_EVER: (&str, &str) = ("retention_ms", "-1");

fn founded_at(feature_level: u32) -> TestedState {
    let broker = BrokerAddress {
        feature_level_max: 5,
        ..address(1, 1, 1)
    };
    let mut machine = TestedState::new();
    machine.accepted(Command::Found(FoundCluster {
        set: Some(FoundingSet {
            cluster_id: Bytes::copy_from_slice(&CLUSTER),
            brokers: vec![broker.clone()],
        }),
        groups_partitions: 16,
        feature_level,
    }));
    machine.accepted(Command::RegisterBroker(RegisterBroker {
        broker: Some(broker),
    }));
    machine
}

fn create_with(name: &str, id: u8, (key, value): (&str, &str)) -> Command {
    Command::CreateTopic(CreateTopicCommand {
        name: name.to_owned(),
        topic_id: topic_id(id),
        config: BTreeMap::from([(key.to_owned(), value.to_owned())]),
        placement: lists(&[&[1]]),
        ..Default::default()
    })
}

/// As a broker has it that starts from the checkpoint.
fn restored(machine: &TestedState) -> Arc<ClusterView> {
    let mut restored = ClusterState::new(&watch::Sender::default());
    restored.restore(&machine.state.checkpoint()).unwrap();
    Arc::clone(restored.view())
}

#[test]
fn refusal_is_in_the_checkpoint_until_its_topic_is_created() {
    let mut machine = founded_at(5);
    for name in ["a", "b", "a"].map(str::to_owned) {
        machine.accepted(Command::RefuseTopic(internal::RefuseTopicCommand { name }));
    }
    assert_eq!(*restored(&machine).refused_topics, ["b", "a"]);
    machine.accepted(create_with("b", 10, COMPACT));
    assert_eq!(*restored(&machine).refused_topics, ["a"]);
}

#[test]
fn kafkas_configs_of_a_topic_are_bounded_together() {
    let (mut machine, long) = (founded_at(5), "1".repeat(3000));
    machine.accepted(create_with("t", 10, ("kafka.a", long.as_str())));
    let more = [("kafka.b", long.as_str())];
    let preview = |command| ClusterState::preview(restored(&machine), command);
    assert!(preview(alter(10, &more, &[])).is_err());
    assert!(preview(alter(10, &more, &["kafka.a"])).is_ok());
}

#[test]
fn upgraded_cluster_gives_no_consent_and_links_only_snapshots_of_present_tables() {
    let mut machine = founded_at(4);
    machine.accepted(create_with("t", 10, COMPACT));
    machine.accepted(create_with("t.snapshot", 11, FOR_EVER));
    machine.accepted(create_with("again.snapshot", 12, FOR_EVER));
    machine.accepted(create_with("again", 13, COMPACT));
    assert!(restored(&machine).linked_snapshots("t").is_none());
    machine.accepted(Command::Finalize(FinalizeCommand { feature_level: 5 }));
    let view = restored(&machine);
    assert!(!view.auto_compact && restored(&founded_at(5)).auto_compact);
    assert!(view.linked_snapshots("t").is_some() && view.linked_snapshots("again").is_none());

    machine.accepted(delete("t", 10));
    machine.accepted(create_with("t", 14, COMPACT));
    assert_eq!(restored(&machine).topics["t.snapshot"].table_id, None);
}

#[test]
fn unrelated_topic_is_neither_linked_nor_deleted_through_a_table_of_its_name() {
    let mut machine = founded_at(5);
    machine.accepted(create_with("created.snapshot", 20, FOR_EVER));
    machine.accepted(create_with("created", 10, COMPACT));
    machine.accepted(create_with("altered", 11, FOR_EVER));
    machine.accepted(create_with("altered.snapshot", 21, FOR_EVER));
    machine.accepted(alter(11, &[COMPACT], &[]));
    machine.accepted(create_with("early", 12, COMPACT));
    machine.accepted(create("early.snapshot", 22, &[&[1]]));
    machine.accepted(alter(22, &[FOR_EVER], &[]));
    machine.accepted(Command::Finalize(FinalizeCommand { feature_level: 5 }));
    for (name, id) in [("created", 10), ("altered", 11), ("early", 12)] {
        assert!(
            restored(&machine).linked_snapshots(name).is_none(),
            "{name}"
        );
        machine.accepted(delete(name, id));
        machine.accepted(create_with(name, id + 20, COMPACT));
    }
    assert_eq!(restored(&machine).topics.size(), 6);
}

#[test]
fn snapshots_of_a_deleted_table_go_when_its_name_is_used_again() {
    let mut machine = founded_at(5);
    machine.accepted(create_with("t", 10, COMPACT));
    machine.accepted(create_with("t.snapshot", 11, FOR_EVER));
    let rights = Arc::clone(&machine.state.view().access);
    machine.accepted(delete("t", 10));
    assert!(!Arc::ptr_eq(&rights, &machine.state.view().access));
    let view = restored(&machine);
    assert!(view.is_orphaned(&view.topics["t.snapshot"]));
    machine.refused(create("t", 12, &[&[9]]));
    machine.accepted(create("t", 12, &[&[1], &[1]]));
    let view = restored(&machine);
    assert!(view.topic("t.snapshot").is_none());
    assert_eq!(view.tombstones.size(), 2);
}

#[test]
fn snapshot_topic_is_not_created_for_a_deleted_table() {
    let snapshots_of = |table: u8| {
        let mut command = create_with("t.snapshot", 20, FOR_EVER);
        if let Command::CreateTopic(it) = &mut command {
            it.table_id = topic_id(table);
        }
        command
    };
    let mut machine = founded_at(5);
    machine.accepted(create_with("t", 10, COMPACT));
    machine.accepted(delete("t", 10));
    machine.refused(snapshots_of(10));
    machine.accepted(create_with("t", 11, COMPACT));
    machine.refused(snapshots_of(10));
    machine.accepted(snapshots_of(11));
    assert!(restored(&machine).linked_snapshots("t").is_some());
}
