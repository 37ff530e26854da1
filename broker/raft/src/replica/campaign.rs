//! Gets a leader elected (S15). The voters take turns, the preferred leader first.
//!
//! ```text
//!   give up the lease --> wait for the voters in front --> permit --> election --> a leader
//!          ^                                                             | lost
//!          '------------------------- pause -----------------------------'
//! ```
//!
//! An election is not begun anew while its answers may come, and nobody holds a permit during a pause.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use openraft::async_runtime::WatchReceiver as _;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::handle::RaftReplica;
use super::refused::Refused;
use crate::network::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, ElectionPermit, Elections};
use crate::peer::retry_pause;
use crate::types::GroupId;

/// The first live voter stands for election after this delay, so that the others have noticed the loss as well.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(20);

/// Each further voter waits so much longer.
const CAMPAIGN_STEP: Duration = Duration::from_millis(300);

/// Until then, a refusal may only mean that the voter has not noticed the loss yet.
const KEEPS_FAILING_AFTER: Duration = Duration::from_secs(1);

impl RaftReplica {
    /// Gets a new leader elected: this replica, unless another one is faster. Does nothing if that has begun already.
    pub(crate) fn start_campaign(&self) {
        if self.contact().is_campaigning.swap(true, Ordering::SeqCst) {
            return;
        }
        let replica = self.clone();
        self.spawn_while_open(async move {
            let contact = replica.contact();
            let had_leader = loop {
                tokio::select! {
                    biased;
                    // A leader can come and be lost meanwhile. Its lease and the order of the voters need a new campaign.
                    () = contact.leader_lost.notified() => {}
                    has_leader = replica.campaign() => break has_leader,
                }
            };
            let _ = contact.stand_now.notified().now_or_never();
            contact.is_campaigning.store(false, Ordering::SeqCst);
            // A replica that may not stand is left to the driver's next look: another campaign at once would spin.
            if had_leader && replica.lacks_leader() {
                replica.peers().request_review();
            }
        });
    }

    /// Stands before the voters in front if the group has no leader, and this replica may lead.
    pub(super) fn elect_if_needed(&self) {
        if self.stands() && self.lacks_leader() {
            self.contact().stand_now.notify_one();
            self.start_campaign();
        }
    }

    /// Holds the permit of the election that `initialize` has begun, and campaigns if that one fails.
    pub(super) fn follow_first_election(&self, permit: ElectionPermit) {
        self.inner.ballot.begin_once(1);
        let replica = self.clone();
        self.spawn_while_open(async move {
            replica.election_end(Some(permit), Duration::ZERO).await;
            let _ = timeout(ELECTION_TIMEOUT_MIN, replica.leader_known()).await;
            if replica.lacks_leader() {
                replica.start_campaign();
            }
        });
    }

    /// Holds elections until the group has a leader. `false`: this replica may not stand.
    async fn campaign(&self) -> bool {
        let mut failing: Option<(Instant, Arc<()>)> = None;
        while self.lacks_leader() {
            self.give_up_lease().await;
            // While Raft syncs a vote, the election of that vote only seems to have failed.
            if self.processed().await.is_err() {
                return false;
            }
            // S24: a group that waits for survivors must not take the permit of one that can elect.
            if !self.stands() || !self.survey_permits_election().await {
                return false;
            }
            if self.voters().len() > 1 {
                let in_front = self.live_voters_in_front(&self.peers().alive());
                self.pause(CAMPAIGN_DELAY + CAMPAIGN_STEP * in_front).await;
            }
            let brokers_changed = self.elections().brokers_changed.notified();
            let failing_for = failing
                .as_ref()
                .map_or(Duration::ZERO, |(since, _)| since.elapsed());
            let Ok(took) = self.hold_election(failing_for).await else {
                return false;
            };
            let all_failing = &self.elections().failing;
            failing.get_or_insert_with(|| (Instant::now(), Arc::clone(all_failing)));
            // The candidate that has got the votes instead needs as long.
            let pause = took
                .clamp(ELECTION_TIMEOUT_MIN, ELECTION_TIMEOUT_MAX)
                .max(retry_pause(failing_for, Arc::strong_count(all_failing)))
                .mul_f64(qute_env::random::rng().random_range(1.0..1.5));
            tokio::select! {
                biased;
                () = brokers_changed => failing = None,
                () = self.pause(pause) => {}
            }
        }
        true
    }

