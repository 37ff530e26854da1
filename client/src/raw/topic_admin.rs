//! Trials of changes to topics, and automatic creation that respects an earlier refusal.

use futures::future::BoxFuture;
use qute_proto::ids::TopicId;
use qute_proto::v1::{self, CreationMode};
use tokio::time::Instant;

use super::{Consent, Topic};
use crate::admin::{TopicChanges, TopicDescription, TopicSpec};
use crate::client::Client;
use crate::env;
use crate::error::Result;
use crate::routing::Destination;

/// It exists only from feature level 5 on, because older brokers would take a trial for the change itself.
/// Each call needs the right of the change.
#[derive(Clone, Copy)]
pub struct TopicAdmin<'a> {
    client: &'a Client,
}

impl<'a> TopicAdmin<'a> {
    /// `consent` is that of the client's cluster, and proves its level.
    #[must_use]
    pub fn new(client: &'a Client, consent: Consent) -> Option<Self> {
        consent.can_be_given().then_some(Self { client })
    }

    /// Fails as [`Client::create_topic`] would, apart from quotas. Returns how many replicas each partition would get.
    pub async fn validate_creation(self, spec: &TopicSpec) -> Result<usize> {
        let answer = self.create(spec, CreationMode::ValidateOnly).await?;
        let partitions = answer.topic.unwrap_or_default().partitions;
        Ok(partitions.first().map_or(0, |it| it.replicas.len()))
    }

    /// Fails as [`Client::add_partitions`] would, apart from quotas.
    pub async fn validate_growth(self, topic: &Topic, partitions: u32) -> Result<()> {
        let request = v1::AddPartitionsRequest {
            name: topic.name().to_owned(),
            topic_id: topic.id().to_wire(),
            partitions,
            validate_only: true,
            ..Default::default()
        };
        let routing = &self.client.shared.routing;
        routing
            .ask(&Destination::Controller, self.deadline(), request)
            .await?;
        Ok(())
    }

    /// Fails as [`Client::alter_topic`] would.
    pub async fn validate_changes(self, topic: &Topic, changes: TopicChanges) -> Result<()> {
        let request = v1::AlterTopicRequest {
            name: topic.name().to_owned(),
            topic_id: topic.id().to_wire(),
            set: changes.set.into_iter().collect(),
            unset: changes.unset.into_iter().collect(),
            validate_only: true,
            ..Default::default()
        };
        let routing = &self.client.shared.routing;
        routing
            .ask(&Destination::Controller, self.deadline(), request)
            .await?;
        Ok(())
    }

    /// Notes in the cluster that this absent topic could not be created as it was declared.
    pub async fn note_refusal(self, name: &str) -> Result<()> {
        self.create(&TopicSpec::new(name), CreationMode::Refused)
            .await
            .map(drop)
    }

    /// As [`Client::create_topic`], but the topic is not found if its refusal is noted.
    pub async fn create_automatically(self, spec: &TopicSpec) -> Result<TopicDescription> {
        let created = self.create(spec, CreationMode::Automatic).await?;
        let id = created
            .topic
            .and_then(|it| TopicId::from_wire(&it.topic_id));
        self.client
            .admin()
            .until_usable(&spec.name, id, created.cluster_index, self.deadline())
            .await
    }

    fn create(
        self,
        spec: &TopicSpec,
        mode: CreationMode,
    ) -> BoxFuture<'a, Result<v1::CreateTopicResponse>> {
        let (request, deadline) = (spec.request(mode), self.deadline());
        let routing = &self.client.shared.routing;
        Box::pin(async move {
            Ok(routing
                .ask(&Destination::Controller, deadline, request)
                .await?)
        })
    }

    fn deadline(self) -> Instant {
        env::deadline(self.client.shared.config.call_timeout)
    }
}
