//! Whole brokers in this process, three to a cluster, over real stores and sockets.

mod cluster;
mod following;
mod groups_topic;
mod migration;
mod partitions;
mod placement;
mod settings;
mod stopping;
