//! The sockets of a broker and the addresses that it tells others. They are bound before anything else,
//! so that a port in use is reported before the data directory is touched.

use std::net::SocketAddr;

use qute_env::net::{TcpListener, UdpSocket};

use super::StartError;
use crate::config::{self, Settings};

/// Connections that wait to be accepted. The clients of a restarted broker come back all at once.
const BACKLOG: u32 = 1024;

/// See the module.
pub(crate) struct Sockets {
    pub(crate) grpc: TcpListener,
    pub(crate) gossip: UdpSocket,
    pub(crate) http: Option<TcpListener>,
    /// What clients are told.
    pub(crate) advertise: String,
    /// What other brokers are told.
    pub(crate) advertise_peers: String,
    /// What other brokers are told for gossip.
    pub(crate) advertise_gossip: String,
    pub(crate) http_address: Option<SocketAddr>,
}

impl Sockets {
    /// # Errors
    /// An address that does not resolve or can't be bound.
    pub(crate) async fn bind(config: &Settings) -> Result<Self, StartError> {
        let grpc = bind_tcp("gRPC", "listen", &config.listen)?;
        let bound = local(&grpc, &config.listen, "gRPC", "listen")?;
        let advertise = if config.advertise.is_empty() {
            named(&config.listen, bound.port())
        } else {
            config.advertise.clone()
        };
        let advertise_peers = if config.advertise_peers.is_empty() {
            advertise.clone()
        } else {
            config.advertise_peers.clone()
        };
        let gossip_wanted = if config.gossip.is_empty() {
            named(&config.listen, bound.port())
        } else {
            config.gossip.clone()
        };
        let address = config::resolve("gossip", &gossip_wanted)?;
        let bind_error = |source| StartError::Bind {
            purpose: "gossip (UDP)",
            setting: "gossip",
            address: gossip_wanted.clone(),
            source,
        };
        let gossip = UdpSocket::bind(address).await.map_err(bind_error)?;
        let gossip_port = gossip.local_addr().map_err(bind_error)?.port();
        let advertise_gossip = if !config.advertise_gossip.is_empty() {
            config.advertise_gossip.clone()
        } else if config.gossip.is_empty() || config::is_any_address(&config.gossip) {
            named(&advertise_peers, gossip_port)
        } else {
            named(&config.gossip, gossip_port)
        };
        let http = if config.http.is_empty() {
            None
        } else {
            Some(bind_tcp("HTTP", "http", &config.http)?)
        };
        let http_address = match &http {
            Some(listener) => Some(local(listener, &config.http, "HTTP", "http")?),
            None => None,
        };
        Ok(Self {
            grpc,
            gossip,
            http,
            advertise,
            advertise_peers,
            advertise_gossip,
            http_address,
        })
    }
}

/// `address` with `port` in place of its own: keeps the name that the operator gave.
fn named(address: &str, port: u16) -> String {
    format!("{}:{port}", config::host(address))
}

fn bind_tcp(
    purpose: &'static str,
    setting: &'static str,
    address: &str,
) -> Result<TcpListener, StartError> {
    let resolved = config::resolve(setting, address)?;
    TcpListener::bind(resolved, BACKLOG).map_err(|source| StartError::Bind {
        purpose,
        setting,
        address: address.to_owned(),
        source,
    })
}

fn local(
    listener: &TcpListener,
    address: &str,
    purpose: &'static str,
    setting: &'static str,
) -> Result<SocketAddr, StartError> {
    listener.local_addr().map_err(|source| StartError::Bind {
        purpose,
        setting,
        address: address.to_owned(),
        source,
    })
}
