//! The corners of a rebalance, and a model that tries any order of requests.

use ResponseError::*;
use proptest::prelude::*;

use super::*;
use crate::budget::Budget;
use crate::groups::MEMBER_BYTES;
use crate::groups::protocol::{Answer, Encoded, Protocol, Restore};

/// Sessions last 10 s, and rebalances 30 s.
fn profile(protocols: &[&str]) -> Profile {
    Profile {
        session_timeout: Duration::from_secs(10),
        rebalance_timeout: Duration::from_secs(30),
        protocol_type: "consumer".into(),
        protocols: Vec::from_iter(protocols.iter().map(|it| (it.to_string(), Bytes::new()))),
        ..Profile::default()
    }
}

fn dynamic() -> Profile {
    profile(&["range"])
}

fn fixed() -> Profile {
    Profile {
        instance: Some("host".into()),
        ..dynamic()
    }
}

fn sender(id: &str, generation: i32) -> Sender<'_> {
    Sender {
        id,
        instance: None,
        generation,
    }
}

fn got<T>(mut answer: Answer<T>) -> Outcome<T> {
    answer.try_recv().unwrap()
}

struct Rig {
    group: Classic,
    now: Instant,
    /// The generation and the entries at the last reported change.
    stored: (i32, Encoded),
}

impl Rig {
    fn new() -> Self {
        let group = Classic::empty(Duration::from_secs(3), 0, "");
        Self {
            stored: (0, group.encode()),
            group,
            now: Instant::now(),
        }
    }

    /// `a` and the leader `b`, in generation 1.
    fn stable(leader: Profile) -> Self {
        let mut rig = Self::new();
        let _joins = [rig.join("a", dynamic()), rig.join("b", leader)];
        rig.pass(3);
        assert_eq!(got(rig.sync("b").unwrap()).unwrap(), "b");
        rig.sync("a").unwrap();
        rig
    }

    fn run<T>(&mut self, change: impl FnOnce(&mut Classic, Instant) -> T) -> T {
        let result = change(&mut self.group, self.now);
        self.group.advance(self.now);
        self.store();
        result
    }

    fn store(&mut self) {
        let state = (self.group.generation, self.group.encode());
        assert!(
            self.group.take_changed() || state == self.stored,
            "a change was not reported"
        );
        assert!(state.0 >= self.stored.0);
        self.stored = state;
    }

    /// Another coordinator goes on after an hour.
    fn reload(&mut self) {
        self.now += Duration::from_secs(3600);
        let restore = Restore {
            generation: self.stored.0,
            protocol_type: "consumer",
            initial_delay: self.group.initial_delay,
            now: self.now,
            reserve: &|_| Some(Reservation::default()),
        };
        self.group = Classic::decode(&self.stored.1, &restore).unwrap();
        assert_eq!(self.group.encode(), self.stored.1);
    }

    /// Advances only when the group asks for it.
    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        while let Some(due) = self.group.next_due().filter(|it| *it <= self.now) {
            self.group.advance(due);
            self.store();
            assert!(self.group.next_due().is_none_or(|it| it > due));
        }
    }

    fn join(&mut self, id: &str, profile: Profile) -> Answer<Joined> {
        let join = if self.group.members.contains_key(id) {
            Classic::join
        } else {
            Classic::join_new
        };
        self.run(|group, now| join(group, id, profile, now))
            .unwrap()
    }

    /// Each member is assigned its own name.
    fn sync(&mut self, id: &str) -> Outcome<Answer<Bytes>> {
        let assignments = ["a", "b", "c"].map(|it| (it, Bytes::from(it))).into();
        self.run(|it, now| {
            it.sync(
                sender(id, it.generation),
                assignments,
                Reservation::default(),
                now,
            )
        })
    }

    fn beat(&mut self, id: &str) -> Outcome<()> {
        self.run(|it, now| it.heartbeat(sender(id, it.generation), now))
    }

    fn commit(&mut self, id: &str, generation: i32) -> Outcome<()> {
        self.run(|it, now| it.check_commit(sender(id, generation), now))
    }
}

