//! `qute user ...` and `qute acl ...` as `clap` reads them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::text::{duration, size};

/// `qute user ...`
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user and print its token, which is shown only once
    #[command(
        after_help = "An existing user gets a new token; without --overlap, the old one is revoked at once."
    )]
    Add {
        /// Name of the user
        name: String,
        /// Token lifetime [default: unlimited]
        #[arg(long, value_name = "DURATION", value_parser = duration::parse_limit)]
        valid: Option<Duration>,
        /// What happens to the present token and to the new one
        #[command(flatten)]
        options: TokenOptions,
    },
    /// List the users
    List,
    /// Remove a user: the token is refused within a second
    Remove {
        /// Name of the user
        name: String,
        /// Also remove its ACL rules and quota, which a new user of this name would inherit
        #[arg(long)]
        with_rules: bool,
    },
}

/// The flags of `qute user add` about tokens.
#[derive(Debug, Args)]
pub struct TokenOptions {
    /// Rotate: keep the current token valid for this long
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_limit)]
    pub overlap: Option<Duration>,
    /// Fail if the user exists
    #[arg(long, conflicts_with = "overlap")]
    pub no_replace: bool,
    /// Write the token to this file (owner-readable only) instead of standard output
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
}

/// `qute acl ...`
#[derive(Debug, Subcommand)]
#[command(after_help = "\
    WHO        principal: a user or certificate name; * matches all\n\
    OPERATION  create, delete, alter, describe, read, write, copy, reset (offsets of a group), or all\n\
    RESOURCE   topic:NAME, group:NAME or cluster; NAME* matches by prefix\n\
    With TLS, everything is denied unless a rule allows it. A broker certificate is authorized for\n\
    everything, unless a token is sent with it. Deny rules override allow rules.")]
pub enum AclCommand {
    /// Add an allow or deny rule
    Add {
        #[command(flatten)]
        rule: Rule,
        /// Add a deny rule; it overrides allow rules
        #[arg(long)]
        deny: bool,
    },
    /// List the rules
    List,
    /// Remove a rule
    Remove {
        #[command(flatten)]
        rule: Rule,
        /// Remove the deny rule
        #[arg(long)]
        deny: bool,
    },
    /// Check authorization and show the deciding rule; exit 0 only if allowed
    Test {
        #[command(flatten)]
        rule: Rule,
    },
}

/// Add the rules that `qute agent` needs, and print them
#[derive(Debug, Args)]
pub(crate) struct GrantAgent {
    /// Principal: the agent's user or certificate name
    #[arg(value_name = "WHO")]
    pub principal: String,
    /// Also for backups with users and rules; the agent may then alter the cluster
    #[arg(long)]
    pub with_access: bool,
    /// Only the rules for writing a mirror's copies to this cluster
    #[arg(long, conflicts_with = "with_access")]
    pub mirror_destination: bool,
    /// Print the rules without adding them
    #[arg(long)]
    pub dry_run: bool,
}

/// Who does what with which resource.
#[derive(Clone, Debug, Args)]
pub struct Rule {
    /// Principal: a user or certificate name
    #[arg(value_name = "WHO")]
    pub principal: String,
    /// The operation
    pub operation: String,
    /// The resource
    pub resource: String,
}

/// `qute quota ...`
#[derive(Debug, Subcommand)]
#[command(
    after_help = "A client over its byte quota is throttled, not rejected. Byte quotas are per broker, partition \
                        quotas per cluster."
)]
pub enum QuotaCommand {
    /// Set a principal's quota; without limits, the quota is removed
    Set {
        /// Principal: a user or certificate name; * sets the default quota
        #[arg(value_name = "WHO")]
        principal: String,
        /// Record bytes produced per second
        #[arg(long = "in", value_name = "SIZE", value_parser = size::parse)]
        bytes_in: Option<u64>,
        /// Record bytes consumed per second
        #[arg(long = "out", value_name = "SIZE", value_parser = size::parse)]
        bytes_out: Option<u64>,
        /// Partitions created per hour
        #[arg(long, value_name = "N")]
        partitions: Option<u64>,
        /// Keep the limits not given; by default they are removed
        #[arg(long)]
        keep: bool,
    },
    /// List the quotas
    List,
}
