//! A proxy in front of a fake broker, for what sockets do: go away with all that is open, for ever or for
//! a while, pause, or accept and keep silent.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::env;
use crate::env::memory::Listener;

/// A proxy; its listener and its connections end with [`Proxy::cut`] or when it is dropped.
pub struct Proxy {
    pub address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    shut: watch::Sender<bool>,
    paused: watch::Sender<bool>,
    task: AbortHandle,
}

impl Proxy {
    /// Forwards to `target`; without a target it keeps silent.
    pub async fn start(target: Option<&str>) -> Self {
        let mut listener = Listener::bind();
        let address = listener.address();
        let target: Option<SocketAddr> = target.map(|it| it.parse().unwrap());
        let accepted = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&accepted);
        let shut = watch::Sender::new(false);
        let closed = shut.subscribe();
        let (paused, pauses) = watch::channel(false);
        let task = tokio::spawn(async move {
            // Dropped with this task, and all connections with it.
            let mut open = JoinSet::new();
            while let Some(Ok(mut client)) = listener.next().await {
                counted.fetch_add(1, Ordering::Relaxed);
                let mut closed = closed.clone();
                if *closed.borrow() {
                    continue;
                }
                let forward = async move {
                    let Some(target) = target else {
                        return std::future::pending().await;
                    };
                    if let Ok(mut server) = env::connect(target).await {
                        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                    }
                };
                let forward = pausable(forward, pauses.clone());
                open.spawn(async move {
                    tokio::select! {
                        _ = closed.wait_for(|closed| *closed) => {}
                        () = forward => {}
                    }
                });
            }
        });
        Self {
            address,
            accepted,
            shut,
            paused,
            task: task.abort_handle(),
        }
    }

    /// Closes what is open, and whatever comes until [`Proxy::open`].
    pub fn shut(&self) {
        self.shut.send_replace(true);
    }

    pub fn open(&self) {
        self.shut.send_replace(false);
    }

    /// While it is paused, it accepts connections and holds their bytes back, like a stopped process.
    pub fn set_paused(&self, is_paused: bool) {
        self.paused.send_replace(is_paused);
    }

    /// How many connections were accepted.
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Nothing listens any more, and what was open is closed.
    pub fn cut(&self) {
        self.task.abort();
    }
}

async fn pausable(work: impl Future<Output = ()>, mut paused: watch::Receiver<bool>) {
    let mut work = pin!(work);
    loop {
        let runs = !*paused.borrow_and_update();
        tokio::select! {
            biased;
            Ok(()) = paused.changed() => {}
            () = &mut work, if runs => return,
            else => return,
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}
