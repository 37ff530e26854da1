//! Removes what groups no longer need: offsets that have not been used for a long time, and topics that
//! have been deleted.
//!
//! S29: which groups never expire follows from the feature level and the settings of topics, so
//! nothing expires without a confirmed view.

use std::collections::BTreeSet;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::group_state::{Group, Groups, PartitionState};
use qute_proto::internal::groups_command::Command;
use qute_proto::internal::{SelectiveSweep, SweepOffsets};
use tokio::time::{Instant, MissedTickBehavior};

use super::deleted_topics;
use super::partition::Coordinator;
use crate::cluster::metadata::features;
use crate::cluster::metadata::view::ClusterView;

const PERIOD_MIN: Duration = Duration::from_millis(200);
const PERIOD_MAX: Threshold<Duration> = Threshold::new(
    "groups.cleanup_period_max",
    Duration::from_secs(600),
    &[Duration::from_secs(2), Duration::from_secs(20)],
);
/// Expired offsets are looked for so many times within the retention time.
const RUNS_PER_RETENTION: u32 = 10;

/// Runs until it is dropped.
pub(super) async fn run(coordinator: &Coordinator) {
    let retention = coordinator.context.limits.offsets_retention;
    let period = (retention / RUNS_PER_RETENTION).clamp(PERIOD_MIN, PERIOD_MAX.get());
    let mut ticker = tokio::time::interval_at(Instant::now() + period, period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut deletions = coordinator.context.directory.topics.deletions();
    deleted_topics::remove(coordinator).await;
    loop {
        tokio::select! {
            _ = ticker.tick() => {
                remove_expired_offsets(coordinator, retention).await;
                deleted_topics::remove(coordinator).await;
            }
            Ok(()) = deletions.changed() => deleted_topics::remove(coordinator).await,
        }
    }
}

/// Whether the group is expired, or has expired offsets.
fn has_expired(group: &Group, is_expired: impl Fn(u64) -> bool) -> bool {
    let is_kept = |partition: &PartitionState| {
        partition
            .committed()
            .is_some_and(|it| !is_expired(it.time_ms))
    };
    // A group that has never had an assignment has no partitions.
    let has_no_offsets = group.partitions().committed() == 0;
    let mut partitions = group.partitions().iter();
    group.empty_since_ms().is_some_and(&is_expired)
        && (has_no_offsets || partitions.any(|(_, one)| !is_kept(one)))
}

/// The sweep under this view, without its retention time. `None` if it would have no effect, so that the log gets no entry.
fn needed_sweep(groups: &Groups, view: &ClusterView, cutoff_ms: u64) -> Option<SelectiveSweep> {
    let named = view
        .topics
        .values()
        .flat_map(|it| &it.settings.retention_groups);
    let named: BTreeSet<_> = named.filter(|name| groups.get(name).is_some()).collect();
    let sweep = SelectiveSweep {
        retention_ms: u64::MAX,
        keeps_work: view.feature_level >= features::RETENTION_GROUPS,
        kept_groups: named.into_iter().cloned().collect(),
    };
    let is_needed = groups.iter_after("").any(|(name, group)| {
        has_expired(group, |since_ms| since_ms <= cutoff_ms) && !group.is_kept_by(name, &sweep)
    });
    is_needed.then_some(sweep)
}

async fn remove_expired_offsets(coordinator: &Coordinator, retention: Duration) {
    let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    let clock = &coordinator.context.clock;
    let Some(cutoff_ms) = clock.confirmed().and_then(|it| it.cutoff_ms(retention_ms)) else {
        return;
    };
    let metadata = &coordinator.context.metadata;
    let sweep_by =
        |view: &ClusterView| coordinator.read(|groups| needed_sweep(groups, view, cutoff_ms));
    if sweep_by(&metadata.view()).is_none() {
        return;
    }
    let confirmed = metadata.confirmed_view().await.ok();
    let Some(sweep) = confirmed.and_then(|it| sweep_by(it.current()?)) else {
        return;
    };
    // S29: the command counts back from the time of its entry, which a wrong clock may have raised.
    let log = coordinator.replica.group().log();
    let entry_ms = clock.now_ms().max(log.last_time_ms());
    let retention_ms = retention_ms.max(entry_ms.saturating_sub(cutoff_ms));
    let command = match sweep.keeps_work {
        true => Command::SelectiveSweep(SelectiveSweep {
            retention_ms,
            ..sweep
        }),
        // S25: below feature level 4, no topic names a group either.
        false => Command::Sweep(SweepOffsets { retention_ms }),
    };
    if let Err(refused) = coordinator.command(command).await {
        tracing::debug!(error = refused.message, "expired offsets were not removed");
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::group_state::AppliedAt;
    use qute_proto::ids::MemberId;
    use qute_proto::internal::{JoinMember, LeaveMember};
    use qute_proto::v1;

    use super::*;

    #[test]
    fn group_without_partitions_expires_when_it_has_been_empty_for_the_retention_time() {
        let mut groups = Groups::default();
        let member_id = MemberId::random().to_wire();
        let join = v1::Join {
            group: "g".to_owned(),
            member_id: member_id.clone(),
            member_epoch: 1,
            assignors: vec![v1::AssignorVersion::default()],
            ..v1::Join::default()
        };
        let join = JoinMember {
            join: Some(join),
            ..JoinMember::default()
        };
        let at = |index, time_ms| AppliedAt { index, time_ms };
        groups.apply(at(1, 1000), Command::Join(join));
        let has_expired = |groups: &Groups, now_ms: u64| {
            let group = groups.get("g").unwrap();
            super::has_expired(group, |since_ms| now_ms - since_ms >= 500)
        };
        assert!(!has_expired(&groups, 9000), "it has a member");

        let leave = LeaveMember {
            group: "g".to_owned(),
            member_id,
            member_epoch: 1,
            ..LeaveMember::default()
        };
        groups.apply(at(2, 2000), Command::Leave(leave));
        assert_eq!(groups.get("g").unwrap().partitions().iter().count(), 0);
        assert!(!has_expired(&groups, 2499));
        assert!(has_expired(&groups, 2500));

        let sweep = SweepOffsets { retention_ms: 500 };
        groups.apply(at(3, 2500), Command::Sweep(sweep));
        assert!(groups.is_empty());
    }
}
