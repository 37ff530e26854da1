//! The composition root: what a broker consists of, in which order it starts and stops.
//!
//! Start: settings, sockets (a port in use is said before anything is touched), data directory,
//! peers and Raft groups, the cluster, then the listeners. Stop is the reverse: first leadership
//! is transferred, then nothing new comes in, then replicas close with their checkpoints, then the last round of
//! the flusher. [`Broker::abort`] is the other way to stop: like a crash, for test kits.

mod file_handles;
mod replica_log;
mod sockets;
mod status;

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use metrics_exporter_prometheus::PrometheusHandle;
use qute_proto::ids::{BrokerId, TopicId};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::api::access::AccessApi;
use crate::api::audit::AuditLog;
use crate::api::cluster::ClusterApi;
use crate::api::groups::GroupsApi;
use crate::api::health::HealthApi;
use crate::api::log::LogService;
use crate::api::peer::PeerApi;
use crate::api::rights::AccessControl;
use crate::api::{self, server};
use crate::clock::{Clock, ClusterClock};
use crate::cluster::{self, Cluster, ClusterConfig, Dependencies};
use crate::config::{self, Config, Settings};
use crate::consumer_groups::{Coordinators, GroupLimits, GroupReplica};
use crate::http::{self, StatusSource as _};
use crate::net::{self, Protocol, Tls, TlsFiles};
use crate::records::replica::Replica;
use crate::replicas::Replicas;
use crate::retention;
use crate::tasks::Tasks;
use qute_log::fs::{Fs, RealFs};
use qute_log::{Store, StoreConfig};
use qute_raft::{Identity, Peers, RaftGroups};

use file_handles::FileHandles;
use sockets::Sockets;
use status::BrokerStatus;

/// How long each voter has to take over leadership. What nobody takes over is left to an election.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Streams that clients keep open get this long to end by themselves at a shutdown.
const DRAIN_DEADLINE: Duration = Duration::from_secs(2);

