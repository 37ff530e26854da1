//! Holds back the end of a member's stream while a crashed member may have unread records (S27).
//!
//! A crashed member keeps its partitions until its session expires. So a member that has read its own partitions polls
//! the description of the group, until each other member
//!
//! - has no partition whose committed offset is below the end or above a fork, or
//! - has committed since the previous poll, or
//! - has outlived its session timeout under one coordinator.
//!
//! Every live member meets the last condition, so members never wait for each other for ever. A crashed one expires
//! first. That raises the generation, and the session drops the check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::v1;
use tracing::{debug, warn};

use super::claims::read_partitions;
use super::session::{MemberTopics, by_partition};
use super::start::CommittedOffsets;
use super::{LONG_WAIT, Member};
use crate::admin::{ListedOffset, Lookup, OffsetSpec, check_positions, list_offsets};
use crate::client::Shared;
use crate::env;
use crate::error::{Code, Result};
use crate::record::Position;
use crate::routing::Destination;
use crate::trace::{self, WarningLimit};

/// The first and the longest pause between two polls.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a coordinator may take to remove a member whose session has expired.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5);
/// Limit of asking the leaders of a topic for its ends. Without an answer, its partitions count as unread.
const ENDS_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module header.
pub(super) struct EndCheck {
    shared: Arc<Shared>,
    group: String,
    member: Bytes,
    pub(super) generation: u64,
    topics: MemberTopics,
    until: Position,
    has_archive: bool,
}

impl EndCheck {
    /// `None` if the member has no end, or waits for partitions.
    pub(super) fn of(member: &Member, shared: &Arc<Shared>) -> Option<Self> {
        Some(Self {
            generation: member.complete_generation?,
            until: member.settings.until?,
            shared: Arc::clone(shared),
            group: member.settings.group.clone(),
            member: member.id.to_wire(),
            topics: member.topics.clone(),
            has_archive: member.partitions.has_archive,
        })
    }

    /// Waits until the stream may end.
    ///
    /// # Errors
    /// The coordinator refuses for good to describe the group.
    pub(super) async fn run(self) -> Result<()> {
        let mut group = self.describe().await?;
        let mut suspects = std::mem::take(&mut group.members);
        suspects.retain(|other| other.member_id != self.member);
        let mut ends = self
            .ends(suspects.iter().flat_map(partitions_of).collect())
            .await;
        let mut before = by_partition(group.offsets.clone());
        self.find_forks(&mut ends, &before).await;
        let (mut watched, mut pause) = (Duration::ZERO, PAUSE_FIRST);
        let mut warnings = WarningLimit::default();
        loop {
            let offsets = by_partition(group.offsets);
            suspects.retain(|other| {
                let timeout = Duration::from_millis(other.session_timeout_ms.into());
                has_unread(other, &ends, &offsets)
                    && watched < timeout + EXPIRY_MARGIN
                    && read_partitions(&other.claims).all(|it| offsets.get(&it) == before.get(&it))
            });
            if suspects.is_empty() {
                return Ok(());
            }
            if watched >= LONG_WAIT && warnings.is_due() {
                warn!(target: trace::GROUP, group = self.group, "another member has unread records and does not commit: this one waits to see whether its session expires");
            }
            tokio::time::sleep(pause).await;
            let next = self.describe().await?;
            // Only pauses count, so a stalled coordinator adds nothing. S26: a new one grants a full timeout.
            watched = match next.coordinator_epoch == group.coordinator_epoch {
                true => watched + pause,
                false => Duration::ZERO,
            };
            // A release or a forced reset changes offsets, too, and proves no member alive.
            before = match next.claims == group.claims {
                true => offsets,
                false => by_partition(next.offsets.clone()),
            };
            for other in &mut suspects {
                if let Some(newer) = next
                    .members
                    .iter()
                    .find(|it| it.member_id == other.member_id)
                {
                    other.clone_from(newer);
                }
            }
            (group, pause) = (next, (pause * 2).min(PAUSE_MAX));
        }
    }

