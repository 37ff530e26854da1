//! `qute user ...` and `qute acl ...` as `clap` reads them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::text::{duration, size};

/// `qute user ...`
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user, and print the token that programs call with; it is shown this once
    #[command(
        after_help = "A user that exists gets a new token, and without --overlap the former one ends at once."
    )]
    Add {
        /// Name of the user
        name: String,
        /// How long the token is valid [default: for ever]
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
        /// Also remove the rules and the quota of this name, which a new user would get otherwise
        #[arg(long)]
        with_rules: bool,
    },
}

/// The flags of `qute user add` about tokens.
#[derive(Debug, Args)]
pub struct TokenOptions {
    /// Rotate: the user's present token stays valid for so long
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_limit)]
    pub overlap: Option<Duration>,
    /// Fail if the user exists
    #[arg(long, conflicts_with = "overlap")]
    pub no_replace: bool,
    /// Write the token to this file, which only its owner can read, and not to standard output
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
}

/// `qute acl ...`
#[derive(Debug, Subcommand)]
#[command(after_help = "\
    WHO        a user, or the name in a certificate; * stands for everybody\n\
    OPERATION  create, delete, alter, describe, read, write, reset (offsets of a group), or all\n\
    RESOURCE   topic:NAME, group:NAME or cluster; NAME* stands for all names that begin so\n\
    Where connections are encrypted, nothing is allowed without a rule, except to brokers: a broker's certificate may do\n\
    everything, unless a token is given with it. Denials win over permissions.")]
pub enum AclCommand {
    /// Allow something, or deny it
    Add {
        #[command(flatten)]
        rule: Rule,
        /// Deny it, whatever other rules allow
        #[arg(long)]
        deny: bool,
    },
    /// List the rules
    List,
    /// Remove a rule
    Remove {
        #[command(flatten)]
        rule: Rule,
        /// The rule that denies it
        #[arg(long)]
        deny: bool,
    },
    /// Show whether somebody may do something, and which rule decides; exit 0 only if so
    Test {
        #[command(flatten)]
        rule: Rule,
    },
}

/// Who does what with which resource.
#[derive(Clone, Debug, Args)]
pub struct Rule {
    /// A user, or the name in a certificate
    #[arg(value_name = "WHO")]
    pub principal: String,
    /// What is done
    pub operation: String,
    /// With what
    pub resource: String,
}

/// `qute quota ...`
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Whoever has used up a quota of bytes is slowed down, not refused. Bytes count on each broker, partitions in \
                        the whole cluster."
)]
pub enum QuotaCommand {
    /// Set how much somebody may use; without limits, the quota is removed
    Set {
        /// A user, or the name in a certificate; * stands for all that have no quota of their own
        #[arg(value_name = "WHO")]
        principal: String,
        /// Bytes of records written in a second
        #[arg(long = "in", value_name = "SIZE", value_parser = size::parse)]
        bytes_in: Option<u64>,
        /// Bytes of records read in a second
        #[arg(long = "out", value_name = "SIZE", value_parser = size::parse)]
        bytes_out: Option<u64>,
        /// Partitions created in an hour
        #[arg(long, value_name = "N")]
        partitions: Option<u64>,
        /// Keep the limits that are not named; otherwise they are removed
        #[arg(long)]
        keep: bool,
    },
    /// List the quotas
    List,
}
