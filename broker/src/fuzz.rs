//! What `tests/fuzz` calls with arbitrary bytes. Nothing here may panic.

use qute_proto::group_state::Groups;
use qute_proto::ids::{BrokerId, ClusterId};
use tokio::sync::watch;

use crate::api::calls;
use crate::cluster::metadata::state::ClusterState;
use crate::gossip::{GossipCipher, GossipKey};
use crate::records::machine::RecordsCommand;
use crate::records::producers::ProducerTable;

/// The states of the state machines, as they come from snapshots and checkpoints, and commands. The first byte chooses one.
pub fn states(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else {
        return;
    };
    match kind % 4 {
        0 => _ = RecordsCommand::decode(bytes),
        1 => _ = ProducerTable::decode(bytes),
        2 => _ = Groups::decode(bytes),
        _ => _ = ClusterState::new(&watch::Sender::default()).restore(bytes),
    }
}

/// The messages of a call, in frames of a size that the first byte gives.
pub fn requests(data: &[u8]) {
    if let Some((size, bytes)) = data.split_first() {
        calls::pass_messages(bytes.chunks(usize::from(*size) + 1));
    }
}

/// Datagrams of strangers, and what follows the encryption of other brokers.
pub fn datagrams(data: &[u8]) {
    let key = GossipKey {
        id: 1,
        secret: [1; 32],
    };
    let cipher = |broker| {
        let cluster = ClusterId(uuid::Uuid::nil());
        GossipCipher::new(cluster, BrokerId(broker), 1, std::slice::from_ref(&key))
    };
    let _ = cipher(1).open(&mut data.to_vec());
    if let Some(mut sealed) = cipher(2).seal(data) {
        let _ = cipher(1).open(&mut sealed);
    }
}

#[cfg(test)]
mod tests {
    include!("../../tests/fuzz/replay.rs");

    #[test]
    fn corpora_are_read_without_a_panic() {
        replay("states", super::states);
        replay("requests", super::requests);
        replay("datagrams", super::datagrams);
    }
}
