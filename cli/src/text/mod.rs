//! The small languages of the command line, parsed and printed; no I/O.
//!
//! | module | language |
//! | --- | --- |
//! | [`cluster_backup`] | `cluster backup` and `cluster restore` |
//! | `context_name` | the name of a saved cluster |
//! | [`duration`] | `5s`, `500ms`, `7d` |
//! | [`escape`] | `\n \t \r \0 \\` |
//! | [`mod@format`] | `-f`: how a record is printed |
//! | `job` | `mail/0@17`, and the states of jobs |
//! | [`json_series`] | objects that come one by one, as JSON |
//! | `kafka_json` | a record as kcat and rpk print it |
//! | [`key_value`] | `K=V` |
//! | [`offsets_file`] | `group reset --from-file` |
//! | `parsed_record` | what the readers of records in JSON return |
//! | [`position`] | `-o`: where to start reading |
//! | [`rate`] | `--rate`: records a second |
//! | [`record_json`] | a record as JSON |
//! | [`reset_target`] | `group reset --to` |
//! | `shell` | a name in a suggested command |
//! | [`time`] | Unix milliseconds and RFC 3339 |
//! | `timestamp` | `--from-timestamp` and its like |

pub use qute_operations::backup::document as cluster_backup;
pub(crate) use qute_operations::text::shell;
pub use qute_operations::text::{counted, time};

pub(crate) mod context_name;
pub mod duration;
pub mod escape;
pub mod format;
pub(crate) mod job;
pub mod json_series;
mod kafka_json;
pub mod key_value;
pub mod offsets_file;
mod parsed_record;
pub mod position;
pub mod rate;
pub mod record_json;
pub mod reset_target;
pub mod size;
pub(crate) mod timestamp;
