//! The sessions of one `__groups` partition in one term of its leader: which members are alive, which
//! ones have to expire, and which ones have to compute an assignment.
//!
//! Pure code: the applied state comes in through [`Sessions::update_group`] and the time through
//! arguments, and the results are values. Nothing of this is replicated. It ends with the term.
//!
//! ```text
//!              update_group                 heartbeats and joins extend the deadline
//!   no member ------------> lease, no session <--------------------> lease with a session
//!       ^                     |       ^  the stream breaks (S27)           | the member leaves and
//!       |                     |       '--------------------------.         v keeps its place
//!       |            deadline |                                   lease that is closed
//!       | update_group        v                                       | a join with the same stable
//!       '---------------- removing <----------------------------------' name, or the deadline
//!           (an expiry or a takeover has been proposed)
//! ```
//!
//! - S26: each lease begins with a full timeout, also under a new coordinator. A heartbeat is
//!   confirmed by a round that begins after its receipt ([`Sessions::begin_round`]).
//! - S27: a join with the stable name of another member waits until that member's lease is closed or
//!   has run out.

mod events;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use qute_env::collections::{HashMap, HashSet};
use qute_proto::ids::MemberId;
use tokio::time::Instant;

use super::assignment_request::AssignmentRequest;
use super::stall_tolerant_clock::{Moment, StallTolerantClock};
pub use events::{
    ConfirmationRound, DueWork, GroupChanges, GroupSnapshot, JoinDecision, MemberIdentity,
    MemberSnapshot, SessionId, SharedName, WaiterId,
};

/// How long a member stays after a removal that was not applied, and how long a join that may take
/// over a stable name has for its proposal.
const REMOVAL_RETRY: Duration = Duration::from_secs(1);
/// So many members are remembered after they have left or expired.
const DEPARTED_MAX: usize = 1024;

#[derive(Debug)]
struct MemberLease {
    epoch: u64,
    instance: SharedName,
    timeout: Duration,
    /// The index of deadlines contains it, unless `is_removing`.
    deadline: Moment,
    session: Option<SessionId>,
    /// The member has left and keeps its place, or its deadline has passed: a join with the same
    /// stable name may replace it.
    is_closed: bool,
    /// Its expiry or takeover has been proposed, and the result is not known.
    is_removing: bool,
}

#[derive(Debug, Default)]
struct GroupSessions {
    generation: u64,
    leases: HashMap<MemberId, MemberLease>,
    join_order: Vec<MemberId>,
    /// `None`: the present generation has its assignment.
    assignment: Option<AssignmentRequest>,
    /// Joins that wait, by stable name.
    waiting: HashMap<SharedName, WaiterId>,
    /// Stable names with a proposed join.
    joining: HashSet<SharedName>,
}

impl GroupSessions {
    fn is_unused(&self) -> bool {
        self.leases.is_empty() && self.waiting.is_empty() && self.joining.is_empty()
    }
}

/// See the module.
#[derive(Debug)]
pub struct Sessions {
    clock: StallTolerantClock,
    groups: HashMap<SharedName, GroupSessions>,
    sessions: HashMap<SessionId, (SharedName, MemberId)>,
    /// The group and the stable name that each join waits for.
    waiters: HashMap<WaiterId, (SharedName, SharedName)>,
    deadlines: BTreeSet<(Moment, SharedName, MemberId)>,
    assignments_due: BTreeSet<(Moment, SharedName)>,
    /// For the next round: the highest heartbeat of each session.
    heartbeats: HashMap<SessionId, u64>,
    /// For the next round: new sessions.
    joined: Vec<SessionId>,
    /// Members and epochs that have left or expired, and have sent no heartbeat since.
    departed: VecDeque<(MemberId, u64)>,
    next_id: u64,
}

