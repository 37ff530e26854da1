//! A member of a group: what it does under both protocols, and what it tells the checkers.
//!
//! Like Java's client, it keeps its partitions while it finds no coordinator. It commits before each heartbeat, so a stale one tries to
//! commit before it learns its fate.

mod classic;
mod consumer;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use qute_kafka_testing::ResponseError::{
    self, FencedInstanceId, FencedMemberEpoch, IllegalGeneration, MemberIdRequired,
    OffsetOutOfRange, RebalanceInProgress, StaleMemberEpoch, UnknownMemberId, UnreleasedInstanceId,
};
use qute_kafka_testing::{Bootstrap, Connection, Reader, error_of, requests, text};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::commits::Membership;
use super::group::Group;
use super::rebalances::Session;
use super::{GROUP, Run, TOPIC};
use crate::jobs::up_to;

pub(super) struct Member {
    pub(super) number: usize,
    pub(super) sigterm: CancellationToken,
    run: Arc<Run>,
    group: Arc<Group>,
    instance: Option<String>,
    is_classic: bool,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    id: String,
    /// The generation, or the member epoch.
    epoch: i32,
    owned: BTreeSet<i32>,
    /// `None` while it has to join.
    current: Option<Membership>,
    /// It has lost its coordinator since its last heartbeat.
    is_returning: bool,
    readers: BTreeMap<i32, Reader>,
}

impl Member {
    pub(super) fn new(group: &Arc<Group>, instance: Option<String>, is_classic: bool) -> Self {
        let [session_timeout, rebalance_timeout] = match (is_classic, group.is_steady()) {
            (true, false) => [6, 6],
            (true, true) => [30, 8],
            // The coordinator chooses this session timeout.
            (false, _) => [45, 10],
        }
        .map(Duration::from_secs);
        let number = group
            .owners
            .lock()
            .add(instance.clone(), session_timeout.min(rebalance_timeout));
        Self {
            number,
            sigterm: CancellationToken::new(),
            run: Arc::clone(&group.run),
            group: Arc::clone(group),
            instance,
            is_classic,
            session_timeout,
            rebalance_timeout,
            id: if is_classic {
                String::new()
            } else {
                format!("member{number}")
            },
            epoch: 0,
            owned: BTreeSet::new(),
            current: None,
            is_returning: false,
            readers: BTreeMap::new(),
        }
    }

    /// Returns once it has left after [`Self::sigterm`].
    pub(super) async fn main(mut self) -> Result<()> {
        let mut heartbeats = (!self.is_classic).then(consumer::Heartbeats::random);
        let kind = heartbeats
            .as_ref()
            .map_or(self.assignor(), consumer::Heartbeats::kind);
        self.note(&format!(
            "starts as {kind}, with the instance {:?}",
            self.instance
        ));
        self.run.count(&format!("members.{kind}"), 1);
        while let Err(error) = self.with_coordinator(&mut heartbeats).await {
            self.is_returning = true;
            let retried = Bootstrap::back_off(error).await;
            retried.with_context(|| format!("member {} at {:?}", self.number, self.run.now()))?;
        }
        Ok(())
    }

    async fn with_coordinator(
        &mut self,
        heartbeats: &mut Option<consumer::Heartbeats>,
    ) -> Result<()> {
        let mut coordinator = self.run.bootstrap.coordinator(self.group.name).await?;
        while !self.sigterm.is_cancelled() {
            let result = match heartbeats.as_mut() {
                Some(heartbeats) => heartbeats.step(self, &mut coordinator).await,
                None => self.classic_step(&mut coordinator).await,
            };
            match error_of(&result) {
                Some(MemberIdRequired) => {}
                Some(RebalanceInProgress) => {
                    self.change("has to join")?;
                    self.current = None;
                }
                Some(error @ (UnknownMemberId | IllegalGeneration | FencedMemberEpoch)) => {
                    self.lose(error)?;
                    sleep(up_to(200)).await;
                }
                Some(error @ (FencedInstanceId | UnreleasedInstanceId)) => {
                    self.lose(error)?;
                    // Its program ends, and is started again.
                    sleep(up_to(5000)).await;
                }
                _ => result?,
            }
        }
        self.own(BTreeSet::new());
        let left = match self.is_classic {
            true => self.classic_leave(&mut coordinator).await,
            false => consumer::leave(self, &mut coordinator).await,
        };
        match error_of(&left) {
            Some(UnknownMemberId | FencedInstanceId | ResponseError::GroupIdNotFound) => Ok(()),
            _ => left,
        }
    }

