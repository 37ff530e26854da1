//! With the calls that only Linux has.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd as _;

use rustix::fs::{MemfdFlags, memfd_create};

/// A file without a name, in memory.
pub(crate) fn anonymous_file() -> io::Result<File> {
    Ok(memfd_create("record", MemfdFlags::CLOEXEC)?.into())
}

/// Kills a process group when it is dropped, or when this process is killed.
///
/// It is a pipe of which only this process has the ends. When one end closes, the kernel signals the owner of the other
/// one: here the group, with SIGKILL. A parent-death signal would reach only the first process.
pub(crate) struct KillSwitch {
    _ends: (PipeReader, PipeWriter),
}

impl KillSwitch {
    /// `None` if the kernel refuses.
    #[expect(
        unsafe_code,
        reason = "neither std nor rustix has F_SETOWN and F_SETSIG"
    )]
    pub(crate) fn arm(pipe: (PipeReader, PipeWriter), group: i32) -> Option<Self> {
        const F_SETSIG: libc::c_int = 10;
        let settings = [
            (libc::F_SETOWN, -group),
            (F_SETSIG, libc::SIGKILL),
            (libc::F_SETFL, libc::O_ASYNC),
        ];
        // A process that dies closes its files in no certain order.
        [pipe.0.as_raw_fd(), pipe.1.as_raw_fd()]
            .into_iter()
            .all(|end| {
                // SAFETY: the descriptor is open, and these commands take an integer.
                settings
                    .iter()
                    .all(|&(command, value)| unsafe { libc::fcntl(end, command, value) } == 0)
            })
            .then_some(Self { _ends: pipe })
    }
}
