//! The gRPC services, one file each; [`metadata`] is what `Cluster` shows of the metadata.

pub mod access;
pub mod audit;
pub(crate) mod calls;
pub mod cluster;
pub mod groups;
pub mod health;
pub mod log;
mod metadata;
pub mod peer;
mod quotas;
pub mod rights;
pub mod server;
