//! A token makes a call, or all calls of a connection, those of its user, whatever certificate the connection has.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use qute_raft::SyncState;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::audit::AuditEvent;
use super::rights::AccessControl;
use crate::cluster::Cluster;
use crate::cluster::metadata::access::{self, TokenHash};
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
    control: &AccessControl,
    info: &ConnectionInfo,
    token: &str,
) -> Result<(), Status> {
    if info.caller == Caller::Unknown {
        let text = "tokens are accepted over encrypted connections only: use qutes://";
        return Err(Status::unauthenticated(text));
    }
    control.check_knows_rules(&info.caller)?;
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
    let state = cluster
        .metadata()
        .proposer()
        .handle()
        .map(|it| it.sync_state());
    Err(match state {
        Ok(SyncState::Leading | SyncState::InSync) => refuse(control, info, HELLO, &hash),
        _ => Status::unavailable(
            "this broker does not know the token, and is not in sync with `__cluster`",
        ),
    })
}

/// Changes `info`, for one call, to the user of its header `authorization: Bearer TOKEN`. Proxies send the calls of several
/// users over one connection.
///
/// # Errors
/// `UNAUTHENTICATED`; `UNAVAILABLE` while the broker starts.
pub(super) fn with_bearer(
    headers: &HeaderMap,
    call: &'static str,
    info: &mut ConnectionInfo,
    control: &AccessControl,
) -> Result<(), Status> {
    let header = headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok());
    let token = match header.and_then(|it| it.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => return Ok(()),
    };
    // The header can be meant for a proxy. A mistyped token must not leave a broker's rights, though.
    let is_foreign = !token.bytes().all(|it| it.is_ascii_hexdigit());
    let is_broker = matches!(info.caller, Caller::Broker { .. }) && info.login.get().is_none();
    if info.caller == Caller::Unknown || is_foreign && !is_broker {
        return Ok(());
    }
    control.check_knows_rules(&info.caller)?;
    let (hash, table) = (access::hash(token), control.table());
    let Some(user) = table.user_of(&hash, qute_raft::wall_ms()) else {
        return Err(refuse(control, info, call, &hash));
    };
    info.login = Arc::new(OnceLock::from((user.into(), hash)));
    // The end of this token cuts no connection off.
    info.close = CancellationToken::new();
    Ok(())
}

fn refuse(
    control: &AccessControl,
    info: &ConnectionInfo,
    call: &'static str,
    token: &TokenHash,
) -> Status {
    qute_metrics::broker::CALLS_DENIED.increment(1);
    control.audit.write(|| {
        let table = control.table();
        let mut users = table.users.iter();
        let (who, needs) = match users.find(|(_, user)| user.end_of(token).is_some()) {
            Some((name, _)) => (name.as_str(), "a token that has not ended"),
            None => ("nobody", "a token that belongs to a user"),
        };
        AuditEvent::wrong_caller(who, info.address, call, needs)
    });
    Status::unauthenticated(
        "the token belongs to no user, or has ended: `qute user add NAME` makes one",
    )
}
