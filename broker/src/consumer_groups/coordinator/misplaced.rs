//! The steps of a group's migration ([`crate::consumer_groups::migration`]) that read or change one partition.

use std::time::Duration;

use prost::Message as _;
use qute_proto::group_state::Group;
use qute_proto::ids::TopicId;
use qute_proto::internal::groups_command::Command;
use qute_proto::internal::{CommitClaims, ExpireMembers, MemberEpoch, ResetClaims};
use qute_proto::v1::{self, ErrorCode};

use super::partition::Coordinator;

/// A page of offsets becomes one command.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// How long the commands in flight may take. New ones wait meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Coordinator {
    /// The page of a group's offsets that follows `after`, confirmed by a ReadIndex round.
    ///
    /// # Errors
    /// Those of [`Coordinator::confirm`].
    pub async fn fetch_misplaced(
        &self,
        group: &str,
        after: Option<&v1::CommittedOffset>,
    ) -> Result<Vec<v1::CommittedOffset>, v1::Error> {
        self.confirm().await?;
        let after = after.map(|it| (&it.topic_id, it.partition));
        let mut bytes = 0;
        let fits = |offset: &v1::CommittedOffset| {
            bytes += offset.encoded_len();
            bytes <= PAGE_BYTES_MAX
        };
        Ok(self.read(|groups| {
            let offsets = groups.get(group).into_iter().flat_map(Group::offsets);
            let rest = offsets.skip_while(|it| Some((&it.topic_id, it.partition)) <= after);
            rest.take_while(fits).collect()
        }))
    }

    /// Removes a group, if it exists, with its members. They cannot have sessions in this partition.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`].
    pub async fn remove_misplaced(&self, group: &str) -> Result<(), v1::Error> {
        let members: Vec<MemberEpoch> = self.read(|groups| {
            let members = groups
                .get(group)
                .into_iter()
                .flat_map(|it| it.members().iter());
            members
                .map(|it| MemberEpoch {
                    member_id: it.id.to_wire(),
                    member_epoch: it.epoch,
                })
                .collect()
        });
        if !members.is_empty() {
            let group = group.to_owned();
            self.command(Command::Expire(ExpireMembers { group, members }))
                .await?;
        }
        match self.remove(group.to_owned()).await {
            Err(refused) if refused.code() == ErrorCode::UnknownGroup => Ok(()),
            result => result,
        }
    }

    /// Stores the offsets of those partitions for which the group has none, and returns their number. The configured
    /// limits do not apply, because the cluster has accepted these offsets before.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`].
    pub async fn store_missing_offsets(
        &self,
        group: &str,
        mut offsets: Vec<v1::CommittedOffset>,
    ) -> Result<usize, v1::Error> {
        // No command means "unless it has one", so no commit may come between the check and the proposal.
        let exclusive = tokio::time::timeout(DRAIN_TIMEOUT, self.proposals.write()).await;
        let _exclusive = exclusive
            .map_err(|_| v1::Error::new(ErrorCode::NotReady, "the coordinator is busy"))?;
        // Once this empty command is applied, so are earlier ones whose callers have stopped waiting.
        self.propose(Command::Expire(ExpireMembers::default()))
            .await?;
        let has_members = self.read(|groups| {
            groups.get(group).is_some_and(|group| {
                offsets.retain(|it| {
                    let topic = TopicId::from_wire(&it.topic_id);
                    topic.is_some_and(|topic| group.offset(topic, it.partition).is_none())
                });
                !group.members().is_empty()
            })
        });
        let missing = offsets.len();
        if missing > 0 {
            let command = if has_members {
                forced_reset(group, offsets)
            } else {
                commit(group, offsets)
            };
            self.propose(command).await?;
        }
        Ok(missing)
    }
}

fn commit(group: &str, offsets: Vec<v1::CommittedOffset>) -> Command {
    let offsets = offsets.into_iter().map(|it| v1::OffsetCommit {
        topic_id: it.topic_id,
        partition: it.partition,
        offset: it.offset,
        leader_epoch: it.leader_epoch,
        metadata: it.metadata,
        ..v1::OffsetCommit::default()
    });
    let request = Some(v1::CommitOffsetsRequest {
        group: group.to_owned(),
        offsets: offsets.collect(),
        ..v1::CommitOffsetsRequest::default()
    });
    Command::Commit(CommitClaims { request })
}

/// Makes the holders of the claims continue at these offsets. A reset carries no metadata.
fn forced_reset(group: &str, offsets: Vec<v1::CommittedOffset>) -> Command {
    let offsets = offsets.into_iter().map(|it| v1::OffsetReset {
        topic_id: it.topic_id,
        partition: it.partition,
        offset: Some(it.offset),
        seen: None,
    });
    let request = Some(v1::ResetOffsetsRequest {
        group: group.to_owned(),
        offsets: offsets.collect(),
        force: true,
    });
    Command::Reset(ResetClaims { request })
}
