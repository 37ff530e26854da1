//! How one partition is fetched, and which replica is asked.
//!
//! | what happens | at a leader | at a follower |
//! | --- | --- | --- |
//! | metadata name a newer leader | it is asked at once | nothing changes |
//! | the broker refuses, is silent, or its stream breaks | a newer leader at once, or a pause | the leader at once |
//! | the broker seems dead | nothing changes | the leader at once |
//! | the replica is damaged | a follower at once, in any rack, if the offset is known to exist | the leader at once |

use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::BrokerId;
use qute_proto::v1::Fingerprint;
use tokio::time::Instant;

use super::archive::ArchiveHandle;
use super::stream::FetchStream;
use crate::net::Backoff;
use crate::partitions::Claim;
use crate::routing::{Leader, Replica, Topic, View, choose_replica};

/// A replica that was asked for a partition.
pub(super) struct Subscription {
    pub(super) id: u64,
    pub(super) stream: Arc<FetchStream>,
    pub(super) is_follower: bool,
    /// The leader that was known at that time.
    pub(super) leader: Option<Leader>,
    pub(super) asked_at: Instant,
    /// The broker has to answer by then. `None` once it has.
    pub(super) answer_by: Option<Instant>,
}

pub(super) enum SourceRoute {
    /// Nothing has to be fetched.
    Idle,
    Subscribed(Subscription),
    /// The last attempt has failed.
    Waiting {
        until: Instant,
        leader: Option<Leader>,
    },
}

/// How one partition is fetched.
pub(super) struct Source {
    pub(super) claim: Claim,
    /// The topic as it was when the partition was assigned.
    pub(super) topic: Arc<Topic>,
    /// Of the present subscription.
    pub(super) generation: u64,
    /// The present subscription fetches no records.
    pub(super) only_checks: bool,
    /// The record that is fetched again, because a broker does not check fingerprints.
    pub(super) reread: Option<Fingerprint>,
    pub(super) route: SourceRoute,
    /// A follower that is asked while the leader serves.
    pub(super) trial: Option<Subscription>,
    pub(super) backoff: Backoff,
    /// How often in a row a broker has refused an offset, or has sent batches that cannot be right.
    pub(super) refusals: u32,
    /// Since when no replica serves the partition, not counting the time before the last subscription.
    pub(super) unserved_since: Option<Instant>,
    pub(super) unserved_before: Duration,
    /// Replicas that could not read the next records, and those that have failed in their place.
    pub(super) damaged: Vec<BrokerId>,
    /// No follower is asked until then.
    pub(super) leader_until: Option<Instant>,
    /// A follower has sent nothing since the last check.
    pub(super) is_quiet: bool,
    /// The leader's high watermark at the last check, if the follower was quiet.
    pub(super) leader_end: Option<u64>,
    /// A leader is looking up the offset of a time.
    pub(super) is_looking_up: bool,
    /// Set while the archive is read. No replica is asked then.
    pub(super) archive: Option<ArchiveHandle>,
}

impl Source {
    pub(super) fn new(claim: Claim, topic: Arc<Topic>, backoff: Backoff) -> Self {
        Self {
            claim,
            topic,
            generation: 0,
            only_checks: false,
            reread: None,
            route: SourceRoute::Idle,
            trial: None,
            backoff,
            refusals: 0,
            unserved_since: None,
            unserved_before: Duration::ZERO,
            damaged: Vec::new(),
            leader_until: None,
            is_quiet: false,
            leader_end: None,
            is_looking_up: false,
            archive: None,
        }
    }

    pub(super) fn partition(&self) -> u32 {
        self.claim.id.partition
    }

    pub(super) fn subscription(&self) -> Option<&Subscription> {
        match &self.route {
            SourceRoute::Subscribed(subscription) => Some(subscription),
            SourceRoute::Idle | SourceRoute::Waiting { .. } => None,
        }
    }

    pub(super) fn is_at_follower(&self) -> bool {
        self.subscription().is_some_and(|one| one.is_follower)
    }

    /// The leader that the present route was chosen by.
    pub(super) fn known_leader(&self) -> Option<Leader> {
        match &self.route {
            SourceRoute::Subscribed(subscription) => subscription.leader,
            SourceRoute::Waiting { leader, .. } => *leader,
            SourceRoute::Idle => None,
        }
    }

    /// A follower has failed. In place of a damaged leader it would be chosen again at once, so it is avoided, too.
    pub(super) fn pass_over(&mut self, follower: BrokerId) {
        if !self.damaged.is_empty() && !self.damaged.contains(&follower) {
            self.damaged.push(follower);
        }
    }

    /// The replica to ask, if there is one. Those that are damaged are avoided.
    pub(super) fn choose(&self, view: &View, rack: Option<&str>) -> Option<Replica> {
        let topic = view.topic_by_id(&self.topic.name, self.topic.id)?;
        let present = self.subscription().map(|present| present.stream.broker);
        choose_replica(view, topic, self.partition(), rack, present, &self.damaged)
    }
}
