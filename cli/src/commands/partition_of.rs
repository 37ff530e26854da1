//! `qute partition-of KEY`: the number alone on standard output. With `-n`, it asks no broker.

use std::os::unix::ffi::OsStrExt as _;

use qute_client::KeyRanges;
use qute_proto::partition::remainder_partition_of;
use serde::Serialize;

use crate::args::{Global, KeyOptions, KeyPartitioner, Output, PartitionOf};
use crate::commands::topic::described_topic;
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::output::{self, Report, print_text};
use crate::text::record_json::Binary;

#[derive(Serialize)]
struct Place<'a> {
    key: Binary<'a>,
    partitions: u32,
    partition: u32,
}

impl Report for Place<'_> {
    fn headings(&self) -> Vec<&'static str> {
        vec![]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![vec![self.partition.to_string()]]
    }
}

/// Runs the command.
///
/// # Errors
/// The topic does not exist, no broker answers, or standard output can't be written.
pub async fn run(args: &PartitionOf, global: &Global) -> Result<Exit, CommandError> {
    run_with(args, KeyOptions::default(), global).await
}

pub(crate) async fn run_with(
    args: &PartitionOf,
    options: KeyOptions,
    global: &Global,
) -> Result<Exit, CommandError> {
    let key = args.key.as_bytes();
    let ranges = match &args.topic {
        Some(topic) => {
            described_topic(&connect(global).await?, topic)
                .await?
                .key_ranges
        }
        None => KeyRanges::equal(args.partitions.unwrap_or_default()),
    };
    let place = Place {
        key: Binary(key),
        partitions: ranges.partitions(),
        partition: match args.partitioner {
            _ if let Some(rule) = options.kafka_partitioner => {
                rule.partition_of(key, ranges.partitions())
            }
            KeyPartitioner::Ranges => ranges.partition_of(key),
            KeyPartitioner::Remainder => remainder_partition_of(key, ranges.partitions()),
        },
    };
    match global.output {
        Output::Json | Output::Jsonl => output::print(&place, global.output),
        Output::Table | Output::Raw => print_text(&format!("{}\n", place.partition)),
    }
}
