//! Cluster metadata for clients: single answers and watches.
//!
//! All watches of a broker share what they have in common (`cache.rs`). A watch of selected topics gets these, then only what has
//! changed (`selection.rs`); any other watch gets everything after each change. A watch needs no task. While
//! its client does not read, nothing is computed for it, and afterwards it continues with the newest state.
//!
//! The metadata of one broker never goes back: the index of the cluster view only rises, and the directory
//! keeps the newest leader of each partition.

mod cache;
mod describe;
mod selection;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use qute_proto::ids::BrokerId;
use qute_proto::v1::MetadataResponse;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub(super) use self::cache::MetadataCache;
use self::cache::MetadataVersion;
pub(super) use self::describe::{brokers, metadata, topic_info, visible};
pub(super) use self::selection::Selection;
use self::selection::Snapshot;
use super::rights::Rights;
use crate::cluster::Cluster;
use crate::cluster::metadata::view::ClusterView;
use crate::directory::Liveness;
use crate::net::Held;

/// Changes within this time are sent as one.
const SEND_DELAY: Duration = Duration::from_millis(20);
/// The delay grows up to this while messages take long to build, as they do on a broker that lacks CPU time.
const SEND_DELAY_MAX: Duration = Duration::from_millis(500);
/// How often a process that other brokers refuse looks whether they still do.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);

/// The watch of one client.
pub(super) struct MetadataWatch {
    cluster: Cluster,
    cache: Arc<MetadataCache>,
    stop: CancellationToken,
    view: watch::Receiver<Arc<ClusterView>>,
    liveness: watch::Receiver<BTreeMap<BrokerId, Liveness>>,
    leaders: watch::Receiver<u64>,
    addresses: watch::Receiver<u64>,
    /// `None`: everything after each change.
    selection: Option<Selection>,
    rights: Rights,
    /// What the client knows.
    last_sent: Option<Snapshot>,
    send_delay: Duration,
    /// The memory of the selection.
    _held: Held,
}

impl MetadataWatch {
    pub(super) fn new(
        cluster: Cluster,
        cache: Arc<MetadataCache>,
        stop: CancellationToken,
        selection: Option<Selection>,
        rights: Rights,
        held: Held,
    ) -> Self {
        let directory = cluster.directory();
        Self {
            view: cluster.watch_view(),
            liveness: directory.watch_liveness(),
            leaders: directory.leaders.changes(),
            addresses: directory.addresses.changes(),
            cluster,
            cache,
            stop,
            selection,
            rights,
            last_sent: None,
            send_delay: SEND_DELAY,
            _held: held,
        }
    }

    /// Returns the present metadata, then the new metadata after each change, until the broker stops.
    pub(super) fn stream(self) -> impl Stream<Item = Result<MetadataResponse, Status>> {
        futures::stream::unfold(self, |mut watch| async move {
            let stop = watch.stop.clone();
            tokio::select! {
                metadata = watch.next() => Some((Ok(metadata), watch)),
                () = stop.cancelled() => None,
            }
        })
    }

    async fn next(&mut self) -> MetadataResponse {
        if self.last_sent.is_none() {
            // Before the cluster is founded, there is no metadata to send.
            let founded = self.view.wait_for(|view| view.cluster_id.is_some());
            if founded.await.is_err() {
                return std::future::pending().await;
            }
        }
        loop {
            // S23: a process on a copied data directory would send clients to replicas that do not count.
            while self.cluster.readiness().is_refused() {
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            self.view.mark_unchanged();
            self.liveness.mark_unchanged();
            self.leaders.mark_unchanged();
            self.addresses.mark_unchanged();
            let began = tokio::time::Instant::now();
            let selection = self.selection.as_ref();
            let now =
                self.cache
                    .snapshot(|| self.version(), &self.cluster, selection, &self.rights);
            let news = match (selection, self.last_sent.as_ref()) {
                (Some(selection), Some(last)) => selection.changes(last, &now),
                (Some(selection), None) => Some(selection.of(&now)),
                (None, last) => last.is_none_or(|it| !it.is_like(&now)).then(|| now.whole()),
            };
            self.last_sent = Some(now);
            if let Some(news) = news {
                self.send_delay = (began.elapsed() * 8).clamp(SEND_DELAY, SEND_DELAY_MAX);
                return news;
            }
            let earliest = began + self.send_delay;
            self.changed().await;
            tokio::time::sleep_until(earliest.max(tokio::time::Instant::now() + SEND_DELAY)).await;
        }
    }

    fn version(&self) -> MetadataVersion {
        MetadataVersion {
            view_index: self.view.borrow().index,
            leaders: *self.leaders.borrow(),
            addresses: *self.addresses.borrow(),
            liveness: self.liveness.borrow().clone(),
        }
    }

    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.view.changed() => {}
            Ok(()) = self.liveness.changed() => {}
            Ok(()) = self.leaders.changed() => {}
            Ok(()) = self.addresses.changed() => {}
            () = self.rights.changed() => {}
            else => std::future::pending().await,
        }
    }
}