#[test]
fn members_that_start_together_share_a_generation_and_vote_for_its_protocol() {
    let mut rig = Rig::new();
    let first = rig.join("a", profile(&["range", "sticky"]));
    rig.pass(2);
    let [_second, leader] = ["b", "c"].map(|it| rig.join(it, profile(&["own", "sticky", "range"])));
    let connect = Profile {
        protocol_type: "connect".into(),
        ..dynamic()
    };
    for misfit in [profile(&["own"]), profile(&[]), connect] {
        assert_eq!(
            rig.group.join_new("x", misfit, rig.now).err(),
            Some(InconsistentGroupProtocol)
        );
    }
    rig.pass(2);
    assert!(first.is_empty());
    rig.pass(1);
    let (first, leader) = (got(first).unwrap(), got(leader).unwrap());
    assert_eq!(
        (
            first.generation,
            &*first.protocol,
            first.members.len(),
            leader.members.len()
        ),
        (1, "sticky", 0, 3)
    );
}

#[test]
fn eager_member_commits_before_it_joins_and_not_for_an_old_generation() {
    let mut rig = Rig::stable(dynamic());
    let _new = rig.join("c", dynamic());
    assert_eq!(
        (rig.beat("a"), rig.commit("a", 1)),
        (Err(RebalanceInProgress), Ok(()))
    );
    let _joins = ["a", "b"].map(|it| rig.join(it, dynamic()));
    assert_eq!(
        [1, 2].map(|it| rig.commit("a", it)),
        [Err(IllegalGeneration), Err(RebalanceInProgress)]
    );
    let early = rig.sync("a").unwrap();
    assert!(early.is_empty());
    rig.sync("b").unwrap();
    assert_eq!(got(early).unwrap(), "a");
    assert_eq!(
        (rig.commit("a", 2), rig.commit("", -1)),
        (Ok(()), Err(UnknownMemberId))
    );
}

#[test]
fn cooperative_follower_starts_a_second_round_only_by_other_metadata() {
    let mut rig = Rig::stable(dynamic());
    assert_eq!(got(rig.join("a", dynamic())).unwrap().generation, 1);
    let mut owns_less = dynamic();
    owns_less.protocols[0].1 = "less".into();
    let _follower = rig.join("a", owns_less);
    assert_eq!(rig.beat("b"), Err(RebalanceInProgress));
    assert_eq!(got(rig.join("b", dynamic())).unwrap().members[0].2, "less");
}

#[test]
fn waiting_join_is_answered_when_the_last_other_member_leaves_expires_or_overruns() {
    let ways: [fn(&mut Rig); 3] = [
        |rig| rig.run(|it, now| it.leave("a", None, now)).unwrap(),
        |rig| rig.pass(10),
        |rig| {
            for _ in 0..6 {
                assert_eq!(rig.beat("a"), Err(RebalanceInProgress));
                rig.pass(5);
            }
        },
    ];
    for go in ways {
        let mut rig = Rig::stable(dynamic());
        rig.group
            .add_pending("vanishes", dynamic(), rig.now)
            .unwrap();
        drop(rig.join("hangs up", dynamic()));
        let waiting = rig.join("b", dynamic());
        go(&mut rig);
        assert_eq!(got(waiting).unwrap().members.len(), 1);
        assert_eq!(rig.beat("a"), Err(UnknownMemberId));
    }
}

#[test]
fn leader_that_never_syncs_is_removed_despite_its_heartbeats() {
    let mut rig = Rig::stable(dynamic());
    let _joins = ["b", "a"].map(|it| rig.join(it, dynamic()));
    let waiting = rig.sync("a").unwrap();
    for _ in 0..6 {
        rig.beat("b").unwrap();
        rig.pass(5);
    }
    assert_eq!(
        (got(waiting), rig.beat("b")),
        (Err(RebalanceInProgress), Err(UnknownMemberId))
    );
}

