//! A member with `group.protocol=consumer`.
//!
//! Its heartbeats have only the fields that have changed, except after a failure. It revokes before it takes new partitions, can send
//! heartbeats while it does, and acknowledges each assignment at once.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use qute_kafka_testing::messages::ConsumerGroupHeartbeatRequest;
use qute_kafka_testing::{Connection, check, requests, text};

use super::Member;
use crate::jobs::one_of;

#[derive(Default)]
pub(super) struct Heartbeats {
    has_pattern: bool,
    assignor: Option<&'static str>,
    assigned: BTreeSet<i32>,
    /// What the coordinator knows that the member owns. `None` after a failure.
    reported: Option<BTreeSet<i32>>,
    due: Duration,
}

impl Heartbeats {
    pub(super) fn random() -> Self {
        Self {
            has_pattern: one_of([false, false, true]),
            assignor: one_of([None, Some("uniform"), Some("range")]),
            ..Self::default()
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        if self.has_pattern {
            "consumer_with_pattern"
        } else {
            "consumer"
        }
    }

    pub(super) async fn step(
        &mut self,
        member: &mut Member,
        coordinator: &mut Connection,
    ) -> Result<()> {
        if member.current.is_none() {
            self.reported = None;
        } else if self.reported.as_ref() == Some(&member.owned) {
            member.work(coordinator).await?;
            if !member.owned.is_subset(&self.assigned) && one_of([true, true, false]) {
                member.own(&member.owned & &self.assigned);
            } else if member.run.now() < self.due {
                return Ok(());
            }
        }
        self.send(member, coordinator).await
    }

    async fn send(&mut self, member: &mut Member, coordinator: &mut Connection) -> Result<()> {
        let request = self.request(member)?;
        let is_full = self.reported.take().is_none();
        let asked = member.run.now();
        let answer = coordinator.call(1, &request).await?;
        check(answer.error_code)?;
        let call = asked..member.run.now();
        self.reported = Some(member.owned.clone());
        self.due = call.end + Duration::from_millis(answer.heartbeat_interval_ms.try_into()?);
        ensure!(
            !is_full || answer.assignment.is_some(),
            "a full heartbeat gets no assignment"
        );
        if let Some(assignment) = answer.assignment {
            self.assigned.clear();
            for it in assignment.topic_partitions {
                ensure!(
                    it.topic_id == member.group.topic_id.0,
                    "it is assigned another topic: {it:?}"
                );
                self.assigned.extend(it.partitions);
            }
        }
        let epoch = answer.member_epoch;
        if epoch == member.epoch && self.assigned == member.owned {
            member.renew(asked);
        } else {
            member.change(&format!("is assigned {:?} in epoch {epoch}", self.assigned))?;
            member.run.count("reconciliations", 1);
        }
        member.set_epoch(epoch, &call, false)?;
        if member.owned.is_subset(&self.assigned) {
            member.own(self.assigned.clone());
            member.confirm(asked)?;
        }
        member.begin(call, false);
        Ok(())
    }

    fn request(&self, member: &Member) -> Result<ConsumerGroupHeartbeatRequest> {
        let group = &member.group;
        let owned = (!member.owned.is_empty())
            .then(|| (group.topic_id, Vec::from_iter(member.owned.iter().copied())));
        let name = (!self.has_pattern).then_some(group.topic);
        let mut request = requests::consumer_heartbeat(
            group.name,
            &member.id,
            member.epoch,
            name.as_slice(),
            owned.as_slice(),
        )
        .with_instance_id(member.instance.as_deref().map(text));
        let Some(reported) = &self.reported else {
            // It also matches the topic of a table's snapshots, which has to stay hidden.
            let pattern = self.has_pattern.then(|| format!("{}.*", group.topic));
            return Ok(request
                .with_subscribed_topic_regex(pattern.as_deref().map(text))
                .with_server_assignor(self.assignor.map(text))
                .with_rebalance_timeout_ms(member.rebalance_timeout.as_millis().try_into()?));
        };
        if *reported == member.owned {
            request.topic_partitions = None;
        }
        Ok(request
            .with_subscribed_topic_names(None)
            .with_rebalance_timeout_ms(-1))
    }
}

/// A static member leaves its partitions to its successor.
pub(super) async fn leave(member: &Member, coordinator: &mut Connection) -> Result<()> {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(member.group.name))
        .with_member_id(text(&member.id))
        .with_instance_id(member.instance.as_deref().map(text))
        .with_member_epoch(if member.instance.is_some() { -2 } else { -1 });
    Ok(check(coordinator.call(1, &request).await?.error_code)?)
}
