//! The keys that brokers encrypt gossip with. They are a part of `__cluster`, which only brokers read, so no operator ever sees
//! them. The controller makes the first one.

use std::sync::Arc;

use qute_proto::internal::AddGossipKeyCommand;
use qute_proto::internal::cluster_command::Command;
use qute_proto::v1;
use tokio::sync::watch;

use super::proposer::Proposer;
use super::topics::{decide, encode};
use super::view::ClusterView;

/// The command that adds a random key.
#[must_use]
pub fn add_key() -> Command {
    let mut secret = [0; 32];
    qute_env::random::fill(&mut secret);
    Command::AddGossipKey(AddGossipKeyCommand {
        secret: secret.to_vec().into(),
    })
}

/// Replaces the key, on the controller. Returns the `__cluster` index of the new one.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// There may be a new key although the call was dropped.
pub async fn rotate(
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> Result<u64, v1::Error> {
    proposer.confirm().await?;
    let decided = decide(proposer, encode(add_key()), &mut view).await?;
    tracing::info!("there is a new key for gossip");
    Ok(decided.index)
}
