//! Follows a cluster that has gone back (S28).
//!
//! A forced recovery or a restore can lower the index of `__cluster`, and a repeated one also leader epochs. All brokers then look
//! as if they lagged. If answers keep doing so, the controller decides. Its index is confirmed. Its leaders are hints, which the
//! next higher epoch corrects.

use std::time::Duration;

use parking_lot::Mutex;
use qute_proto::ids::ClusterId;
use qute_proto::v1;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::debug;

use super::{Routing, requests};
use crate::error::Result;
use crate::{env, trace};

/// Brokers lag after every election, which must not send all clients to the controller.
const LAG_TOLERATED: Duration = Duration::from_secs(3);

/// Notices that the view stays ahead of the answers.
#[derive(Default)]
pub(super) struct OldAnswers {
    first: Mutex<Option<Instant>>,
    repeated: Notify,
}

impl OldAnswers {
    pub(super) fn note(&self) {
        let now = env::now();
        let mut first = self.first.lock();
        if *first.get_or_insert(now) + LAG_TOLERATED <= now {
            *first = None;
            self.repeated.notify_one();
        }
    }
}

/// Runs for ever.
pub(super) async fn run(routing: &Routing) {
    loop {
        routing.old_answers.repeated.notified().await;
        if let Err(error) = compare_with_controller(routing).await {
            debug!(target: trace::METADATA, %error, "the controller has not confirmed the view");
        }
    }
}

async fn compare_with_controller(routing: &Routing) -> Result<()> {
    let (topics, names) = routing.wanted();
    for mut request in requests(&topics, names, 0) {
        request.authoritative = true;
        let asked_at = routing.view().cluster_index;
        let deadline = routing.confirmation_deadline();
        // This asks all brokers, because the known controller can be one of the lost leaders.
        let answer = routing.ask_controller_once(deadline, &request).await?;
        routing.rewind(&answer, asked_at);
        routing.take(&answer, request.names)?;
    }
    Ok(())
}

impl Routing {
    /// See [`View::rewound`](super::View::rewound).
    pub(super) fn rewind(&self, answer: &v1::MetadataResponse, asked_at: u64) {
        let users = self.users.lock();
        let view = self.view();
        if view.cluster_id == ClusterId::from_wire(&answer.cluster_id) {
            self.replace(&users, view.rewound(answer, asked_at));
        }
    }
}
