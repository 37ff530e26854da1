//! Users, and the rules of who may do what.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use qute_proto::access::{self, decide};
use qute_proto::v1::{self, Operation};

use super::Admin;
use crate::env;
use crate::error::{Error, Result};
use crate::routing::Destination;

/// After this time, a broker whose view may be old is asked in place of the controller.
const CONTROLLER_WAIT: Duration = Duration::from_secs(3);

/// An authorization rule (ACL entry).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule(v1::AccessRule);

impl AccessRule {
    /// Allows a principal an operation: `create`, `delete`, `alter`, `describe`, `read`, `write`, `copy`, `reset` or `all`.
    ///
    /// `principal` is the name in a certificate, a user, or `*` for all. `resource` is `topic:NAME`, `group:NAME` or `cluster`; a
    /// name that ends with `*` matches by prefix.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Invalid`]: there is no such operation or resource.
    pub fn allow(principal: &str, operation: &str, resource: &str) -> Result<Self> {
        Self::new(principal, operation, resource, false)
    }

    /// Denies a principal an operation, overriding rules that allow it. Arguments as in [`Self::allow`].
    ///
    /// # Errors
    /// As [`Self::allow`].
    pub fn deny(principal: &str, operation: &str, resource: &str) -> Result<Self> {
        Self::new(principal, operation, resource, true)
    }

    fn new(principal: &str, operation: &str, resource: &str, deny: bool) -> Result<Self> {
        let (kind, name, is_prefix) = access::resource_of_text(resource).ok_or_else(|| {
            Error::config(format!(
                "`{resource}` is not a resource: expected topic:NAME, group:NAME or cluster"
            ))
        })?;
        Ok(Self(v1::AccessRule {
            principal: principal.to_owned(),
            deny,
            operation: operation_of(operation)?.into(),
            kind: kind.into(),
            name: name.to_owned(),
            is_prefix,
        }))
    }

    /// The principal.
    #[must_use]
    pub fn principal(&self) -> &str {
        &self.0.principal
    }

    /// Whether this is a deny rule.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        self.0.deny
    }

    /// The operation, as [`Self::allow`] takes it.
    #[must_use]
    pub fn operation(&self) -> String {
        access::text_of_operation(self.0.operation())
    }

    /// The resource, as [`Self::allow`] takes it.
    #[must_use]
    pub fn resource(&self) -> String {
        access::text_of_resource(&self.0)
    }
}

/// In the words of [`AccessRule::allow`], such as `allow alice read topic:orders`.
impl fmt::Display for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&access::text_of_rule(&self.0))
    }
}

/// At least 1, because 0 stands for "never".
fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis())
        .unwrap_or(u64::MAX)
        .max(1)
}

fn operation_of(text: &str) -> Result<Operation> {
    access::operation_of_text(text).ok_or_else(|| {
        Error::config(format!(
            "`{text}` is not an operation: expected create, delete, alter, describe, read, write, copy, reset or all"
        ))
    })
}

/// A user that authenticates by token.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserDescription {
    /// The principal's name in rules.
    pub name: String,
    /// When the token expires; `None`: never.
    pub expires: Option<SystemTime>,
    /// Until when a rotated token is still valid.
    pub overlap_until: Option<SystemTime>,
    /// The SHA-256 of the token, for [`Admin::import_user`]. Only callers who may alter the cluster get it.
    pub token_hash: Option<[u8; 32]>,
}

/// What a principal may use on each broker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quota {
    /// The name in a certificate, or a user; `*` is the default for principals without a quota.
    pub principal: String,
    /// Record bytes written per second.
    pub bytes_in: Option<u64>,
    /// Record bytes read per second.
    pub bytes_out: Option<u64>,
    /// Partitions created per hour, in the whole cluster.
    pub partitions: Option<u64>,
}

impl Quota {
    /// A quota without limits. Passing it to [`Admin::set_quota`] removes the principal's quota.
    #[must_use]
    pub fn new(principal: impl Into<String>) -> Self {
        Self {
            principal: principal.into(),
            bytes_in: None,
            bytes_out: None,
            partitions: None,
        }
    }
}

/// All users, rules and quotas of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessDescription {
    /// Sorted by name.
    pub users: Vec<UserDescription>,
    /// In the order in which they were added.
    pub rules: Vec<AccessRule>,
    /// Sorted by principal.
    pub quotas: Vec<Quota>,
}

impl AccessDescription {
    /// Whether the operation is authorized, and the deciding rule. Arguments as in [`AccessRule::allow`].
    ///
    /// # Errors
    /// As [`AccessRule::allow`].
    pub fn decide(
        &self,
        principal: &str,
        operation: &str,
        resource: &str,
    ) -> Result<(bool, Option<AccessRule>)> {
        let meant = AccessRule::allow(principal, operation, resource)?.0;
        let rules: Vec<v1::AccessRule> = self.rules.iter().map(|rule| rule.0.clone()).collect();
        let wanted = match meant.kind() {
            v1::ResourceKind::Topic => access::Resource::Topic(&meant.name),
            v1::ResourceKind::Group => access::Resource::Group(&meant.name),
            v1::ResourceKind::Cluster | v1::ResourceKind::Unspecified => access::Resource::Cluster,
        };
        let (is_allowed, rule) = decide(&rules, principal, meant.operation(), wanted);
        Ok((is_allowed, rule.cloned().map(AccessRule)))
    }

