//! `qute topic ...` as `clap` reads it.

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Subcommand};

use super::extended::add_flags_of;
use crate::text::key_value;
use crate::text::position::{self, StartPosition};
use crate::text::timestamp;

/// What brokers accept; `qute topic config NAME` shows the present values.
const SETTINGS_HELP: &str = "Settings:\n  \
    replicas          auto, 1, 3, 5 or 7; auto is 1, and 3 from three brokers on\n  \
    segment_bytes     size of a segment file, 64KiB to 1GiB\n  \
    record_bytes_max  the largest record, 1 byte to 1MiB\n  \
    cleanup           delete, or compact: keep the latest value of each key (`qute topic compact`)\n  \
    auto_compact      true or false: whether `qute agent` compacts it; true in new clusters\n  \
    history_ms        how long a table keeps every record, also for Kafka's consumers; or off\n  \
    partitioner       of all writers: ranges, murmur2 (Java), crc32 (librdkafka), remainder; or auto\n  \
    require_keys      true or false: whether the Kafka gateway refuses records without a key\n  \
    dead_letters      true, false or auto: whether `qute doctor` counts its records as dead letters\n  \
    transactions      on or off; off in topics that are older than feature level 6\n  \
    durability        disk\n  \
    timestamp         create\n  \
    retention_ms      how long records are kept: a duration (7d), or -1 for no limit\n  \
    retention_bytes   size limit per partition: a size (10GiB), or -1 for no limit\n  \
    retention_groups  up to 8 groups or queues (a,b): age deletes only what they have finished\n  \
    batch_bytes       producers keep batches below this: 1KiB to 4MiB, or -1 for no limit\n  \
    segment_ms        age at which a segment file is closed; only closed ones are deleted";

/// `qute topic ...`
#[derive(Debug, Subcommand)]
#[command(mut_subcommands = add_flags_of::<TopicOptions>())]
pub enum TopicCommand {
    /// Create a topic; returns when every partition has a leader
    #[command(after_help = SETTINGS_HELP)]
    Create {
        /// Name of the topic: 1 to 249 of A-Z a-z 0-9 . _ -
        name: String,
        /// Partitions, 1 to 1024 (default 6)
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        partitions: Option<u32>,
        /// Replication factor, an odd number (default: 3 once there are three brokers, else 1)
        #[arg(long, value_name = "N", value_parser = odd)]
        replicas: Option<u32>,
        /// A setting, such as segment_bytes=64MiB; may be repeated
        #[arg(long, value_name = "K=V", value_parser = key_value::parse, alias = "set")]
        config: Vec<(String, String)>,
    },
    /// List the topics
    List {
        /// Include internal topics
        #[arg(long)]
        internal: bool,
    },
    /// Change topic settings; the others keep their values
    #[command(
        after_help = SETTINGS_HELP,
        group = ArgGroup::new("changes").args(["set", "unset"]).required(true).multiple(true)
    )]
    Alter {
        /// Name of the topic
        name: String,
        /// A setting, such as segment_bytes=64MiB; may be repeated
        #[arg(long, value_name = "K=V", value_parser = key_value::parse)]
        set: Vec<(String, String)>,
        /// Reset a setting to its default; may be repeated
        #[arg(long, value_name = "K")]
        unset: Vec<String>,
    },
    /// Show the settings of a topic and where they come from
    Config {
        /// Name of the topic
        name: String,
        /// Show only this setting; may be repeated
        #[arg(value_name = "K")]
        settings: Vec<String>,
    },
    /// Show the partitions of a topic: leaders, offsets, replicas
    Describe {
        /// Name of the topic
        name: String,
    },
    /// Increase a topic's partition count; keys move, and it cannot be decreased
    #[command(
        after_help = "Moved keys keep their order: their writes pause for 2 to 30 s, and consumers read a new partition only \
                      after the older records of its keys.\n\
                      The command waits for the end of that pause, up to 30 s beyond --timeout."
    )]
    AddPartitions {
        /// Name of the topic
        name: String,
        /// New partition count, at most 1024
        #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        partitions: u32,
    },
    /// Delete old records
    Trim {
        /// Name of the topic
        name: String,
        /// Delete records before this position: an offset N, end, -N to keep the last N, or @TIME
        #[arg(long, value_name = "POSITION", value_parser = position::parse_likely, allow_hyphen_values = true)]
        // The field is released and needs a value. `start` deletes nothing.
        #[arg(
            required = false,
            required_unless_present = "before_timestamp",
            default_value_if("before_timestamp", ArgPredicate::IsPresent, "start")
        )]
        before: StartPosition,
        /// Only in this partition; may be repeated
        #[arg(short, long = "partition", value_name = "N", value_delimiter = ',')]
        partitions: Vec<u32>,
        /// Show what would be left, and delete nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a topic with all its records
    Delete {
        /// Name of the topic
        name: String,
    },
}

#[derive(Debug, Default, Subcommand)]
pub(crate) enum TopicOptions {
    #[default]
    #[command(skip)]
    None,
    AddPartitions {
        /// Let producers and consumers use the new partitions at once; moved keys lose their order
        #[arg(long)]
        unordered: bool,
    },
    Trim {
        /// In place of --before: delete up to the first record whose own timestamp is TIME or later
        #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = timestamp::parse_likely, conflicts_with = "before")]
        before_timestamp: Option<jiff::Timestamp>,
    },
}

pub(super) fn odd(text: &str) -> Result<u32, String> {
    let number: u32 = text
        .parse()
        .map_err(|_| "write an odd number: 1, 3, 5".to_owned())?;
    if number.is_multiple_of(2) {
        return Err("an even number of replicas survives no more losses than one fewer; write an odd number: 1, 3, 5".to_owned());
    }
    Ok(number)
}

#[cfg(test)]
mod tests {
    use crate::args::tests::assert_usage_errors;

    #[test]
    fn wrong_values_are_usage_errors() {
        assert_usage_errors(&[
            &["topic", "create", "t", "--partitions", "0"],
            &["topic", "create", "t", "--replicas", "2"],
            &["topic", "create", "t", "--config", "x"],
            &["topic", "alter", "t"],
            &["topic", "alter", "t", "--set", "retention_ms"],
        ]);
    }
}
