//! Tests of the lifecycle: each row of its table, and invariants over random histories.

use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A replica and its time.
struct Story {
    replica: Lifecycle,
    now: Instant,
}

impl Story {
    fn running() -> Self {
        let (mut replica, now) = (Lifecycle::new(), Instant::now());
        assert_eq!(replica.on(ReplicaEvent::Assigned, now), [Action::Open]);
        assert_eq!(replica.on(ReplicaEvent::Opened, now), []);
        Self { replica, now }
    }

    fn after(&mut self, wait: Duration, event: ReplicaEvent) -> Vec<Action> {
        self.now += wait;
        self.replica.on(event, self.now)
    }

    fn sees(&mut self, leader: LeaderLocation) -> Vec<Action> {
        self.after(Duration::ZERO, ReplicaEvent::Observed(leader))
    }

    fn impaired(&mut self, impairment: Impairment) {
        let event = ReplicaEvent::Impaired(impairment, "a reason".to_owned());
        assert_eq!(self.after(Duration::ZERO, event), []);
    }

    /// How long it waits before it is opened again.
    fn reopens_after(&mut self) -> Duration {
        let failed_at = self.now;
        while self.after(SECOND, ReplicaEvent::Observed(LeaderLocation::Unknown)) != [Action::Open]
        {
        }
        self.now - failed_at
    }
}

#[test]
fn damaged_leader_transfers_leadership_and_stands_for_election_only_if_nobody_leads() {
    let mut story = Story::running();
    assert_eq!(story.sees(LeaderLocation::Here), []);
    story.impaired(Impairment::Damaged);
    let expected = [
        Action::Repair,
        Action::StandForElection(false),
        Action::TransferLeadership,
    ];
    assert_eq!(story.sees(LeaderLocation::Here), expected);
    assert_eq!(story.sees(LeaderLocation::Elsewhere), []);
    assert_eq!(story.sees(LeaderLocation::Unknown), []);
    let later = story.after(
        LEADERLESS_MAX,
        ReplicaEvent::Observed(LeaderLocation::Unknown),
    );
    assert_eq!(later, [Action::StandForElection(true)]);
    // It leads for want of others, and gives leadership away when that can help again.
    assert_eq!(
        story.sees(LeaderLocation::Here),
        [Action::StandForElection(false)]
    );
    let later = story.after(
        TRANSFER_INTERVAL.get(),
        ReplicaEvent::Observed(LeaderLocation::Here),
    );
    assert_eq!(later, [Action::Repair, Action::TransferLeadership]);
    assert_eq!(
        story.after(SECOND, ReplicaEvent::Recovered(Impairment::Slow)),
        []
    );
    assert_eq!(
        story.after(
            SECOND * 30,
            ReplicaEvent::Observed(LeaderLocation::Elsewhere)
        ),
        []
    );
}

#[test]
fn stalled_replica_leaves_elections_to_others_but_keeps_a_leadership_that_came_back() {
    let mut story = Story::running();
    story.impaired(Impairment::Stalled);
    assert_eq!(
        story.sees(LeaderLocation::Here),
        [Action::StandForElection(false)]
    );
}

#[test]
fn short_pause_costs_no_change_of_leader_and_a_long_one_does() {
    let mut story = Story::running();
    story.impaired(Impairment::Paused);
    assert_eq!(
        story.sees(LeaderLocation::Here),
        [Action::StandForElection(false)]
    );
    let later = story.after(
        PAUSE_TOLERATED,
        ReplicaEvent::Observed(LeaderLocation::Here),
    );
    assert_eq!(later, [Action::TransferLeadership]);
    assert_eq!(story.after(SECOND, ReplicaEvent::NotTransferred), []);
    assert_eq!(story.sees(LeaderLocation::Here), []);
    let later = story.after(TRANSFER_RETRY, ReplicaEvent::Observed(LeaderLocation::Here));
    assert_eq!(later, [Action::TransferLeadership]);
    assert_eq!(
        story.after(SECOND, ReplicaEvent::Recovered(Impairment::Paused)),
        []
    );
    assert_eq!(story.sees(LeaderLocation::Elsewhere), []);
    let later = story.after(
        RECOVERED_AFTER,
        ReplicaEvent::Observed(LeaderLocation::Elsewhere),
    );
    assert_eq!(later, [Action::StandForElection(true)]);
    let healthy = ReplicaState::Running {
        impairments: BTreeMap::new(),
    };
    assert_eq!(story.replica.state(), healthy);
}

