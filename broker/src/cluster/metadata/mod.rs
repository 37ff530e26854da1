//! The replicated state of the cluster, and how a broker reads and changes it. Nothing here decides or starts a task.
//!
//! | module | holds |
//! | --- | --- |
//! | [`limits`] | how many partitions, replicas and voters there can be |
//! | [`access`], [`placement`], [`settings`] | parts of the state: users and rules, the replicas of a partition, topic settings |
//! | [`view`] | an immutable copy of the whole state |
//! | [`features`] | feature levels |
//! | `checkpoint` | the state as protobuf, and back |
//! | [`state`] | the pure state machine, which publishes the views |
//! | `replica` | what a replica of `__cluster` needs to open |
//! | [`proposer`] | commands on their way to the controller |
//! | `handle` | [`Metadata`]: the views and the proposer |
//! | [`confirmed`] | a view that is known to be current (S29) |

pub mod access;
mod checkpoint;
pub mod confirmed;
pub mod features;
mod handle;
pub mod limits;
pub mod placement;
pub mod proposer;
mod replica;
pub mod settings;
pub mod state;
mod tables;
pub mod view;

pub use handle::Metadata;
pub use replica::prepare;
