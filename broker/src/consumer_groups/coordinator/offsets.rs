//! Calls that need no session: commits and resets of offsets, and the removal of groups.

use qute_proto::group_state::commit_of;
use qute_proto::internal::groups_command::Command;
use qute_proto::internal::{CommitClaims, RemoveGroup, ResetClaims};
use qute_proto::v1::{self, ErrorCode};

use super::partition::Coordinator;

impl Coordinator {
    /// Commits offsets for a member's claims, or for a group without members.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`] if the whole request was refused; `GROUP_LIMIT`.
    pub async fn commit(
        &self,
        mut request: v1::CommitOffsetsRequest,
    ) -> Result<Vec<v1::OffsetCommitted>, v1::Error> {
        if !self.has_histories() {
            request.offsets.iter_mut().for_each(|it| it.seen = None);
        }
        if request.member_id.is_empty() {
            self.check_group(&request.group)?;
        }
        let partitions = request
            .offsets
            .iter()
            .map(|it| (&*it.topic_id, it.partition));
        self.check_offsets(&request.group, partitions)?;
        let command = Command::Commit(CommitClaims {
            request: Some(request),
        });
        let result = self.command(command).await.map(|reply| reply.offsets);
        count_commits(&result);
        result
    }

    /// Sets or removes committed offsets. If a group does not exist, setting an offset creates it.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`]; `GROUP_LIMIT`.
    pub async fn reset(&self, mut request: v1::ResetOffsetsRequest) -> Result<(), v1::Error> {
        if !self.has_histories() {
            request.offsets.iter_mut().for_each(|it| it.seen = None);
        }
        let set: Vec<(&[u8], u32)> = request
            .offsets
            .iter()
            .filter(|it| it.offset.is_some())
            .map(|it| (&*it.topic_id, it.partition))
            .collect();
        let is_new_group =
            !set.is_empty() && self.read(|groups| groups.get(&request.group).is_none());
        self.check_offsets(&request.group, set.into_iter())?;
        if is_new_group {
            // A reset needs a group that exists, and a commit creates one. The reset below still counts:
            // another client may have created the group meanwhile, and a commit decreases no offset.
            self.commit(commit_of(&request)).await?;
        }
        let command = Command::Reset(ResetClaims {
            request: Some(request),
        });
        self.command(command).await.map(|_| ())
    }

    /// Removes a group that has no members.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`].
    pub async fn remove(&self, group: String) -> Result<(), v1::Error> {
        let command = Command::Remove(RemoveGroup { group });
        self.command(command).await.map(|_| ())
    }
}

fn count_commits(result: &Result<Vec<v1::OffsetCommitted>, v1::Error>) {
    let is_fenced =
        |code: ErrorCode| matches!(code, ErrorCode::ClaimFenced | ErrorCode::UnknownMember);
    let (mut committed, mut fenced) = (0, 0);
    match result {
        Ok(items) => {
            for item in items {
                match &item.error {
                    None => committed += 1,
                    Some(refused) if is_fenced(refused.code()) => fenced += 1,
                    Some(_) => {}
                }
            }
        }
        Err(refused) if is_fenced(refused.code()) => fenced = 1,
        Err(_) => {}
    }
    qute_metrics::broker::GROUP_COMMITS.increment(1);
    qute_metrics::broker::GROUP_OFFSETS_COMMITTED.increment(committed);
    qute_metrics::broker::GROUP_COMMITS_FENCED.increment(fenced);
}
