//! Written sequences on the topic `t` with four partitions. The group is stored and loaded before each heartbeat.

use bytes::{BufMut, Bytes};
use qute_proto::ids::PartitionId;
use uuid::Uuid;

use super::heartbeat::Heartbeat;
use super::*;
use crate::groups::classic::Classic;
use crate::groups::group::Group;
use crate::groups::protocol::{Encoded, Profile, Restore, Sender};
use crate::groups::subscription;

const T: TopicId = TopicId(Uuid::from_u128(7));
const ALL: [u32; 4] = [0, 1, 2, 3];
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn unlimited(_: usize) -> Outcome<Reservation> {
    Ok(Reservation::default())
}

pub(super) fn load(generation: i32, encoded: &Encoded, now: Instant) -> Option<Consumer> {
    let restore = Restore {
        generation,
        protocol_type: subscription::CONSUMER,
        initial_delay: Duration::ZERO,
        now,
        reserve: &|_| Some(Reservation::default()),
    };
    Consumer::decode(encoded, &restore)
}

/// An id such as `i:1` has the instance `i`.
pub(super) fn sender(id: &str, generation: i32) -> Sender<'_> {
    Sender {
        id,
        instance: id.split_once(':').map(|it| it.0),
        generation,
    }
}

fn partitions(numbers: &[u32]) -> Vec<PartitionId> {
    Vec::from_iter(numbers.iter().map(|&partition| PartitionId {
        topic: T,
        partition,
    }))
}

fn assignment(numbers: &[u32]) -> Bytes {
    let [_, assignment] = subscription::encode(&[("t", numbers.to_vec())].into());
    assignment
}

fn classic_profile(id: &str, owned: &[u32]) -> Profile {
    let mut metadata = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t".to_vec();
    metadata.put_u32(u32::try_from(owned.len()).unwrap());
    owned.iter().for_each(|it| metadata.put_u32(*it));
    Profile {
        instance: sender(id, 0).instance.map(str::to_owned),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: REBALANCE_TIMEOUT,
        protocol_type: subscription::CONSUMER.to_owned(),
        protocols: vec![("range".to_owned(), metadata.into())],
        ..Profile::default()
    }
}

struct Rig {
    group: Group,
    now: Instant,
}

impl Rig {
    fn new() -> Self {
        Self {
            group: Group::Consumer(Consumer::empty(0)),
            now: Instant::now(),
        }
    }

