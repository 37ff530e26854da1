//! Changes users, rules and quotas, and rotates the gossip key.

use qute_proto::internal::ChangeAccessCommand;
use qute_proto::internal::cluster_command::Command;
use qute_proto::v1;

use super::Admin;
use crate::cluster::controller::gossip_keys;
use crate::cluster::metadata::proposer::encode;

impl Admin {
    /// Changes users and rules. Returns the `__cluster` index from which they count.
    pub async fn change_access(&self, change: ChangeAccessCommand) -> Result<u64, v1::Error> {
        let command = encode(Command::ChangeAccess(change));
        let decided = self.decide(command).await?;
        tracing::info!(index = decided.index, "users or rules have changed");
        Ok(decided.index)
    }

    /// Replaces the gossip key. Returns the `__cluster` index of the new one.
    pub async fn rotate_gossip_key(&self) -> Result<u64, v1::Error> {
        self.confirm().await?;
        let decided = self.decide(encode(gossip_keys::add_key())).await?;
        tracing::info!("there is a new key for gossip");
        Ok(decided.index)
    }
}
