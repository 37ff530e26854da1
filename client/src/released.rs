//! The administration calls that were released on [`Client`]. They stay for the programs that use them; new ones go on [`Admin`] only.

use std::time::{Duration, SystemTime};

use qute_proto::ids::BrokerId;
use qute_proto::v1;

#[cfg(doc)]
use crate::admin::Admin;
use crate::admin::{
    AccessDescription, AccessRule, BrokerDescription, BrokerStatus, ClusterInfo, Drained, Greeting,
    ListedOffset, OffsetQuery, OffsetSpec, ProposedMove, Quota, TopicChanges, TopicDescription,
    TopicSpec, UnreadyBroker,
};
use crate::client::Client;
use crate::error::{OffsetBounds, Result};
use crate::group::GroupAdmin;

macro_rules! forward {
    ($($(#[$attribute:meta])* fn $name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {$(
        #[doc = concat!("See [`Admin::", stringify!($name), "`].")]
        $(#[$attribute])*
        pub async fn $name(&self, $($argument: $kind),*) -> $output {
            self.admin().$name($($argument),*).await
        }
    )*};
}

/// # Shortcuts for administration
///
/// Each of these is the same as the method of [`Client::admin`] with its name.
impl Client {
    /// See [`Admin::groups`].
    #[must_use]
    pub fn groups(&self) -> GroupAdmin {
        self.admin().groups()
    }

    forward! {
        fn create_topic(spec: TopicSpec) -> Result<TopicDescription>;
        #[doc(hidden)]
        fn create_topic_at(spec: TopicSpec, first_offsets: &[u64]) -> Result<TopicDescription>;
        fn add_partitions(name: &str, partitions: u32) -> Result<TopicDescription>;
        fn alter_topic(name: &str, changes: TopicChanges) -> Result<TopicDescription>;
        fn list_topics() -> Result<Vec<TopicDescription>>;
        fn list_all_topics() -> Result<Vec<TopicDescription>>;
        fn describe_topic(name: &str) -> Result<TopicDescription>;
        fn delete_topic(name: &str) -> Result<()>;
        fn grow_topic(name: &str, partitions: u32) -> Result<TopicDescription>;
        fn list_offsets(topic: &str, queries: &[(u32, OffsetSpec)]) -> Result<Vec<ListedOffset>>;
        #[doc(alias = "offsets_for_times")]
        fn offsets_at_timestamps(topic: &str, queries: &[(u32, i64)]) -> Result<Vec<ListedOffset>>;
        fn trim(topic: &str, partition: u32, before: u64) -> Result<OffsetBounds>;
        #[doc(hidden)]
        fn trim_seen(topic: &str, partition: u32, before: u64, seen: Option<v1::Fingerprint>) -> Result<OffsetBounds>;
        fn list_offsets_many(queries: &[OffsetQuery]) -> Vec<Result<ListedOffset>>;
        fn partition_sizes(partitions: &[(&str, u32)]) -> Vec<Result<Option<u64>>>;
        #[doc(hidden)]
        fn check_positions(positions: &[(&str, u32, u64, Option<v1::Fingerprint>)]) -> Vec<Result<v1::OffsetAnswer>>;
        fn add_user(name: &str, valid: Option<Duration>) -> Result<String>;
        fn rotate_token(name: &str, valid: Option<Duration>, overlap: Duration) -> Result<String>;
        fn import_user(name: &str, token_hash: [u8; 32], expires: Option<SystemTime>) -> Result<()>;
        fn remove_user(name: &str) -> Result<()>;
        fn change_access(add: &[AccessRule], remove: &[AccessRule]) -> Result<()>;
        fn set_quota(quota: &Quota) -> Result<()>;
        fn describe_access() -> Result<AccessDescription>;
        fn cluster_info() -> Result<ClusterInfo>;
        fn can_spare_drained(broker: BrokerId) -> Result<bool>;
        fn brokers() -> Result<Vec<BrokerDescription>>;
        fn greeting(address: Option<&str>) -> Result<Greeting>;
        fn broker_status(address: &str) -> Result<BrokerStatus>;
        fn unready_brokers(brokers: &[BrokerDescription]) -> Vec<UnreadyBroker>;
        fn drain_broker(broker: BrokerId, drained: Drained) -> Result<()>;
        fn remove_broker(broker: BrokerId) -> Result<()>;
        fn plan_moves() -> Result<Vec<ProposedMove>>;
        fn prefer_leader(topic: &str, partition: u32, broker: BrokerId) -> Result<()>;
        fn balance_leaders() -> Result<usize>;
        fn move_replicas(topic: &str, partition: u32, brokers: &[BrokerId]) -> Result<()>;
        fn recreate_partition(topic: &str, partition: u32) -> Result<()>;
        fn finalize_features() -> Result<u32>;
        fn rotate_gossip_key() -> Result<()>;
    }
}