    /// Ends early if there is a leader, or if this replica is to stand now.
    async fn pause(&self, time: Duration) {
        let stand_now = &self.contact().stand_now;
        tokio::select! {
            biased;
            // It also ends the next pause, until there has been an election.
            () = stand_now.notified() => stand_now.notify_one(),
            _ = timeout(time, self.leader_known()) => {}
        }
    }

    /// Stands once, unless an election that is under way succeeds. Returns how long its own election took.
    async fn hold_election(&self, failing_for: Duration) -> Result<Duration, Refused> {
        if !self.lacks_leader() {
            return Ok(Duration::ZERO);
        }
        let mut permit = self.election_permit(failing_for).await;
        let vote = self.raft().server_metrics().borrow_watched().vote;
        let support_left = self.inner.ballot.support_left(&vote);
        // Only once: a candidate that cannot win may ask again and again.
        if !support_left.is_zero() || self.is_electing(failing_for) {
            drop(permit);
            let _ = timeout(support_left, self.leader_known()).await;
            self.election_end(None, failing_for).await;
            permit = self.election_permit(failing_for).await;
        }
        let began = Instant::now();
        let _ = self.contact().stand_now.notified().now_or_never();
        if self.lacks_leader() {
            self.inner.ballot.begin(self.leadership().term + 1);
            self.elect().await?;
            self.election_end(Some(permit), failing_for).await;
            tracing::debug!(group = %self.id(), has_won = self.is_leader(), took = ?began.elapsed(), "held an election");
        }
        Ok(began.elapsed())
    }

    /// Waits until the election of this replica is won or lost.
    async fn election_end(&self, mut permit: Option<ElectionPermit>, failing_for: Duration) {
        let began = Instant::now();
        let is_from_start = permit.is_some();
        let mut leadership = self.watch_leadership();
        loop {
            let refused = self.inner.ballot.refused.notified();
            if !self.is_electing(failing_for) {
                break;
            }
            tokio::select! {
                biased;
                Some(_) = leadership.changed() => {}
                () = refused => {}
                () = sleep(ELECTION_TIMEOUT_MIN) => {
                    drop(permit.take_if(|_| began.elapsed() >= self.elections().permit_timeout()));
                }
            }
        }
        if is_from_start && self.is_leader() {
            self.elections().note_win(began.elapsed());
        }
    }

    /// Whether the last election of this replica is still open. Its timeout grows while the campaign fails.
    fn is_electing(&self, failing_for: Duration) -> bool {
        let wait = (failing_for / 3).clamp(self.elections().timeout(), ELECTION_TIMEOUT_MAX);
        let alive = self.peers().alive();
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        self.inner.ballot.is_open(
            metrics.id,
            &metrics.vote,
            &metrics.membership_config,
            &alive,
            wait,
        )
    }

    pub(super) async fn election_permit(&self, failing_for: Duration) -> ElectionPermit {
        // Everything else waits for `__cluster`.
        if self.id() == GroupId::CLUSTER {
            return ElectionPermit::default();
        }
        self.elections()
            .permit(failing_for > KEEPS_FAILING_AFTER)
            .await
    }

    async fn leader_known(&self) {
        let mut leadership = self.watch_leadership();
        while self.lacks_leader() && leadership.changed().await.is_some() {}
    }

    fn lacks_leader(&self) -> bool {
        self.needs_leader(&self.peers().alive())
    }

    fn elections(&self) -> &Elections {
        &self.inner.ballot.elections
    }
}
