//! What differs between Linux and macOS. `portable` uses only POSIX, so Linux runs its tests too, and builds with it
//! under `--cfg qute_portable`.

#[cfg(all(target_os = "linux", not(qute_portable)))]
mod linux;
#[cfg(any(test, qute_portable, not(target_os = "linux")))]
mod portable;

use std::io;
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

#[cfg(all(target_os = "linux", not(qute_portable)))]
pub(crate) use linux::{KillSwitch, anonymous_file};
#[cfg(any(qute_portable, not(target_os = "linux")))]
pub(crate) use portable::{KillSwitch, anonymous_file};

/// Whether the reader of `output` has left within `wait_max`. A file never has. `None` waits without a limit.
pub(crate) fn has_hung_up(output: impl AsFd, wait_max: Option<&Timespec>) -> bool {
    // Linux reports a hang-up unasked, but macOS watches a descriptor only for some event.
    let mut watched = [PollFd::new(&output, PollFlags::HUP)];
    while poll(&mut watched, wait_max) == Err(Errno::INTR) {}
    // macOS answers NVAL for a terminal.
    let [events] = watched.map(|watched| watched.revents());
    events.intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Whether this process ignores a signal, as it does SIGHUP under `nohup`.
#[expect(unsafe_code, reason = "neither std nor rustix reads a signal's action")]
pub(crate) fn is_ignored(signal: libc::c_int) -> io::Result<bool> {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the present one there.
    let (status, action) = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        (
            libc::sigaction(signal, std::ptr::null(), &raw mut action),
            action,
        )
    };
    match status {
        0 => Ok(action.sa_sigaction == libc::SIG_IGN),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_hung_up_only_once_the_reader_of_a_pipe_has_left() {
        let now = Some(&Timespec::default());
        let (reader, writer) = io::pipe().unwrap();
        assert!(!has_hung_up(&writer, now));
        assert!(!has_hung_up(tempfile::tempfile().unwrap(), now));
        drop(reader);
        assert!(has_hung_up(&writer, None));
    }

    #[test]
    fn is_ignored_tells_an_ignored_signal_from_others() {
        // Rust's runtime ignores the first, and nothing can ignore the second.
        assert!(is_ignored(libc::SIGPIPE).unwrap());
        assert!(!is_ignored(libc::SIGSEGV).unwrap());
    }
}
