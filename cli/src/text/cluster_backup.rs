//! `cluster backup`: one JSON document.
//!
//! ```json
//! {
//!   "format_version": 1,
//!   "cluster_id": "6a0e4c1e-52c1-4dd0-a5d2-6f6a70b1b6c5",
//!   "time": "2026-01-31T12:00:00Z",
//!   "topics": {
//!     "orders": {"partitions": 6, "grown_from": 4, "settings": {"retention_ms": "-1"}}
//!   },
//!   "groups": {
//!     "billing": {"orders": {"0": 120, "1": 90}}
//!   }
//! }
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::error::Category;

/// Raised when an older `qute` could not restore a new backup.
const FORMAT_VERSION: u32 = 1;

/// What can be restored of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterBackup {
    format_version: u32,
    /// The cluster that the backup was made of.
    pub cluster_id: String,
    /// When it was made, as RFC 3339.
    pub time: String,
    /// The topics by name.
    pub topics: BTreeMap<String, SavedTopic>,
    /// The committed offsets of each group.
    pub groups: BTreeMap<String, SavedOffsets>,
    /// Only on request: release f1082da refuses a document that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<SavedAccess>,
}

/// Users, rules and quotas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedAccess {
    /// By name.
    pub users: BTreeMap<String, SavedUser>,
    /// In their order.
    pub rules: Vec<SavedRule>,
    /// By principal.
    pub quotas: BTreeMap<String, SavedQuota>,
}

/// A user, with the newest token only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedUser {
    /// In base64.
    pub token_sha256: String,
    /// Unix milliseconds; null: never.
    pub expires_ms: Option<u64>,
}

/// A rule, in the words of `qute acl add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedRule {
    /// Whom it is for.
    pub principal: String,
    /// Whether it denies.
    pub deny: bool,
    /// Such as `read`.
    pub operation: String,
    /// Such as `topic:orders`.
    pub resource: String,
}

/// A quota. Null: there is no limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedQuota {
    /// `--in`.
    pub bytes_in_per_second: Option<u64>,
    /// `--out`.
    pub bytes_out_per_second: Option<u64>,
    /// `--partitions`.
    pub partitions_per_hour: Option<u64>,
}

/// The committed offsets of a group, by topic and partition.
pub type SavedOffsets = BTreeMap<String, BTreeMap<u32, u64>>;

/// A topic without its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedTopic {
    /// The number of partitions.
    pub partitions: u32,
    /// So many partitions had equal ranges of keys, and each later one took over half of another's range. To have the
    /// same keys in each partition, a new topic has to grow in the same way.
    pub grown_from: u32,
    /// The settings that were given to the topic.
    pub settings: BTreeMap<String, String>,
}

impl ClusterBackup {
    /// A backup without topics and groups.
    #[must_use]
    pub fn new(cluster_id: String, time: String) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            cluster_id,
            time,
            topics: BTreeMap::new(),
            groups: BTreeMap::new(),
            access: None,
        }
    }

    /// Reads a document.
    ///
    /// # Errors
    /// It is incomplete, no backup, or of a newer version of `qute`.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format_version: u32,
        }
        let version: Version =
            serde_json::from_str(text).map_err(|error| match error.classify() {
                Category::Eof => "the file is incomplete: it ends too early".to_owned(),
                _ => format!("this is not a backup of a cluster: {error}"),
            })?;
        if version.format_version != FORMAT_VERSION {
            return Err(format!(
                "the backup has format version {}, and this version of qute reads {FORMAT_VERSION}",
                version.format_version
            ));
        }
        serde_json::from_str(text).map_err(|error| format!("the backup is damaged: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup() -> ClusterBackup {
        let mut backup = ClusterBackup::new("6a0e".to_owned(), "2026-01-31T12:00:00Z".to_owned());
        let topic = SavedTopic {
            partitions: 6,
            grown_from: 4,
            settings: [("retention_ms".to_owned(), "-1".to_owned())].into(),
        };
        backup.topics.insert("orders".to_owned(), topic);
        let offsets = [("orders".to_owned(), [(0, 120), (1, u64::MAX - 1)].into())];
        backup.groups.insert("billing".to_owned(), offsets.into());
        backup
    }

    #[test]
    fn document_never_changes() {
        let text = r#"{"format_version":1,"cluster_id":"6a0e","time":"2026-01-31T12:00:00Z","topics":{"orders":{"partitions":6,"grown_from":4,"settings":{"retention_ms":"-1"}}},"groups":{"billing":{"orders":{"0":120,"1":18446744073709551614}}}}"#;
        assert_eq!(serde_json::to_string(&backup()).unwrap(), text);
        assert_eq!(ClusterBackup::parse(text), Ok(backup()));
    }

    #[test]
    fn every_truncated_document_is_called_incomplete() {
        let text = serde_json::to_string_pretty(&backup()).unwrap();
        for end in 0..text.len() {
            let error = ClusterBackup::parse(&text[..end]).unwrap_err();
            assert!(error.contains("incomplete"), "{end}: {error}");
        }
    }

    #[test]
    fn other_documents_are_refused_with_the_reason() {
        let damaged = serde_json::to_string(&backup()).unwrap();
        let damaged = damaged.replace("\"partitions\":6", "\"partitions\":-6");
        for (text, says) in [
            ("orders\t0\t42\n", "not a backup"),
            ("[]", "not a backup"),
            (r#"{"name": "qute"}"#, "not a backup"),
            (r#"{"format_version": 2, "new": {}}"#, "format version 2"),
            (r#"{"format_version": 1}"#, "missing field `cluster_id`"),
            (&damaged, "damaged: invalid value"),
        ] {
            let error = ClusterBackup::parse(text).unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
