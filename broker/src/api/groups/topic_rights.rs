//! Checks the topics of each request that can move a committed offset, because retention deletes by offsets (S29).
//!
//! Removing an offset or a group needs no right to a topic: retention then keeps everything.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use qute_proto::access::Resource;
use qute_proto::ids::TopicId;
use qute_proto::topic::COMPACT_GROUP;
use qute_proto::v1::{self, ErrorCode};

use super::Inner;
use crate::api::rights::Rights;

/// Who moves the offsets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It needs a right to each topic.
    Reader,
    /// It may `reset` the group, and needs a right only to the topics whose retention waits for the group.
    Operator,
}

pub(super) fn topic_ids<'a>(ids: impl Iterator<Item = &'a Bytes>) -> BTreeSet<TopicId> {
    ids.filter_map(|it| TopicId::from_wire(it)).collect()
}

/// The topics in which a caller may not move offsets, each with the reason.
#[derive(Default)]
pub(super) struct Denials(BTreeMap<TopicId, String>);

impl Denials {
    /// For a request that is carried out whole or not at all.
    pub(super) fn check(self) -> Result<(), v1::Error> {
        match self.0.into_values().next() {
            Some(reason) => Err(v1::Error::new(ErrorCode::Denied, reason)),
            None => Ok(()),
        }
    }

    /// Only the first item of a topic gets the whole reason, because a request can have thousands.
    pub(super) fn refuse(&mut self, topic_id: &[u8]) -> Option<v1::OffsetCommitted> {
        let reason = self.0.get_mut(&TopicId::from_wire(topic_id)?)?;
        let reason = std::mem::replace(
            reason,
            "the caller may not commit offsets of this topic".to_owned(),
        );
        Some(v1::OffsetCommitted {
            offset: 0,
            error: Some(v1::Error::new(ErrorCode::Denied, reason)),
        })
    }

    /// Takes the denied items out of a request.
    pub(super) fn remove_from<T>(
        mut self,
        items: &mut Vec<T>,
        topic_id: fn(&T) -> &Bytes,
    ) -> Refusals {
        let mut refusals = Vec::with_capacity(items.len());
        items.retain(|item| {
            let refusal = self.refuse(topic_id(item));
            let is_kept = refusal.is_none();
            refusals.push(refusal);
            is_kept
        });
        Refusals(refusals)
    }
}

/// For each item of a request, its result if it was denied.
pub(super) struct Refusals(Vec<Option<v1::OffsetCommitted>>);

impl Refusals {
    /// Whether the request had items, and none is left.
    pub(super) fn cover_all(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(Option::is_some)
    }

    /// Adds the results of the other items, in the order of the request.
    pub(super) fn merge(self, others: Vec<v1::OffsetCommitted>) -> Vec<v1::OffsetCommitted> {
        let mut others = others.into_iter();
        self.0
            .into_iter()
            .filter_map(|it| it.or_else(|| others.next()))
            .collect()
    }
}

impl Inner {
    /// This broker's view can lack a new topic or a new name in `retention_groups`, so only a confirmed one excuses a missing right.
    ///
    /// # Errors
    /// `NOT_READY` if that is needed, and `__cluster` does not answer.
    pub(super) async fn denials(
        &self,
        rights: &Rights,
        group: &str,
        role: Role,
        topics: BTreeSet<TopicId>,
    ) -> Result<Denials, v1::Error> {
        let mut denials = Denials::default();
        if rights.allow_everything() {
            return Ok(denials);
        }
        let may_be_excused = role == Role::Operator && group != COMPACT_GROUP;
        let own_view = self.cluster.view();
        let is_in_doubt = topics.iter().any(|id| match own_view.topics_by_id.get(id) {
            Some(topic) => {
                may_be_excused && rights.missing_for_offsets(group, &topic.name).is_some()
            }
            None => !self.cluster.directory().topics.is_deleted(*id),
        });
        let confirmed;
        let view = if is_in_doubt {
            confirmed = Box::pin(self.cluster.metadata().confirmed_view())
                .await
                .ok();
            confirmed
                .as_ref()
                .and_then(|it| it.current())
                .ok_or_else(unconfirmed)?
        } else {
            &*own_view
        };
        for topic in topics.iter().filter_map(|id| view.topics_by_id.get(id)) {
            let waits = topic.settings.retention_groups.iter().any(|it| it == group);
            if (waits || !may_be_excused)
                && let Some((operation, name)) = rights.missing_for_offsets(group, &topic.name)
            {
                denials
                    .0
                    .insert(topic.id, rights.refuse(operation, Resource::Topic(&name)));
            }
        }
        Ok(denials)
    }
}

fn unconfirmed() -> v1::Error {
    let text = "the caller's rights to the topics cannot be checked, because `__cluster` does not answer; try again";
    v1::Error::new(ErrorCode::NotReady, text)
}
