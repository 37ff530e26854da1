//! The task of one coordinator. It runs ReadIndex rounds and ticks, removes members that have expired,
//! and passes applied changes on to the sessions.
//!
//! One round runs at a time, and the next one serves everything that has come meanwhile. Heartbeats
//! wait for the next tick, so that many of them share a round; reads and joins do not wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use qute_env::Threshold;
use qute_proto::ids::MemberId;
use qute_proto::internal::groups_command::Command;
use qute_proto::internal::{ExpireMembers, MemberEpoch};
use qute_proto::v1::{self, ErrorCode};
use tokio::time::{Instant, MissedTickBehavior};

use super::partition::{Coordinator, PendingRound};
use super::sessions::SharedName;
use super::stall_tolerant_clock::TICK;
use crate::consumer_groups::machine::ChangedGroups;
use qute_raft::Refused;

/// A ReadIndex round that takes longer has not reached a majority.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// Removals that are proposed at the same time, so that the loss of all members does not flood the
/// log.
const REMOVALS_MAX: Threshold<usize> = Threshold::new("groups.removals_max", 64, &[1]);
/// The shortest time between two updates of the sessions, so that many changes in a row lead to one
/// message for each member.
const UPDATE_INTERVAL: Duration = Duration::from_millis(5);
/// The interval grows by this for each member that may get a message, which is about what a message
/// costs.
const UPDATE_COST: Duration = Duration::from_micros(50);
/// Groups that are updated before other tasks get the thread.
const GROUPS_PER_YIELD: Threshold<usize> = Threshold::new("groups.per_yield", 128, &[1]);
/// The time between two proposals that find out what came of an earlier one.
const PROPOSAL_RETRY: Duration = Duration::from_secs(1);

