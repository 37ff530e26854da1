//! Kafka's classic rebalance protocol for one group.
//!
//! ```text
//!         join                      all have joined, or the                       the leader
//!  Empty ------> PreparingRebalance --rebalance times out--> CompletingRebalance ---syncs---> Stable
//!    ^            |   ^                                              |                          |
//!    '-- nobody --'   '------- a member joins, changes, leaves, expires or does not sync -------'
//! ```
//!
//! Subscriptions and assignments are passed on unread, so eager and cooperative members differ only in what they send. A
//! member does not expire while it waits for an answer. The generation rises with each step out of PreparingRebalance.
//!
//! This file has the states and their transitions, `requests.rs` what causes them, and `stored.rs` the entries.

mod requests;
mod stored;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::protocol::{Joined, Profile, Sender};
use super::{Outcome, subscription};
use crate::budget::Reservation;
use crate::error::ResponseError;

pub(super) const GROUP_TYPE: &str = "classic";

type Waiter<T> = Option<oneshot::Sender<Outcome<T>>>;

#[derive(Debug)]
pub(super) struct Member {
    pub(super) profile: Profile,
    pub(super) assignment: Bytes,
    expires_at: Instant,
    /// It has been in no generation, so it holds nothing.
    is_new: bool,
    /// When it is removed unless it has sent the SyncGroup of this generation.
    sync_by: Option<Instant>,
    joining: Waiter<Joined>,
    syncing: Waiter<Bytes>,
}

impl Member {
    fn new(profile: Profile, assignment: Bytes, now: Instant) -> Self {
        Self {
            expires_at: now + profile.session_timeout,
            profile,
            assignment,
            is_new: false,
            sync_by: None,
            joining: None,
            syncing: None,
        }
    }

    fn expiry(&self) -> Option<Instant> {
        let at = self
            .sync_by
            .map_or(self.expires_at, |it| it.min(self.expires_at));
        (self.joining.is_none() && self.syncing.is_none()).then_some(at)
    }

    fn renew(&mut self, now: Instant) {
        self.expires_at = now + self.profile.session_timeout;
    }

    /// Whether it has joined over a connection that is still open.
    fn is_listening(&self) -> bool {
        self.joining.as_ref().is_some_and(|it| !it.is_closed())
    }

    fn refuse(&mut self, error: ResponseError) {
        answer(&mut self.joining, Err(error));
        answer(&mut self.syncing, Err(error));
    }
}

