//! The cluster of `qute-simkit` as a deployment of `qute-check`.

mod deployment;
mod faults;
mod inspect;

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use qute_check::Plan;
use qute_check::deployment::Fault;
use tokio::sync::broadcast;

use crate::Cluster;
use crate::world::{Host, MAIN_HOST, World};
pub use inspect::Inspect;
pub use qute_simkit::cluster::{DATA_DIR, Machine};

/// A cluster with the faults that a run has injected.
pub(crate) struct Deployed {
    cluster: Arc<Cluster>,
    /// The hosts of all programs so far. They are dealt to the zones in this order.
    programs: Mutex<Vec<IpAddr>>,
    faults: Mutex<Vec<Fault>>,
    rare_paths: broadcast::Sender<(usize, &'static str)>,
}

impl Deployed {
    /// The machines of a plan. No broker is started.
    pub(crate) fn for_plan(world: &Arc<World>, plan: &Plan) -> Arc<Self> {
        tracing::info!(options = ?world.options, "the world of seed {}", plan.seed);
        let cluster = Cluster::new(world, &plan.racks);
        cluster.set_founders(plan.racks.len() - plan.spares);
        for (key, value) in &plan.settings {
            cluster.set(key, value);
        }
        cluster.world.network.expose_calls(MAIN_HOST);
        let rare_paths = broadcast::Sender::new(256);
        for (number, machine) in cluster.machines.iter().enumerate() {
            let rare_paths = rare_paths.clone();
            machine.host.observe_rare_paths(move |path| {
                // Nobody has to listen.
                let _ = rare_paths.send((number, path));
            });
        }
        Arc::new(Self {
            cluster,
            programs: Mutex::default(),
            faults: Mutex::default(),
            rare_paths,
        })
    }

    /// A host in the next zone of the network.
    pub(crate) fn new_program_host(&self) -> Arc<Host> {
        let host = self.new_client_host();
        self.programs.lock().push(host.ip);
        self.update_network();
        host
    }
}

impl Deref for Deployed {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