#[test]
fn impairment_that_is_reported_during_the_opening_counts_afterwards() {
    let mut story = Story {
        replica: Lifecycle::new(),
        now: Instant::now(),
    };
    story.after(Duration::ZERO, ReplicaEvent::Assigned);
    story.impaired(Impairment::Damaged);
    assert_eq!(story.replica.state(), ReplicaState::Opening);
    story.after(SECOND, ReplicaEvent::Opened);
    let expected = [
        Action::Repair,
        Action::StandForElection(false),
        Action::TransferLeadership,
    ];
    assert_eq!(story.sees(LeaderLocation::Here), expected);
}

#[test]
fn disk_with_space_again_can_still_be_slow() {
    let mut story = Story::running();
    story.impaired(Impairment::Full);
    story.impaired(Impairment::Slow);
    story.after(SECOND, ReplicaEvent::Recovered(Impairment::Full));
    story.after(
        RECOVERED_AFTER,
        ReplicaEvent::Observed(LeaderLocation::Elsewhere),
    );
    let ReplicaState::Running { impairments } = story.replica.state() else {
        panic!("{:?}", story.replica.state());
    };
    assert_eq!(Vec::from_iter(impairments.into_keys()), [Impairment::Slow]);
}

#[test]
fn impairment_that_returns_is_not_over() {
    let mut story = Story::running();
    story.impaired(Impairment::Slow);
    story.after(SECOND, ReplicaEvent::Recovered(Impairment::Slow));
    story.impaired(Impairment::Slow);
    story.after(
        RECOVERED_AFTER,
        ReplicaEvent::Observed(LeaderLocation::Elsewhere),
    );
    assert!(matches!(
        story.replica.state(),
        ReplicaState::Running { impairments } if impairments.contains_key(&Impairment::Slow)
    ));
}

#[test]
fn s4_failed_replica_is_closed_and_opened_again_later_each_time() {
    let mut story = Story::running();
    for wait in [5, 30, 300, 300] {
        let stopped = ReplicaEvent::Stopped("a sync has failed".to_owned());
        assert_eq!(story.after(Duration::ZERO, stopped), [Action::Close]);
        assert!(matches!(story.replica.state(), ReplicaState::Failed { .. }));
        assert_eq!(story.after(SECOND * 10, ReplicaEvent::Opened), []);
        assert_eq!(story.after(Duration::ZERO, ReplicaEvent::Closed), []);
        assert_eq!(story.reopens_after(), SECOND * wait);
        assert_eq!(story.after(Duration::ZERO, ReplicaEvent::Opened), []);
    }
    // An hour later it counts anew.
    story.now += FAILURES_COUNT_FOR.get();
    let stopped = ReplicaEvent::Stopped("a sync has failed".to_owned());
    story.after(Duration::ZERO, stopped);
    story.after(Duration::ZERO, ReplicaEvent::Closed);
    assert_eq!(story.reopens_after(), SECOND * 5);
}

#[test]
fn obstacle_at_opening_is_tried_again_after_a_second_doubling_to_thirty() {
    let (replica, now) = (Lifecycle::new(), Instant::now());
    let mut story = Story { replica, now };
    story.after(Duration::ZERO, ReplicaEvent::Assigned);
    for wait in [1, 2, 4, 8, 16, 30, 30] {
        story.after(
            Duration::ZERO,
            ReplicaEvent::Obstructed("no space".to_owned()),
        );
        assert_eq!(story.reopens_after(), SECOND * wait);
    }
}

