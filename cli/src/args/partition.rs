//! `qute partition ...` as `clap` reads it.

use clap::{Args, Subcommand};

/// `qute partition ...`
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// Set a partition's preferred leader and transfer to it
    Lead {
        /// Name of the topic
        topic: String,
        /// Partition number, from 0
        partition: u32,
        /// Name, address or id of a broker with a replica of it (see `qute topic describe`)
        #[arg(long, value_name = "BROKER")]
        on: String,
    },
    /// Reassign a partition's replicas to other brokers, and wait for completion
    Move {
        /// Name of the topic
        topic: String,
        /// Partition number, from 0
        partition: u32,
        /// Names, addresses or ids of the target brokers; the first is the preferred leader
        #[arg(long, value_name = "BROKER", value_delimiter = ',', required = true)]
        to: Vec<String>,
    },
}

/// Last resort: begin partitions anew, empty, whose replicas are all lost
#[derive(Debug, Args)]
pub(crate) struct Recreate {
    /// Name of the topic, which can be `__groups`
    pub topic: String,
    /// Partition numbers, from 0
    #[arg(required = true, value_delimiter = ',')]
    pub partitions: Vec<u32>,
    /// Accept that their records, or the offsets of their groups, are gone
    #[arg(long = "unsafe", required_unless_present = "dry_run")]
    is_unsafe: bool,
    /// Say where their replicas are, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}
