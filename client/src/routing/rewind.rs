//! Follows a cluster that has gone back (S28).
//!
//! A forced recovery or a restore can lower the index of `__cluster`, and a repeated one also leader epochs. All brokers then look
//! as if they lagged. If answers keep doing so, the controller decides. Its index is confirmed. Its leaders are hints of
//! any age, so they replace only those for which their own brokers do not vouch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use qute_proto::ids::ClusterId;
use qute_proto::v1;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::debug;

use super::{Routing, View, requests};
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
        let before = routing.view();
        let deadline = routing.confirmation_deadline();
        // This asks all brokers, because the known controller can be one of the lost leaders.
        let answer = routing.ask_controller_once(deadline, &request).await?;
        routing.rewind(&answer, before.cluster_index);
        routing.take(&answer, request.names)?;
        (request.authoritative, request.names) = (false, false);
        lower_leaders(routing, &before, &request, &answer).await;
    }
    Ok(())
}

/// `before` is the view from before the controller's `answer` was asked for.
async fn lower_leaders(
    routing: &Routing,
    before: &View,
    request: &v1::MetadataRequest,
    answer: &v1::MetadataResponse,
) {
    let mut hidden = before.hidden_leaders(answer);
    let brokers = BTreeSet::from_iter(hidden.iter().map(|it| it.known.broker));
    let deadline = routing.confirmation_deadline();
    let mut questions = Vec::new();
    for broker in brokers {
        questions.push(async move {
            let asked = routing.ask_broker(before.address(broker)?, deadline, request.clone());
            Some((broker, asked.await.ok()?))
        });
    }
    let mut named = BTreeMap::new();
    for (broker, own) in join_all(questions).await.into_iter().flatten() {
        for (topic, partition, leader) in before.named_leaders(&own) {
            named.insert((broker, topic.id, partition), leader);
        }
    }
    hidden.retain(|it| {
        let own = named.get(&(it.known.broker, it.topic.id, it.partition));
        own.is_none_or(|own| *own != it.known && own.epoch <= it.known.epoch)
    });
    let users = routing.users.lock();
    routing.replace(&users, routing.view().with_lowered(&hidden));
}

impl Routing {
    /// See [`View::rewound`].
    pub(super) fn rewind(&self, answer: &v1::MetadataResponse, asked_at: u64) {
        let users = self.users.lock();
        let view = self.view();
        if view.cluster_id == ClusterId::from_wire(&answer.cluster_id) {
            self.replace(&users, view.rewound(answer, asked_at));
        }
    }
}
