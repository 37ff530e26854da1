//! Changes users, rules and quotas, and rotates the gossip key.

use qute_proto::internal::ChangeAccessCommand;
use qute_proto::internal::cluster_command::Command;
use qute_proto::{access, v1};

use super::Admin;
use crate::cluster::controller::gossip_keys;
use crate::cluster::metadata::features;
use crate::cluster::metadata::proposer::encode;

impl Admin {
    /// Changes users and rules. Returns the `__cluster` index from which they count.
    pub async fn change_access(&self, change: ChangeAccessCommand) -> Result<u64, v1::Error> {
        // Not in the state machine, which has to accept what earlier releases have committed.
        let invalid = |text| v1::Error::new(v1::ErrorCode::InvalidArgument, text);
        change
            .add_rules
            .iter()
            .try_for_each(access::check_rule)
            .map_err(invalid)?;
        let overlaps = change.add_users.iter().any(|it| it.overlap_until_ms > 0);
        if overlaps && self.confirm().await?.feature_level < features::TOKEN_OVERLAP {
            let text = "tokens can overlap once all brokers run this release and `qute cluster finalize` was run";
            return Err(invalid(text.to_owned()));
        }
        // S25: an older release would take it for a rule for all operations.
        let is_copy = |rule: &v1::AccessRule| rule.operation() == v1::Operation::Copy;
        if change.add_rules.iter().any(is_copy) {
            let view = self.confirm().await?;
            features::check_level(&view, features::COPIES, "rules can name `copy`")?;
        }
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
