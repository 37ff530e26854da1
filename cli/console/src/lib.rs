//! The web server and the pages of `qute console`.
//!
//! ```text
//! page --WebSocket--> guard --> session --Call--> the command line, which asks the cluster
//!      <--JSON-----------------         <--JSON--
//! ```
//!
//! This crate knows no cluster: its caller defines the calls as a [`Protocol`], and answers them.
//!
//! | file | owns |
//! | --- | --- |
//! | `protocol.rs`, `call.rs` | what a page can ask for, and its answers |
//! | `guard.rs` | who may ask |
//! | `api.rs` | the way of calls to the backend |
//! | `routes.rs` | the routes, and single calls over HTTP |
//! | `socket.rs` | the handshake of a WebSocket |
//! | `session/` | the calls of one page, over its WebSocket |
//! | `pages.rs` | the embedded files, whose sources are in `web/` |
//!
//! This library is internal to Qute. Programs use `qute-client`.

#![cfg_attr(not(qute_internal_docs), doc(hidden))]

mod api;
mod call;
mod guard;
mod pages;
mod protocol;
mod routes;
mod session;
mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::serve::ListenerExt as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

pub use call::{Answer, Call, Change, Failure, FailureKind, PlannedMove, Scan, Search, View};
pub use protocol::Protocol;

/// A port that browsers reach on loopback, and the token for it.
#[derive(Debug)]
pub struct Console {
    listener: TcpListener,
    port: u16,
    token: Arc<str>,
}

impl Console {
    /// Listens on 127.0.0.1. Port 0 stands for a free one.
    ///
    /// # Errors
    /// The port is taken or not allowed.
    pub async fn bind(port: u16) -> io::Result<Self> {
        Self::bind_published((Ipv4Addr::LOCALHOST, port).into(), None).await
    }

    /// Listens on `address` in a container, whose host publishes the port on its loopback: as `host_port`, or else under the same number.
    /// Requests still need the token, and a `Host` that names loopback.
    ///
    /// # Errors
    /// The port is taken or not allowed.
    pub async fn bind_published(address: SocketAddr, host_port: Option<u16>) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self {
            port: host_port.unwrap_or(listener.local_addr()?.port()),
            listener,
            // 122 bits from the operating system's generator.
            token: uuid::Uuid::new_v4().simple().to_string().into(),
        })
    }

    /// What a browser has to open. It contains the token.
    #[must_use]
    pub fn address(&self) -> String {
        format!("http://127.0.0.1:{}/#token={}", self.port, self.token)
    }

    /// Serves until it is dropped. With `is_read_only`, no [`Call::Change`] is passed on.
    ///
    /// # Errors
    /// The listener has failed.
    pub async fn serve(self, calls: mpsc::Sender<Call>, is_read_only: bool) -> io::Result<()> {
        self.serve_protocol(calls, is_read_only).await
    }

    /// As [`Self::serve`], with calls that the caller defines.
    ///
    /// # Errors
    /// The listener has failed.
    pub async fn serve_protocol<P: Protocol>(
        self,
        calls: mpsc::Sender<P>,
        is_read_only: bool,
    ) -> io::Result<()> {
        // Otherwise small events wait for the acknowledgement of the one before.
        let listener = self.listener.tap_io(|socket| _ = socket.set_nodelay(true));
        axum::serve(listener, router(self.token, calls, is_read_only)).await
    }
}

fn router<P: Protocol>(token: Arc<str>, calls: mpsc::Sender<P>, is_read_only: bool) -> Router {
    routes::router(calls, is_read_only)
        .layer(from_fn_with_state(token, guard::check_caller))
        .merge(pages::router())
        .layer(from_fn(guard::check_host))
}