    /// A classic group in generation 5. Its member has joined with `owned`.
    fn classic(id: &str, owned: &[u32], assignment: Bytes) -> Self {
        let now = Instant::now();
        let members = vec![(id.to_owned(), classic_profile(id, owned), assignment)];
        Self {
            group: Group::Classic(Classic::from_members(Duration::ZERO, 5, members, now)),
            now,
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.group.settle(Duration::ZERO, self.now);
    }

    fn beat(&mut self, id: &str, epoch: i32, owned: &[u32]) -> Outcome<(i32, Vec<u32>)> {
        if self.group.as_consumer().is_some() {
            self.group = Group::Consumer(
                load(self.group.generation(), &self.group.encode(), self.now).unwrap(),
            );
        }
        let heartbeat = Heartbeat {
            rebalance_timeout: Some(REBALANCE_TIMEOUT),
            names: Some(["t".to_owned()].into()),
            owned: Some(partitions(owned).into_iter().collect()),
            found: [(
                "t".to_owned(),
                Some(Topic {
                    id: T,
                    partitions: 4,
                }),
            )]
            .into(),
            ..Heartbeat::default()
        };
        let reply =
            self.group
                .consumer_heartbeat(sender(id, epoch), heartbeat, &unlimited, self.now)?;
        self.pass(Duration::ZERO);
        let assigned = reply.assignment.into_iter().flatten();
        Ok((reply.epoch, assigned.map(|it| it.partition).collect()))
    }

    /// A classic member is told to rebalance, joins and syncs.
    fn rejoin(&mut self, id: &str, generation: i32, owned: &[u32]) -> (i32, Bytes) {
        let told = self.group.heartbeat(sender(id, generation), self.now);
        assert_eq!(told, Err(ResponseError::RebalanceInProgress));
        let joined = self.group.join(id, classic_profile(id, owned), self.now);
        let generation = joined.unwrap().try_recv().unwrap().unwrap().generation;
        let synced = self.group.sync(
            sender(id, generation),
            BTreeMap::new(),
            Reservation::default(),
            self.now,
        );
        self.pass(Duration::ZERO);
        (generation, synced.unwrap().try_recv().unwrap().unwrap())
    }
}

/// `a` has the epoch 2, and is revoking the partitions 2 and 3 for `b`.
fn revoking() -> Rig {
    let mut rig = Rig::new();
    assert_eq!(rig.beat("a", 0, &[]), Ok((2, ALL.to_vec())));
    assert_eq!(rig.beat("b", 0, &[]), Ok((3, vec![])));
    assert_eq!(rig.beat("a", 2, &ALL), Ok((2, vec![0, 1])));
    rig
}

#[test]
fn revocation_outlasts_the_member_that_caused_it() {
    let mut rig = revoking();
    rig.beat("b", -1, &[]).unwrap();
    assert_eq!(rig.group.state(), "Assigning");
    assert_eq!(rig.beat("a", 2, &ALL), Ok((2, vec![0, 1])));
    assert_eq!(rig.beat("c", 0, &[]), Ok((5, vec![])));
    assert_eq!(rig.beat("a", 2, &[0, 1]), Ok((5, vec![0, 1])));
    assert_eq!(rig.group.state(), "Reconciling");
    assert_eq!(rig.beat("c", 5, &[]), Ok((5, vec![2, 3])));
    assert_eq!(rig.group.state(), "Stable");
}

#[test]
fn member_that_does_not_revoke_or_is_silent_is_removed() {
    let mut rig = revoking();
    assert_eq!(rig.group.next_due(), Some(rig.now + REBALANCE_TIMEOUT));
    rig.pass(REBALANCE_TIMEOUT);
    assert_eq!(rig.beat("a", 2, &ALL), Err(ResponseError::UnknownMemberId));
    assert_eq!(rig.beat("b", 3, &[]), Ok((4, ALL.to_vec())));
    rig.pass(SESSION_TIMEOUT);
    assert_eq!((rig.group.state(), rig.group.generation()), ("Empty", 5));
}

#[test]
fn previous_epoch_counts_only_for_partitions_that_were_kept() {
    let mut rig = revoking();
    for _ in 0..2 {
        assert_eq!(rig.beat("a", 2, &[0, 1]), Ok((3, vec![0, 1])));
    }
    for (epoch, owned) in [(2, 3), (1, 0), (4, 0)] {
        assert_eq!(
            rig.beat("a", epoch, &[owned]),
            Err(ResponseError::FencedMemberEpoch)
        );
    }
    let group = rig.group.as_consumer().unwrap();
    let stale = Err(ResponseError::StaleMemberEpoch);
    for (epoch, number, expected) in [
        (1, 0, stale),
        (2, 0, Ok(())),
        (2, 3, stale),
        (3, 3, Ok(())),
        (4, 0, stale),
    ] {
        assert_eq!(
            group.check_commit_of(sender("a", epoch), 9, &partitions(&[0, number])),
            expected
        );
    }
}

#[test]
fn static_member_repeats_its_join_and_is_replaced_only_after_it_has_left() {
    let mut rig = Rig::new();
    for _ in 0..2 {
        assert_eq!(rig.beat("i:1", 0, &[]), Ok((2, ALL.to_vec())));
    }
    assert_eq!(
        rig.beat("i:2", 0, &[]),
        Err(ResponseError::CoordinatorLoadInProgress)
    );
    assert_eq!(rig.beat("i:1", -2, &[]), Ok((-2, vec![])));
    assert_eq!(
        rig.beat("i:1", 2, &ALL),
        Err(ResponseError::FencedMemberEpoch)
    );
    assert_eq!(rig.beat("i:2", 0, &[]), Ok((2, ALL.to_vec())));
    assert_eq!(
        rig.beat("i:1", 2, &ALL),
        Err(ResponseError::FencedInstanceId)
    );
}

#[test]
fn cooperative_classic_member_revokes_before_the_new_member_reads() {
    // In the second case, the classic leader has begun the revocation.
    for assigned in [&ALL[..], &[0, 1]] {
        let mut rig = Rig::classic("old", &ALL, assignment(assigned));
        assert_eq!(rig.beat("new", 0, &[]), Ok((6, vec![])));
        assert_eq!(rig.rejoin("old", 5, &ALL), (5, assignment(&[0, 1])));
        assert_eq!(rig.beat("new", 6, &[]), Ok((6, vec![])));
        assert_eq!(rig.rejoin("old", 5, &[0, 1]), (6, assignment(&[0, 1])));
        assert_eq!(rig.beat("new", 6, &[]), Ok((6, vec![2, 3])));
        rig.beat("new", -1, &[]).unwrap();
        assert_eq!(
            (rig.group.state(), rig.group.generation()),
            ("PreparingRebalance", 6)
        );
    }
}

#[test]
fn downgrade_waits_for_a_classic_member_that_is_behind() {
    let mut rig = Rig::classic("old", &[], assignment(&ALL));
    rig.beat("new", 0, &[]).unwrap();
    rig.beat("new", -1, &[]).unwrap();
    assert_eq!(rig.group.check_commit(sender("old", 5), rig.now), Ok(()));
    assert_eq!(rig.rejoin("old", 5, &[]), (7, assignment(&ALL)));
    assert!(rig.group.as_classic().is_some());
}

#[test]
fn upgrade_replaces_a_static_member_and_spares_an_assignor_with_user_data() {
    let mut rig = Rig::classic("i:1", &[], assignment(&ALL));
    assert_eq!(rig.beat("i:2", 0, &[]), Ok((6, ALL.to_vec())));
    let mut rig = Rig::classic("old", &[], Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\x01x"));
    assert_eq!(rig.beat("new", 0, &[]), Err(ResponseError::GroupIdNotFound));
    assert_eq!(rig.group.heartbeat(sender("old", 5), rig.now), Ok(()));
}

#[test]
fn entries_have_fixed_bytes_and_are_refused_if_cut_or_with_two_owners() {
    let rig = revoking();
    let numbers = |all: &[i32]| Vec::from_iter(all.iter().flat_map(|it| it.to_le_bytes()));
    let id = [numbers(&[16]), T.0.as_bytes().to_vec()].concat();
    let set = |all: &[i32]| [numbers(&[1]), id.clone(), numbers(all)].concat();
    let mut encoded = rig.group.encode();
    assert_eq!(
        encoded.group,
        [
            vec![1],
            numbers(&[3, 1, 1]),
            vec![b't'],
            id.clone(),
            numbers(&[4])
        ]
        .concat()
    );
    let entry = encoded.members["a"].clone();
    let expected = [
        vec![1, 1, 0],
        numbers(&[0, 0, 10_000, 1, 1]),
        vec![b't'],
        numbers(&[0, 0]),
        vec![0, 0],
        numbers(&[2, 2]),
        set(&[2, 0, 1]),
        set(&[2, 0, 1]),
        set(&[4, 0, 1, 2, 3]),
        numbers(&[2; 4]),
    ];
    assert_eq!(entry, expected.concat());
    for length in 0..entry.len() {
        encoded
            .members
            .insert("a".to_owned(), entry.slice(..length));
        assert!(load(3, &encoded, rig.now).is_none());
    }
    encoded.members = ["a", "b"].map(|it| (it.to_owned(), entry.clone())).into();
    assert!(load(3, &encoded, rig.now).is_none());
}

#[test]
fn short_heartbeat_on_a_new_connection_gets_the_answer_that_was_lost() {
    let mut rig = revoking();
    rig.beat("a", -1, &[]).unwrap();
    let all = Partitions::from_iter(partitions(&ALL));
    for (port, epoch, expected) in [(1, 3, Some(&all)), (2, 3, Some(&all)), (2, 4, None)] {
        let heartbeat = Heartbeat {
            peer: Some(std::net::SocketAddr::from(([127, 0, 0, 1], port))),
            ..Heartbeat::default()
        };
        let reply = rig
            .group
            .consumer_heartbeat(sender("b", epoch), heartbeat, &unlimited, rig.now)
            .unwrap();
        assert_eq!((reply.epoch, reply.assignment.as_ref()), (4, expected));
    }
}
