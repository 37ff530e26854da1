//! A token makes the calls of a connection those of its user, whatever certificate the connection has.

use std::time::Duration;

use qute_raft::SyncState;
use tonic::Status;

use super::audit::{AuditEvent, AuditLog};
use crate::cluster::Cluster;
use crate::cluster::metadata::access;
use crate::cluster::metadata::view::ClusterView;
use crate::net::{Caller, ConnectionInfo};

/// The call that carries the token.
pub(super) const HELLO: &str = "/qute.v1.Cluster/Hello";
/// A token that was made a moment ago reaches a follower of `__cluster` within this time.
const NEW_TOKEN_WAIT: Duration = Duration::from_millis(100);

/// # Errors
/// `UNAUTHENTICATED`, which is final for clients; `UNAVAILABLE` if this broker may not know all users.
pub(super) async fn with_token(
    cluster: &Cluster,
    audit: &AuditLog,
    info: &ConnectionInfo,
    token: &str,
) -> Result<(), Status> {
    if info.caller == Caller::Unknown {
        let text = "tokens are accepted over encrypted connections only: use qutes://";
        return Err(Status::unauthenticated(text));
    }
    let hash = access::hash(token);
    let user_in = |view: &ClusterView| {
        view.access
            .user_of(&hash, qute_raft::wall_ms())
            .map(Into::into)
    };
    let mut views = cluster.watch_view();
    let known = async { views.wait_for(|view| user_in(view).is_some()).await.is_ok() };
    let _ = tokio::time::timeout(NEW_TOKEN_WAIT, known).await;
    if let Some(user) = user_in(&cluster.view()) {
        // A second token on one connection changes nothing.
        let _ = info.login.set((user, hash));
        return Ok(());
    }
    audit.write(|| {
        AuditEvent::wrong_caller(
            "nobody",
            info.address,
            HELLO,
            "a token that belongs to a user",
        )
    });
    qute_metrics::broker::CALLS_DENIED.increment(1);
    let state = cluster
        .metadata()
        .proposer()
        .handle()
        .map(|it| it.sync_state());
    Err(match state {
        Ok(SyncState::Leading | SyncState::InSync) => Status::unauthenticated(
            "the token belongs to no user, or has ended: `qute user add NAME` makes one",
        ),
        _ => Status::unavailable(
            "this broker does not know the token, and is not in sync with `__cluster`",
        ),
    })
}
