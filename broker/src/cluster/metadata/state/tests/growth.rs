//! Sources and barriers of added partitions (S36), and topics whose keys must not move.

use qute_proto::partition::Barrier;

use super::*;

const COMPACT: &[(&str, &str)] = &[("cleanup", "compact")];

fn with_topic(feature_level: u32) -> TestedState {
    let mut machine = TestedState::founded();
    machine.state.edit().feature_level = feature_level;
    machine.accepted(create("t", 10, &[&[1]]));
    machine
}

fn grow(partitions: u32) -> Command {
    Command::AddPartitions(AddPartitionsCommand {
        topic_id: topic_id(10),
        partitions,
        placement: lists(&[&[1]]),
        halve_key_ranges: true,
        keep_order: true,
    })
}

fn report(fence: u32, end: u64) -> Command {
    Command::SetBarrier(internal::SetBarrierCommand {
        topic_id: topic_id(10),
        source: 0,
        fence,
        end,
    })
}

/// As a broker has them that starts from the checkpoint.
fn barriers(machine: &TestedState) -> Vec<Barrier> {
    let mut restored = ClusterState::new(&watch::Sender::default());
    restored.restore(&machine.state.checkpoint()).unwrap();
    let sources = restored.view().topics["t"].key_ranges.sources();
    sources.map(|(_, it)| it.barrier).collect()
}

#[test]
fn s36_topic_grows_in_order_again_only_once_it_has_its_barriers() {
    let mut machine = with_topic(4);
    machine.accepted(grow(2));
    machine.accepted(grow(2));
    assert_eq!(machine.refused(grow(3)).0, ErrorCode::NotReady);
    machine.accepted(report(2, 0));
    machine.accepted(grow(3));
    // The released call is not refused.
    machine.accepted(add(10, 4, &[&[1]]));
    assert_eq!(
        barriers(&machine),
        [Barrier::At(0), Barrier::Pending, Barrier::Unordered]
    );
}

#[test]
fn commands_and_checkpoint_golden_bytes() {
    let bytes = |command| {
        ClusterCommand {
            command: Some(command),
        }
        .encode_to_vec()
    };
    assert!(bytes(grow(2)).ends_with(&[0x20, 1, 0x28, 1]));
    let golden = [
        &[0xaa, 1, 23, 0x0a, 16][..],
        &[10; 16],
        &[0x18, 2, 0x20, 0xac, 2],
    ];
    assert_eq!(bytes(report(2, 300)), golden.concat());
    let mut machine = with_topic(4);
    machine.accepted(grow(2));
    machine.accepted(report(2, 300));
    let source = [0x52, 5, 0x10, 1, 0x18, 0xac, 2];
    assert!(machine.state.checkpoint().windows(7).any(|it| it == source));
}

#[test]
fn s25_sources_are_not_stored_below_their_level() {
    let mut machine = with_topic(3);
    machine.accepted(add(10, 3, &[&[1], &[1]]));
    assert_eq!(barriers(&machine), []);
    assert!(
        machine
            .refused(alter(10, COMPACT, &[]))
            .1
            .contains("added partitions")
    );
}

#[test]
fn topic_is_either_compacted_or_grown() {
    let mut machine = with_topic(4);
    machine.accepted(alter(10, COMPACT, &[]));
    for command in [grow(2), add(10, 2, &[&[1]])] {
        assert!(machine.refused(command).1.contains("cleanup=compact"));
    }
    machine.accepted(alter(10, &[], &["cleanup"]));
    machine.accepted(add(10, 2, &[&[1]]));
    assert!(
        machine
            .refused(alter(10, COMPACT, &[]))
            .1
            .contains("added partitions")
    );
}

#[test]
fn s39_first_offsets_hold_for_added_partitions_and_stay_exact_in_json() {
    use crate::cluster::metadata::limits::{FIRST_OFFSET_MAX, OFFSETS_PER_RECREATION};
    let create_at = |first| {
        Command::CreateTopic(CreateTopicCommand {
            name: "t".to_owned(),
            topic_id: topic_id(10),
            placement: lists(&[&[1]]),
            first_offsets: vec![7, first],
            ..Default::default()
        })
    };
    let recreate = |version| {
        Command::RecreatePartition(internal::RecreatePartitionCommand {
            lost: Some(internal::TargetVersion {
                topic_id: topic_id(10),
                partition: 1,
                version,
            }),
            brokers: lists(&[&[1]]).pop(),
        })
    };
    let mut machine = TestedState::founded();
    assert_eq!(
        machine.refused(create_at(FIRST_OFFSET_MAX + 1)).0,
        ErrorCode::InvalidArgument
    );
    machine.accepted(create_at(FIRST_OFFSET_MAX - OFFSETS_PER_RECREATION - 1));
    machine.accepted(grow(2));
    machine.accepted(recreate(1));
    assert_eq!(machine.refused(recreate(2)).0, ErrorCode::InvalidArgument);
    let mut restored = ClusterState::new(&watch::Sender::default());
    restored.restore(&machine.state.checkpoint()).unwrap();
    let topic = &restored.view().topics["t"];
    assert_eq!([0, 2].map(|it| topic.first_offset(it, 0)), [7, 0]);
    assert_eq!(topic.first_offset(1, 1), FIRST_OFFSET_MAX - 1);
}
