//! Compiles only while the released items that `qute-operations` defines keep their paths, fields and signatures. The semver
//! check cannot follow them into that crate.

#![allow(dead_code)]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::SystemTime;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::suggest::{did_you_mean, nearest};
use crate::text::cluster_backup::{
    ClusterBackup, SavedAccess, SavedOffsets, SavedQuota, SavedRule, SavedTopic, SavedUser,
};
use crate::text::{counted, time};

fn functions() {
    let _: Option<&str> = nearest("", [""]);
    let _: Option<String> = did_you_mean("", [""]);
    let _: fn(usize, &str) -> String = counted;
    let _: fn(SystemTime) -> u64 = time::unix_ms;
    let _: fn(u64) -> String = time::shown_time;
    let _: fn(i64) -> Option<SystemTime> = time::from_unix_ms;
    let _: fn(&str) -> Result<ClusterBackup, String> = ClusterBackup::parse;
}

fn backup(
    text: fn() -> String,
    number: Option<u64>,
) -> impl Clone + Debug + Eq + Serialize + DeserializeOwned + Send + Sync {
    let topic = SavedTopic {
        partitions: 1_u32,
        grown_from: 1_u32,
        settings: BTreeMap::from([(text(), text())]),
    };
    let offsets: SavedOffsets = BTreeMap::from([(text(), BTreeMap::from([(0_u32, 0_u64)]))]);
    let user = SavedUser {
        token_sha256: text(),
        expires_ms: number,
    };
    let rule = SavedRule {
        principal: text(),
        deny: false,
        operation: text(),
        resource: text(),
    };
    let quota = SavedQuota {
        bytes_in_per_second: number,
        bytes_out_per_second: number,
        partitions_per_hour: number,
    };
    let mut backup = ClusterBackup::new(text(), text());
    backup.cluster_id = text();
    backup.time = text();
    backup.topics = BTreeMap::from([(text(), topic)]);
    backup.groups = BTreeMap::from([(text(), offsets)]);
    backup.access = Some(SavedAccess {
        users: BTreeMap::from([(text(), user)]),
        rules: vec![rule],
        quotas: BTreeMap::from([(text(), quota)]),
    });
    backup
}
