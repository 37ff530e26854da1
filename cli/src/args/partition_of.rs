//! `qute partition-of` as `clap` reads it.

use std::ffi::OsString;

use clap::Args;
use qute_proto::partition::PARTITIONS_MAX;

use super::{KeyOptions, KeyPartitioner};

/// `qute partition-of`
#[derive(Debug, Args)]
#[command(args = KeyOptions::flags(&["partitioner"]))]
pub struct PartitionOf {
    /// The key
    #[arg(allow_hyphen_values = true)]
    pub key: OsString,
    /// An existing topic
    #[arg(
        short,
        long,
        value_name = "NAME",
        required_unless_present = "partitions"
    )]
    pub topic: Option<String>,
    /// Assume a new topic with N partitions; contacts no broker
    #[arg(short = 'n', long, value_name = "N", conflicts_with = "topic",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
    pub partitions: Option<u32>,
    /// Key partitioner: ranges, or remainder for topics written by 0.1.0 at feature level 1
    #[arg(
        long,
        value_name = "RULE",
        value_enum,
        hide_possible_values = true,
        default_value_t = KeyPartitioner::Ranges
    )]
    pub partitioner: KeyPartitioner,
}

#[cfg(test)]
mod tests {
    use crate::args::tests::assert_usage_errors;

    #[test]
    fn wrong_values_are_usage_errors() {
        assert_usage_errors(&[
            &["partition-of", "k"],
            &["partition-of", "k", "-n", "0"],
            &["partition-of", "k", "-n", "6", "-t", "orders"],
        ]);
    }
}
