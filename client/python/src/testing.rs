//! The cluster in memory. Its brokers live as long as their runtime, so each cluster has its own.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use pyo3::prelude::*;
use qute_client::testing;
use tokio::runtime::Runtime;

use crate::call::Call;
use crate::connection::{self, Connection};
use crate::error::{Error, Result};
use crate::lock;
use crate::process::{Local, Process, new_runtime};
use crate::record::Record;

/// How long the clients that a test has left open may take to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

#[pyclass(frozen, module = "qute_client._native")]
pub(crate) struct Cluster {
    #[pyo3(get)]
    bootstrap: String,
    brokers: Local<testing::Cluster>,
    runtime: Local<Mutex<Option<Runtime>>>,
}

impl Cluster {
    fn connections(&self) -> Result<Vec<Arc<Connection>>> {
        let all = lock(&Process::current()?.connections);
        let is_ours =
            |it: &Arc<Connection>| it.client.config().bootstrap.to_string() == self.bootstrap;
        Ok(all
            .iter()
            .filter_map(Weak::upgrade)
            .filter(is_ours)
            .collect())
    }

    /// The brokers may start tasks and timers.
    fn with_brokers<T>(&self, call: impl FnOnce(&testing::Cluster) -> T) -> Result<T> {
        let runtime = lock(self.runtime.get()?);
        let _runtime = runtime
            .as_ref()
            .ok_or(Error::Closed("the cluster is closed"))?
            .enter();
        Ok(call(self.brokers.get()?))
    }
}

#[pymethods]
impl Cluster {
    #[new]
    fn new() -> Result<Self> {
        let runtime = new_runtime()?;
        let brokers = runtime.block_on(async { testing::Cluster::new() });
        lock(&connection::IN_MEMORY).insert(brokers.bootstrap(), Local::new(()));
        Ok(Self {
            bootstrap: brokers.bootstrap(),
            brokers: Local::new(brokers),
            runtime: Local::new(Mutex::new(Some(runtime))),
        })
    }

    /// Sets whether clients without an explicit bootstrap use this cluster.
    fn set_default(&self, is_default: bool) -> Result<()> {
        connection::redirect(is_default.then(|| self.bootstrap.parse()).transpose()?);
        Ok(())
    }

    fn records(&self, py: Python<'_>, topic: &str) -> Result<Vec<Record>> {
        let records = self.brokers.get()?.records(topic);
        Ok(records.into_iter().map(|it| Record::new(py, it)).collect())
    }

    /// Waits until the group has read everything, including what clients have only enqueued.
    fn until_read(&self, group: String) -> Result<Call> {
        let (brokers, connections) = (self.with_brokers(Clone::clone)?, self.connections()?);
        Call::spawn(async move {
            loop {
                brokers.until_read_by(&group).await;
                for connection in &connections {
                    connection.producer.flush().await?;
                }
                if brokers.until_read_by(&group).now_or_never().is_some() {
                    return Ok(());
                }
            }
        })
    }

    fn expire_members(&self, group: &str) -> Result<()> {
        self.with_brokers(|it| it.expire_members(group))
    }

    fn lose_answers(&self, writes: usize, stored: bool) -> Result<()> {
        self.with_brokers(|it| it.lose_answers(writes, stored))
    }

    /// Closes the clients first, which would otherwise retry until the exit.
    fn close(&self) -> Result<Call> {
        let (connections, runtime) = (self.connections()?, lock(self.runtime.get()?).take());
        lock(&connection::IN_MEMORY).remove(&self.bootstrap);
        Call::detached(async move {
            join_all(connections.iter().map(|it| it.client.close(CLOSE_TIMEOUT))).await;
            if let Some(runtime) = runtime {
                runtime.shutdown_background();
            }
            Ok(())
        })
    }
}
