//! Members of a classic group. They commit before each heartbeat, so a stale one tries to commit before it learns its fate.
//!
//! Subscriptions and assignments are JSON, which the gateway has to pass on unread.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use qute_env::random::rng;
use qute_kafka_testing::ResponseError::{
    FencedInstanceId, IllegalGeneration, MemberIdRequired, OffsetOutOfRange, RebalanceInProgress,
    UnknownMemberId,
};
use qute_kafka_testing::messages::{JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest};
use qute_kafka_testing::{Bootstrap, Connection, Reader, check, error_of, requests, text};
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::commits::Membership;
use super::{GROUP, Run, TOPIC};
use crate::jobs::{one_of, up_to};
use crate::world::Process;

const SESSION_TIMEOUT_MS: i32 = 6000;
/// It exceeds the time for a rebalance, which is that of a session.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Subscription {
    slot: usize,
    owned: Vec<i32>,
    /// Of its last assignment. A changed subscription begins a rebalance.
    round: u64,
}

#[derive(Serialize, Deserialize)]
struct Assignment {
    slot: usize,
    round: u64,
    partitions: Vec<i32>,
    /// The partitions of all members together. Members join again while the topic has more.
    assigned: i32,
}

/// Kills, freezes and replaces members until the run ends. It never returns.
pub(super) async fn keep_members(run: &Arc<Run>) -> Result<()> {
    let is_static = [(); 3].map(|()| one_of([false, true]));
    let start = |slot: usize| {
        let process = run.cluster.program(&format!("member{slot}"));
        process.spawn(Member::new(run, slot, is_static[slot]).main());
        process
    };
    let mut members: [Arc<Process>; 3] = std::array::from_fn(start);
    sleep(up_to(10_000)).await;
    while run.goes_on() {
        let slot = one_of([0, 1, 2]);
        let old = Arc::clone(&members[slot]);
        old.set_frozen(true);
        let (is_replaced, is_thawed) = one_of([(true, false), (true, true), (false, true)]);
        tracing::info!(slot, is_replaced, is_thawed, "a member stops");
        if is_replaced {
            members[slot] = start(slot);
        }
        if is_thawed {
            sleep(up_to(14_000)).await;
            old.set_frozen(false);
            sleep(up_to(3000)).await;
        }
        if is_replaced {
            old.kill();
        }
        sleep(up_to(15_000)).await;
    }
    std::future::pending().await
}

struct Member {
    run: Arc<Run>,
    slot: usize,
    instance: Option<String>,
    id: String,
    generation: i32,
    round: u64,
    /// `None` while it has to join.
    current: Option<(Membership, Assignment)>,
    readers: BTreeMap<i32, Reader>,
}

impl Member {
    fn new(run: &Arc<Run>, slot: usize, is_static: bool) -> Self {
        Self {
            run: Arc::clone(run),
            slot,
            instance: is_static.then(|| format!("instance{slot}")),
            id: String::new(),
            generation: -1,
            round: 0,
            current: None,
            readers: BTreeMap::new(),
        }
    }

    async fn main(mut self) {
        loop {
            if let Err(error) = self.with_coordinator().await {
                let retried = Bootstrap::back_off(error).await;
                assert!(retried.is_ok(), "a member has failed: {retried:?}");
            }
        }
    }

    async fn with_coordinator(&mut self) -> Result<()> {
        let mut coordinator = self.run.bootstrap.coordinator(GROUP).await?;
        loop {
            let result = self.step(&mut coordinator).await;
            match error_of(&result) {
                Some(RebalanceInProgress | MemberIdRequired) => self.current = None,
                Some(error @ (UnknownMemberId | IllegalGeneration | FencedInstanceId)) => {
                    tracing::info!(%error, "the member has lost its partitions");
                    self.run.count(&format!("members.{error}"), 1);
                    self.current = None;
                    self.readers.clear();
                    if error != IllegalGeneration {
                        self.id.clear();
                    }
                    // A fenced program ends, and is started again.
                    sleep(up_to(if error == FencedInstanceId { 5000 } else { 200 })).await;
                }
                _ => result?,
            }
        }
    }

    async fn step(&mut self, coordinator: &mut Connection) -> Result<()> {
        let Some((membership, assignment)) = &self.current else {
            coordinator.timeout = JOIN_TIMEOUT;
            return self.join(coordinator).await;
        };
        let run = &self.run;
        coordinator.timeout = run.bootstrap.timeout;
        for &partition in &assignment.partitions {
            if let Entry::Vacant(entry) = self.readers.entry(partition) {
                let offset = run.committed(coordinator, partition).await?;
                entry.insert(Reader::new(&run.bootstrap, TOPIC, partition, offset.max(0)));
            }
        }
        try_join_all(
            self.readers
                .iter_mut()
                .map(|(&partition, reader)| read(run, partition, reader)),
        )
        .await?;
        sleep(up_to(1000)).await;
        self.commit(coordinator, membership).await?;
        if assignment.assigned < run.partitions.load(Relaxed) {
            return Err(RebalanceInProgress.into());
        }
        if self.instance.is_none() && run.goes_on() && rng().random_ratio(1, 40) {
            let leave = LeaveGroupRequest::default()
                .with_group_id(text(GROUP))
                .with_member_id(text(&self.id));
            check(coordinator.call(2, &leave).await?.error_code)?;
        }
        let heartbeat = requests::heartbeat(GROUP, &self.id, self.generation)
            .with_group_instance_id(self.instance.as_deref().map(text));
        Ok(check(coordinator.call(4, &heartbeat).await?.error_code)?)
    }

