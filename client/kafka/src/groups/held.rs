//! A group that this gateway coordinates: Kafka's members, and the one Qute member that stands for them.
//!
//! The Qute member's stable name is the lock between gateways (S27). Kafka's members belong to one of its tenures, and are
//! evicted when another one begins. It leaves as soon as the group has no member and no request, so that Qute's clients can
//! use the group at once. One task for each group runs [`Held::keep`].

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::{self, Code, KAFKA_ASSIGNOR, Membership, MembershipConfig};
use tokio::sync::{Notify, RwLock};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::classic::{Classic, Sender};
use super::{Outcome, all_offsets, refusal, refuse_transform};
use crate::context::{Caller, Context, Shared};
use crate::error::ResponseError;
use crate::gateways::Gateways;

const INSTANCE: &str = "kafka";
const LEASE: Duration = Duration::from_secs(6);
/// How long a request waits for the lock. That outlasts the lease of a dead gateway.
const LOCK_TIMEOUT: Duration = Duration::from_secs(8);
/// How long members have to commit before the group moves. They send a heartbeat every 3 s by default.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);
/// The Qute member moves to another token when its own has made no request for so long, because that one may be revoked next.
const SPONSOR_SILENCE: Duration = Duration::from_secs(10);

pub(super) struct Held {
    name: String,
    shared: Arc<Shared>,
    pub(super) membership: Membership,
    state: Mutex<State>,
    /// Commits hold it for reading. An OffsetFetch waits for them, so that a partition's next owner sees the last one.
    commits: RwLock<()>,
    /// Notified when the task has to look earlier than it has planned.
    wake: Notify,
    /// Cancelled once the Qute member has left, and another one may be started.
    pub(super) ended: CancellationToken,
}

struct State {
    classic: Classic,
    /// The tenure that the members belong to.
    tenure: Option<u64>,
    /// The tenure in which the group was found to be no transform's.
    checked: Option<u64>,
    /// Whose token the Qute member uses, and when it last made a request.
    sponsor: (Arc<Caller>, Instant),
    visits: usize,
    wake_at: Option<Instant>,
    is_closed: bool,
}

/// Keeps a group open during a request.
pub(super) struct Visit(Arc<Held>);

impl Visit {
    pub(super) fn held(&self) -> Arc<Held> {
        Arc::clone(&self.0)
    }

    /// If this was the last use of the group, waits until the Qute member has left.
    pub(super) async fn finish(self) {
        let held = self.held();
        drop(self);
        if held.state.lock().is_closed {
            held.ended.cancelled().await;
        }
    }
}

impl Deref for Visit {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.0
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.visits -= 1;
        self.plan(&mut state);
    }
}

impl Held {
    /// Begins to join with the caller's token.
    pub(super) fn start(cx: &Context, name: &str) -> Visit {
        let config = MembershipConfig {
            group: name.to_owned(),
            instance: INSTANCE.to_owned(),
            client: format!("kafka-gateway-{}", cx.config().id),
            assignor: KAFKA_ASSIGNOR.to_owned(),
            session_timeout: LEASE,
        };
        Visit(Arc::new(Self {
            name: name.to_owned(),
            shared: Arc::clone(&cx.shared),
            membership: Membership::start(cx.client(), config),
            state: Mutex::new(State {
                classic: Classic::new(cx.config().initial_rebalance_delay),
                tenure: None,
                checked: None,
                sponsor: (Arc::clone(&cx.caller), Instant::now()),
                visits: 1,
                wake_at: None,
                is_closed: false,
            }),
            commits: RwLock::default(),
            wake: Notify::new(),
            ended: CancellationToken::new(),
        }))
    }

    /// `None` if the Qute member is leaving.
    pub(super) fn visit(self: &Arc<Self>) -> Option<Visit> {
        let mut state = self.state.lock();
        state.visits += usize::from(!state.is_closed);
        (!state.is_closed).then(|| Visit(Arc::clone(self)))
    }

    /// Whether the brokers keep a session for this caller, which shows that it may read the group.
    pub(super) fn vouches_for(&self, caller: &Arc<Caller>) -> bool {
        Arc::ptr_eq(&self.state.lock().sponsor.0, caller) && self.membership.tenure().is_some()
    }

    /// Notes a request of a caller that may read the group.
    pub(super) fn note(&self, caller: &Arc<Caller>) {
        let sponsor = &mut self.state.lock().sponsor;
        if Arc::ptr_eq(&sponsor.0, caller) {
            sponsor.1 = Instant::now();
        } else if sponsor.1.elapsed() >= SPONSOR_SILENCE {
            self.membership.move_to(&caller.client);
            *sponsor = (Arc::clone(caller), Instant::now());
        }
    }

