//! Sockets in memory, for [`crate::testing`]. Unlike those of the system, they work with a stopped clock:
//! as long as a message is on its way, the runtime has work, and the clock does not advance.
//!
//! Their addresses are literals of the range for documentation, so every client in the process reaches them
//! in the usual way, and none of them exists outside.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::Stream;
use parking_lot::Mutex;
use qute_env::collections::HashMap;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// `2001:db8::/32`.
const PREFIX: u128 = 0x2001_0db8 << 96;
const PORT: u16 = 7700;
const BUFFER_BYTES: usize = 64 * 1024;

type Accepted = io::Result<DuplexStream>;

static LISTENERS: LazyLock<Mutex<HashMap<SocketAddr, UnboundedSender<Accepted>>>> =
    LazyLock::new(Mutex::default);

/// A stream of the connections that are made to its address. Once it is dropped, they are refused.
pub(crate) struct Listener {
    address: SocketAddr,
    incoming: UnboundedReceiver<Accepted>,
}

impl Listener {
    /// Listens at an address that nothing else in this process has had.
    pub(crate) fn bind() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = u128::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let address = SocketAddr::from((Ipv6Addr::from_bits(PREFIX | number), PORT));
        let (dial, incoming) = unbounded_channel();
        LISTENERS.lock().insert(address, dial);
        Self { address, incoming }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Stream for Listener {
    type Item = Accepted;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Accepted>> {
        self.incoming.poll_recv(cx)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        LISTENERS.lock().remove(&self.address);
    }
}

/// Connects to a listener; `None` if the address belongs to the system's sockets.
pub(super) fn connect(address: SocketAddr) -> Option<io::Result<DuplexStream>> {
    let SocketAddr::V6(v6) = address else {
        return None;
    };
    if v6.ip().to_bits() >> 96 != PREFIX >> 96 || qute_env::simulation::is_active() {
        return None;
    }
    let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
    let listeners = LISTENERS.lock();
    let dialled = listeners.get(&address).map(|dial| dial.send(Ok(theirs)));
    Some(match dialled {
        Some(Ok(())) => Ok(ours),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    })
}