/// Why a broker did not start. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting can't be used.
    #[error(transparent)]
    Config(#[from] config::Error),
    /// A socket could not be bound.
    #[error("cannot listen on {address} for {purpose}: {source}; {}", bind_advice(.source, .setting))]
    Bind {
        /// What the socket is for.
        purpose: &'static str,
        /// The setting that names it.
        setting: &'static str,
        /// The address asked for.
        address: String,
        /// What the system said.
        source: std::io::Error,
    },
    /// The data directory can't be used.
    #[error("data directory: {0}")]
    Storage(#[from] qute_log::Error),
    /// What is stored about the cluster can't be read.
    #[error(transparent)]
    Cluster(#[from] cluster::bootstrap::Error),
    /// The audit log cannot be written.
    #[error(
        "cannot write the audit log {path}: {source}; choose another file with the setting audit_log"
    )]
    AuditLog {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificate(#[from] net::CertificateError),
    /// gRPC reflection could not be set up.
    #[error("gRPC reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

fn bind_advice(error: &std::io::Error, setting: &str) -> String {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            format!("another process has this port: stop it or choose another with --{setting}")
        }
        std::io::ErrorKind::AddrNotAvailable => {
            format!("this host has no such address: give one of its own with --{setting}")
        }
        std::io::ErrorKind::PermissionDenied => {
            format!("ports below 1024 need privileges: choose a higher one with --{setting}")
        }
        _ => format!("choose another address with --{setting}"),
    }
}

/// A running broker. Dropping it without [`shutdown`](Self::shutdown) stops it abruptly: what has
/// been acknowledged is safe, as after a crash.
pub struct Broker {
    advertise: String,
    advertise_peers: String,
    http_address: Option<SocketAddr>,
    store: Store,
    peers: Peers,
    groups: RaftGroups,
    replicas: Replicas,
    cluster: Cluster,
    log_service: LogService,
    groups_api: GroupsApi,
    watches: CancellationToken,
    /// Cuts the connections off, for an abrupt stop.
    severed: CancellationToken,
    grpc: ListenerTask,
    http: Option<ListenerTask>,
    tls: Option<Tls>,
    status: Arc<BrokerStatus>,
    upkeep: Tasks,
    replica_log: JoinHandle<()>,
}

/// A listener's task, and how it is told to stop.
struct ListenerTask {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl ListenerTask {
    /// Lets it end by itself for `wait_max`, then ends it.
    async fn stop(mut self, wait_max: Duration) {
        // It may have ended already.
        let _ = self.stop.send(());
        if tokio::time::timeout(wait_max, &mut self.task)
            .await
            .is_err()
        {
            self.task.abort();
        }
    }

    /// Ends it now; the socket it accepts from is closed on return.
    async fn abort(self) {
        self.task.abort();
        // It was told to end.
        let _ = self.task.await;
    }
}

// `start`, `shutdown` and `abort` return boxed futures, so that they are compiled in this crate and not
// again in every program and test that runs a broker.
impl Broker {
    /// Starts a broker and returns once it listens; the cluster may still be forming
    /// ([`ready`](Self::ready)).
    ///
    /// # Errors
    /// [`StartError`], with everything released again.
    pub fn start_with(settings: Settings) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with_fs(settings, Arc::new(RealFs))
    }

    /// As [`start_with`](Self::start_with), from the settings that a [`Config`] has.
    ///
    /// # Errors
    /// [`StartError`], with everything released again.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with(config.into())
    }

    /// As [`start`](Self::start), with the data directory on `fs`. Certificates and the audit log are
    /// always files of the host.
    ///
    /// # Errors
    /// [`StartError`], with everything released again.
    pub fn start_on(
        config: Config,
        fs: Arc<dyn Fs>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with_fs(config.into(), fs)
    }

    /// For the simulation.
    #[doc(hidden)]
    pub fn start_with_fs(
        settings: Settings,
        fs: Arc<dyn Fs>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(settings, fs))
    }

    async fn open(config: Settings, fs: Arc<dyn Fs>) -> Result<Self, StartError> {
        config.check()?;
        let sockets = Sockets::bind(&config).await?;
        // First, because opening the data directory counts damage.
        let recorder = start_metrics(sockets.http.is_some());
        let tls = load_certificates(&config, &sockets).await?;
        let audit = open_audit_log(&config)?;
        let handles = FileHandles::divide(&config);
        let store = open_store(&config, fs, handles).await?;
        report_leftovers(&store);
        report_open_permissions(&config.data_dir);
        let identity = Identity {
            broker: store.identity(),
            boot: store.boot(),
            process: store.process(),
        };
        let peers = Peers::new(
            identity,
            store.earlier_processes(),
            net::dialer(tls.clone(), config.insecure),
        );
        peers.set_copy_rate(config.copy_bytes_per_second);
        let clock = ClusterClock::new(peers.clone(), store.boot() == 1);
        let clock: Arc<dyn Clock> = Arc::new(clock);
        let groups = RaftGroups::new(store.clone(), peers.clone());
        let (views, view) = watch::channel(Arc::default());
        let state_clock = Arc::clone(&clock);
        let (replicas, opened) = Replicas::start(
            groups.clone(),
            handles.replicas,
            Box::new(move |partition, settings| match partition.topic {
                TopicId::CLUSTER => cluster::metadata::prepare(&views),
                TopicId::GROUPS => GroupReplica::prepare(&state_clock),
                _ => Replica::prepare(settings, &state_clock),
            }),
        );
        let cluster = Cluster::start(
            ClusterConfig {
                name: config.name.clone(),
                client_address: sockets.advertise.clone(),
                peer_address: sockets.advertise_peers.clone(),
                gossip_address: sockets.advertise_gossip.clone(),
                rack: config.rack.clone(),
                seeds: config.seeds.clone(),
                expect: config.expect,
                segment_bytes: config.segment_bytes,
                // One of them is that of `__cluster`.
                replicas_max: u64::try_from(handles.replicas.saturating_sub(1)).unwrap_or(u64::MAX),
                lost_after: Duration::from_millis(config.broker_lost_after_ms),
                insecure: config.insecure,
            },
            Dependencies {
                store: store.clone(),
                peers: peers.clone(),
                groups: groups.clone(),
                replicas: replicas.clone(),
                opened,
                view,
                gossip_socket: sockets.gossip,
                clock: Arc::clone(&clock),
            },
        )?;
        let log_service = LogService::new(
            replicas.clone(),
            Arc::clone(cluster.directory()),
            Some(cluster.metadata().clone()),
        );
        let coordinators = Coordinators::start(
            replicas.clone(),
            Arc::clone(cluster.directory()),
            cluster.metadata().clone(),
            Arc::clone(&clock),
            cluster::Calls::new(cluster.peers().dial()),
            group_limits(&config),
        );
        let groups_api = GroupsApi::new(cluster.clone(), coordinators.clone());
        let watches = CancellationToken::new();
        let severed = CancellationToken::new();
        let directory = Arc::clone(cluster.directory());
        let is_broker = move |address| directory.is_broker_host(address);
        let limits = net::ConnectionLimits {
            total: handles.connections,
            per_address: count(config.connections_per_address_max),
        };
        let listener = net::Listener::new(sockets.grpc, limits, severed.clone())
            .reserving(is_broker)
            .encrypted(
                tls.clone(),
                Protocol::Grpc,
                &config.broker_names,
                config.insecure,
            );
        let connections = listener.connection_count();
        let control = AccessControl::new(cluster.watch_view(), audit)
            .with_directory(Arc::clone(cluster.directory()))
            .with_cluster(cluster.clone());
        let announcements = control.announcements.clone();
        let grpc = serve_grpc(
            listener,
            &cluster,
            &log_service,
            &groups_api,
            watches.clone(),
            control,
            tls.clone(),
        )
        .await?;
        let status = Arc::new(BrokerStatus {
            store: store.clone(),
            replicas: replicas.clone(),
            coordinators,
            cluster: cluster.clone(),
            log: log_service.clone(),
            connections,
            announcements,
            rack: config.rack.clone(),
        });
        let http = sockets.http.map(|socket| {
            let listener = http::listen(socket);
            // Agents on this host read the metrics, and need no certificate.
            let tls = tls.clone().filter(|_| !config::is_loopback(&config.http));
            let listener =
                listener.encrypted(tls, Protocol::Http, &config.broker_names, config.insecure);
            serve_http(listener, Arc::clone(&status), recorder)
        });
        tracing::info!(
            broker = %identity.broker, boot = identity.boot, name = config.name,
            address = sockets.advertise, peer_address = sockets.advertise_peers, data_dir = %config.data_dir.display(), "listening"
        );
        let readiness = announce_readiness(cluster.clone());
        let transactions = crate::open_transactions::run(
            cluster.clone(),
            replicas.clone(),
            groups_api.coordinators().clone(),
            Arc::clone(&clock),
        );
        let retention = retention::run(
            cluster.clone(),
            replicas.clone(),
            groups_api.coordinators().clone(),
            clock,
        );
        let certificates = tls.clone().map(Tls::watch);
        let replica_log = replica_log::run(cluster.clone(), replicas.clone());
        let restore = finish_restore(groups.clone(), cluster.clone());
        let upkeep = Tasks::default();
        upkeep.spawn(async move {
            tokio::join!(
                readiness,
                restore,
                retention,
                transactions,
                OptionFuture::from(certificates)
            );
        });
        Ok(Self {
            advertise: sockets.advertise,
            advertise_peers: sockets.advertise_peers,
            http_address: sockets.http_address,
            upkeep,
            replica_log: qute_env::task::spawn(replica_log),
            store,
            peers,
            groups,
            replicas,
            cluster,
            log_service,
            groups_api,
            watches,
            severed,
            grpc,
            http,
            tls,
            status,
        })
    }

    /// Reads the certificates again, if there are any. They are also read again by themselves, within seconds of a change.
    pub fn reload_certificates(&self) {
        if let Some(tls) = self.tls.clone() {
            // It logs what comes of it.
            qute_env::task::spawn_blocking(move || tls.reload());
        }
    }

    /// The broker's id: random, kept in its data directory.
    #[must_use]
    pub fn broker_id(&self) -> BrokerId {
        self.store.identity()
    }

    /// The address advertised to clients, `HOST:PORT`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.advertise
    }

    /// The address advertised to other brokers, `HOST:PORT`.
    #[must_use]
    pub fn peer_address(&self) -> &str {
        &self.advertise_peers
    }

    /// Where HTTP is served, if it is.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Why the broker is not ready; empty if ready.
    #[must_use]
    pub fn waits(&self) -> Vec<String> {
        self.cluster.readiness().waits()
    }

    /// The part of `/metrics` that is read off this broker, without the recorder and the process.
    #[doc(hidden)]
    #[must_use]
    pub fn samples(&self) -> String {
        self.status.samples().to_string()
    }

    /// What `/healthz` answers: the notes for the operator.
    ///
    /// # Errors
    /// Why the process cannot go on.
    #[doc(hidden)]
    pub fn health(&self) -> Result<Vec<String>, Vec<String>> {
        self.status.health()
    }

    /// Waits until the broker is ready: the cluster is formed, `__cluster` has a leader, the
    /// founding brokers are registered, and all replicas of this broker are open and in sync.
    ///
    /// # Errors
    /// After `deadline`: what it still waits for.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn ready(&self, deadline: Duration) -> Result<(), Vec<String>> {
        let end = tokio::time::Instant::now() + deadline;
        loop {
            let waits = self.waits();
            if waits.is_empty() {
                return Ok(());
            }
            if tokio::time::Instant::now() >= end {
                return Err(waits);
            }
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Resolves on a fatal error, with the reason.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn fatal(&self) -> String {
        let mut cluster = self.cluster.watch_fatal();
        let mut groups = self.groups_api.coordinators().watch_fatal();
        let mut storage = self.store.watch_fatal();
        let mut upkeep = self.upkeep.watch_fatal();
        tokio::select! {
            reason = some(&mut cluster) => reason,
            reason = some(&mut groups) => reason,
            reason = some(&mut storage) => reason,
            reason = some(&mut upkeep) => reason,
        }
    }

    /// Stops the broker gracefully; ends within about 20 seconds whatever its peers do.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_in_order())
    }

    async fn stop_in_order(self) {
        tracing::info!("stopping");
        self.cluster.readiness().begin_stop();
        self.upkeep.cancel();
        let partitions = self.replicas.transfer_leadership(TRANSFER_WAIT_MAX).await;
        tracing::info!(partitions, "leadership has been transferred");
        self.watches.cancel();
        let streams =
            futures::future::join(self.log_service.shutdown(), self.groups_api.shutdown());
        if tokio::time::timeout(DRAIN_DEADLINE, streams).await.is_err() {
            tracing::warn!("some client streams did not end in time");
        }
        self.groups.learn_commits().await;
        self.groups.save_resume_points().await;
        self.cluster.shutdown().await;
        self.replica_log.abort();
        self.replicas.shutdown().await;
        self.groups.exchange_ages().await;
        self.peers.shutdown().await;
        self.grpc.stop(DRAIN_DEADLINE).await;
        self.store.shutdown().await;
        if let Some(http) = self.http {
            http.stop(Duration::ZERO).await;
        }
        tracing::info!("stopped");
    }

    /// Stops like a crash, as far as others can see: listeners and connections are gone at once, no
    /// leadership is transferred, gossip announces nothing. On return all tasks have ended and the data
    /// directory and the ports are free, so that [`start`](Self::start) with the same settings
    /// brings the broker back, in this process, too.
    ///
    /// For test kits: it makes the others elect, suspect and reconnect as they would after a kill.
    /// What it is not is a power cut: what was appended still reaches the disk.
    pub fn abort(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_abruptly())
    }

    async fn stop_abruptly(self) {
        tracing::warn!("stopping abruptly");
        self.upkeep.cancel();
        self.replica_log.abort();
        // First of all, so that nobody learns of anything that happens below.
        self.severed.cancel();
        self.peers.disconnect();
        self.grpc.abort().await;
        if let Some(http) = self.http {
            http.abort().await;
        }
        self.watches.cancel();
        let streams =
            futures::future::join(self.log_service.shutdown(), self.groups_api.shutdown());
        if tokio::time::timeout(DRAIN_DEADLINE, streams).await.is_err() {
            tracing::warn!("some client streams did not end in time");
        }
        self.cluster.abort().await;
        self.replicas.shutdown().await;
        self.peers.shutdown().await;
        self.store.shutdown().await;
    }
}

