//! The cluster, as the user's test sees it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::Client;
use qute_client::group::PartitionLag;
use tokio::time::{Instant, sleep, timeout};

use crate::timeline::Timeline;
use crate::worker::Service;
use crate::world::World;
use crate::{Error, Worker, cluster, schedule};

/// By then, late requests have arrived, and thawed workers have done what they were about to do.
const AFTERMATH: Duration = Duration::from_secs(10);
const LAG_INTERVAL: Duration = Duration::from_millis(500);
/// How often a group that is behind gets into the timeline.
const NOTE_INTERVAL: Duration = Duration::from_mins(2);

/// The brokers and workers of one seed. Clones share them.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) brokers: Arc<cluster::Cluster>,
    pub(crate) services: Arc<Mutex<Vec<Arc<Service>>>>,
    timeline: Timeline,
    client: Client,
}

impl Cluster {
    pub(crate) async fn start(
        world: &Arc<World>,
        brokers: usize,
        timeline: Timeline,
    ) -> Result<Self, Error> {
        let brokers = cluster::Cluster::started(world, brokers, &[]).await?;
        Ok(Self {
            client: brokers.client().await?,
            brokers,
            services: Arc::default(),
            timeline,
        })
    }

    /// The seed of this run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.brokers.world.options.seed
    }

    /// The test's own client. Only the faults of brokers affect it.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Starts `count` workers, each on a host of its own. Their tasks, also those of `tokio::spawn`, freeze and die with them.
    ///
    /// `main` is called again a second after a worker was killed or stopped, or has returned an error. What it captures outlasts
    /// that, as a database does.
    pub fn spawn_workers<F>(&self, count: usize, main: impl Fn(Worker) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (main, mut services) = (Arc::new(main), self.services.lock());
        for _ in 0..count {
            let (host, name) = (
                self.brokers.new_client_host(),
                format!("worker-{}", services.len()),
            );
            let service = Arc::new(Service::new(&host, &name, self.brokers.bootstrap()));
            services.push(Arc::clone(&service));
            qute_env::task::spawn(service.supervise(Arc::clone(&main), self.timeline.clone()));
        }
    }

    /// Injects the seed's faults into brokers, workers and calls for `duration`. Then heals them, and waits until all brokers are ready
    /// and for 10 s more, in which late effects show.
    ///
    /// # Errors
    /// A broker is not ready five minutes later.
    ///
    /// # Cancel safety
    /// Dropping the future heals the faults.
    pub async fn inject_faults(&self, duration: Duration) -> Result<(), Error> {
        // The schedule has no end of its own.
        let _ = timeout(duration, schedule::run(self)).await;
        self.note("all faults are healed");
        self.brokers.start_all().await?;
        sleep(AFTERMATH).await;
        Ok(())
    }

    /// Waits until a group or a queue has committed all records of its topics. If it never does, the time limit fails the seed.
    pub async fn caught_up(&self, group: &str) {
        let is_done = |it: &PartitionLag| {
            // The lag of a queue leaves out delayed records.
            it.bounds.as_ref().is_some_and(|bounds| {
                it.committed.unwrap_or(0).max(bounds.log_start_offset) >= bounds.high_watermark
            })
        };
        let mut note_at = Instant::now();
        loop {
            let obstacle = match self.client.groups().lag(group).await {
                Ok(lags) if !lags.is_empty() && lags.iter().all(is_done) => return,
                Ok(lags) => format!(
                    "its lag is {}",
                    lags.iter().filter_map(|it| it.lag).sum::<u64>()
                ),
                Err(error) => error.to_string(),
            };
            if note_at <= Instant::now() {
                self.note(&format!("the test waits for `{group}`: {obstacle}"));
                note_at += NOTE_INTERVAL;
            }
            sleep(LAG_INTERVAL).await;
        }
    }

    pub(crate) fn note(&self, event: &str) {
        self.timeline.note(&self.brokers.world, event);
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("seed", &self.seed())
            .finish_non_exhaustive()
    }
}
