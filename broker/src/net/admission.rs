//! How many connections are open, in total and from one address.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use qute_env::collections::HashMap;

/// How many connections may be open at once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    pub(crate) total: usize,
    pub(crate) per_address: usize,
}

impl fmt::Display for ConnectionLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} in total, {} per address",
            self.total, self.per_address
        )
    }
}

/// This part of the connections is for other brokers. Otherwise clients could keep them out.
const RESERVED_PART: usize = 8;

/// Counts the connections of one listener.
pub(super) struct ConnectionAdmission {
    pub(super) limits: ConnectionLimits,
    /// Whether the reserved part is for this address.
    pub(super) is_reserved_for: Box<dyn Fn(IpAddr) -> bool + Send>,
    open: Arc<Mutex<OpenConnections>>,
}

#[derive(Default)]
struct OpenConnections {
    total: usize,
    by_origin: HashMap<IpAddr, usize>,
}

/// How many connections a listener has.
pub(crate) struct ConnectionCount {
    open: Arc<Mutex<OpenConnections>>,
    pub(crate) max: usize,
}

impl ConnectionCount {
    pub(crate) fn open(&self) -> usize {
        self.open.lock().total
    }
}

/// The limit that a new connection would exceed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LimitReached {
    Total,
    Origin,
}

impl ConnectionAdmission {
    pub(super) fn new(limits: ConnectionLimits) -> Self {
        Self {
            limits,
            is_reserved_for: Box::new(|_| true),
            open: Arc::default(),
        }
    }

    pub(super) fn count(&self) -> ConnectionCount {
        ConnectionCount {
            open: Arc::clone(&self.open),
            max: self.limits.total,
        }
    }

    pub(super) fn admit(&self, origin: IpAddr, is_reserved: bool) -> Result<Slot, LimitReached> {
        let mut open = self.open.lock();
        let of_origin = open.by_origin.get(&origin).copied().unwrap_or(0);
        if of_origin >= self.limits.per_address {
            return Err(LimitReached::Origin);
        }
        let reserved = if is_reserved {
            0
        } else {
            self.limits.total / RESERVED_PART
        };
        if open.total + reserved >= self.limits.total {
            return Err(LimitReached::Total);
        }
        open.total += 1;
        open.by_origin.insert(origin, of_origin + 1);
        Ok(Slot {
            open: Arc::clone(&self.open),
            origin,
        })
    }
}

/// What the limit per address applies to. A host has a whole /64 network of IPv6 addresses.
pub(super) fn origin(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

/// The place of an open connection; dropping it gives it back.
pub(super) struct Slot {
    open: Arc<Mutex<OpenConnections>>,
    pub(super) origin: IpAddr,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        open.total -= 1;
        if let Some(count) = open.by_origin.get_mut(&self.origin) {
            *count -= 1;
            if *count == 0 {
                open.by_origin.remove(&self.origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admit_beyond_a_limit_is_refused_until_a_connection_ends() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let admission = ConnectionAdmission::new(ConnectionLimits {
            total: 3,
            per_address: 2,
        });
        let admit = |last| admission.admit(address(last), false);
        let mut open = [1, 1, 2].map(|last| admit(last).ok());
        assert_eq!(admit(1).err(), Some(LimitReached::Origin));
        assert_eq!(admit(3).err(), Some(LimitReached::Total));
        open[0] = None;
        assert!(admit(1).is_ok());
        drop(open);
        assert!(admission.open.lock().by_origin.is_empty());
    }

    #[test]
    fn admit_keeps_a_part_for_other_brokers() {
        let admission = ConnectionAdmission::new(ConnectionLimits {
            total: 16,
            per_address: 16,
        });
        let (client, broker) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let clients = (0..16).map_while(|_| admission.admit(client, false).ok());
        assert_eq!(clients.collect::<Vec<_>>().len(), 14);
        let _clients: Vec<_> = (0..14).map(|_| admission.admit(client, false)).collect();
        assert_eq!(
            admission.admit(client, false).err(),
            Some(LimitReached::Total)
        );
        assert!(admission.admit(broker, true).is_ok());
    }

    #[test]
    fn origin_of_ipv6_is_its_network() {
        let parse = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(origin(parse("2001:db8::1:2:3:4")), parse("2001:db8::"));
        assert_eq!(origin(parse("::ffff:10.0.0.1")), parse("10.0.0.1"));
    }
}
