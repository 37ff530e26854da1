//! Runs a test on one thread whose clock jumps to the next timer.
//!
//! A paused clock would jump while a thread or a socket is at work. So the whole test is one simulated process, in which
//! the stores run as tasks, and brokers are connected in memory. Files are real, and thresholds are those of production.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::panic::Location;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, SystemTime};

use futures::channel::mpsc;
use qute_env::simulation::{self, Datagrams, Listener, Pending, Process, Stream, Task, Turn};
use tokio::io::DuplexStream;

use crate::{Dial, Socket};

type Accepted = io::Result<DuplexStream>;

thread_local! {
    /// By port.
    static LISTENERS: RefCell<Vec<mpsc::UnboundedSender<Accepted>>> = RefCell::default();
    /// How long each step on a disk takes.
    pub static IO_LATENCY: Cell<Duration> = const { Cell::new(Duration::from_millis(1)) };
}

pub fn with_paused_clock(test: impl Future<Output = ()>) {
    simulation::enter(Arc::new(OneProcess), || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true);
        runtime.build().unwrap().block_on(test);
    });
}

/// A new address, and the connections that [`dial`] makes to it.
pub fn listen() -> (SocketAddr, mpsc::UnboundedReceiver<Accepted>) {
    let (sender, accepted) = mpsc::unbounded();
    LISTENERS.with_borrow_mut(|all| {
        let port = u16::try_from(all.len()).unwrap();
        all.push(sender);
        ((Ipv4Addr::LOCALHOST, port).into(), accepted)
    })
}

pub fn dial() -> Dial {
    Arc::new(|address| {
        Box::pin(async move {
            let port = usize::from(address.parse::<SocketAddr>().unwrap().port());
            let (near, far) = tokio::io::duplex(1 << 20);
            let sent = LISTENERS.with_borrow(|all| all[port].unbounded_send(Ok(far)));
            sent.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(near) as Box<dyn Socket>)
        })
    })
}

/// It never freezes or ends, and has no sockets.
struct OneProcess;

impl Process for OneProcess {
    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        rand::fill(bytes);
    }

    fn threshold(&self, _: &'static str, _: usize) -> Option<usize> {
        None
    }

    fn reached(&self, _: &'static str) {}

    fn io_latency(self: Arc<Self>) -> Pending<()> {
        Box::pin(tokio::time::sleep(IO_LATENCY.get()))
    }

    fn new_task(self: Arc<Self>, _: &'static Location<'static>) -> Box<dyn Task> {
        Box::new(Self)
    }

    fn connect(self: Arc<Self>, _: SocketAddr) -> Pending<io::Result<Box<dyn Stream>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn listen(self: Arc<Self>, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn bind_udp(self: Arc<Self>, _: SocketAddr) -> io::Result<Box<dyn Datagrams>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Task for OneProcess {
    fn schedule(&mut self, cx: &mut Context<'_>, turn: &mut dyn FnMut(Turn, &mut Context<'_>)) {
        turn(Turn::Poll, cx);
    }

    fn enter(&self, work: &mut dyn FnMut()) {
        work();
    }
}
