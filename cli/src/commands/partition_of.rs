//! `qute partition-of KEY`: the number alone on standard output. With `-n`, it asks no broker.

use std::os::unix::ffi::OsStrExt as _;

use qute_client::KeyRanges;
use qute_proto::partition::Partitioner;
use serde::Serialize;

use crate::args::{Global, KeyOptions, Output, PartitionOf};
use crate::commands::topic::described_topic;
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::output::{self, Report, print_text, say};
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
    let (named, ranges) = match &args.topic {
        Some(topic) => {
            let topic = described_topic(&connect(global).await?, topic).await?;
            (Partitioner::of(&topic.config), topic.key_ranges)
        }
        None => (None, KeyRanges::equal(args.partitions.unwrap_or_default())),
    };
    let partitioner = choose(named, options.asked(args.partitioner)).unwrap_or_default();
    let place = Place {
        key: Binary(key),
        partitions: ranges.partitions(),
        partition: partitioner.partition_of(key, &ranges),
    };
    match global.output {
        Output::Json | Output::Jsonl => output::print(&place, global.output),
        Output::Table | Output::Raw => print_text(&format!("{}\n", place.partition)),
    }
}

/// The partitioner that a topic names comes before that of a flag, as it does in producers.
pub(super) fn choose(
    named: Option<Partitioner>,
    asked: Option<Partitioner>,
) -> Option<Partitioner> {
    if let Some((named, asked)) = named.zip(asked)
        && named != asked
    {
        say(format_args!(
            "warning: the topic has partitioner={named}, which is used instead of {asked}"
        ));
    }
    named.or(asked)
}