    /// Waits for a description of the member's generation.
    async fn describe(&self) -> Result<v1::DescribeGroupResponse> {
        let coordinator = Destination::Coordinator(self.group.as_str().into());
        loop {
            let deadline = env::deadline(self.shared.config.call_timeout);
            let request = v1::DescribeGroupRequest {
                group: self.group.clone(),
            };
            let answer = self
                .shared
                .routing
                .ask(&coordinator, deadline, request)
                .await;
            match answer.map_err(|failed| failed.error) {
                Ok(answer) => {
                    if answer
                        .group
                        .as_ref()
                        .is_some_and(|it| it.generation == self.generation)
                    {
                        return Ok(answer);
                    }
                }
                Err(error) if error.is_retriable() || error.exact() == Code::UnknownGroup => {
                    debug!(target: trace::GROUP, group = self.group, %error, "no description of the group");
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep(PAUSE_MAX).await;
        }
    }

    /// The offset that each partition has to be read to, or `None` if that is unknown. Partitions without records below it
    /// are left out, as are topics that this member does not read.
    async fn ends(&self, mut partitions: BTreeSet<PartitionId>) -> Ends {
        partitions.retain(|place| self.topics.contains_key(&place.topic));
        let mut ends: Ends = partitions.iter().map(|place| (*place, None)).collect();
        let spec = Lookup::of(self.until);
        if matches!(spec, Lookup::Spec(OffsetSpec::TimeMs(time_ms)) if time_ms > env::unix_ms()) {
            return ends;
        }
        let mut queries = BTreeMap::<TopicId, Vec<_>>::new();
        for place in partitions {
            queries
                .entry(place.topic)
                .or_default()
                .push((place.partition, spec));
        }
        let view = self.shared.routing.view();
        for (topic, queries) in queries {
            let known = self.topics.get(&topic);
            let Some(known) = known.and_then(|it| view.topic_by_id(&it.name, topic)) else {
                continue;
            };
            let listed =
                list_offsets(&self.shared, known, &queries, env::deadline(ENDS_TIMEOUT)).await;
            for (&(partition, _), listed) in queries.iter().zip(listed.unwrap_or_default()) {
                let place = PartitionId { topic, partition };
                match self.end_of(&listed) {
                    end if end > listed.log_start_offset || self.has_archive => {
                        ends.insert(place, Some(end))
                    }
                    _ => ends.remove(&place),
                };
            }
        }
        ends
    }

    /// S38: a commit at the end counts for nothing if it belongs to a lost history.
    async fn find_forks(&self, ends: &mut Ends, offsets: &CommittedOffsets) {
        let (mut asked, mut positions) = (Vec::new(), Vec::new());
        for (place, end) in ends {
            if let Some((topic, commit)) = self.topics.get(&place.topic).zip(offsets.get(place))
                && end.is_some_and(|end| commit.offset >= end)
                && let Some(seen) = commit.fingerprint()
            {
                asked.push(end);
                positions.push((
                    Arc::clone(&topic.name),
                    place.partition,
                    commit.offset,
                    Some(seen),
                ));
            }
        }
        let answers = check_positions(&self.shared, positions, ENDS_TIMEOUT).await;
        for (end, answer) in asked.into_iter().zip(answers) {
            if !answer.is_ok_and(|it| it.fork.is_none()) {
                *end = None;
            }
        }
    }

    fn end_of(&self, listed: &ListedOffset) -> u64 {
        match self.until {
            Position::Start => listed.log_start_offset,
            Position::Offset(offset) => offset,
            Position::Tail(records) => listed.high_watermark.saturating_sub(records),
            Position::End | Position::Time(_) | Position::Timestamp(_) => listed.offset,
        }
    }
}

type Ends = BTreeMap<PartitionId, Option<u64>>;

/// The partitions that a member has or is about to get.
fn partitions_of(member: &v1::GroupMember) -> impl Iterator<Item = PartitionId> {
    read_partitions(&member.claims).chain(read_partitions(&member.targets))
}

fn has_unread(member: &v1::GroupMember, ends: &Ends, offsets: &CommittedOffsets) -> bool {
    partitions_of(member).any(|place| {
        let committed = offsets.get(&place).map_or(0, |it| it.offset);
        ends.get(&place)
            .is_some_and(|end| end.is_none_or(|end| committed < end))
    })
}