    /// As [`Self::decide`], for the snapshot topic that is linked to a table.
    #[doc(hidden)]
    pub fn decide_for_snapshots(
        &self,
        principal: &str,
        operation: &str,
        table: &str,
    ) -> Result<(bool, Option<AccessRule>)> {
        let rules = Vec::from_iter(self.rules.iter().map(|rule| rule.0.clone()));
        let (is_allowed, rule) =
            access::decide_for_snapshots(&rules, principal, operation_of(operation)?, table);
        Ok((is_allowed, rule.cloned().map(AccessRule)))
    }
}

impl Admin {
    /// Adds a user and returns its token. The cluster stores only the hash, so the token is shown once. An existing user gets a
    /// new token, and the old one is revoked.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Denied`]; [`crate::ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have replaced the token.
    pub async fn add_user(&self, name: &str, valid: Option<Duration>) -> Result<String> {
        let (name, valid_ms) = (name.to_owned(), valid.map_or(0, milliseconds));
        Ok(self
            .ask_controller(v1::AddUserRequest { name, valid_ms })
            .await?
            .token)
    }

    /// As [`Self::add_user`], but the user's current tokens stay valid for `overlap`. Programs whose token file is updated by
    /// then see no error.
    ///
    /// # Errors
    /// As [`Self::add_user`]; [`crate::ErrorKind::Invalid`] below feature level 3.
    ///
    /// # Cancel safety
    /// A dropped call may have begun the overlap; calling it again does not prolong that.
    pub async fn rotate_token(
        &self,
        name: &str,
        valid: Option<Duration>,
        overlap: Duration,
    ) -> Result<String> {
        let request = v1::RotateTokenRequest {
            name: name.to_owned(),
            valid_ms: valid.map_or(0, milliseconds),
            overlap_ms: milliseconds(overlap),
        };
        Ok(self.ask_controller(request).await?.token)
    }

    /// Adds or replaces a user so that the token with this [hash](UserDescription::token_hash) is valid, for restoring a backup.
    ///
    /// # Errors
    /// As [`Self::add_user`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    pub async fn import_user(
        &self,
        name: &str,
        token_hash: [u8; 32],
        expires: Option<SystemTime>,
    ) -> Result<()> {
        let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let request = v1::UserInfo {
            name: name.to_owned(),
            expires_ms: expires.map(since_epoch).map_or(0, milliseconds),
            token_hash: token_hash.to_vec().into(),
            overlap_until_ms: 0,
        };
        self.ask_controller(request).await.map(drop)
    }

    /// Removes a user. The token is refused within a second, and open streams of the user end.
    ///
    /// # Errors
    /// As [`Self::add_user`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    pub async fn remove_user(&self, name: &str) -> Result<()> {
        let name = name.to_owned();
        self.ask_controller(v1::RemoveUserRequest { name }).await?;
        Ok(())
    }

    /// Adds and removes rules atomically. They apply within a second, also to open streams.
    ///
    /// # Errors
    /// As [`Self::add_user`]; [`crate::ErrorKind::Invalid`] for a new rule that can match nothing.
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    pub async fn change_access(&self, add: &[AccessRule], remove: &[AccessRule]) -> Result<()> {
        let rules = |rules: &[AccessRule]| rules.iter().map(|rule| rule.0.clone()).collect();
        let request = v1::ChangeRulesRequest {
            add: rules(add),
            remove: rules(remove),
        };
        self.ask_controller(request).await?;
        Ok(())
    }

    /// Sets a principal's quota. Traffic above it is throttled; only creating partitions is refused.
    ///
    /// # Errors
    /// As [`Self::add_user`].
    ///
    /// # Cancel safety
    /// A dropped call may have taken effect. The call is idempotent.
    pub async fn set_quota(&self, quota: &Quota) -> Result<()> {
        let quota = v1::Quota {
            principal: quota.principal.clone(),
            bytes_in_per_second: quota.bytes_in.unwrap_or(0),
            bytes_out_per_second: quota.bytes_out.unwrap_or(0),
            partitions_per_hour: quota.partitions.unwrap_or(0),
        };
        let request = v1::SetQuotaRequest { quota: Some(quota) };
        self.ask_controller(request).await?;
        Ok(())
    }

    /// Returns all users, rules and quotas from the controller, or from any broker if there is none.
    ///
    /// # Errors
    /// As [`Self::add_user`].
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn describe_access(&self) -> Result<AccessDescription> {
        let deadline = env::deadline(self.shared.config.call_timeout);
        let routing = &self.shared.routing;
        routing.first_view(deadline).await?;
        let ask = async |destination, deadline| {
            let request = v1::DescribeAccessRequest {
                with_copy_rules: true,
            };
            routing.ask(&destination, deadline, request).await
        };
        let soon = env::deadline(CONTROLLER_WAIT.min(self.shared.config.call_timeout / 2));
        let answer = match ask(Destination::Controller, soon).await {
            Ok(answer) => answer,
            Err(_) => ask(Destination::Any, deadline).await?,
        };
        let time = |ms| (ms > 0).then(|| UNIX_EPOCH + Duration::from_millis(ms));
        let user = |user: v1::UserInfo| UserDescription {
            name: user.name,
            expires: time(user.expires_ms),
            overlap_until: time(user.overlap_until_ms),
            token_hash: user.token_hash.as_ref().try_into().ok(),
        };
        let limit = |limit: u64| (limit > 0).then_some(limit);
        let quota = |quota: v1::Quota| Quota {
            principal: quota.principal,
            bytes_in: limit(quota.bytes_in_per_second),
            bytes_out: limit(quota.bytes_out_per_second),
            partitions: limit(quota.partitions_per_hour),
        };
        Ok(AccessDescription {
            quotas: answer.quotas.into_iter().map(quota).collect(),
            users: answer.users.into_iter().map(user).collect(),
            rules: answer.rules.into_iter().map(AccessRule).collect(),
        })
    }
}
