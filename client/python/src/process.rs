//! The runtime of this process, from its first use to the exit.
//!
//! A forked child has its parent's memory without its threads. It leaks all that is [`Local`], and starts another runtime.
//! Libraries also have static locks (parking_lot's table, tracing's call sites), so the runtime's only worker rests
//! between two tasks during a fork.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, Weak, mpsc};
use std::time::Duration;

use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::call::Call;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::lock;

/// A fork waits no longer for the worker to rest.
const REST_TIMEOUT: Duration = Duration::from_secs(5);

static FORKS: AtomicU64 = AtomicU64::new(0);
static IS_EXITING: AtomicBool = AtomicBool::new(false);
static CURRENT: Mutex<Option<Local<&'static Process>>> = Mutex::new(None);

thread_local! {
    /// The worker rests until the forking thread drops this.
    static RESUME: Cell<Option<Local<mpsc::Sender<()>>>> = const { Cell::new(None) };
}

pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    pub(crate) connections: Mutex<Vec<Weak<Connection>>>,
    pub(crate) exiting: CancellationToken,
    /// The tasks that the exit waits for.
    pub(crate) closers: TaskTracker,
}

impl Process {
    pub(crate) fn current() -> Result<&'static Self> {
        if let Some(process) = Self::started() {
            return Ok(process);
        }
        let process: &Self = Box::leak(Box::new(Self {
            runtime: new_runtime()?,
            connections: Mutex::default(),
            exiting: CancellationToken::new(),
            closers: TaskTracker::new(),
        }));
        *lock(&CURRENT) = Some(Local::new(process));
        Ok(process)
    }

    fn started() -> Option<&'static Self> {
        lock(&CURRENT).as_ref()?.get().ok().copied()
    }
}

/// One worker keeps up with what one interpreter can produce or read. Compression has threads of its own.
pub(crate) fn new_runtime() -> Result<Runtime> {
    check_descriptors()?;
    Ok(Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("qute-client")
        .enable_all()
        .build()?)
}

/// Each runtime reads from a socket that tokio has opened for the first one. In a daemon that has closed all inherited
/// descriptors, that number can be one of the program's own. A socket that was opened along with it tells.
fn check_descriptors() -> Result<()> {
    static SENTINEL: Mutex<Option<(File, (u64, u64))>> = Mutex::new(None);
    let identity = |file: &File| file.metadata().map(|it| (it.dev(), it.ino()));
    match &mut *lock(&SENTINEL) {
        Some((file, known)) if identity(file).ok() == Some(*known) => Ok(()),
        Some(_) => Err(Error::Closed(
            "this process has closed the client's descriptors: daemonize before the first use of a client",
        )),
        unset @ None => {
            let file = File::from(OwnedFd::from(UnixDatagram::unbound()?));
            let known = identity(&file)?;
            *unset = Some((file, known));
            Ok(())
        }
    }
}

/// A value that only the process which made it may use or drop.
pub(crate) struct Local<T> {
    forks: u64,
    value: Option<T>,
}

impl<T> Local<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            forks: forks(),
            value: Some(value),
        }
    }

    pub(crate) fn get(&self) -> Result<&T> {
        self.value
            .as_ref()
            .filter(|_| self.forks == forks())
            .ok_or(Error::Inherited)
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.forks != forks() {
            std::mem::forget(self.value.take());
        }
    }
}

/// Counts the forks between the import and this process.
#[pyfunction]
pub(crate) fn forks() -> u64 {
    FORKS.load(Relaxed)
}

#[allow(
    unsafe_code,
    reason = "servers that fork in C skip Python's hooks, and std has no such call"
)]
pub(crate) fn watch_forks() -> io::Result<()> {
    // SAFETY: CPython never unloads an extension, so the handlers stay valid. That of the child only writes atomics.
    match unsafe { libc::pthread_atfork(Some(before_fork), Some(in_parent), Some(in_child)) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

extern "C" fn before_fork() {
    let Some(process) = Process::started() else {
        return;
    };
    // A channel would park this thread. On macOS, that takes a semaphore which does not survive the fork, so the child
    // could not fork again.
    let resting = Arc::new((Mutex::new(false), Condvar::new()));
    let rest = Arc::clone(&resting);
    let (resume, resumed) = mpsc::channel();
    process.runtime.spawn(async move {
        *lock(&rest.0) = true;
        rest.1.notify_one();
        let _ = resumed.recv();
    });
    drop(
        resting
            .1
            .wait_timeout_while(lock(&resting.0), REST_TIMEOUT, |is_resting| !*is_resting),
    );
    let _ = RESUME.try_with(|it| it.set(Some(Local::new(resume))));
}

extern "C" fn in_parent() {
    let _ = RESUME.try_with(Cell::take);
}

extern "C" fn in_child() {
    FORKS.fetch_add(1, Relaxed);
    IS_EXITING.store(false, Relaxed);
}

pub(crate) fn is_exiting() -> bool {
    IS_EXITING.load(Relaxed)
}

/// Closes all clients, also future ones. Returns the tasks that do so, which have a time limit.
pub(crate) fn close_clients() -> Option<&'static TaskTracker> {
    IS_EXITING.store(true, Relaxed);
    let process = Process::started()?;
    process.exiting.cancel();
    process.closers.close();
    Some(&process.closers)
}

/// [`close_clients`] as a call. Returns `None` if there is nothing to wait for.
#[pyfunction]
pub(crate) fn shut_down() -> Option<Call> {
    let closers = close_clients()?;
    Some(Call::inline(async move {
        closers.wait().await;
        Ok(())
    }))
}
