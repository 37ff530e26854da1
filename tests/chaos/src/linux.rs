//! Namespaces, the shutdown of a file system, and the tools of the system.
//!
//! The namespaces have no names. The kernel removes them with their last process, and with them their links, firewall
//! rules, mounts and loop devices.

#![expect(unsafe_code, reason = "std does not have these system calls")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rustix::io::Errno;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

/// A network namespace that this process has made.
#[derive(Clone)]
pub struct Namespace(Arc<File>);

impl Namespace {
    pub fn new() -> Result<Self> {
        on_new_thread(|| {
            unshare(libc::CLONE_NEWNET).context("make a network namespace")?;
            Ok(Self(Arc::new(File::open("/proc/thread-self/ns/net")?)))
        })
    }

    /// Moves the calling thread, and so the threads and processes that it starts afterwards.
    pub fn enter(&self) -> io::Result<()> {
        // SAFETY: it takes no pointer, and the descriptor is open.
        check(unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) })
    }

    /// Does `work` in this namespace. Sockets stay in the namespace in which they were made.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        on_new_thread(|| {
            self.enter()?;
            work()
        })
    }

    /// How `ip` finds it.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

/// Hides the mounts of the calling thread, and of all that it starts afterwards, from the host.
pub fn make_mounts_private() -> Result<()> {
    unshare(libc::CLONE_NEWNS).context("make a mount namespace")?;
    output(command("mount", None).args(["--make-rprivate", "/"]))?;
    Ok(())
}

/// Stops the ext4 at `mount_point` without writing its journal or its dirty pages.
pub fn shut_down_ext4(mount_point: &Path) -> Result<()> {
    const EXT4_IOC_SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);
    const NO_LOG_FLUSH: u32 = 2;
    let root = File::open(mount_point)?;
    // On a plain directory, the call would stop a file system of the host.
    let above = rustix::fs::stat(mount_point.join(".."))?;
    ensure!(
        rustix::fs::fstat(&root)?.st_dev != above.st_dev,
        "nothing is mounted at {}",
        mount_point.display()
    );
    // SAFETY: this request only reads one `u32`, and the descriptor is open.
    check(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &NO_LOG_FLUSH) })
        .context("shut the file system down")
}

/// A command that Ctrl-C does not reach, and that is killed when the thread ends that has started it.
pub fn command(program: impl AsRef<Path>, namespace: Option<&Namespace>) -> Command {
    let namespace = namespace.cloned();
    let parent = getpid();
    let prepare = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // A parent that was killed since the fork sends no signal.
        if getppid() != Some(parent) {
            return Err(Errno::SRCH.into());
        }
        namespace.as_ref().map_or(Ok(()), Namespace::enter)
    };
    let mut command = Command::new(program.as_ref());
    command.stdin(Stdio::null()).process_group(0);
    // SAFETY: `prepare` makes three system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(prepare) };
    command
}

/// The standard output of a command that has to succeed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}", errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Repeats `attempt` until it succeeds, for a minute at most.
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(50)),
            result => return result,
        }
    }
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let result = std::thread::scope(|scope| scope.spawn(work).join());
    result.map_err(|_| anyhow!("a thread has panicked"))?
}

fn unshare(namespace: libc::c_int) -> io::Result<()> {
    // SAFETY: it takes no pointer, and a new namespace leaves the descriptors shared.
    check(unsafe { libc::unshare(namespace) })
}

fn check(result: libc::c_int) -> io::Result<()> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
