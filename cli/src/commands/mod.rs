//! One module per command.

pub mod access;
pub(crate) mod archive;
pub mod bench;
pub mod cert;
pub mod cluster;
pub mod console;
pub mod consume;
pub mod context;
pub mod dev;
pub mod doctor;
pub mod exporter;
pub(crate) mod failover;
mod goal;
pub mod group;
pub(crate) mod kafka;
pub mod man;
pub mod mirror;
mod operation;
pub mod partition;
pub mod partition_of;
pub mod produce;
pub(crate) mod queue;
pub mod redrive;
pub(crate) mod table;
pub mod top;
pub mod topic;
pub mod work;
