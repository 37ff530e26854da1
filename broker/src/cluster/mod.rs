//! The `__cluster` state machine and what acts on it.
//!
//! | file | holds |
//! | --- | --- |
//! | [`facade`] | [`Cluster`]: all of it put together, from start to shutdown |
//! | `running` | the tasks of a member, in the order in which they start |
//! | [`controller`] | the work of the controller, and the registration of members |
//! | [`bootstrap`] | how an empty broker founds or joins a cluster (S21) |
//! | [`state`] | the pure state machine over `ClusterCommand` |
//! | `checkpoint` | its state as protobuf, and back |
//! | [`view`] | the immutable picture that it publishes |
//! | [`confirmed`] | a view that is known to be current (S29) |
//! | [`settings`] | topic settings: keys, values, defaults |
//! | [`placement`] | where replicas go: pure functions |
//! | `capacity` | how many more replicas and bytes each broker can take: pure functions |
//! | `admission` | gives that room to one request at a time, on the controller |
//! | [`groups_topic`] | `__groups`, made when it is first needed |
//! | [`leaders`] | preferred leaders and the feature level at the leader |
//! | [`features`] | feature levels |
//! | [`topics`] | creating, growing and deleting topics at the leader |
//! | [`moves`] | gives partitions the replicas that they shall have |
//! | `planner` | which replicas go to which brokers, on the controller |
//! | `brokers` | draining and removing brokers |
//! | [`proposer`] | commands on their way to the leader |
//! | `reconciler` | which replicas this broker shall have, and reports on them |
//! | [`recovery`] | going on without brokers that are lost for good |
//! | [`reconnect`] | finds members again that this broker is not connected to |
//! | [`health`] | what operators are told: faults, progress, free space |
//! | `readiness` | whether it is safe to go on to the next broker (S30) |
//! | [`access`] | users and rules |
//! | `gossip_keys` | what gossip is encrypted with |
//! | [`calls`] | unary calls to other brokers, with deadlines |

pub mod access;
mod admission;
pub mod bootstrap;
mod brokers;
pub mod calls;
mod capacity;
mod checkpoint;
pub mod confirmed;
pub mod controller;
pub mod facade;
mod features;
mod gossip_keys;
pub mod groups_topic;
pub mod health;
mod leaders;
pub mod moves;
pub mod placement;
mod planner;
pub mod proposer;
mod readiness;
mod reconciler;
pub mod reconnect;
pub mod recovery;
mod running;
pub mod settings;
pub mod state;
pub mod topics;
pub mod view;

pub use facade::{Cluster, ClusterConfig, Foundation};
pub use planner::Overview;
pub use running::prepare;