impl Sessions {
    /// No groups, at the start of a coordinator.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            clock: StallTolerantClock::new(now),
            groups: HashMap::default(),
            sessions: HashMap::default(),
            waiters: HashMap::default(),
            deadlines: BTreeSet::new(),
            assignments_due: BTreeSet::new(),
            heartbeats: HashMap::default(),
            joined: Vec::new(),
            departed: VecDeque::new(),
            next_id: 0,
        }
    }

    /// Updates the leases from a group's applied state. `None`: the group no longer exists.
    pub fn update_group(
        &mut self,
        now: Instant,
        name: &SharedName,
        snapshot: Option<&GroupSnapshot>,
    ) -> GroupChanges {
        let now = self.clock.read(now);
        let Some(snapshot) = snapshot.filter(|snapshot| !snapshot.members.is_empty()) else {
            return self.remove_group(now, name);
        };
        let mut changes = GroupChanges::default();
        let group = self.groups.entry(name.clone()).or_default();
        group.join_order = snapshot.members.iter().map(|member| member.id).collect();
        let present: HashSet<MemberId> = group.join_order.iter().copied().collect();
        let leased: Vec<MemberId> = group.leases.keys().copied().collect();
        for member in leased.into_iter().filter(|id| !present.contains(id)) {
            self.remove_lease(now, name, member, &mut changes);
        }
        for member in &snapshot.members {
            changes.ended.extend(self.update_member(now, name, member));
        }
        self.update_assignment_request(now, name, snapshot);
        if let Some(group) = self.groups.get_mut(name) {
            changes.is_new_generation = group.generation < snapshot.generation;
            group.generation = snapshot.generation;
            let leases = group.leases.values();
            changes.open = leases.filter_map(|lease| lease.session).collect();
        }
        changes
    }

    fn remove_group(&mut self, now: Moment, name: &SharedName) -> GroupChanges {
        let mut changes = GroupChanges::default();
        let Some(group) = self.groups.get_mut(name) else {
            return changes;
        };
        group.join_order.clear();
        let members: Vec<MemberId> = group.leases.keys().copied().collect();
        if let Some(due) = group.assignment.take().and_then(|request| request.due()) {
            self.assignments_due.remove(&(due, name.clone()));
        }
        for member in members {
            self.remove_lease(now, name, member, &mut changes);
        }
        self.remove_if_unused(name);
        changes
    }

    /// Begins a lease for a member that is new or has a newer epoch. Returns the session of the older
    /// epoch, which ends.
    fn update_member(
        &mut self,
        now: Moment,
        name: &SharedName,
        member: &MemberSnapshot,
    ) -> Option<SessionId> {
        let group = self.groups.get_mut(name)?;
        let mut ended = None;
        match group.leases.get_mut(&member.id) {
            Some(lease) if lease.epoch == member.epoch => {
                lease.timeout = member.timeout;
                lease.instance = member.instance.clone();
                return None;
            }
            Some(lease) => {
                if !lease.is_removing {
                    let old = (lease.deadline, name.clone(), member.id);
                    self.deadlines.remove(&old);
                }
                ended = lease.session.take();
            }
            None => {}
        }
        // S26: a full timeout for every member, also under a new coordinator.
        let deadline = now + member.timeout;
        let lease = MemberLease {
            epoch: member.epoch,
            instance: member.instance.clone(),
            timeout: member.timeout,
            deadline,
            session: None,
            is_closed: false,
            is_removing: false,
        };
        group.leases.insert(member.id, lease);
        self.deadlines.insert((deadline, name.clone(), member.id));
        if let Some(session) = ended {
            self.remove_session(session);
        }
        ended
    }

    fn update_assignment_request(
        &mut self,
        now: Moment,
        name: &SharedName,
        snapshot: &GroupSnapshot,
    ) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        let before = group.assignment.as_ref().and_then(AssignmentRequest::due);
        if snapshot.assigned_generation == snapshot.generation {
            group.assignment = None;
        } else {
            match &mut group.assignment {
                Some(request) => request.on_generation(snapshot.generation, now),
                None => group.assignment = Some(AssignmentRequest::new(snapshot.generation, now)),
            }
        }
        let after = group.assignment.as_ref().and_then(AssignmentRequest::due);
        self.move_assignment_due(name, before, after);
    }

    fn move_assignment_due(
        &mut self,
        name: &SharedName,
        before: Option<Moment>,
        after: Option<Moment>,
    ) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.assignments_due.remove(&(before, name.clone()));
        }
        if let Some(after) = after {
            self.assignments_due.insert((after, name.clone()));
        }
    }

    /// Decides how a join proceeds.
    pub fn decide_join(&mut self, now: Instant, member: &MemberIdentity) -> JoinDecision {
        let now = self.clock.read(now);
        let name = &member.group;
        let group = self.groups.entry(name.clone()).or_default();
        if let Some(lease) = group.leases.get(&member.id) {
            if lease.is_removing {
                return JoinDecision::Busy;
            }
            if lease.epoch > member.epoch {
                return JoinDecision::Superseded;
            }
            let is_resumed = lease.epoch == member.epoch;
            self.extend_lease(now, name, member.id);
            return match is_resumed {
                true => JoinDecision::Resume,
                false => JoinDecision::Propose { replaces: None },
            };
        }
        let instance = &member.instance;
        if instance.is_empty() {
            // The group gets an entry here when the join has been applied.
            self.remove_if_unused(name);
            return JoinDecision::Propose { replaces: None };
        }
        if group.joining.contains(instance) {
            return JoinDecision::Busy;
        }
        let mut leases = group.leases.iter();
        match leases.find(|(_, lease)| lease.instance == *instance) {
            None => {
                group.joining.insert(instance.clone());
                JoinDecision::Propose { replaces: None }
            }
            Some((_, lease)) if lease.is_removing => JoinDecision::Busy,
            // S27
            Some((holder, lease)) if lease.is_closed => {
                let (holder, epoch) = (*holder, lease.epoch);
                group.joining.insert(instance.clone());
                self.begin_removal(name, holder);
                JoinDecision::Propose {
                    replaces: Some((holder, epoch)),
                }
            }
            Some(_) => self.wait_for_name(name, instance),
        }
    }

    fn wait_for_name(&mut self, name: &SharedName, instance: &SharedName) -> JoinDecision {
        self.next_id += 1;
        let waiter = WaiterId(self.next_id);
        self.waiters
            .insert(waiter, (name.clone(), instance.clone()));
        let group = self.groups.entry(name.clone()).or_default();
        let displaced = group.waiting.insert(instance.clone(), waiter);
        if let Some(displaced) = displaced {
            self.waiters.remove(&displaced);
        }
        JoinDecision::Wait { waiter, displaced }
    }

    /// A join no longer waits for its stable name. Does nothing if its wait has ended already.
    pub fn cancel_wait(&mut self, waiter: WaiterId) {
        let Some((name, instance)) = self.waiters.remove(&waiter) else {
            return;
        };
        if let Some(group) = self.groups.get_mut(&name) {
            group.waiting.remove(&instance);
        }
        self.remove_if_unused(&name);
    }

    /// The proposal of a join has ended, and [`update_group`](Self::update_group) has seen the state
    /// after it. `replaces` is the member that it was to replace, or `None` if it is not known whether
    /// the proposal is still to be applied: then [`finish_removal`](Self::finish_removal) must follow
    /// for that member.
    pub fn finish_join(
        &mut self,
        now: Instant,
        member: &MemberIdentity,
        replaces: Option<(MemberId, u64)>,
    ) {
        if let Some(group) = self.groups.get_mut(&member.group) {
            group.joining.remove(&member.instance);
        }
        self.finish_removal(now, &member.group, replaces.as_slice());
        self.remove_if_unused(&member.group);
    }

    /// The result of an expiry or a takeover is known, and [`update_group`](Self::update_group) has
    /// seen the state after it. Members that are still there get their lease back.
    pub fn finish_removal(&mut self, now: Instant, name: &SharedName, members: &[(MemberId, u64)]) {
        let now = self.clock.read(now);
        for (member, epoch) in members {
            let Some(lease) = self.lease_mut(name, *member) else {
                continue;
            };
            if lease.epoch != *epoch || !lease.is_removing {
                continue;
            }
            lease.is_removing = false;
            lease.deadline = lease.deadline.max(now + REMOVAL_RETRY);
            let deadline = (lease.deadline, name.clone(), *member);
            self.deadlines.insert(deadline);
        }
    }

    fn begin_removal(&mut self, name: &SharedName, member: MemberId) {
        if let Some(lease) = self.lease_mut(name, member)
            && !lease.is_removing
        {
            lease.is_removing = true;
            let deadline = (lease.deadline, name.clone(), member);
            self.deadlines.remove(&deadline);
        }
    }

    fn lease_mut(&mut self, name: &SharedName, member: MemberId) -> Option<&mut MemberLease> {
        self.groups.get_mut(name)?.leases.get_mut(&member)
    }

    /// Opens a session, which the next round confirms. Returns it together with the session that the
    /// member had before. `None`: it is no member, or it is being removed.
    pub fn open_session(
        &mut self,
        now: Instant,
        member: &MemberIdentity,
    ) -> Option<(SessionId, Option<SessionId>)> {
        let now = self.clock.read(now);
        let name = &member.group;
        let group = self.groups.get_mut(name)?;
        let lease = group.leases.get_mut(&member.id)?;
        if lease.is_removing || lease.epoch != member.epoch {
            return None;
        }
        self.next_id += 1;
        let session = SessionId(self.next_id);
        let displaced = lease.session.replace(session);
        lease.is_closed = false;
        if let Some(request) = &mut group.assignment {
            let before = request.due();
            request.on_session_opened(now);
            let after = request.due();
            self.move_assignment_due(name, before, after);
        }
        if let Some(displaced) = displaced {
            self.remove_session(displaced);
        }
        self.sessions.insert(session, (name.clone(), member.id));
        self.joined.push(session);
        self.extend_lease(now, name, member.id);
        Some((session, displaced))
    }

    /// Notes a heartbeat for the next round. Returns `false` if the session has ended.
    pub fn heartbeat(&mut self, now: Instant, session: SessionId, sequence: u64) -> bool {
        let now = self.clock.read(now);
        let Some((name, member)) = self.sessions.get(&session).cloned() else {
            return false;
        };
        if self
            .lease_mut(&name, member)
            .is_none_or(|lease| lease.is_removing)
        {
            return false;
        }
        self.extend_lease(now, &name, member);
        let epoch = self.lease_mut(&name, member).map(|it| it.epoch);
        self.departed
            .retain(|it| (it.0, Some(it.1)) != (member, epoch));
        let highest = self.heartbeats.entry(session).or_insert(sequence);
        *highest = sequence.max(*highest);
        true
    }

    /// Whether the member may be back only by a join that was delayed, with no program behind it.
    #[must_use]
    pub fn has_departed(&self, member: MemberId, epoch: u64) -> bool {
        self.departed.contains(&(member, epoch))
    }

    /// The session's stream has broken. S27: the member keeps its lease until the deadline.
    pub fn disconnect(&mut self, now: Instant, session: SessionId) {
        let now = self.clock.read(now);
        let Some((name, member)) = self.remove_session(session) else {
            return;
        };
        let Some(lease) = self.lease_mut(&name, member) else {
            return;
        };
        if lease.session == Some(session) {
            lease.session = None;
            self.on_session_lost(now, &name, member);
        }
    }

    /// If the member was asked for an assignment, another one has to be asked.
    fn on_session_lost(&mut self, now: Moment, name: &SharedName, member: MemberId) {
        let group = self.groups.get_mut(name);
        let Some(request) = group.and_then(|group| group.assignment.as_mut()) else {
            return;
        };
        let before = request.due();
        request.on_session_lost(member, now);
        let after = request.due();
        self.move_assignment_due(name, before, after);
    }

    /// The member leaves, but keeps its place for a session timeout: a join with the same stable name
    /// may take it over. Returns the join that waits for that.
    pub fn close_session(&mut self, now: Instant, session: SessionId) -> Option<WaiterId> {
        let (name, member) = self.sessions.get(&session).cloned()?;
        self.disconnect(now, session);
        let now = self.clock.read(now);
        self.extend_lease(now, &name, member);
        let group = self.groups.get_mut(&name)?;
        let lease = group.leases.get_mut(&member)?;
        lease.is_closed = true;
        let waiter = group.waiting.remove(&lease.instance)?;
        self.waiters.remove(&waiter);
        Some(waiter)
    }

    /// Moves the deadline to a full timeout from now, unless it is later already.
    fn extend_lease(&mut self, now: Moment, name: &SharedName, member: MemberId) {
        let Some(lease) = self.lease_mut(name, member) else {
            return;
        };
        let deadline = now + lease.timeout;
        if lease.is_removing || deadline <= lease.deadline {
            return;
        }
        let before = std::mem::replace(&mut lease.deadline, deadline);
        self.deadlines.remove(&(before, name.clone(), member));
        self.deadlines.insert((deadline, name.clone(), member));
    }

    /// Whether a heartbeat or a new session waits for a round.
    #[must_use]
    pub fn needs_round(&self) -> bool {
        !self.heartbeats.is_empty() || self.has_new_sessions()
    }

    /// Whether a new session waits for a round.
    #[must_use]
    pub fn has_new_sessions(&self) -> bool {
        !self.joined.is_empty()
    }

    /// S26: returns everything that was received before the round that begins now.
    pub fn begin_round(&mut self) -> ConfirmationRound {
        ConfirmationRound {
            heartbeats: self.heartbeats.drain().collect(),
            joined: std::mem::take(&mut self.joined),
        }
    }

    /// Whether [`tick`](Self::tick) has to be called every
    /// [`TICK`](super::stall_tolerant_clock::TICK).
    #[must_use]
    pub fn needs_ticks(&self) -> bool {
        !self.deadlines.is_empty() || !self.assignments_due.is_empty() || self.needs_round()
    }

    /// Returns what has fallen due.
    pub fn tick(&mut self, now: Instant) -> DueWork {
        let now = self.clock.read(now);
        let mut due = DueWork::default();
        let mut expired: HashMap<SharedName, Vec<(MemberId, u64)>> = HashMap::default();
        while let Some((deadline, _, _)) = self.deadlines.first()
            && *deadline <= now
            && let Some((_, name, member)) = self.deadlines.pop_first()
        {
            match self.on_deadline(now, &name, member) {
                Some(OverdueLease::TakeOver(waiter)) => due.ready_joins.push(waiter),
                Some(OverdueLease::Expire(epoch)) => {
                    expired.entry(name).or_default().push((member, epoch));
                }
                None => {}
            }
        }
        due.expired = expired.into_iter().collect();
        while let Some((moment, _)) = self.assignments_due.first()
            && *moment <= now
            && let Some((_, name)) = self.assignments_due.pop_first()
        {
            due.assigners
                .extend(self.send_assignment_request(now, &name));
        }
        due
    }

    /// The caller has removed the deadline from the index.
    fn on_deadline(
        &mut self,
        now: Moment,
        name: &SharedName,
        member: MemberId,
    ) -> Option<OverdueLease> {
        let group = self.groups.get_mut(name)?;
        let lease = group.leases.get_mut(&member)?;
        // S27: the waiting join takes the place over, so the claims do not move to other members.
        if let Some(waiter) = group.waiting.remove(&lease.instance) {
            self.waiters.remove(&waiter);
            lease.is_closed = true;
            lease.deadline = now + REMOVAL_RETRY;
            self.deadlines
                .insert((lease.deadline, name.clone(), member));
            return Some(OverdueLease::TakeOver(waiter));
        }
        lease.is_removing = true;
        Some(OverdueLease::Expire(lease.epoch))
    }

    /// Returns the session of the member that has to compute the assignment.
    fn send_assignment_request(&mut self, now: Moment, name: &SharedName) -> Option<SessionId> {
        let group = self.groups.get_mut(name)?;
        let request = group.assignment.as_mut()?;
        let leases = &group.leases;
        let has_session = |member: &MemberId| {
            leases
                .get(member)
                .is_some_and(|lease| lease.session.is_some() && !lease.is_removing)
        };
        let assigner = request.send(&group.join_order, has_session, now);
        let due = request.due();
        let session = assigner.and_then(|member| leases.get(&member)?.session);
        self.move_assignment_due(name, None, due);
        session
    }

    /// The number of the request for an assignment that this session has to answer. `None`: it has to
    /// compute none.
    #[must_use]
    pub fn assignment_request(&self, session: SessionId) -> Option<u64> {
        let (name, member) = self.sessions.get(&session)?;
        let (assigner, attempt) = self.groups.get(name)?.assignment.as_ref()?.assigner()?;
        (assigner == *member).then_some(attempt)
    }

    /// Whether the stream of one of a group's members is broken.
    #[must_use]
    pub fn has_disconnected(&self, name: &str) -> bool {
        self.groups
            .get(name)
            .is_some_and(|it| it.leases.values().any(|it| it.session.is_none()))
    }

    /// The names of all groups with leases or joins.
    #[must_use]
    pub fn group_names(&self) -> Vec<SharedName> {
        self.groups.keys().cloned().collect()
    }

    /// The number of open sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Whether no session is open.
    #[cfg(test)]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The group no longer has this member. A join that waits for its stable name may proceed.
    fn remove_lease(
        &mut self,
        now: Moment,
        name: &SharedName,
        member: MemberId,
        changes: &mut GroupChanges,
    ) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        let Some(lease) = group.leases.remove(&member) else {
            return;
        };
        if let Some(waiter) = group.waiting.remove(&lease.instance) {
            self.waiters.remove(&waiter);
            changes.ready_joins.push(waiter);
        }
        self.departed.push_front((member, lease.epoch));
        self.departed.truncate(DEPARTED_MAX);
        self.on_session_lost(now, name, member);
        self.deadlines
            .remove(&(lease.deadline, name.clone(), member));
        if let Some(session) = lease.session {
            self.remove_session(session);
            changes.ended.push(session);
        }
    }

    fn remove_session(&mut self, session: SessionId) -> Option<(SharedName, MemberId)> {
        self.heartbeats.remove(&session);
        self.joined.retain(|joined| *joined != session);
        self.sessions.remove(&session)
    }

    fn remove_if_unused(&mut self, name: &SharedName) {
        if self.groups.get(name).is_some_and(GroupSessions::is_unused) {
            self.groups.remove(name);
        }
    }
}

/// What happens to a lease whose deadline has passed.
enum OverdueLease {
    /// The waiting join may take over the member's place.
    TakeOver(WaiterId),
    /// The member of this epoch has to expire.
    Expire(u64),
}

#[cfg(test)]
mod tests;