#[test]
fn s22_tombstone_waits_for_what_is_under_way_and_ends_every_state() {
    let (mut replica, now) = (Lifecycle::new(), Instant::now());
    replica.on(ReplicaEvent::Assigned, now);
    assert_eq!(replica.on(ReplicaEvent::Tombstone, now), []);
    assert_eq!(replica.on(ReplicaEvent::Opened, now), [Action::Remove]);
    assert_eq!(replica.on(ReplicaEvent::NotRemoved, now), []);
    let later = now + SECOND;
    let observed = ReplicaEvent::Observed(LeaderLocation::Unknown);
    assert_eq!(replica.on(observed.clone(), later), [Action::Remove]);
    assert_eq!(replica.on(ReplicaEvent::Removed, later), []);
    assert_eq!(replica.state(), ReplicaState::Removed);
    assert_eq!(replica.on(observed, later), []);
}

fn event() -> impl Strategy<Value = ReplicaEvent> {
    let text = || "a reason".to_owned();
    prop_oneof![
        Just(ReplicaEvent::Stopped(text())),
        Just(ReplicaEvent::StoppedDamaged(text())),
        Just(ReplicaEvent::Impaired(Impairment::Damaged, text())),
        Just(ReplicaEvent::Impaired(Impairment::Paused, text())),
        Just(ReplicaEvent::Impaired(Impairment::Slow, text())),
        Just(ReplicaEvent::Impaired(Impairment::Full, text())),
        Just(ReplicaEvent::Recovered(Impairment::Full)),
        Just(ReplicaEvent::Recovered(Impairment::Paused)),
        Just(ReplicaEvent::NotTransferred),
        Just(ReplicaEvent::NeedsReopening),
        Just(ReplicaEvent::Observed(LeaderLocation::Here)),
        Just(ReplicaEvent::Observed(LeaderLocation::Elsewhere)),
        Just(ReplicaEvent::Observed(LeaderLocation::Unknown)),
    ]
}

/// How an action under way ends.
fn outcome(action: Action, succeeds: bool) -> ReplicaEvent {
    let reason = "a reason".to_owned();
    match (action, succeeds) {
        (Action::Open | Action::Reopen, true) => ReplicaEvent::Opened,
        (Action::Open | Action::Reopen, false) => ReplicaEvent::NotOpened {
            reason,
            is_damaged: false,
        },
        (Action::Close, _) => ReplicaEvent::Closed,
        (Action::Remove, true) => ReplicaEvent::Removed,
        _ => ReplicaEvent::NotRemoved,
    }
}

proptest! {
    /// Whatever happens, one piece of work is under way at a time, a replica that should not lead
    /// does not stand for election while another one leads, and a tombstone ends in a removal.
    #[test]
    fn random_history_keeps_the_invariants(
        steps in prop::collection::vec((event(), 0..40u64, any::<bool>(), any::<bool>()), 1..200),
    ) {
        let (mut replica, mut now) = (Lifecycle::new(), Instant::now());
        let mut under_way = None;
        let mut stands = true;
        let mut carry_out = |actions: Vec<Action>, under_way: &mut Option<Action>| {
            for action in actions {
                match action {
                    Action::StandForElection(should) => stands = should,
                    Action::TransferLeadership | Action::Repair => {}
                    Action::Open | Action::Reopen | Action::Close | Action::Remove => {
                        assert_eq!(under_way.replace(action), None);
                        // A new Raft instance stands for election.
                        stands = true;
                    }
                }
            }
            stands
        };
        carry_out(replica.on(ReplicaEvent::Assigned, now), &mut under_way);
        for (event, seconds, ends, succeeds) in steps {
            now += SECOND * u32::try_from(seconds).unwrap();
            let led_elsewhere = event == ReplicaEvent::Observed(LeaderLocation::Elsewhere);
            let stands = carry_out(replica.on(event, now), &mut under_way);
            if let ReplicaState::Running { impairments } = replica.state()
                && led_elsewhere
            {
                prop_assert_eq!(stands, impairments.is_empty());
            }
            if ends && let Some(action) = under_way.take() {
                carry_out(replica.on(outcome(action, succeeds), now), &mut under_way);
            }
        }
        carry_out(replica.on(ReplicaEvent::Tombstone, now), &mut under_way);
        while let Some(action) = under_way.take() {
            carry_out(replica.on(outcome(action, true), now), &mut under_way);
        }
        prop_assert_eq!(replica.state(), ReplicaState::Removed);
    }
}
