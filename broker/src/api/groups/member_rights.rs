//! Applies the rights to topics to the session of a member.
//!
//! A consumer stays in its group without them, and its offsets are refused one by one, so it goes on when the right returns.
//! A worker's session ends, because it could neither settle its jobs nor report new ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::TopicId;
use qute_proto::v1;
use tokio::sync::watch;

use super::topic_rights::{Denials, Role, topic_ids};
use super::{Inner, check};
use crate::api::rights::Rights;
use crate::consumer_groups::{CommandResult, MemberHandle};

/// A client with many partitions repeats a refused commit at once.
const DENIAL_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct MemberRights {
    service: Arc<Inner>,
    rights: Rights,
    pub(super) group: String,
    is_worker: bool,
    /// Empty for a consumer.
    worker_topics: watch::Sender<BTreeSet<TopicId>>,
}

impl MemberRights {
    pub(super) fn new(service: Arc<Inner>, rights: Rights, join: &v1::Join) -> Self {
        let member = Self {
            service,
            rights,
            group: join.group.clone(),
            is_worker: join.queue,
            worker_topics: watch::Sender::new(BTreeSet::new()),
        };
        member.subscribe(&join.topics);
        member
    }

    pub(super) fn subscribe(&self, topics: &[v1::TopicSubscription]) {
        if self.is_worker {
            self.worker_topics
                .send_replace(topic_ids(topics.iter().map(|it| &it.topic_id)));
        }
    }

    async fn denials(&self, topics: BTreeSet<TopicId>) -> Result<Denials, v1::Error> {
        self.service
            .denials(&self.rights, &self.group, Role::Reader, topics)
            .await
    }

    pub(super) async fn check_worker(&self) -> Result<(), v1::Error> {
        let topics = BTreeSet::clone(&self.worker_topics.borrow());
        self.denials(topics).await?.check()
    }

    /// Waits until [`Self::check_worker`] fails.
    pub(super) async fn worker_refused(&self) -> v1::Error {
        let (mut rights, mut topics) = (self.rights.clone(), self.worker_topics.subscribe());
        loop {
            if let Err(refused) = self.check_worker().await {
                return refused;
            }
            tokio::select! {
                biased;
                () = rights.changed() => {}
                Ok(()) = topics.changed() => {}
            }
        }
    }

    pub(super) async fn commit(
        &self,
        member: MemberHandle,
        mut offsets: Vec<v1::OffsetCommit>,
    ) -> CommandResult {
        let topics = topic_ids(offsets.iter().map(|it| &it.topic_id));
        let denials = self.denials(topics).await?;
        let refusals = denials.remove_from(&mut offsets, |it| &it.topic_id);
        if refusals.cover_all() {
            tokio::time::sleep(DENIAL_PAUSE).await;
            return Ok(refusals.merge(Vec::new()));
        }
        Ok(refusals.merge(member.commit(offsets).await?))
    }

    pub(super) async fn release(
        &self,
        member: MemberHandle,
        mut claims: Vec<v1::ClaimRelease>,
    ) -> CommandResult {
        let refusals = self.remove_offsets(&mut claims).await?;
        Ok(replace_denied(member.release(claims).await?, refusals))
    }

    pub(super) async fn leave(&self, member: MemberHandle, request: v1::Leave) -> CommandResult {
        let mut claims = request.claims;
        check::releases(&claims)?;
        if request.keep_place {
            // Only claims with an offset have a result.
            claims.retain(|it| it.offset.is_some());
            let denials = self.denials(committed_topics(&claims)).await?;
            let refusals = denials.remove_from(&mut claims, |it| &it.topic_id);
            return Ok(refusals.merge(member.keep_place(claims).await?));
        }
        let refusals = self.remove_offsets(&mut claims).await?;
        Ok(replace_denied(member.leave(claims).await?, refusals))
    }

    /// A claim is released without a denied offset, so that another member can have it. Returns the refusal of each claim.
    async fn remove_offsets(
        &self,
        claims: &mut [v1::ClaimRelease],
    ) -> Result<Vec<Option<v1::OffsetCommitted>>, v1::Error> {
        let mut denials = self.denials(committed_topics(claims)).await?;
        let remove = |claim: &mut v1::ClaimRelease| {
            let refusal = claim.offset.and_then(|_| denials.refuse(&claim.topic_id))?;
            claim.offset = None;
            Some(refusal)
        };
        Ok(claims.iter_mut().map(remove).collect())
    }
}

fn committed_topics(claims: &[v1::ClaimRelease]) -> BTreeSet<TopicId> {
    topic_ids(
        claims
            .iter()
            .filter(|it| it.offset.is_some())
            .map(|it| &it.topic_id),
    )
}

fn replace_denied(
    results: Vec<v1::OffsetCommitted>,
    refusals: Vec<Option<v1::OffsetCommitted>>,
) -> Vec<v1::OffsetCommitted> {
    let pairs = results.into_iter().zip(refusals);
    pairs
        .map(|(result, refusal)| refusal.unwrap_or(result))
        .collect()
}
