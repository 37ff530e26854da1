//! Addresses in the form `HOST:PORT`.

use std::net::{IpAddr, SocketAddr};

use qute_env::net::resolve_blocking;

use super::{Error, invalid};
use crate::net::host_name;

/// Checks the form. Names are resolved when they are needed.
pub(super) fn check(key: &str, address: &str) -> Result<(), Error> {
    let wrong = |why: &str| Err(invalid(key, format!("`{address}` is not HOST:PORT: {why}")));
    let Some((host, port)) = address.rsplit_once(':') else {
        return wrong("the port is missing");
    };
    if host.is_empty() {
        return wrong("the host is missing");
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return wrong("an IPv6 address goes into brackets, as in [::1]:7700");
    }
    if port.parse::<u16>().is_err() {
        return wrong("the port is a number from 0 to 65535");
    }
    Ok(())
}

/// Resolves an address that a socket shall be bound to.
///
/// # Errors
/// The name is unknown.
pub(crate) fn resolve(key: &str, address: &str) -> Result<SocketAddr, Error> {
    resolve_blocking(address)
        .ok()
        .and_then(|found| found.first().copied())
        .ok_or_else(|| invalid(key, format!("`{address}` does not resolve to an address")))
}

/// Whether the host is `0.0.0.0` or `[::]`, which stand for all addresses of this host.
pub(crate) fn is_any_address(address: &str) -> bool {
    host_name(address)
        .parse::<IpAddr>()
        .is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

/// Whether only this host can reach a socket at this address. One that does not resolve cannot be bound either.
pub(crate) fn is_loopback(address: &str) -> bool {
    let found = resolve_blocking(address);
    found.is_ok_and(|found| {
        found
            .iter()
            .all(|address| address.ip().to_canonical().is_loopback())
    })
}

/// The part before the port of `HOST:PORT`.
pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
