//! One attempt to get a leader elected. The voters take turns, the preferred leader first.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use rand::RngExt;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::handle::RaftReplica;
use crate::types::Alive;

/// The first live voter stands for election after this delay, so that the others have noticed the loss as well.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(20);

/// Each further voter waits so much longer.
const CAMPAIGN_STEP: Duration = Duration::from_millis(300);

/// An election that has no result by then has failed.
const ELECTION_WAIT: Duration = Duration::from_millis(300);

/// Gets a new leader elected: this replica, unless another one is faster.
pub(crate) async fn campaign(replica: RaftReplica, alive: Alive, elections: Arc<Semaphore>) {
    let began = Instant::now();
    let contact = replica.contact();
    let has_leader = || !replica.needs_leader(&alive);
    // A leader can come and be lost meanwhile. Its lease and the order of the voters need a new campaign.
    let outdated = contact.leader_lost.notified().shared();
    let is_outdated = || outdated.clone().now_or_never().is_some();
    replica.give_up_lease().await;
    let mut has_timed_out = false;
    // S24: a group that waits for survivors must not take the turn of one that can elect.
    if replica.stands() && replica.survey_permits_election().await {
        let in_front = replica.live_voters_in_front(&alive);
        if replica.voters().len() > 1 {
            let _ = timeout(CAMPAIGN_DELAY + CAMPAIGN_STEP * in_front, outdated.clone()).await;
        }
        // Never closed.
        let _permit = tokio::select! {
            biased;
            permit = elections.acquire() => permit.ok(),
            () = outdated.clone() => None,
        };
        if !has_leader() && !is_outdated() && replica.elect().await.is_ok() {
            let mut leadership = replica.watch_leadership();
            let wait = ELECTION_WAIT.mul_f64(qute_env::random::rng().random_range(1.0..1.5));
            let elected = async { while !has_leader() && leadership.changed().await.is_some() {} };
            tokio::select! {
                biased;
                elected = timeout(wait, elected) => has_timed_out = elected.is_err(),
                () = outdated.clone() => {}
            }
            tracing::debug!(
                group = %replica.id(), has_leader = has_leader(), took = ?began.elapsed(),
                "held an election"
            );
        }
    }
    contact.is_campaigning.store(false, Ordering::Relaxed);
    // Without an election, no time has passed: another campaign at once would spin. The driver's next look begins it.
    if has_timed_out && !has_leader() || is_outdated() {
        replica.peers().request_review();
    }
}
