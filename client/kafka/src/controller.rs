//! Whether the gateway reaches the cluster's controller, for the person who asks how it fares.
//!
//! A broker that has lost its majority still answers, and may still lead partitions. So this decides neither readiness nor where
//! clients are sent: it would take all gateways out of service at once, and those partitions with them.

use std::pin::pin;
use std::time::Duration;

use qute_client::{Client, ErrorKind, raw};
use qute_proto::topic::GROUPS_NAME;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::context::Shared;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than an election.
const PATIENCE: Duration = Duration::from_secs(6);
const MISSING: &str = "the gateway reaches no controller, so the cluster may have lost its majority; run `qute doctor`";

/// The finding of the task that probes. Clones share it.
#[derive(Clone)]
pub(crate) struct Controller {
    is_missing: watch::Receiver<bool>,
}

impl Controller {
    /// Starts the task, which ends when the gateway stops.
    pub(crate) fn start(shared: &Shared, own: &Client) -> Self {
        let (publish, is_missing) = watch::channel(false);
        let probing = probe(own.clone(), publish);
        qute_env::task::spawn(shared.stopping.clone().run_until_cancelled_owned(probing));
        Self { is_missing }
    }

    /// `None` while it answers.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        self.is_missing.borrow().then_some(MISSING)
    }
}

async fn probe(client: Client, is_missing: watch::Sender<bool>) {
    loop {
        let mut answered = pin!(until_answered(&client));
        if timeout(PATIENCE, &mut answered).await.is_err() {
            warn!("{MISSING}");
            is_missing.send_replace(true);
            answered.await;
            info!("the gateway reaches the controller again");
            is_missing.send_replace(false);
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Only a controller with a majority answers this lookup, and every caller may describe that topic.
async fn until_answered(client: &Client) {
    loop {
        match raw::Topic::open(client, GROUPS_NAME).await {
            Err(error) if error.kind() != ErrorKind::NotFound => {}
            _ => return,
        }
        sleep(PROBE_INTERVAL).await;
    }
}