    async fn commit(&self, coordinator: &mut Connection, membership: &Membership) -> Result<()> {
        let offsets = Vec::from_iter(
            self.readers
                .iter()
                .map(|(&partition, it)| (partition, it.position)),
        );
        if offsets.is_empty() {
            return Ok(());
        }
        let (index, is_stale) = self
            .run
            .commits
            .lock()
            .send(membership, &offsets, Instant::now());
        tracing::info!(index, is_stale, ?offsets, "the member commits");
        self.run.count("stale_commits_sent", is_stale.into());
        let mut request =
            requests::offset_commit(GROUP, &self.id, self.generation, TOPIC, &offsets);
        request.group_instance_id = self.instance.as_deref().map(text);
        for partition in &mut request.topics[0].partitions {
            partition.committed_metadata = Some(text(&index.to_string()));
        }
        coordinator.commit(&request).await?;
        self.run.count("commits", 1);
        self.run.commits.lock().acknowledge(index, Instant::now())
    }

    async fn join(&mut self, coordinator: &mut Connection) -> Result<()> {
        let assignor = if self.run.is_cooperative {
            "cooperative"
        } else {
            "eager"
        };
        self.readers.retain(|_, _| self.run.is_cooperative);
        let subscription = Subscription {
            slot: self.slot,
            owned: self.readers.keys().copied().collect(),
            round: self.round,
        };
        let request = requests::join_group(
            GROUP,
            &self.id,
            assignor,
            serde_json::to_vec(&subscription)?.into(),
        )
        .with_group_instance_id(self.instance.as_deref().map(text))
        .with_session_timeout_ms(SESSION_TIMEOUT_MS)
        .with_rebalance_timeout_ms(SESSION_TIMEOUT_MS);
        let asked = Instant::now();
        let joined = coordinator.call(7, &request).await?;
        let joining = asked..Instant::now();
        if matches!(check(joined.error_code), Ok(()) | Err(MemberIdRequired)) {
            (self.id, self.generation) = (joined.member_id.to_string(), joined.generation_id);
        }
        check(joined.error_code)?;
        let synced = coordinator.call(4, &self.assign(&joined)?).await?;
        check(synced.error_code)?;
        let assignment: Assignment = serde_json::from_slice(&synced.assignment)?;
        ensure!(
            assignment.slot == self.slot,
            "got the assignment of another member"
        );
        tracing::info!(self.id, self.generation, assignment.round, ?assignment.partitions, "the member has joined");
        self.round = assignment.round;
        self.readers
            .retain(|it, _| assignment.partitions.contains(it));
        let membership = Membership {
            round: self.round,
            member: self.id.clone(),
            instance: self.instance.clone(),
            joining,
        };
        self.run.commits.lock().begin(membership.clone());
        self.run.count(&format!("joins.{assignor}"), 1);
        self.current = Some((membership, assignment));
        Ok(())
    }

    /// Only the leader is told the members. A partition is withheld until its owner has given it up.
    fn assign(&self, joined: &JoinGroupResponse) -> Result<SyncGroupRequest> {
        let mut members = BTreeMap::new();
        for member in &joined.members {
            members.insert(
                member.member_id.as_str(),
                serde_json::from_slice::<Subscription>(&member.metadata)?,
            );
        }
        let mut targets =
            BTreeMap::from_iter((0..self.run.partitions.load(Relaxed)).zip(members.keys().cycle()));
        targets.retain(|partition, target| {
            members
                .iter()
                .all(|(id, it)| id == *target || !it.owned.contains(partition))
        });
        let round = self.run.commits.lock().next_round();
        let mut assignments = Vec::new();
        for (id, subscription) in &members {
            let partitions = targets
                .keys()
                .copied()
                .filter(|it| targets[it] == id)
                .collect();
            let assignment = Assignment {
                slot: subscription.slot,
                round,
                partitions,
                assigned: targets.len().try_into()?,
            };
            assignments.push((*id, serde_json::to_vec(&assignment)?.into()));
        }
        Ok(
            requests::sync_group(GROUP, &self.id, self.generation, &assignments)
                .with_group_instance_id(self.instance.as_deref().map(text)),
        )
    }
}

async fn read(run: &Run, partition: i32, reader: &mut Reader) -> Result<()> {
    let position = reader.position;
    let polled = reader.poll().await;
    if error_of(&polled) == Some(OffsetOutOfRange) {
        reader.position = reader.list_offset(requests::EARLIEST).await?;
        ensure!(
            reader.position > position,
            "offset {position} of partition {partition} is not out of range"
        );
        return Ok(());
    }
    for (offset, record) in (position..).zip(polled?) {
        ensure!(
            record.offset == offset,
            "partition {partition} has a gap at {offset}"
        );
        run.records
            .lock()
            .handle((partition, offset), &record.text())?;
    }
    Ok(())
}
