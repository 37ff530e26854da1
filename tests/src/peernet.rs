//! The network between brokers, with faults: brokers reach each other through plain TCP proxies that know
//! who calls whom.
//!
//! All is loopback, so the caller is found by its process: the port that a connection comes from has an
//! inode (`/proc/net/tcp`), and one of the brokers has that inode open (`/proc/<pid>/fd`). Between two
//! brokers that are cut off from each other nothing flows in either direction, and nothing is said about
//! it, as on a network that drops packets; once the cut is over, what was sent arrives.
//!
//! [`PeerNet::corrupt`] changes a byte on its way to each broker.
//!
//! Clients can have proxies of their own ([`PeerNet::with_clients`]), so that a whole host can be cut off.
//!
//! Gossip goes past it: it decides nothing.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, watch};

use crate::cluster::Cluster;

const CHUNK_BYTES: usize = 64 * 1024;

/// The proxies before the brokers of a cluster; gone when its runtime is.
#[derive(Debug)]
pub struct PeerNet {
    /// Process ids, by the broker's place.
    pids: Arc<Mutex<Vec<u32>>>,
    cut: watch::Sender<Cuts>,
    corruption: Arc<Mutex<Corruption>>,
}

/// Stands for all clients among the places of brokers.
const CLIENTS: usize = usize::MAX;

/// The brokers whose connections carry nothing: from whom, and to whom.
type Cuts = BTreeSet<(usize, usize)>;

/// What is still to be corrupted.
#[derive(Debug, Default)]
struct Corruption {
    pattern: Vec<u8>,
    /// Brokers on whose way it has not been seen yet.
    places: BTreeSet<usize>,
    /// The broker in whose requests it changes every time.
    sender: Option<usize>,
}

impl Corruption {
    /// Changes the last byte of the pattern, the first time that it comes by on the way to a broker.
    fn apply(&mut self, caller: Option<usize>, place: usize, bytes: &mut [u8]) {
        let is_from_sender = caller.is_some() && caller == self.sender;
        if !is_from_sender && !self.places.contains(&place) {
            return;
        }
        let length = self.pattern.len();
        let found = bytes.windows(length).position(|part| part == self.pattern);
        if let Some(last) = found.and_then(|at| bytes.get_mut(at + length - 1)) {
            *last ^= 1;
            self.places.remove(&place);
        }
    }
}

impl PeerNet {
    /// Puts a proxy before each broker of a cluster that has not been started; `advertise` are the
    /// addresses that clients are told. Call [`PeerNet::brokers_run`] after each start.
    ///
    /// # Errors
    /// When there are no ports.
    pub async fn before(cluster: &mut Cluster, advertise: &[String]) -> Result<Self> {
        let net = Self {
            pids: Arc::default(),
            cut: watch::Sender::default(),
            corruption: Arc::default(),
        };
        let expect = cluster.nodes.len();
        let mut listeners = Vec::new();
        for node in &mut cluster.nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            listeners.push((listener, node.address()));
        }
        let addresses = listeners.iter().map(|(listener, _)| listener.local_addr());
        let addresses: Vec<SocketAddr> = addresses.collect::<std::io::Result<_>>()?;
        let seeds: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
        for ((node, peers), clients) in cluster.nodes.iter_mut().zip(&seeds).zip(advertise) {
            node.set_seeds(&seeds, Some(expect));
            node.set_extra(&[
                &format!("--advertise={clients}"),
                &format!("--advertise-peers={peers}"),
            ]);
        }
        for (place, (listener, upstream)) in listeners.into_iter().enumerate() {
            net.forward(listener, upstream, place, None);
        }
        Ok(net)
    }

    /// The same, with further proxies for clients. Returns their addresses: the bootstrap list.
    ///
    /// # Errors
    /// When there are no ports.
    pub async fn with_clients(cluster: &mut Cluster) -> Result<(Self, String)> {
        let (mut listeners, mut addresses) = (Vec::new(), Vec::new());
        for node in &cluster.nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            addresses.push(listener.local_addr()?.to_string());
            listeners.push((listener, node.address()));
        }
        let net = Self::before(cluster, &addresses).await?;
        for (place, (listener, upstream)) in listeners.into_iter().enumerate() {
            net.forward(listener, upstream, place, Some(CLIENTS));
        }
        Ok((net, addresses.join(",")))
    }

    /// Connects whoever comes to a broker. `caller` is who that is, if it need not be found out.
    fn forward(
        &self,
        listener: TcpListener,
        upstream: String,
        place: usize,
        caller: Option<usize>,
    ) {
        let (pids, cut) = (Arc::clone(&self.pids), self.cut.subscribe());
        let corruption = Arc::clone(&self.corruption);
        tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                let Ok(to) = stream.local_addr() else {
                    continue;
                };
                let pair = Pair {
                    ports: (from.port(), to.port()),
                    caller: Arc::new(
                        caller.map_or_else(OnceCell::new, |it| OnceCell::from(Some(it))),
                    ),
                    pids: Arc::clone(&pids),
                    place,
                    cut: cut.clone(),
                    corruption: Arc::clone(&corruption),
                };
                let upstream = upstream.clone();
                // Either end may go at any time.
                tokio::spawn(async move { pair.join(stream, &upstream).await.ok() });
            }
        });
    }

    /// The brokers have been started: from now on it is known whose each connection is.
    ///
    /// # Errors
    /// When one doesn't run.
    pub fn brokers_run(&self, cluster: &mut Cluster) -> Result<()> {
        let nodes = cluster.nodes.iter_mut();
        let pids = nodes.map(|node| Ok(node.process()?.pid()));
        let pids = pids.collect::<Result<Vec<u32>>>()?;
        *lock(&self.pids) = pids;
        Ok(())
    }

    /// Cuts this broker off from all others.
    pub fn cut_off(&self, place: usize) {
        for other in 0..lock(&self.pids).len() {
            self.cut_between(place, other);
        }
    }

    /// Cuts this broker off from all others and from clients.
    pub fn cut_off_host(&self, place: usize) {
        self.cut_off(place);
        self.cut.send_modify(|cut| _ = cut.insert((CLIENTS, place)));
    }

    /// Cuts two brokers off from each other. Both go on reaching the others.
    pub fn cut_between(&self, one: usize, other: usize) {
        self.cut
            .send_modify(|cut| cut.extend([(one, other), (other, one)]));
    }

    /// Lets nobody connect to this broker. Its own connections to the others work.
    pub fn cut_towards(&self, place: usize) {
        let others = (0..lock(&self.pids).len()).filter(|other| *other != place);
        self.cut
            .send_modify(|cut| cut.extend(others.map(|other| (other, place))));
    }

    /// Lets this broker connect to nobody. The connections of the others to it work.
    pub fn cut_from(&self, place: usize) {
        let others = (0..lock(&self.pids).len()).filter(|other| *other != place);
        self.cut
            .send_modify(|cut| cut.extend(others.map(|other| (place, other))));
    }

    /// Changes one byte of `pattern`, once on the way to each broker. The pattern should come by often,
    /// because one that is split between two reads is not found.
    pub fn corrupt(&self, pattern: &[u8]) {
        let mut corruption = lock(&self.corruption);
        corruption.pattern = pattern.to_vec();
        corruption.places = (0..lock(&self.pids).len()).collect();
    }

    /// Changes one byte of `pattern` whenever this broker sends it.
    pub fn corrupt_from(&self, place: usize, pattern: &[u8]) {
        let mut corruption = lock(&self.corruption);
        corruption.pattern = pattern.to_vec();
        corruption.sender = Some(place);
    }

    /// Everybody reaches everybody again.
    pub fn heal(&self) {
        self.cut.send_modify(Cuts::clear);
    }
}

