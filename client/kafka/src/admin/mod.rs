//! The administration of topics, with the caller's rights. Each item of a request succeeds or fails alone.
//!
//! | file | holds |
//! | --- | --- |
//! | `creation.rs` | CreateTopics, and automatic creation |
//! | `topics.rs` | DeleteTopics, CreatePartitions, DeleteRecords |
//! | `describe.rs` | DescribeConfigs |
//! | `configs.rs` | AlterConfigs, IncrementalAlterConfigs |
//! | `policy.rs` | turning a log into a table, and back |
//! | `acls.rs` | the refusal of Kafka's ACLs |
//! | `settings.rs`, `cleanup.rs` | Kafka's configs as Qute's settings; those for retention and compaction |
//! | `catalog.rs` | all topic configs, with their defaults and valid values |
//! | `outcome.rs` | running the items of a request, and their errors |

mod acls;
mod catalog;
mod cleanup;
mod configs;
mod creation;
mod describe;
mod outcome;
mod policy;
mod settings;
mod topics;

pub(crate) use acls::{create_acls, delete_acls, describe_acls};
pub(crate) use configs::{alter_configs, incremental_alter_configs};
pub(crate) use creation::{create_automatically, create_topics};
pub(crate) use describe::describe_configs;
pub(crate) use topics::{create_partitions, delete_records, delete_topics};
