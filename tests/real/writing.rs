//! A load for tests that are not async.

use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::Client;
use qute_e2e::cluster::Cluster;
use qute_e2e::writing::Writing;
use tokio::runtime::Runtime;

pub(crate) const PACE: Duration = Duration::from_millis(50);

/// A client of a cluster, and a [`Writing`] that it does meanwhile.
pub(crate) struct ClientLoad {
    pub(crate) runtime: Runtime,
    pub(crate) client: Client,
    writing: Writing,
}

impl ClientLoad {
    pub(crate) fn start(cluster: &Cluster, topic: &'static str) -> Result<Self> {
        let runtime = Runtime::new()?;
        let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
        let writing = runtime.block_on(Writing::start(client.clone(), topic, PACE))?;
        Ok(Self {
            runtime,
            client,
            writing,
        })
    }

    /// As [`Writing::end`]. Something was written.
    pub(crate) fn end(self) -> Result<u64> {
        let written = self.runtime.block_on(self.writing.end())?;
        ensure!(written > 0, "nothing was written meanwhile");
        Ok(written)
    }
}
