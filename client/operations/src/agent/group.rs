//! The agents' group. An agent is a member once for each role, so only agents with a task's settings compete for it.
//!
//! | stable name | role |
//! | --- | --- |
//! | `compact/ID` | shares the tables with all others of this form |
//! | `lag`, `archive/GROUP`, `mirror/GROUP` | owns that task, since only one member has a name (S27) |

use std::time::Duration;

use qute_client::raw::tasks::AGENT_GROUP;
use qute_client::raw::{Group, Membership, MembershipConfig};
use qute_client::{Client, ErrorKind};
use tokio::time::{sleep, timeout};

use super::context::Context;
use super::problems::{Attempt, caught, of_cluster};
use crate::error::Error;
use crate::tasks::AGENT;

/// The work of a dead agent waits for this time.
const LEASE: Duration = Duration::from_secs(10);
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A join that takes longer has probably lost the race for the name.
const JOIN_PATIENCE: Duration = Duration::from_secs(5);
/// Brokers take no longer names.
const NAME_BYTES_MAX: usize = 255;

pub(super) fn join(client: &Client, name: &str) -> Membership {
    let config = MembershipConfig {
        group: AGENT_GROUP.to_owned(),
        instance: name.to_owned(),
        client: AGENT.to_owned(),
        assignor: "agent".to_owned(),
        session_timeout: LEASE,
    };
    Membership::start(client, config)
}

/// The stable names of a group's members.
pub(super) async fn members(client: &Client, group: &str) -> Result<Vec<String>, Error> {
    match Group::new(client, group).instances().await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(of_cluster),
    }
}

/// Waits for the role, and does the work until the stop or the end of the lease. Work that fails gives the role up, since
/// another agent may fare better. `on_standby` is that of [`acquire`].
pub(super) async fn own(
    context: &Context<'_>,
    role: &str,
    on_standby: &dyn Fn(bool),
    work: Attempt<'_>,
) -> Result<(), Error> {
    let acquiring = acquire(&context.client, role, on_standby);
    let Some(acquired) = context.stop.run_until_cancelled(acquiring).await else {
        return Ok(());
    };
    let (membership, tenure) = acquired?;
    let ended = tokio::select! {
        biased;
        () = context.stop.cancelled() => Ok(()),
        () = membership.changed_from(Some(tenure)) => membership.failure().map(of_cluster).map_or(Ok(()), Err),
        ended = caught(work) => ended,
    };
    membership.leave().await;
    ended
}

/// A coordinator lets one join wait for a name. Several standbys would displace each other without a pause, so they poll.
///
/// After each poll, `on_standby` is told whether another agent is known to have the role.
pub(super) async fn acquire(
    client: &Client,
    role: &str,
    on_standby: &dyn Fn(bool),
) -> Result<(Membership, u64), Error> {
    let name = role.get(..NAME_BYTES_MAX).unwrap_or(role);
    loop {
        let names = members(client, AGENT_GROUP).await;
        let is_taken = names.map(|names| names.iter().any(|it| it == name));
        on_standby(matches!(is_taken, Ok(true)));
        if !is_taken? {
            let membership = join(client, name);
            let joined = timeout(JOIN_PATIENCE, membership.joined()).await;
            if let Ok(tenure) = joined {
                return Ok((membership, tenure.map_err(of_cluster)?));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