const READY_POLL: Duration = Duration::from_millis(20);

/// The first value that is there; for ever, if the sender goes without one.
async fn some(watched: &mut watch::Receiver<Option<String>>) -> String {
    loop {
        if let Some(reason) = watched.borrow_and_update().clone() {
            return reason;
        }
        if watched.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn open_audit_log(config: &Settings) -> Result<AuditLog, StartError> {
    let path = &config.audit_log;
    if path.as_os_str().is_empty() {
        return Ok(AuditLog::default());
    }
    AuditLog::open(path).map_err(|source| StartError::AuditLog {
        path: path.clone(),
        source,
    })
}

async fn load_certificates(
    config: &Settings,
    sockets: &Sockets,
) -> Result<Option<Tls>, StartError> {
    if config.insecure {
        tracing::warn!(
            "--insecure: connections need no encryption, and everybody may do everything"
        );
    }
    if !config.has_tls() {
        return Ok(None);
    }
    let hosts = [&sockets.advertise, &sockets.advertise_peers];
    let files = TlsFiles {
        certificate: config.tls_certificate.clone(),
        key: config.tls_key.clone(),
        ca: config.tls_ca.clone(),
        hosts: hosts.map(|it| net::host_name(it).to_owned()).to_vec(),
    };
    match qute_env::task::spawn_blocking(move || Tls::load(files)).await {
        Ok(loaded) => Ok(Some(loaded?)),
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

async fn open_store(
    config: &Settings,
    fs: Arc<dyn Fs>,
    handles: FileHandles,
) -> Result<Store, StartError> {
    let mut store = StoreConfig::new(&config.data_dir);
    store.fs = fs;
    store.tail_cache_bytes = config.tail_cache_bytes;
    store.open_files_max = handles.sealed_segments;
    if config.disk_reserve_bytes > 0 {
        store.disk_reserve_bytes = config.disk_reserve_bytes;
    }
    match qute_env::task::spawn_blocking(move || Store::open(store)).await {
        Ok(opened) => Ok(opened?),
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

/// A setting as a number of things in memory.
fn count(setting: u64) -> usize {
    usize::try_from(setting).unwrap_or(usize::MAX)
}

fn group_limits(config: &Settings) -> GroupLimits {
    GroupLimits {
        groups_max: count(config.groups_max),
        members_max: count(config.group_members_max),
        offsets_max: count(config.group_offsets_max),
        offsets_retention: Duration::from_millis(config.group_offsets_retention_ms),
        session_timeout_min: Duration::from_millis(config.group_session_timeout_min_ms),
    }
}

/// S22: unknown directories are kept and reported.
fn report_leftovers(store: &Store) {
    for path in store.unknown_dirs() {
        tracing::warn!(path = %path.display(), "not a replica of this broker: left as it is");
    }
}

/// A new data directory belongs to its owner alone. One that an operator has made is left as it is.
fn report_open_permissions(data_dir: &Path) {
    let is_open = !qute_env::simulation::is_active()
        && data_dir
            .metadata()
            .is_ok_and(|metadata| metadata.permissions().mode() & 0o007 != 0);
    if is_open {
        tracing::warn!(
            path = %data_dir.display(),
            "other users of this host can read all records: run chmod 700 on the data directory"
        );
    }
}

async fn serve_grpc(
    incoming: net::Listener,
    cluster: &Cluster,
    log: &LogService,
    groups: &GroupsApi,
    watches: CancellationToken,
    control: AccessControl,
    tls: Option<Tls>,
) -> Result<ListenerTask, StartError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(qute_proto::DESCRIPTORS)
    };
    let routes = Routes::default()
        .add_service(HealthApi::server(cluster.clone(), watches.clone()))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(ClusterApi::new(cluster.clone(), control.clone(), tls, watches).server())
        .add_service(AccessApi::server(cluster.clone()))
        .add_service(PeerApi::new(cluster.clone()).server())
        .add_service(log.server())
        .add_service(groups.misplaced_server())
        .add_service(log.participants_server())
        .add_service(groups.server());
    let (stop, stopped) = oneshot::channel::<()>();
    let incoming = incoming.map(|connection| {
        let info = connection.info().clone();
        (connection, info)
    });
    let task = qute_env::task::spawn(server::serve(incoming, routes, control, async {
        // A dropped sender is an abrupt stop.
        let _ = stopped.await;
    }));
    Ok(ListenerTask { stop, task })
}

/// Installs the recorder if `/metrics` is served, and makes all counters exist.
fn start_metrics(is_served: bool) -> Option<PrometheusHandle> {
    let recorder = is_served.then(http::recorder).and_then(|installed| {
        installed
            .inspect_err(|error| tracing::warn!(error, "/metrics is not served"))
            .ok()
    });
    let declared = qute_metrics::broker::SECTIONS.iter();
    declared
        .flat_map(|(_, metrics)| *metrics)
        .for_each(|it| it.register());
    api::register_metrics();
    Tls::register_metrics();
    recorder
}

fn serve_http(
    listener: net::Listener,
    status: Arc<BrokerStatus>,
    metrics: Option<PrometheusHandle>,
) -> ListenerTask {
    let (stop, stopped) = oneshot::channel::<()>();
    let task = qute_env::task::spawn(http::serve(listener, status, metrics, async {
        // A dropped sender is an abrupt stop.
        let _ = stopped.await;
    }));
    ListenerTask { stop, task }
}

async fn finish_restore(groups: RaftGroups, cluster: Cluster) {
    let is_ready = move || cluster.readiness().waits().is_empty();
    groups.finish_restore(is_ready).await;
}

/// Says once when the broker has become ready, and what it waits for while it hasn't.
async fn announce_readiness(cluster: Cluster) {
    let mut said = Vec::new();
    loop {
        let waits = cluster.readiness().waits();
        if waits.is_empty() {
            tracing::info!("ready");
            return;
        }
        if waits != said {
            tracing::info!(waits = waits.join("; "), "not ready yet");
            said = waits;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests;
