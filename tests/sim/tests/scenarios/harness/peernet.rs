//! Faults of the connections between brokers that no loss of packets brings about. Brokers reach each other
//! through proxies; gossip and clients go past them.
//!
//! A cut holds up both directions of the connections that one broker has made to another one. Afterwards, what
//! was sent arrives.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use anyhow::Result;
use qute_env::net::{TcpListener, TcpStream};
use qute_sim::world::Process;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::sync::watch;

use super::Cluster;

const PORT: u16 = 7701;

/// The places of the broker that has made a connection, and of the one that has accepted it.
type Pair = (usize, usize);

#[derive(Clone)]
pub struct PeerNet {
    brokers: usize,
    faults: watch::Sender<Faults>,
}

#[derive(Default)]
struct Faults {
    cuts: BTreeSet<Pair>,
    pattern: &'static [u8],
    corrupt_once_to: BTreeSet<usize>,
    corrupt_from: Option<usize>,
}

impl Faults {
    fn corrupt(&mut self, (from, to): Pair, bytes: &mut [u8]) {
        if (self.corrupt_from == Some(from) || self.corrupt_once_to.contains(&to))
            && let Some(at) = bytes
                .windows(self.pattern.len())
                .position(|part| part == self.pattern)
        {
            bytes[at] ^= 1;
            self.corrupt_once_to.remove(&to);
        }
    }
}

impl PeerNet {
    /// Puts a proxy before each broker of a cluster that has not been started.
    pub fn before(cluster: &Cluster) -> Result<Self> {
        let hosts: Vec<_> = cluster.machines.iter().map(|it| it.host.ip).collect();
        let net = Self {
            brokers: hosts.len(),
            faults: watch::Sender::default(),
        };
        let seeds: Vec<_> = hosts.iter().map(|ip| format!("{ip}:{PORT}")).collect();
        cluster.set("seeds", &seeds.join(","));
        for (to, machine) in cluster.machines.iter().enumerate() {
            machine.set("advertise_peers", &seeds[to]);
            let proxy = Process::new(&machine.host, "proxy");
            let listener = proxy.enter(|| TcpListener::bind((hosts[to], PORT).into(), 128))?;
            let (net, hosts, upstream) = (net.clone(), hosts.clone(), machine.address.parse()?);
            proxy.spawn(async move {
                while let Ok((caller, address)) = listener.accept().await {
                    if let Some(from) = hosts.iter().position(|ip| *ip == address.ip()) {
                        qute_env::task::spawn(net.clone().forward((from, to), caller, upstream));
                    }
                }
            });
        }
        Ok(net)
    }

    async fn forward(self, pair: Pair, caller: TcpStream, upstream: SocketAddr) -> io::Result<()> {
        let (from_broker, to_broker) = split(TcpStream::connect(upstream).await?);
        let (from_caller, to_caller) = split(caller);
        tokio::select! {
            there = self.pump(pair, from_caller, to_broker, true) => there,
            back = self.pump(pair, from_broker, to_caller, false) => back,
        }
    }

    async fn pump(
        &self,
        pair: Pair,
        mut from: ReadHalf<TcpStream>,
        mut to: WriteHalf<TcpStream>,
        is_request: bool,
    ) -> io::Result<()> {
        let (mut chunk, mut faults) = (vec![0; 64 << 10], self.faults.subscribe());
        loop {
            let count = from.read(&mut chunk).await?;
            let whole = faults.wait_for(|it| !it.cuts.contains(&pair));
            if whole.await.is_err() || count == 0 {
                return Ok(());
            }
            if is_request {
                self.faults.send_if_modified(|faults| {
                    faults.corrupt(pair, &mut chunk[..count]);
                    false
                });
            }
            to.write_all(&chunk[..count]).await?;
        }
    }

    /// Cuts this broker off from all others.
    pub fn cut_off(&self, place: usize) {
        self.cut_towards(place);
        self.cut_from(place);
    }

    /// Cuts two brokers off from each other. Both go on reaching the others.
    pub fn cut_between(&self, one: usize, other: usize) {
        self.cut([(one, other), (other, one)]);
    }

    /// Lets nobody connect to this broker. Its own connections to the others work.
    pub fn cut_towards(&self, place: usize) {
        self.cut((0..self.brokers).map(|other| (other, place)));
    }

    /// Lets this broker connect to nobody. The connections of the others to it work.
    pub fn cut_from(&self, place: usize) {
        self.cut((0..self.brokers).map(|other| (place, other)));
    }

    fn cut(&self, pairs: impl IntoIterator<Item = Pair>) {
        let pairs = pairs.into_iter().filter(|(from, to)| from != to);
        self.faults.send_modify(|it| it.cuts.extend(pairs));
    }

    /// Everybody reaches everybody again.
    pub fn heal(&self) {
        self.faults.send_modify(|it| it.cuts.clear());
    }

    /// Changes one byte of `pattern`, once on the way to each broker.
    pub fn corrupt(&self, pattern: &'static [u8]) {
        let all = (0..self.brokers).collect();
        self.faults
            .send_modify(|it| (it.pattern, it.corrupt_once_to) = (pattern, all));
    }

    /// Changes one byte of `pattern` whenever this broker sends it.
    pub fn corrupt_from(&self, place: usize, pattern: &'static [u8]) {
        self.faults
            .send_modify(|it| (it.pattern, it.corrupt_from) = (pattern, Some(place)));
    }
}
