//! The administration of topics, with the caller's rights. Each item of a request succeeds or fails alone.
//!
//! | file | holds |
//! | --- | --- |
//! | `topics.rs` | CreateTopics, DeleteTopics, CreatePartitions, DeleteRecords |
//! | `configs.rs` | DescribeConfigs, AlterConfigs, IncrementalAlterConfigs |
//! | `settings.rs` | Kafka's configs as Qute's settings (pure) |
//! | `outcome.rs` | running the items of a request, and their errors |

mod configs;
mod outcome;
mod settings;
mod topics;

pub(crate) use configs::{alter_configs, describe_configs, incremental_alter_configs};
pub(crate) use topics::{create_partitions, create_topics, delete_records, delete_topics};