    /// Waits for the lock, and checks that Kafka's clients may use the group.
    pub(super) async fn acquire(&self, cx: &Context) -> Outcome<()> {
        let joined = timeout(LOCK_TIMEOUT, self.membership.joined()).await;
        let tenure = match joined.map_err(|_| ResponseError::CoordinatorLoadInProgress)? {
            Ok(tenure) => Some(tenure),
            // The caller's own right is checked already.
            Err(error) if error.kind() == qute_client::ErrorKind::Denied => {
                return Err(ResponseError::CoordinatorNotAvailable);
            }
            Err(error) => return Err(refusal(&self.name, &error)),
        };
        if self.state.lock().checked != tenure {
            refuse_transform(&self.name, &all_offsets(cx, &self.name).await?)?;
            self.state.lock().checked = tenure;
        }
        Ok(())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Classic) -> T) -> T {
        read(&self.state.lock().classic)
    }

    /// Runs a request of a member, if this gateway has the lock.
    pub(super) fn serve<T>(
        &self,
        request: impl FnOnce(&mut Classic, Instant) -> Outcome<T>,
    ) -> Outcome<T> {
        self.change(|classic, tenure, now| {
            tenure.ok_or(ResponseError::NotCoordinator)?;
            request(classic, now)
        })
    }

    /// The gateway checks Kafka's member and generation, and the broker the epochs of the claims.
    pub(super) async fn commit(
        &self,
        cx: &Context,
        sender: Sender<'_>,
        topics: &[raw::Topic],
        commits: &[raw::Commit],
    ) -> Outcome<()> {
        let _running = self.commits.read().await;
        let tenure = self.change(|classic, tenure, now| {
            let tenure = tenure.ok_or(ResponseError::NotCoordinator)?;
            classic.check_commit(sender, now).map(|()| tenure)
        })?;
        self.claim(topics);
        let committed = self.membership.commit(cx.client(), tenure, commits).await;
        committed.map_err(|error| match raw::code(&error) {
            // The client repeats the commit. If it is evicted by then, it is told so.
            Code::ClaimFenced | Code::UnknownMember | Code::UnknownGroup => {
                ResponseError::CoordinatorNotAvailable
            }
            _ => refusal(&self.name, &error),
        })
    }

    pub(super) async fn commits_ended(&self) {
        drop(self.commits.write().await);
    }

    pub(super) fn claim(&self, topics: &[raw::Topic]) {
        self.membership
            .claim(topics.iter().map(|it| (it.id(), it.partitions())));
    }

    /// Begins to release the topics that no member subscribes to, so that their offsets can be reset or deleted.
    pub(super) fn release_unsubscribed(&self) {
        self.read(|classic| {
            let topics = classic.topics();
            self.membership.retain(|it| topics.contains(&it));
        });
    }

    /// The only way to change the members. `change` gets the tenure, if there is one.
    fn change<T>(&self, change: impl FnOnce(&mut Classic, Option<u64>, Instant) -> T) -> T {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        let tenure = self.membership.tenure().filter(|_| !state.is_closed);
        let classic = &mut state.classic;
        let (members, generation) = (classic.members().len(), classic.generation());
        if tenure.is_some() && std::mem::replace(&mut state.tenure, tenure) != tenure && members > 0
        {
            qute_env::reached("kafka.members_evicted");
            warn!(
                group = self.name,
                members,
                "the offsets were reset or the lease has ended, so the members start again from the committed offsets"
            );
            classic.evict(now);
            classic.advance(now);
        }
        let result = change(classic, tenure, now);
        classic.advance(now);
        let (metrics, present) = (&self.shared.metrics, classic.members().len());
        if present != members {
            metrics.members.add(present as u64);
            metrics.members.sub(members as u64);
        }
        if classic.generation() > generation {
            metrics.rebalances.add(1);
            info!(
                group = self.name,
                generation = classic.generation(),
                members = present,
                "a group has rebalanced"
            );
        }
        self.plan(state);
        result
    }

    fn plan(&self, state: &mut State) {
        state.is_closed |= state.visits == 0 && state.classic.is_unused();
        let due = state.classic.next_due();
        if state.is_closed || due.is_some_and(|due| state.wake_at.is_none_or(|at| due < at)) {
            state.wake_at = due;
            self.wake.notify_one();
        }
    }

    /// Runs the timers until the group is unused, has moved or has failed. Then the Qute member leaves.
    pub(super) async fn keep(&self, gateways: &Gateways, handing_over: &CancellationToken) {
        let (mut living, mut drain_by) = (gateways.watch(), None);
        loop {
            let must_go = handing_over.is_cancelled() || !gateways.coordinates(&self.name);
            let tenure = self.change(|classic, tenure, now| {
                if must_go && drain_by.is_none() {
                    drain_by = Some(now + DRAIN_TIMEOUT);
                    classic.drain();
                }
                tenure
            });
            let is_drained = drain_by.is_some_and(|at| tenure.is_none() || at <= Instant::now());
            let due = {
                let mut state = self.state.lock();
                if state.is_closed || is_drained || self.membership.failure().is_some() {
                    break;
                }
                state.wake_at = state.classic.next_due();
                state.wake_at.into_iter().chain(drain_by).min()
            };
            tokio::select! {
                biased;
                () = self.shared.stopping.cancelled() => break,
                () = handing_over.cancelled(), if drain_by.is_none() => {}
                Ok(()) = living.changed() => {}
                () = self.membership.changed_from(tenure) => {}
                () = self.wake.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
        self.close().await;
    }

    async fn close(&self) {
        self.state.lock().is_closed = true;
        let members = self.change(|classic, _, _| std::mem::take(classic).members().len());
        if members > 0 {
            let cause = self.membership.failure().map(tracing::field::display);
            warn!(
                group = self.name,
                members,
                cause,
                "the gateway gives up a group, whose members will repeat what they have not committed"
            );
        }
        self.membership.leave().await;
    }
}
