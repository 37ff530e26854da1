//! An eager or cooperative member under the classic protocol. In a mixed group, the gateway reads its subscription and assigns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use qute_kafka_testing::ResponseError::{MemberIdRequired, RebalanceInProgress};
use qute_kafka_testing::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, SyncGroupRequest, consumer_protocol_assignment,
    consumer_protocol_subscription,
};
use qute_kafka_testing::protocol::{Decodable, Encodable};
use qute_kafka_testing::{Connection, check, requests, text};

use super::Member;

/// A join waits so much longer than a rebalance can take.
const JOIN_MARGIN: Duration = Duration::from_secs(4);
/// Its subscriptions name the last generation, so a member that joins again begins a rebalance.
const EMBEDDED_VERSION: i16 = 2;

impl Member {
    pub(super) fn assignor(&self) -> &'static str {
        if self.group.is_cooperative {
            "cooperative"
        } else {
            "eager"
        }
    }

    pub(super) async fn classic_step(&mut self, coordinator: &mut Connection) -> Result<()> {
        if self.current.is_none() {
            coordinator.timeout = self.rebalance_timeout + JOIN_MARGIN;
            return self.join(coordinator).await;
        }
        coordinator.timeout = self.run.bootstrap.timeout;
        self.work(coordinator).await?;
        // A real group leaves this to the leader and to members that revoke, and misses it if a static one is replaced just then.
        let partitions = usize::try_from(self.group.partitions())?;
        let assigned = self.group.assigned.lock().get(&self.epoch).copied();
        if assigned.is_some_and(|it| it < partitions) {
            return Err(RebalanceInProgress.into());
        }
        let heartbeat = requests::heartbeat(self.group.name, &self.id, self.epoch)
            .with_group_instance_id(self.instance.as_deref().map(text));
        let asked = self.run.now();
        check(coordinator.call(4, &heartbeat).await?.error_code)?;
        self.renew(asked);
        self.confirm(asked)
    }

    /// A static member sends nothing.
    pub(super) async fn classic_leave(&self, coordinator: &mut Connection) -> Result<()> {
        if self.instance.is_none() {
            let leave = LeaveGroupRequest::default()
                .with_group_id(text(self.group.name))
                .with_member_id(text(&self.id));
            check(coordinator.call(2, &leave).await?.error_code)?;
        }
        Ok(())
    }

    async fn join(&mut self, coordinator: &mut Connection) -> Result<()> {
        if !self.group.is_cooperative {
            self.own(BTreeSet::new());
        }
        let asked = self.run.now();
        let joined = coordinator.call(7, &self.join_request()?).await?;
        if matches!(check(joined.error_code), Ok(()) | Err(MemberIdRequired)) {
            self.id = joined.member_id.to_string();
        }
        check(joined.error_code)?;
        let has_leader = !joined.leader.is_empty();
        let kind = if has_leader { self.assignor() } else { "mixed" };
        self.change(&format!(
            "joins the {kind} generation {} as {}",
            joined.generation_id, self.id
        ))?;
        let joined_at = self.run.now();
        self.set_epoch(joined.generation_id, &(asked..joined_at), has_leader)?;

        let synced = coordinator.call(4, &self.assign(&joined)?).await?;
        check(synced.error_code)?;
        let mut partitions = BTreeSet::new();
        for it in decode::<ConsumerProtocolAssignment>(&synced.assignment)?.assigned_partitions {
            ensure!(
                it.topic.as_str() == self.group.topic,
                "it is assigned {it:?}"
            );
            partitions.extend(it.partitions);
        }
        self.run.count(&format!("joins.{kind}"), 1);
        let revokes = !self.owned.is_subset(&partitions);
        self.own(partitions);
        self.begin(joined_at..self.run.now(), has_leader);
        if revokes {
            self.current = None;
        }
        self.confirm(joined_at)
    }

    fn join_request(&self) -> Result<JoinGroupRequest> {
        let owned = consumer_protocol_subscription::TopicPartition::default()
            .with_topic(text(self.group.topic))
            .with_partitions(self.owned.iter().copied().collect());
        let subscription = ConsumerProtocolSubscription::default()
            .with_topics(vec![text(self.group.topic)])
            .with_owned_partitions(vec![owned])
            .with_generation_id(self.epoch);
        let request = requests::join_group(
            self.group.name,
            &self.id,
            self.assignor(),
            encode(&subscription)?.into(),
        );
        Ok(request
            .with_group_instance_id(self.instance.as_deref().map(text))
            .with_session_timeout_ms(self.session_timeout.as_millis().try_into()?)
            .with_rebalance_timeout_ms(self.rebalance_timeout.as_millis().try_into()?))
    }

    /// Only the leader is told the members. A partition is withheld until its owner has given it up.
    fn assign(&self, joined: &JoinGroupResponse) -> Result<SyncGroupRequest> {
        let mut members = BTreeMap::new();
        for member in &joined.members {
            let owned = decode::<ConsumerProtocolSubscription>(&member.metadata)?.owned_partitions;
            members.insert(
                member.member_id.as_str(),
                Vec::from_iter(owned.into_iter().flat_map(|it| it.partitions)),
            );
        }
        let mut targets =
            BTreeMap::from_iter((0..self.group.partitions()).zip(members.keys().cycle()));
        targets.retain(|partition, target| {
            members
                .iter()
                .all(|(id, owned)| id == *target || !owned.contains(partition))
        });
        if !members.is_empty() {
            let mut assigned = self.group.assigned.lock();
            let least = assigned.entry(self.epoch).or_insert(usize::MAX);
            *least = targets.len().min(*least);
        }
        let mut assignments = Vec::new();
        for id in members.keys() {
            let partitions = consumer_protocol_assignment::TopicPartition::default()
                .with_topic(text(self.group.topic))
                .with_partitions(
                    targets
                        .keys()
                        .copied()
                        .filter(|it| targets[it] == id)
                        .collect(),
                );
            let assignment =
                ConsumerProtocolAssignment::default().with_assigned_partitions(vec![partitions]);
            assignments.push((*id, encode(&assignment)?.into()));
        }
        Ok(
            requests::sync_group(self.group.name, &self.id, self.epoch, &assignments)
                .with_group_instance_id(self.instance.as_deref().map(text)),
        )
    }
}

fn encode(message: &impl Encodable) -> Result<Vec<u8>> {
    let mut bytes = EMBEDDED_VERSION.to_be_bytes().to_vec();
    message.encode(&mut bytes, EMBEDDED_VERSION)?;
    Ok(bytes)
}

fn decode<T: Decodable>(bytes: &[u8]) -> Result<T> {
    let (version, mut rest) = bytes
        .split_first_chunk::<2>()
        .context("a subscription or an assignment is empty")?;
    T::decode(&mut rest, i16::from_be_bytes(*version))
}
