//! The broker's tokio runtime.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// The idle threads of the blocking pool take tasks in turn, so the pool keeps as many as it gets tasks in this time. With tokio's
/// 10 s, a few reads a second would keep all the threads of a burst alive, and their caches in the allocator.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_millis(200);

/// Leaves one core to the flusher and the kernel, unless `TOKIO_WORKER_THREADS` is set. With as many workers as cores, each record
/// wakes workers that find nothing to do, and they displace the flusher. A single worker has the scheduler for one thread, which
/// costs less.
pub(crate) fn build() -> std::io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        match std::thread::available_parallelism().map_or(1, usize::from) {
            ..=2 => builder = Builder::new_current_thread(),
            cores => _ = builder.worker_threads(cores - 1),
        }
    }
    builder.thread_keep_alive(BLOCKING_KEEP_ALIVE);
    builder.enable_all().build()
}

/// Whatever still blocks (a read of a slow disk) must not keep a stopped broker alive. That can be the destructor of a task, which
/// the scheduler for one thread runs on the thread that shuts it down.
pub(crate) fn shut_down(runtime: Runtime) {
    let (sender, ended) = std::sync::mpsc::channel::<()>();
    // Without a thread, the runtime is dropped here.
    let _ = std::thread::Builder::new().spawn(move || drop((runtime, sender)));
    let _ = ended.recv_timeout(Duration::from_secs(1));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::{Arc, Barrier};

    use tokio::task::spawn_blocking;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[test]
    fn threads_of_a_burst_end_although_some_blocking_work_goes_on() {
        const BURST: usize = 100;
        thread_local!(static KEPT: Cell<Option<Arc<Barrier>>> = const { Cell::new(None) });
        build().unwrap().block_on(async {
            // Each thread of the burst holds the barrier until it ends.
            let barrier = Arc::new(Barrier::new(BURST));
            let burst = Vec::from_iter((0..BURST).map(|_| {
                let barrier = Arc::clone(&barrier);
                spawn_blocking(move || {
                    barrier.wait();
                    KEPT.set(Some(barrier));
                })
            }));
            for task in burst {
                task.await.unwrap();
            }
            let trickle = async {
                while Arc::strong_count(&barrier) > BURST / 2 {
                    spawn_blocking(|| ()).await.unwrap();
                    sleep(Duration::from_millis(20)).await;
                }
            };
            let ended = timeout(Duration::from_secs(30), trickle).await;
            assert!(ended.is_ok(), "the threads stay");
        });
    }
}