/// Members whose removal has been proposed. They get no session until its result is known.
struct Removal {
    group: SharedName,
    members: Vec<(MemberId, u64)>,
    reason: RemovalReason,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RemovalReason {
    /// The deadline has passed.
    Expired,
    /// A join was to replace the member, and its result is unknown.
    Replaced,
}

/// Runs until the replica no longer leads in the coordinator's term, and returns the reason. Calls
/// `on_loaded` when the coordinator knows all members.
pub(super) async fn drive(coordinator: &Arc<Coordinator>, on_loaded: impl FnOnce()) -> v1::Error {
    coordinator.load_groups();
    on_loaded();
    let (replica, term) = (&coordinator.replica, coordinator.term);
    let mut leadership = replica.group().watch_leadership();
    let mut ticker = tokio::time::interval(TICK);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut rounds = FuturesUnordered::new();
    let mut removals = FuturesUnordered::new();
    let mut queued_removals: VecDeque<Removal> = VecDeque::new();
    let mut is_tick = false;
    let mut next_update: Option<Instant> = None;
    let not_leader = || {
        coordinator
            .context
            .refusal(Refused::NotLeader(None), replica.partition())
    };
    loop {
        let now = leadership.current();
        if !now.is_local || now.term != term {
            return not_leader();
        }
        if rounds.is_empty()
            && let Some(pending) = coordinator.begin_round(std::mem::take(&mut is_tick))
        {
            rounds.push(run_round(coordinator, pending));
        }
        let replaced = coordinator.take_uncertain_takeovers().into_iter();
        queued_removals.extend(replaced.map(|(group, member)| Removal {
            group,
            members: vec![member],
            reason: RemovalReason::Replaced,
        }));
        while removals.len() < REMOVALS_MAX.get()
            && let Some(next) = queued_removals.pop_front()
        {
            removals.push(remove_members(coordinator, next));
        }
        let update_pause = next_update.map(tokio::time::sleep_until);
        tokio::select! {
            change = leadership.changed() => if change.is_none() {
                return not_leader();
            },
            () = replica.closed() => return not_leader(),
            Some((pending, result)) = rounds.next(), if !rounds.is_empty() => {
                if let Err(reason) = on_round(coordinator, pending, result) {
                    return reason;
                }
            }
            Some(Removal { group, members, .. }) = removals.next(), if !removals.is_empty() => {
                coordinator.finish_removal(&group, &members);
            }
            _ = ticker.tick(), if coordinator.needs_ticks() => {
                is_tick = true;
                coordinator.offer_all();
                let expired = coordinator.tick().into_iter();
                queued_removals.extend(expired.map(|(group, members)| Removal {
                    group,
                    members,
                    reason: RemovalReason::Expired,
                }));
            }
            changed = replica.state().changed(), if next_update.is_none() => {
                let notified = update_sessions(coordinator, changed).await;
                next_update = Some(Instant::now() + UPDATE_INTERVAL + UPDATE_COST * notified);
            }
            Some(()) = OptionFuture::from(update_pause) => next_update = None,
            () = coordinator.work.notified() => {}
        }
    }
}

/// Passes changes on to the sessions. Returns the number of members that may get a message.
async fn update_sessions(coordinator: &Coordinator, changed: ChangedGroups) -> u32 {
    let names = match changed {
        ChangedGroups::All => coordinator.group_names(),
        ChangedGroups::Names(names) => names.into_iter().collect(),
    };
    let mut notified = 0;
    for some in names.chunks(GROUPS_PER_YIELD.get()) {
        let counts = some.iter().map(|name| coordinator.update_and_notify(name));
        notified += counts.sum::<usize>();
        tokio::task::yield_now().await;
    }
    u32::try_from(notified).unwrap_or(u32::MAX)
}

async fn run_round(
    coordinator: &Coordinator,
    pending: PendingRound,
) -> (PendingRound, Result<u64, Refused>) {
    qute_metrics::broker::GROUP_CONFIRM_ROUNDS.increment(1);
    let result = coordinator.replica.confirm(ROUND_TIMEOUT).await;
    (pending, result)
}

/// # Errors
/// The replica no longer leads in the coordinator's term.
fn on_round(
    coordinator: &Coordinator,
    pending: PendingRound,
    result: Result<u64, Refused>,
) -> Result<(), v1::Error> {
    let refused = match result {
        Ok(term) if term == coordinator.term => {
            coordinator.finish_round(pending);
            return Ok(());
        }
        Ok(_) => Refused::NotLeader(None),
        Err(refused) => refused,
    };
    let partition = coordinator.partition();
    let error = coordinator.context.refusal(refused, partition);
    if refused == Refused::NotReady {
        tracing::warn!(
            %partition,
            "a coordinator reaches no majority of its replicas; its members have to find another one"
        );
        qute_env::reached("groups.coordinator_without_quorum");
        coordinator.fail_round(pending, &error);
        return Ok(());
    }
    Err(error)
}

/// Proposes the removal. Returns when it has been applied, or when it is certain that it never will
/// be.
async fn remove_members(coordinator: &Coordinator, removal: Removal) -> Removal {
    let is_expiry = removal.reason == RemovalReason::Expired;
    // The join that replaces the member has been proposed already. An empty expiry that is applied
    // after it shows that its result can no longer change.
    let members = removal.members.iter().filter(|_| is_expiry);
    let members: Vec<MemberEpoch> = members
        .map(|(id, epoch)| MemberEpoch {
            member_id: id.to_wire(),
            member_epoch: *epoch,
        })
        .collect();
    let count = members.len();
    let expiry = ExpireMembers {
        group: removal.group.to_string(),
        members,
    };
    let propose = || coordinator.command(Command::Expire(expiry.clone()));
    match propose_until_decided(!is_expiry, propose).await {
        Ok(_) if is_expiry => {
            let count = u64::try_from(count).unwrap_or(u64::MAX);
            qute_env::reached("groups.member_expired");
            qute_metrics::broker::GROUP_EXPIRIES.increment(count);
            let ids = removal.members.iter().map(|(id, _)| id.to_string());
            tracing::info!(
                group = &*removal.group,
                members = ids.collect::<Vec<_>>().join(", "),
                "members expired"
            );
        }
        Ok(_) => {}
        Err(refused) => {
            tracing::debug!(
                group = &*removal.group,
                error = refused.message,
                "the removal of members was refused"
            );
        }
    }
    removal
}

/// Proposes a command that may be applied twice, until it is certain what came of every proposal.
///
/// A command with an unknown result can be applied much later, but not after a command that was
/// proposed after it in the same term. `is_undecided` says that such a command exists already.
async fn propose_until_decided<T, F>(
    mut is_undecided: bool,
    mut propose: impl FnMut() -> F,
) -> Result<T, v1::Error>
where
    F: Future<Output = Result<T, v1::Error>>,
{
    loop {
        match propose().await {
            Err(refused) if is_undecided || refused.code() == ErrorCode::OutcomeUnknown => {
                is_undecided = true;
                tracing::debug!(
                    error = refused.message,
                    "the result is unknown; trying again"
                );
                tokio::time::sleep(PROPOSAL_RETRY).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of proposals and the final result.
    async fn proposals(
        is_undecided: bool,
        results: &[Result<(), ErrorCode>],
    ) -> (usize, Result<(), ErrorCode>) {
        let mut left = results.iter();
        let propose = || {
            let result = left.next().expect("one proposal too many");
            std::future::ready(result.map_err(|code| v1::Error::new(code, "refused")))
        };
        let result = propose_until_decided(is_undecided, propose).await;
        let proposed = results.len() - left.len();
        (proposed, result.map_err(|refused| refused.code()))
    }

    // S26: otherwise it could be applied after its member has got a session again.
    #[tokio::test(start_paused = true)]
    async fn s26_proposal_with_unknown_result_is_repeated_until_one_is_applied() {
        use ErrorCode::{NotReady, OutcomeUnknown, Overloaded};
        let unknown = Err(OutcomeUnknown);
        let results = [unknown, Err(NotReady), unknown, Ok(())];
        assert_eq!(proposals(false, &results).await, (4, Ok(())));
        assert_eq!(
            proposals(true, &[Err(Overloaded), Ok(())]).await,
            (2, Ok(()))
        );
        // A refusal without an earlier proposal is final: nothing was written.
        let refused = Err(Overloaded);
        assert_eq!(proposals(false, &[refused]).await, (1, refused));
        assert_eq!(proposals(false, &[Ok(())]).await, (1, Ok(())));
    }
}