#[test]
fn static_member_restarts_without_a_rebalance_unless_it_has_other_topics() {
    let mut rig = Rig::stable(fixed());
    assert_eq!(got(rig.join("c", fixed())).unwrap().generation, 1);
    assert_eq!(got(rig.sync("c").unwrap()).unwrap(), "b");
    let twin = Sender {
        instance: Some("host"),
        ..sender("b", 1)
    };
    assert_eq!(
        (rig.group.check_commit(twin, rig.now), rig.beat("a")),
        (Err(FencedInstanceId), Ok(()))
    );
    let changed = rig.join(
        "d",
        Profile {
            protocols: vec![("range".into(), Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t"))],
            ..fixed()
        },
    );
    assert_eq!(rig.beat("a"), Err(RebalanceInProgress));
    rig.run(|it, now| it.leave("", Some("host"), now)).unwrap();
    assert_eq!(got(changed), Err(UnknownMemberId));
}

#[test]
fn follower_that_never_syncs_is_removed_although_the_leader_has_synced() {
    let mut rig = Rig::stable(dynamic());
    let _joins = ["b", "a"].map(|it| rig.join(it, dynamic()));
    rig.sync("b").unwrap();
    for _ in 0..6 {
        assert_eq!(["a", "b"].map(|it| rig.beat(it)), [Ok(()); 2]);
        rig.pass(5);
    }
    assert_eq!(
        ["a", "b"].map(|it| rig.beat(it)),
        [Err(UnknownMemberId), Err(RebalanceInProgress)]
    );
}

#[test]
fn reloaded_member_has_one_whole_session_timeout_to_return() {
    let mut rig = Rig::stable(dynamic());
    rig.pass(9);
    rig.reload();
    rig.pass(9);
    assert_eq!(got(rig.sync("b").unwrap()).unwrap(), "b");
    let [new, _leader] = ["c", "b"].map(|it| rig.join(it, dynamic()));
    assert!(new.is_empty());
    rig.pass(1);
    assert_eq!(
        (got(new).unwrap().generation, rig.beat("a")),
        (2, Err(UnknownMemberId))
    );
}

#[test]
fn next_coordinator_knows_the_new_id_of_a_static_member() {
    let mut rig = Rig::stable(fixed());
    got(rig.join("c", fixed())).unwrap();
    rig.reload();
    let senders = ["b", "c"].map(|it| Sender {
        instance: Some("host"),
        ..sender(it, 1)
    });
    assert_eq!(
        senders.map(|it| rig.group.heartbeat(it, rig.now)),
        [Err(FencedInstanceId), Ok(())]
    );
}

#[test]
fn pending_member_id_keeps_little_memory_and_not_for_long() {
    let (mut rig, memory) = (Rig::new(), Budget::new(1 << 20));
    let large = Profile {
        session_timeout: Duration::from_mins(30),
        _memory: memory.try_reserve(60_000).unwrap(),
        ..dynamic()
    };
    rig.group.add_pending("a", large, rig.now).unwrap();
    assert_eq!(memory.used(), MEMBER_BYTES);
    rig.pass(30);
    assert_eq!(memory.used(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_history_has_one_leader_for_each_generation_answers_all_and_ends_empty(
        steps in prop::collection::vec((0..12_u8, 0..4_usize), 0..60),
    ) {
        let (mut rig, mut joins, mut syncs) = (Rig::new(), Vec::new(), Vec::new());
        for (step, who) in steps {
            let (id, profile) = (["a", "b", "c", "d"][who], if who < 2 { dynamic() } else { fixed() });
            match step {
                0..4 => joins.push(rig.join(id, profile)),
                4..7 => syncs.extend(rig.sync(id)),
                7 => _ = rig.run(|it, now| it.leave(id, None, now)),
                8 if who < 3 && !rig.stored.1.members.is_empty() => {
                    joins.retain(|it: &Answer<Joined>| !it.is_empty());
                    syncs.retain(|it: &Answer<Bytes>| !it.is_empty());
                    rig.reload();
                }
                8 => rig.group.add_pending("pending", dynamic(), rig.now).unwrap(),
                9 => prop_assert!(rig.commit(id, rig.group.generation + 1).is_err()),
                _ => rig.pass(3 * who as u64),
            }
            prop_assert!(!rig.group.is_stable() || rig.group.members.contains_key(&rig.group.leader));
        }
        rig.pass(100);
        prop_assert!(rig.group.members.is_empty() && rig.group.next_due().is_none());
        prop_assert!(syncs.iter().all(|it| !it.is_empty()));
        let mut leaders = BTreeMap::new();
        for joined in joins.into_iter().flat_map(got) {
            // These two are one static member.
            let leader = joined.leader.replace('d', "c");
            prop_assert_eq!(&*leaders.entry(joined.generation).or_insert(leader.clone()), &leader);
        }
    }
}
