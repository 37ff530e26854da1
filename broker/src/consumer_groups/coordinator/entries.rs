//! The command that writes the entries of a group. Its caller checks the feature level (S25).

use qute_proto::group_state::Groups;
use qute_proto::internal::WriteEntries;
use qute_proto::internal::groups_command::Command;
use qute_proto::v1;

use super::partition::Coordinator;
use crate::consumer_groups::replica::STATE_BYTES_NEW_MAX;

/// The values of all groups in a partition. The rest of the state stays free for members, offsets and queues.
const VALUE_BYTES_MAX: usize = 24 << 20;

impl Coordinator {
    /// Returns `false` if the changes are for another version than the stored one. `user` is empty where callers are not told apart.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`].
    pub async fn write_entries(
        &self,
        request: v1::WriteEntriesRequest,
        user: &str,
    ) -> Result<bool, v1::Error> {
        let other_bytes = self.read(|it: &Groups| it.totals().bytes - it.value_bytes());
        let left = STATE_BYTES_NEW_MAX.saturating_sub(other_bytes);
        let command = Command::WriteEntries(WriteEntries {
            request: Some(request),
            user: user.to_owned(),
            // The state machine checks it, because a few writes at once could exceed it by far.
            partition_bytes_max: left.min(VALUE_BYTES_MAX) as u64,
        });
        Ok(self.command(command).await?.changed > 0)
    }
}
