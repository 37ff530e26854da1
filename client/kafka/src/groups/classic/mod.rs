//! Kafka's classic rebalance protocol for one group. It does no I/O: it gets the time, and answers through channels.
//!
//! ```text
//!         join              all have joined, or the              the leader
//!  Empty ------> Joining ---rebalance timeout has passed--> Syncing --syncs--> Stable
//!    ^            |   ^                                        |                 |
//!    '-- nobody --'   '---- a member joins, changes, leaves or expires ----------'
//! ```
//!
//! Subscriptions and assignments are passed on unread, so eager and cooperative members differ only in what they send. A
//! member does not expire while it waits for an answer. A channel that closes without one means NOT_COORDINATOR.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use qute_proto::ids::TopicId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Outcome, subscription};
use crate::budget::Reservation;
use crate::error::ResponseError;

/// Some clients commit their position without a member id once they learn that they are no member. After an eviction, that
/// would undo the reset that caused it. So such commits are refused until the next generation: for the members' session timeout,
/// in which they learn of it, and from then on for their rebalance timeout. Both are brought within these bounds.
const FENCE_MIN: Duration = Duration::from_secs(10);
pub(super) const FENCE_MAX: Duration = Duration::from_secs(300);

pub(super) type Answer<T> = oneshot::Receiver<Outcome<T>>;
type Waiter<T> = Option<oneshot::Sender<Outcome<T>>>;

/// What a member says about itself when it joins.
#[derive(Debug, Default)]
pub(super) struct Profile {
    /// The `group.instance.id` of a static member.
    pub(super) instance: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    pub(super) protocol_type: String,
    /// Names and metadata, the preferred one first.
    pub(super) protocols: Vec<(String, Bytes)>,
    /// The existing topics of a consumer's subscription.
    pub(super) topics: BTreeSet<TopicId>,
    pub(super) _memory: Reservation,
}

impl Profile {
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        let found = self.protocols.iter().find(|it| it.0 == protocol);
        found.map(|it| &it.1)
    }
}

/// Who a request says that it is from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) id: &'a str,
    pub(super) instance: Option<&'a str>,
    pub(super) generation: i32,
}

impl Sender<'_> {
    /// A tool, or a consumer that chooses its partitions itself.
    pub(super) fn is_standalone(&self) -> bool {
        self.generation < 0
    }
}

/// The answer to a join.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Joined {
    pub(super) generation: i32,
    pub(super) protocol: String,
    pub(super) leader: String,
    /// For the leader: the id, instance and metadata of each member.
    pub(super) members: Vec<(String, Option<String>, Bytes)>,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) profile: Profile,
    pub(super) assignment: Bytes,
    expires_at: Instant,
    /// It has been in no generation, so it holds nothing.
    is_new: bool,
    joining: Waiter<Joined>,
    syncing: Waiter<Bytes>,
}

