//! Load generator and measurements for Qute.
//!
//! | module | holds |
//! | --- | --- |
//! | [`target`] | the cluster under load: one that runs, or brokers of its own |
//! | [`client`] | what the producer costs its program, in time and allocations |
//! | [`load`] | `produce`, `consume`, `end-to-end`, by `qute-load` |
//! | [`connections`] | what new connections cost a broker |
//! | [`failover`] | the gap after a leader is killed |
//! | [`abuse`] | what clients that take more than their part cost the others |
//! | [`failing_key`] | what one key whose records fail costs the other keys |
//! | [`many_topics`] | the memory of a slow consumer of many topics |
//! | [`memory`] | a broker's memory under many small batches |
//! | [`readers`] | readers at the tail, behind it and from the start, during writing |
//! | [`followers`] | a reader at the tail of a follower, beside one of the leader |
//! | [`frozen`] | what a frozen broker costs the others |
//! | [`pause`] | how soon many producers write again after a pause of their broker |
//! | [`restart`] | how soon a broker with many records serves again |
//! | [`idle`] | what replicas cost while nothing happens |
//! | [`scrape`] | time and size of `/metrics` |
//! | [`groups`] | what consumer groups cost their coordinators |
//! | [`queue`] | how busy the workers of a queue are, and what delayed records cost |
//! | [`transform`] | exactly once against a plain loop |
//! | [`archive`] | archiving, reading the archive and restoring, against plain commands |
//! | [`compaction`] | time and memory of compacting a large partition |
//! | [`agent`] | what an agent costs while many topics are idle |
//! | [`rebalance`] | how long a group takes to share its partitions out |
//! | [`workload`] | workload files of the OpenMessaging Benchmark |
//! | [`instructions`] | fixed work on the hot paths, for `bench/instructions` |
//! | [`disk`] | the ceiling that the disk sets, without Qute |
//! | [`disk_limit`] | the same for several files at once |
//!
//! Every measurement prints one JSON object to standard output and what it is doing to standard
//! error. Brokers of its own are real `qute-broker` processes, found beside this program.

pub mod abuse;
pub mod agent;
pub mod archive;
pub mod client;
pub mod compaction;
pub mod connections;
pub mod disk;
pub mod disk_limit;
pub mod failing_key;
pub mod failover;
pub mod followers;
pub mod frozen;
pub mod groups;
pub mod idle;
pub mod instructions;
pub mod load;
pub mod many_topics;
pub mod memory;
pub mod pause;
pub mod queue;
pub mod readers;
pub mod rebalance;
pub mod restart;
pub mod scrape;
pub mod target;
pub mod transform;
pub mod workload;
