//! The connections of this broker: those that it accepts from clients, brokers and whoever reads its metrics, and those that it
//! makes to other brokers.
//!
//! It owns how many connections there are, how they are encrypted, who is at the other end, and how much memory each of them
//! can take. It does not own what is said on them.
//!
//! ```text
//!  TcpListener --> Listener ---------------------> Connection --> gRPC or HTTP server
//!                  TLS handshake, then until       memory: Usage
//!                  24 bytes arrive, 5 s at most    other end: Caller
//!
//!  other brokers <-- dialer                        both take the present certificates from Tls
//! ```
//!
//! A connection that has sent nothing gives way to a new one. So a flood of silent connections keeps
//! nobody out.

mod admission;
mod connection;
mod dial;
mod listener;
mod tls;
mod usage;

pub(crate) use admission::{ConnectionCount, ConnectionLimits};
pub(crate) use connection::{Caller, Connection, ConnectionInfo};
pub(crate) use dial::{dialer, host_name};
pub(crate) use listener::{Listener, Protocol};
pub use tls::CertificateError;
pub(crate) use tls::{Tls, TlsFiles};
pub(crate) use usage::{ByteBudget, Held, Usage};