fn answer<T>(waiter: &mut Waiter<T>, outcome: Outcome<T>) {
    if let Some(waiter) = waiter.take() {
        // The connection may be closed.
        let _ = waiter.send(outcome);
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Empty,
    PreparingRebalance {
        deadline: Instant,
        /// A group that was empty waits until then for further members.
        not_before: Option<Instant>,
    },
    CompletingRebalance,
    Stable,
    /// The group moves and cannot be stored. Members are told to rebalance, so that they commit, and are sent on when they join.
    Draining,
}

/// See the module header.
#[derive(Debug, Default)]
pub(super) struct Classic {
    initial_delay: Duration,
    state: State,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// Ids that were handed out with MEMBER_ID_REQUIRED, and when they expire. No rebalance waits for them.
    pending: BTreeMap<String, (Instant, Reservation)>,
    is_changed: bool,
    _assignments: Reservation,
}

impl Classic {
    pub(super) fn empty(initial_delay: Duration, generation: i32, protocol_type: &str) -> Self {
        Self {
            initial_delay,
            generation,
            protocol_type: protocol_type.to_owned(),
            ..Self::default()
        }
    }

    /// A stable group of consumers, each with its id and assignment.
    pub(super) fn from_members(
        initial_delay: Duration,
        generation: i32,
        members: Vec<(String, Profile, Bytes)>,
        now: Instant,
    ) -> Self {
        let mut group = Self::empty(initial_delay, generation, subscription::CONSUMER);
        for (id, profile, assignment) in members {
            group.state = State::Stable;
            group.leader.clone_from(&id);
            group
                .members
                .insert(id, Member::new(profile, assignment, now));
        }
        group.protocol = group.vote();
        group.is_changed = true;
        group
    }

    /// Each member's id, profile and assignment. Those that wait are told to join again.
    pub(super) fn into_members(self) -> Vec<(String, Profile, Bytes)> {
        Vec::from_iter(self.members.into_iter().map(|(id, mut member)| {
            member.refuse(ResponseError::RebalanceInProgress);
            (id, member.profile, member.assignment)
        }))
    }

    pub(super) fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    pub(super) fn protocol(&self) -> &str {
        &self.protocol
    }

    pub(super) fn is_stable(&self) -> bool {
        self.state == State::Stable
    }

    /// Checks that the member fits to all others.
    fn admit(&mut self, id: &str, profile: &Profile) -> Outcome<()> {
        if self.state == State::Draining {
            self.members.remove(id);
            self.is_changed = true;
            return Err(ResponseError::NotCoordinator);
        }
        let others = || {
            self.members
                .iter()
                .filter(|it| it.0 != id)
                .map(|it| &it.1.profile)
        };
        let is_common = |name: &str| others().all(|it| it.metadata(name).is_some());
        let fits = !profile.protocol_type.is_empty()
            && (self.members.is_empty() || self.protocol_type == profile.protocol_type)
            && profile.protocols.iter().any(|it| is_common(&it.0));
        fits.then_some(())
            .ok_or(ResponseError::InconsistentGroupProtocol)
    }

    /// See [`State::Draining`]. There is no way back.
    pub(super) fn drain(&mut self) {
        self.state = State::Draining;
        self.pending.clear();
        self.members.retain(|_, it| it.expiry().is_some());
    }

    pub(super) fn rebalance(&mut self, now: Instant) {
        self.is_changed = true;
        if matches!(
            self.state,
            State::PreparingRebalance { .. } | State::Draining
        ) {
            return;
        }
        for member in self.members.values_mut() {
            member.sync_by = None;
            if member.syncing.is_some() {
                member.renew(now);
                answer(&mut member.syncing, Err(ResponseError::RebalanceInProgress));
            }
        }
        self.state = State::PreparingRebalance {
            deadline: self.rebalance_deadline(now),
            not_before: (self.state == State::Empty).then_some(now),
        };
    }

    fn await_joins(&mut self, now: Instant) {
        self.state = State::PreparingRebalance {
            deadline: self.rebalance_deadline(now),
            not_before: None,
        };
    }

    fn await_syncs(&mut self, now: Instant) {
        self.state = State::CompletingRebalance;
        let deadline = self.rebalance_deadline(now);
        for member in self.members.values_mut() {
            member.sync_by = Some(deadline);
        }
    }

    fn raise_generation(&mut self) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.is_changed = true;
    }

    fn rebalance_deadline(&self, now: Instant) -> Instant {
        let timeouts = self.members.values().map(|it| it.profile.rebalance_timeout);
        now + timeouts.max().unwrap_or_default()
    }

    /// A static member keeps its place without a join. A new member that has hung up would only leave its share unread.
    fn begin_generation(&mut self, now: Instant) {
        self.members.retain(|_, it| match it.is_new {
            true => it.is_listening(),
            false => it.joining.is_some() || it.profile.instance.is_some(),
        });
        self.is_changed = true;
        let joined = || self.members.iter().filter(|it| it.1.joining.is_some());
        let leader = joined().max_by_key(|it| (it.1.is_listening(), *it.0 == self.leader));
        let Some(leader) = leader.map(|it| it.0.clone()) else {
            return self.await_joins(now);
        };
        let joined = Vec::from_iter(joined().map(|it| it.0.clone()));
        self.await_syncs(now);
        self.raise_generation();
        (self.leader, self.protocol) = (leader, self.vote());
        for id in joined {
            self.answer_join(&id, now);
        }
    }

    /// Each member votes for the first of its protocols that all have. A tie keeps the present one.
    fn vote(&self) -> String {
        let profiles = || self.members.values().map(|it| &it.profile);
        let offered = profiles().take(1).flat_map(|it| &it.protocols);
        let common = offered.filter(|(name, _)| profiles().all(|it| it.metadata(name).is_some()));
        let mut votes = BTreeMap::from_iter(common.map(|it| (&it.0, 0_usize)));
        for profile in profiles() {
            if let Some((name, _)) = profile
                .protocols
                .iter()
                .find(|it| votes.contains_key(&it.0))
            {
                *votes.entry(name).or_default() += 1;
            }
        }
        let winner = votes
            .into_iter()
            .min_by_key(|it| (Reverse(it.1), *it.0 != self.protocol));
        winner.map(|it| it.0.clone()).unwrap_or_default()
    }

    fn answer_join(&mut self, id: &str, now: Instant) {
        let listed = self.members.iter().take_while(|_| self.leader == id);
        let listed = listed.map(|(id, Member { profile, .. })| {
            let metadata = profile.metadata(&self.protocol).cloned();
            (
                id.clone(),
                profile.instance.clone(),
                metadata.unwrap_or_default(),
            )
        });
        let joined = Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: listed.collect(),
        };
        if let Some(member) = self.members.get_mut(id) {
            member.is_new = false;
            member.renew(now);
            answer(&mut member.joining, Ok(joined));
        }
    }

    fn renew(&mut self, sender: Sender<'_>, now: Instant) -> Outcome<()> {
        let is_current = sender.generation == self.generation;
        let member = self.member(sender.id, sender.instance)?;
        is_current
            .then(|| member.renew(now))
            .ok_or(ResponseError::IllegalGeneration)
    }

    fn holder(&self, instance: Option<&str>) -> Option<&String> {
        let (instance, mut members) = (instance?, self.members.iter());
        Some(
            members
                .find(|it| it.1.profile.instance.as_deref() == Some(instance))?
                .0,
        )
    }

    fn member(&mut self, id: &str, instance: Option<&str>) -> Outcome<&mut Member> {
        match self.holder(instance) {
            Some(holder) if holder != id && !id.is_empty() => Err(ResponseError::FencedInstanceId),
            None if instance.is_some() => Err(ResponseError::UnknownMemberId),
            _ => self
                .members
                .get_mut(id)
                .ok_or(ResponseError::UnknownMemberId),
        }
    }
}
