//! Many groups at once: one member each, all reading one topic.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use qute_proto::v1::{CommitOffsetsRequest, FetchOffsetsRequest, Join, TopicSubscription};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use crate::member::{self, Coordinators, WireMember, response};
use crate::wait;

/// Calls under way at once.
const AT_ONCE: usize = 64;
const POLL: Duration = Duration::from_millis(20);

/// One member of each group; they go on until it is dropped, or their broker is gone.
#[derive(Debug)]
pub struct Fleet {
    members: Vec<Running>,
}

#[derive(Debug)]
struct Running {
    /// A commit for all partitions, whose offsets are to be filled in.
    commit: CommitOffsetsRequest,
    session: JoinHandle<Result<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.session.abort();
    }
}

/// Sends heartbeats and answers requests for an assignment until the session ends.
async fn keep_alive(mut member: WireMember) -> Result<()> {
    let period = Duration::from_millis(member.join.session_timeout_ms.into()) / 3;
    let (mut ticker, mut sequence) = (tokio::time::interval(period), 0);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticker.tick() => {
                sequence += 1;
                member.beat(sequence);
            }
            received = member.receive() => received?,
        }
        if member.update.assign.is_some() {
            member.take_all().await?;
        }
    }
}

/// Name of a group of the fleet.
#[must_use]
pub fn group(number: usize) -> String {
    format!("group-{number:06}")
}

impl Fleet {
    /// Joins that many groups, and waits until each member holds every partition of the topic.
    ///
    /// # Errors
    /// When a coordinator refuses, or doesn't get there.
    pub async fn join(
        coordinators: &Coordinators,
        topic: &TopicSubscription,
        groups: usize,
        session_timeout_ms: u32,
    ) -> Result<Self> {
        let join = |number: usize| {
            let coordinators = coordinators.clone();
            let topic = topic.clone();
            async move {
                let join = Join {
                    member_id: Bytes::from((number as u128 + 1).to_be_bytes().to_vec()),
                    client: "fleet".to_owned(),
                    ..member::join(&group(number), topic, session_timeout_ms)
                };
                let coordinator = coordinators.of(&join.group).await?;
                let mut member = WireMember::open(coordinator, join).await?;
                member.take_all().await?;
                let offsets = Vec::from_iter(member.claims().iter().map(|it| (it.0, it.1, 0)));
                let commit = member.commit_request(&offsets);
                let session = tokio::spawn(keep_alive(member));
                anyhow::Ok(Running { commit, session })
            }
        };
        let joined = stream::iter(0..groups).map(join).buffered(AT_ONCE);
        Ok(Self {
            members: joined.try_collect().await?,
        })
    }

    /// Each group commits this offset for all its partitions.
    ///
    /// # Errors
    /// When a commit is refused.
    pub async fn commit(&self, coordinators: &Coordinators, offset: u64) -> Result<()> {
        let commit = |number: usize| self.commit_one(coordinators, number, offset);
        let committed = stream::iter(0..self.members.len()).map(commit);
        committed.buffer_unordered(AT_ONCE).try_collect().await
    }

    /// The group of that number commits this offset for all its partitions.
    ///
    /// # Errors
    /// When the commit is refused, or there is no such group.
    pub async fn commit_one(
        &self,
        coordinators: &Coordinators,
        number: usize,
        offset: u64,
    ) -> Result<()> {
        let member = self.members.get(number).context("no such group")?;
        let mut coordinator = coordinators.briefly(&member.commit.group).await?;
        let mut request = member.commit.clone();
        request.offsets.iter_mut().for_each(|it| it.offset = offset);
        let answer = response(coordinator.commit_offsets(request)).await?;
        let refused = answer.results.iter().filter_map(|it| it.error.as_ref());
        let refused = answer.error.iter().chain(refused).next();
        ensure!(refused.is_none(), "{}: {refused:?}", member.commit.group);
        Ok(())
    }

    /// How many sessions have ended.
    #[must_use]
    pub fn ended(&self) -> usize {
        self.members
            .iter()
            .filter(|member| member.session.is_finished())
            .count()
    }
}

/// Waits until the coordinators of all groups serve, and wants this committed offset in each partition of
/// each.
///
/// # Errors
/// When one doesn't serve in time, or an offset is another.
pub async fn verify(
    coordinators: &Coordinators,
    groups: usize,
    partitions: u32,
    offset: u64,
) -> Result<()> {
    let end = Instant::now() + wait::LONG;
    loop {
        match verify_now(coordinators, groups, partitions, offset).await {
            Err(_) if Instant::now() < end => {
                // It may be another broker by now.
                coordinators.forget().await;
                tokio::time::sleep(POLL).await;
            }
            verified => return verified,
        }
    }
}

async fn verify_now(
    coordinators: &Coordinators,
    groups: usize,
    partitions: u32,
    offset: u64,
) -> Result<()> {
    let look = |number: usize| {
        let coordinators = coordinators.clone();
        async move {
            let group = group(number);
            let mut coordinator = coordinators.briefly(&group).await?;
            let request = FetchOffsetsRequest {
                group: group.clone(),
                partitions: Vec::new(),
            };
            let answer = response(coordinator.fetch_offsets(request)).await?;
            ensure!(answer.error.is_none(), "{group}: {:?}", answer.error);
            let right = answer.offsets.iter().all(|it| it.offset == offset);
            ensure!(
                right && answer.offsets.len() == partitions as usize,
                "{group}: {:?} instead of {offset}",
                answer.offsets
            );
            anyhow::Ok(())
        }
    };
    let looked = stream::iter(0..groups).map(look);
    looked.buffer_unordered(AT_ONCE).try_collect().await
}
