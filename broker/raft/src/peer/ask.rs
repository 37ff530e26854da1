//! One request about a group to all other brokers, whichever replicas they have.

use std::time::Duration;

use bytes::Bytes;
use qute_proto::ids::BrokerId;
use qute_proto::internal::{FrameKind, PeerFrame};
use tokio::time::Instant;

use super::connection::Traffic;
use super::frames::Urgency;
use super::peers::Peers;
use crate::types::GroupId;

const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

impl Peers {
    /// Returns the answer of each other broker that is alive, or why there is none.
    pub(crate) async fn ask_all(
        &self,
        group: GroupId,
        kind: FrameKind,
        payload: Bytes,
    ) -> Vec<(BrokerId, Result<Bytes, String>)> {
        let frame = &PeerFrame {
            group: Some(group.to_wire()),
            kind: kind.into(),
            payload,
            ..Default::default()
        };
        let deadline = Instant::now() + ANSWER_DEADLINE;
        let mut others = self.alive();
        others.remove(&self.identity().broker);
        let asked = others.into_keys().map(|broker| async move {
            let connection = self.connection(broker, Traffic::Control);
            let answer = async {
                let sent = connection.send(frame.clone(), Urgency::Now, deadline);
                sent.await?.wait(deadline).await
            };
            let answer = answer.await.map(|frame| frame.payload);
            (broker, answer.map_err(|error| error.to_string()))
        });
        futures::future::join_all(asked).await
    }
}
