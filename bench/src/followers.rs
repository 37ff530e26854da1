//! How soon a reader at the tail gets its records from the leader, and from a follower.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use qute_client::{Client, ClientConfig};
use qute_load::{Control, Load};
use serde_json::{Value, json};

use crate::target;

const TOPIC: &str = "bench-followers";
const RACKS: [&str; 3] = ["a", "b", "c"];

/// How fast and how long to write.
#[derive(Args, Clone, Debug)]
pub struct FollowersArgs {
    /// Records of 1 KiB per second
    #[arg(long, default_value_t = 100)]
    pub rate: u32,
    /// How long each reader reads
    #[arg(long, value_parser = humantime::parse_duration, default_value = "5s")]
    pub duration: Duration,
}

/// Measures both readers of one partition in turn, on three brokers of its own.
///
/// # Errors
/// When the cluster misbehaves.
pub fn measure(args: &FollowersArgs) -> Result<Value> {
    let mut cluster = target::unstarted(RACKS.len())?;
    for (node, rack) in cluster.nodes.iter_mut().zip(RACKS) {
        node.set_extra(&["--rack", rack]);
    }
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let leader = cluster.place_of(&cluster.busiest_leader(TOPIC)?)?;
    let mut load = Load::new(TOPIC);
    load.rate = Some(f64::from(args.rate));
    load.duration = Some(args.duration);
    load.records = None;
    let runtime = tokio::runtime::Runtime::new()?;
    let mut report = json!({"bench": "followers", "rate": args.rate});
    for (name, place) in [("leader", leader), ("follower", (leader + 1) % RACKS.len())] {
        let config = ClientConfig::new(&cluster.bootstrap())?.rack(RACKS[place]);
        let client = runtime.block_on(Client::connect_with(config))?;
        let read = runtime.block_on(qute_load::end_to_end(&client, &load, &Control::new()))?;
        report[name] = read.to_json("end-to-end", json!({}));
    }
    cluster.stop()?;
    Ok(report)
}
