//! The keys that brokers encrypt gossip with. They are a part of `__cluster`, which only brokers read, so no operator ever sees
//! them. The controller makes the first one.

use qute_proto::internal::AddGossipKeyCommand;
use qute_proto::internal::cluster_command::Command;

/// The command that adds a random key.
#[must_use]
pub fn add_key() -> Command {
    let mut secret = [0; 32];
    qute_env::random::fill(&mut secret);
    Command::AddGossipKey(AddGossipKeyCommand {
        secret: secret.to_vec().into(),
    })
}
