//! What differs between Linux and macOS. `--cfg qute_portable` builds the calls for macOS on Linux.

use std::fs::File;
use std::io;

use rustix::io::Errno;

pub(super) use system::{allocate, forget_pages};

/// Makes a file's content durable, with as much metadata as reading it back needs.
pub(super) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data().map_err(explain_refusal)
}

/// Makes a directory's entries durable.
pub(super) fn sync_all(directory: &File) -> io::Result<()> {
    directory.sync_all().map_err(explain_refusal)
}

/// On macOS, `fsync` leaves the data in the drive's cache, so std calls `fcntl(F_FULLFSYNC)` for both kinds of sync. Network
/// shares and some external drives refuse that. Nothing falls back to `fsync`, since a power cut would then lose
/// acknowledged records.
fn explain_refusal(error: io::Error) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::NOTSUP | Errno::NOTTY | Errno::INVAL) => io::Error::new(
            io::ErrorKind::Unsupported,
            format!("this file system cannot fsync to the medium; use a local disk ({error})"),
        ),
        _ => error,
    }
}

#[cfg(all(target_os = "linux", not(qute_portable)))]
mod system {
    use std::fs::File;
    use std::io;
    use std::num::NonZero;

    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
    use rustix::io::Errno;

    /// Extends the file to `len` bytes with blocks of its own. False if the file system cannot do that without writing them.
    pub fn allocate(file: &File, len: u64) -> io::Result<bool> {
        match fallocate(file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(true),
            Err(Errno::OPNOTSUPP) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes `len` bytes from `at` on out of the page cache. `None` is up to the end.
    pub fn forget_pages(file: &File, at: u64, len: Option<NonZero<u64>>) -> io::Result<()> {
        Ok(fadvise(file, at, len, Advice::DontNeed)?)
    }
}

#[cfg(any(qute_portable, not(target_os = "linux")))]
mod system {
    use std::fs::File;
    use std::io;
    use std::num::NonZero;

    /// `F_PREALLOCATE` counts from the end of the file's blocks, and may reserve less than it is asked for.
    pub fn allocate(_: &File, _: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// macOS has no such advice. So the scrubber may read from the page cache there.
    pub fn forget_pages(_: &File, _: u64, _: Option<NonZero<u64>>) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_sync_stays_an_error_and_names_its_cause() {
        for refusal in [Errno::NOTSUP, Errno::NOTTY, Errno::INVAL] {
            assert!(
                explain_refusal(refusal.into())
                    .to_string()
                    .contains("use a local disk")
            );
        }
        for failure in [Errno::IO, Errno::NOSPC] {
            assert_eq!(
                Errno::from_io_error(&explain_refusal(failure.into())),
                Some(failure)
            );
        }
    }
}
