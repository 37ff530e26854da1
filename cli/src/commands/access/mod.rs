//! `qute user`, `qute acl` and `qute quota`.

mod acl;
mod quota;
mod user;

use qute_client::{AccessDescription, Client};

pub use self::acl::acl;
pub(crate) use self::acl::{acl_with, grant_agent};
pub use self::quota::quota;
pub(crate) use self::quota::quota_with;
pub use self::user::user;
pub(crate) use self::user::user_with;
use crate::args::Global;
use crate::connection::explained;
use crate::exit::CommandError;
use crate::output::say;
use crate::progress::waiting;
use crate::target::Target;

/// So many rules fit into one call.
const RULES_AT_ONCE: usize = 500;

async fn describe(client: &Client) -> Result<AccessDescription, CommandError> {
    explained(
        client,
        waiting("asking for users and rules", client.describe_access()).await,
    )
    .await
}

fn warn_without_tls(global: &Global) -> Result<(), CommandError> {
    if !Target::resolve(global)?.bootstrap.is_encrypted() {
        say(
            "warning: this applies only to connections with TLS. On this one, everybody may do everything",
        );
    }
    Ok(())
}