    fn note(&self, what: &str) {
        self.group.note(self.number, what);
    }

    fn lose(&mut self, error: ResponseError) -> Result<()> {
        self.change(&format!("gets {error}"))?;
        self.run.count(&format!("members.{error}"), 1);
        self.own(BTreeSet::new());
        self.current = None;
        self.epoch = 0;
        if self.is_classic && error != IllegalGeneration {
            self.id.clear();
        }
        Ok(())
    }

    fn own(&mut self, partitions: BTreeSet<i32>) {
        if partitions != self.owned {
            self.note(&format!("owns {partitions:?}"));
        }
        self.readers.retain(|it, _| partitions.contains(it));
        self.group.owners.lock().set(self.number, &partitions);
        self.owned = partitions;
    }

    fn set_epoch(&mut self, epoch: i32, call: &Range<Duration>, has_leader: bool) -> Result<()> {
        self.epoch = epoch;
        self.run.count_judged("epochs", 1, 0);
        let may_lag = !has_leader && !self.owned.is_empty();
        self.group
            .epochs
            .lock()
            .check(self.number, epoch, call, may_lag)
    }

    /// The answer to `call` lets it commit its partitions.
    fn begin(&mut self, call: Range<Duration>, has_leader: bool) {
        let membership = Membership {
            member: self.number,
            epoch: self.epoch,
            has_leader,
            partitions: self.owned.clone(),
            call,
        };
        if !self.group.is_steady() {
            self.run.commits.lock().begin(membership.clone());
        }
        self.current = Some(membership);
    }

    /// The answer to a request that was sent at `asked` leaves it nothing to revoke.
    fn confirm(&self, asked: Duration) -> Result<()> {
        let is_alone = self
            .group
            .owners
            .lock()
            .confirm(self.number, asked, self.run.now())?;
        self.run.count_judged(
            "owners",
            (!self.owned.is_empty()).into(),
            (!is_alone).into(),
        );
        Ok(())
    }

    /// A heartbeat has changed nothing.
    fn renew(&mut self, asked: Duration) {
        if self.group.is_steady() {
            self.count_return();
            let session = Session {
                epoch: self.epoch,
                is_owner: !self.owned.is_empty(),
                renewed_at: asked,
                timeout: self.session_timeout,
            };
            self.run.rebalances.lock().renew(self.number, session);
        }
    }

    /// It sees a step of a rebalance.
    fn change(&mut self, what: &str) -> Result<()> {
        self.note(what);
        if self.group.is_steady() {
            self.count_return();
            self.run.rebalances.lock().change(self.run.now())?;
        }
        Ok(())
    }

    fn count_return(&mut self) {
        let rebalances = self.run.rebalances.lock();
        if std::mem::take(&mut self.is_returning) && rebalances.is_stable() {
            let is_late = !rebalances.are_in_time(self.run.now());
            self.run.count_judged("rebalances", 1, is_late.into());
        }
    }

    /// Reads each partition once, and commits.
    async fn work(&mut self, coordinator: &mut Connection) -> Result<()> {
        if self.group.is_steady() || self.owned.is_empty() {
            sleep(up_to(2000)).await;
            return Ok(());
        }
        let run = &self.run;
        for &partition in &self.owned {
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
        self.commit(coordinator).await
    }

    async fn commit(&self, coordinator: &mut Connection) -> Result<()> {
        let membership = self.current.as_ref().context("it has not joined")?;
        let offsets = Vec::from_iter(
            self.readers
                .iter()
                .map(|(&partition, it)| (partition, it.position)),
        );
        let (index, is_stale) = self
            .run
            .commits
            .lock()
            .send(membership, &offsets, self.run.now());
        tracing::info!(index, is_stale, ?offsets, "the member commits");
        self.run.count("stale_commits_sent", is_stale.into());
        let mut request = requests::offset_commit(GROUP, &self.id, self.epoch, TOPIC, &offsets);
        request.group_instance_id = self.instance.as_deref().map(text);
        for partition in &mut request.topics[0].partitions {
            partition.committed_metadata = Some(text(&index.to_string()));
        }
        let committed = coordinator.commit(&request).await;
        // The next heartbeat brings the epoch.
        if !self.is_classic && error_of(&committed) == Some(StaleMemberEpoch) {
            return Ok(());
        }
        committed?;
        self.run.count("commits", 1);
        self.run.commits.lock().acknowledge(index, self.run.now())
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