impl Member {
    fn expiry(&self) -> Option<Instant> {
        (self.joining.is_none() && self.syncing.is_none()).then_some(self.expires_at)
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
enum Phase {
    #[default]
    Empty,
    Joining {
        deadline: Instant,
        /// A group that was empty waits until then for further members.
        not_before: Option<Instant>,
    },
    Syncing {
        deadline: Instant,
    },
    Stable,
    /// Members are told to rebalance, so that they commit, and are sent to the next coordinator when they join.
    Draining,
}

/// See the module header. [`Self::advance`] has to follow each change.
#[derive(Debug, Default)]
pub(super) struct Classic {
    initial_delay: Duration,
    phase: Phase,
    generation: i32,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// Ids that were handed out with MEMBER_ID_REQUIRED, and when they expire. No rebalance waits for them.
    promised: BTreeMap<String, (Instant, Profile)>,
    fenced_until: Option<Instant>,
    /// The evicted members that have not learnt of it, with their rebalance timeouts.
    evicted: BTreeMap<String, Duration>,
    _assignments: Reservation,
}

impl Classic {
    pub(super) fn new(initial_delay: Duration) -> Self {
        Self {
            initial_delay,
            ..Self::default()
        }
    }

    pub(super) fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    pub(super) fn generation(&self) -> i32 {
        self.generation
    }

    pub(super) fn protocol(&self) -> &str {
        &self.protocol
    }

    pub(super) fn protocol_type(&self) -> &str {
        let first = self.members.values().next();
        first.map_or(subscription::CONSUMER, |it| &it.profile.protocol_type)
    }

    pub(super) fn is_stable(&self) -> bool {
        self.phase == Phase::Stable
    }

    /// Kafka's name of the phase.
    pub(super) fn state(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "Empty",
            Phase::Joining { .. } | Phase::Draining => "PreparingRebalance",
            Phase::Syncing { .. } => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }

    pub(super) fn topics(&self) -> BTreeSet<TopicId> {
        let topics = self.members.values().flat_map(|it| &it.profile.topics);
        topics.copied().collect()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.promised.is_empty() && self.fenced_until.is_none()
    }

    /// Lets a member join under this id within its session timeout.
    pub(super) fn promise(&mut self, id: &str, profile: Profile, now: Instant) -> Outcome<()> {
        self.admit(id, &profile)?;
        self.promised
            .insert(id.to_owned(), (now + profile.session_timeout, profile));
        Ok(())
    }

    /// A join without a member id. `id` is a new one.
    pub(super) fn join_new(
        &mut self,
        id: &str,
        profile: Profile,
        now: Instant,
    ) -> Outcome<Answer<Joined>> {
        let former = self.holder(profile.instance.as_deref()).cloned();
        self.admit(former.as_deref().unwrap_or(id), &profile)?;
        let (waiter, joined) = oneshot::channel();
        let mut member = Member {
            profile,
            assignment: Bytes::new(),
            expires_at: now,
            is_new: former.is_none(),
            joining: Some(waiter),
            syncing: None,
        };
        let mut is_same = false;
        if let Some((former_id, mut former)) = former.and_then(|it| self.members.remove_entry(&it))
        {
            former.refuse(ResponseError::FencedInstanceId);
            is_same = former.profile.topics == member.profile.topics;
            member.assignment = former.assignment;
            // Only a leader watches for new partitions. What it computes in a stable group is ignored.
            if self.leader == former_id {
                id.clone_into(&mut self.leader);
            }
        }
        self.members.insert(id.to_owned(), member);
        match is_same && self.is_stable() && self.vote() == self.protocol {
            true => self.answer_join(id, now),
            false => self.rebalance(now),
        }
        if let Phase::Joining {
            not_before: Some(at),
            deadline,
        } = &mut self.phase
        {
            *at = (now + self.initial_delay).min(*deadline);
        }
        Ok(joined)
    }

    /// A join with a member id.
    pub(super) fn join(
        &mut self,
        id: &str,
        mut profile: Profile,
        now: Instant,
    ) -> Outcome<Answer<Joined>> {
        if self.promised.remove(id).is_some() {
            return self.join_new(id, profile, now);
        }
        self.admit(id, &profile)?;
        let member = self.member(id, profile.instance.as_deref())?;
        let is_same = member.profile.protocols == profile.protocols;
        let (waiter, joined) = oneshot::channel();
        member.refuse(ResponseError::RebalanceInProgress);
        profile.instance = member.profile.instance.take();
        (member.profile, member.joining) = (profile, Some(waiter));
        match self.phase {
            // It has missed the answer. The leader of a stable group joins because it wants another assignment.
            Phase::Syncing { .. } if is_same => self.answer_join(id, now),
            Phase::Stable if is_same && self.leader != id => self.answer_join(id, now),
            _ => self.rebalance(now),
        }
        Ok(joined)
    }

    /// Checks that the member fits to all others.
    fn admit(&mut self, id: &str, profile: &Profile) -> Outcome<()> {
        if self.phase == Phase::Draining {
            self.members.remove(id);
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
            && others().all(|it| it.protocol_type == profile.protocol_type)
            && profile.protocols.iter().any(|it| is_common(&it.0));
        fits.then_some(())
            .ok_or(ResponseError::InconsistentGroupProtocol)
    }

    /// Only the leader's first `assignments` of a generation count.
    pub(super) fn sync(
        &mut self,
        sender: Sender<'_>,
        mut assignments: BTreeMap<&str, Bytes>,
        memory: Reservation,
        now: Instant,
    ) -> Outcome<Answer<Bytes>> {
        self.heartbeat(sender, now)?;
        let (waiter, synced) = oneshot::channel();
        let member = self.member(sender.id, sender.instance)?;
        member.refuse(ResponseError::RebalanceInProgress);
        member.syncing = Some(waiter);
        if !self.is_stable() && self.leader == sender.id {
            (self.phase, self._assignments) = (Phase::Stable, memory);
            for (id, member) in &mut self.members {
                member.assignment = assignments.remove(id.as_str()).unwrap_or_default();
            }
        }
        if self.is_stable() {
            for member in self.members.values_mut().filter(|it| it.syncing.is_some()) {
                member.renew(now);
                answer(&mut member.syncing, Ok(member.assignment.clone()));
            }
        }
        Ok(synced)
    }

    pub(super) fn heartbeat(&mut self, sender: Sender<'_>, now: Instant) -> Outcome<()> {
        self.renew(sender, now)?;
        match self.phase {
            Phase::Syncing { .. } | Phase::Stable => Ok(()),
            _ => Err(ResponseError::RebalanceInProgress),
        }
    }

    /// Checks that the sender may commit now. Members do so before they join a rebalance.
    pub(super) fn check_commit(&mut self, sender: Sender<'_>, now: Instant) -> Outcome<()> {
        if sender.is_standalone() && self.members.is_empty() && self.fenced_until.is_none() {
            return Ok(());
        }
        self.renew(sender, now)?;
        match self.phase {
            Phase::Syncing { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// A tool removes a static member by its instance and an empty id.
    pub(super) fn leave(&mut self, id: &str, instance: Option<&str>, now: Instant) -> Outcome<()> {
        if self.promised.remove(id).is_some() {
            return Ok(());
        }
        let holder = self.holder(instance).filter(|_| id.is_empty()).cloned();
        let id = holder.as_deref().unwrap_or(id);
        self.member(id, instance)?
            .refuse(ResponseError::UnknownMemberId);
        self.members.remove(id);
        self.rebalance(now);
        Ok(())
    }

    /// Removes all members, so that they drop their positions and start again from the committed offsets.
    pub(super) fn evict(&mut self, now: Instant) {
        for (id, mut member) in std::mem::take(&mut self.members) {
            member.refuse(ResponseError::UnknownMemberId);
            self.fence(member.profile.session_timeout, now);
            self.evicted.insert(id, member.profile.rebalance_timeout);
        }
    }

    fn fence(&mut self, time: Duration, now: Instant) {
        let until = now + time.clamp(FENCE_MIN, FENCE_MAX);
        self.fenced_until = self.fenced_until.max(Some(until));
    }

    /// See [`Phase::Draining`]. There is no way back.
    pub(super) fn drain(&mut self) {
        (self.phase, self.fenced_until) = (Phase::Draining, None);
        self.promised.clear();
        self.members.retain(|_, it| it.expiry().is_some());
    }

    /// When [`Self::advance`] has something to do without a request.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let phase = match self.phase {
            Phase::Joining {
                deadline,
                not_before,
            } => Some(not_before.unwrap_or(deadline)),
            Phase::Syncing { deadline } => Some(deadline),
            Phase::Empty | Phase::Stable | Phase::Draining => None,
        };
        let expiries = self.members.values().filter_map(Member::expiry);
        let promises = self.promised.values().map(|it| it.0);
        expiries
            .chain(promises)
            .chain(phase)
            .chain(self.fenced_until)
            .min()
    }

    /// Removes who is overdue, and begins the next generation if it can.
    pub(super) fn advance(&mut self, now: Instant) {
        self.promised.retain(|_, it| now < it.0);
        self.fenced_until.take_if(|it| *it <= now);
        let is_sync_over = matches!(self.phase, Phase::Syncing { deadline } if deadline <= now);
        let before = self.members.len();
        self.members
            .retain(|_, it| it.expiry().is_none_or(|at| now < at && !is_sync_over));
        if self.members.len() < before {
            self.rebalance(now);
        }
        if let Phase::Joining {
            deadline,
            not_before,
        } = self.phase
        {
            let have_all_joined = self.members.values().all(|it| it.joining.is_some());
            if not_before.map_or(have_all_joined || deadline <= now, |at| at <= now) {
                self.begin_generation(now);
            }
        }
        if self.fenced_until.is_none() {
            self.evicted.clear();
        }
        if self.members.is_empty() && self.phase != Phase::Draining {
            self.phase = Phase::Empty;
        }
    }

    fn rebalance(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Joining { .. } | Phase::Draining) {
            return;
        }
        for member in self.members.values_mut().filter(|it| it.syncing.is_some()) {
            member.renew(now);
            answer(&mut member.syncing, Err(ResponseError::RebalanceInProgress));
        }
        self.phase = Phase::Joining {
            deadline: self.rebalance_deadline(now),
            not_before: (self.phase == Phase::Empty).then_some(now),
        };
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
        let deadline = self.rebalance_deadline(now);
        let joined = || self.members.iter().filter(|it| it.1.joining.is_some());
        let leader = joined().max_by_key(|it| (it.1.is_listening(), *it.0 == self.leader));
        let Some(leader) = leader.map(|it| it.0.clone()) else {
            self.phase = Phase::Joining {
                deadline,
                not_before: None,
            };
            return;
        };
        let joined = Vec::from_iter(joined().map(|it| it.0.clone()));
        (self.phase, self.fenced_until) = (Phase::Syncing { deadline }, None);
        self.generation = self.generation.checked_add(1).unwrap_or(1);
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
        if let Some(rebalance_timeout) = self.evicted.remove(sender.id) {
            self.fence(rebalance_timeout, now);
        }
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