/// One connection: from whom and to whom.
#[derive(Clone)]
struct Pair {
    /// The caller's port, and that of the proxy.
    ports: (u16, u16),
    caller: Arc<OnceCell<Option<usize>>>,
    pids: Arc<Mutex<Vec<u32>>>,
    place: usize,
    cut: watch::Receiver<Cuts>,
    corruption: Arc<Mutex<Corruption>>,
}

impl Pair {
    /// Looked up once, and only if somebody is cut off: the system takes long to list thousands of connections.
    async fn caller(&self) -> Option<usize> {
        let find = async {
            let (pids, ports) = (lock(&self.pids).clone(), self.ports);
            let found = tokio::task::spawn_blocking(move || {
                let inode = inode_of(ports)?;
                pids.iter().position(|&pid| owns(pid, &inode))
            });
            found.await.ok().flatten()
        };
        *self.caller.get_or_init(|| find).await
    }

    async fn join(self, caller: TcpStream, upstream: &str) -> Result<()> {
        let broker = TcpStream::connect(upstream).await?;
        caller.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        let (from_caller, to_caller) = caller.into_split();
        let (from_broker, to_broker) = broker.into_split();
        let there = self.clone().pump(from_caller, to_broker, true);
        let back = self.pump(from_broker, to_caller, false);
        tokio::select! {
            there = there => there,
            back = back => back,
        }
    }

    async fn pump(
        mut self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        is_request: bool,
    ) -> Result<()> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = from.read(&mut chunk).await?;
            let is_any_cut = !self.cut.borrow().is_empty();
            let is_any_corrupting = lock(&self.corruption).sender.is_some();
            let caller = match is_any_cut || is_any_corrupting {
                true => self.caller().await,
                false => None,
            };
            let place = self.place;
            let is_whole = |cut: &Cuts| caller.is_none_or(|caller| !cut.contains(&(caller, place)));
            self.cut.wait_for(is_whole).await?;
            if count == 0 {
                return Ok(());
            }
            let bytes = chunk.get_mut(..count).context("a long read")?;
            if is_request {
                lock(&self.corruption).apply(caller, place, bytes);
            }
            to.write_all(bytes).await?;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Names the socket at the first end of the connection between two ports of loopback.
fn inode_of((from, to): (u16, u16)) -> Option<String> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let [from, to] = [from, to].map(|port| format!("0100007F:{port:04X}"));
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        (fields.nth(1)? == from && fields.next()? == to).then_some(())?;
        // An earlier connection between these ports that has ended has no inode any more.
        fields
            .nth(6)
            .filter(|inode| *inode != "0")
            .map(str::to_owned)
    })
}

/// Whether the process has this socket open.
fn owns(pid: u32, inode: &str) -> bool {
    let wanted = format!("socket:[{inode}]");
    let open = std::fs::read_dir(format!("/proc/{pid}/fd"));
    open.into_iter()
        .flatten()
        .flatten()
        .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|link| link == Path::new(&wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_owned_by_the_process_that_made_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let port = own.local_addr().unwrap().port();
        let inode = inode_of((port, listener.local_addr().unwrap().port())).unwrap();
        assert!(owns(std::process::id(), &inode));
        assert!(!owns(1, &inode));
        assert_eq!(inode_of((port, 1)), None);
        drop(own);
    }
}
