//! Connects the state machine to this broker's replica of `__cluster`.

use std::sync::Arc;

use futures::future::BoxFuture;
use qute_raft::LogUse;
use tokio::sync::watch;

use super::state::ClusterState;
use super::view::ClusterView;
use crate::replicas::{Prepared, Service};

/// `__cluster` is read through the views that its state machine publishes.
struct ClusterReplica;

impl Service for ClusterReplica {
    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// What a replica of `__cluster` needs to open.
#[must_use]
pub fn prepare(views: &watch::Sender<Arc<ClusterView>>) -> Prepared {
    Prepared {
        state_machine: Box::new(ClusterState::new(views)),
        log_use: LogUse::Commands,
        serve: Box::new(|_raft| Arc::new(ClusterReplica)),
    }
}
