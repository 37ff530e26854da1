//! For macOS, with the calls of POSIX.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::{Pid, setpgid};

/// A file without a name, in the temporary directory.
pub(crate) fn anonymous_file() -> io::Result<File> {
    tempfile::tempfile()
}

/// Kills a process group when it is dropped, or when this process is killed.
///
/// A shell joins the group, and waits for the end of a pipe to which only this process can write.
pub(crate) struct KillSwitch {
    _writer: PipeWriter,
}

impl KillSwitch {
    /// `None` if the shell cannot join the group. The caller reaps the shell, like all its children.
    #[expect(
        unsafe_code,
        reason = "a `trap` in the shell would come too late for a command that signals its group at once"
    )]
    pub(crate) fn arm((reader, writer): (PipeReader, PipeWriter), group: i32) -> Option<Self> {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", "read -r line; kill -KILL 0"])
            .env_clear()
            .stdin(reader)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // SAFETY: both calls are async-signal-safe, and nothing allocates.
        unsafe {
            shell.pre_exec(move || {
                for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM] {
                    libc::signal(signal, libc::SIG_IGN);
                }
                Ok(setpgid(None, Pid::from_raw(group))?)
            });
        }
        shell.spawn().ok()?;
        Some(Self { _writer: writer })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};
    use std::os::unix::process::ExitStatusExt as _;

    use rustix::process::{Signal, kill_process_group};

    use super::*;

    #[test]
    fn anonymous_file_has_no_name_and_is_read_from_its_start() {
        let mut file = anonymous_file().unwrap();
        file.write_all_at(b"value", 0).unwrap();
        assert_eq!(io::read_to_string(&mut file).unwrap(), "value");
        assert_eq!(file.metadata().unwrap().nlink(), 0);
    }

    #[test]
    fn kill_switch_survives_a_signal_that_the_group_gets_at_once() {
        let mut command = Command::new("/bin/sh")
            .args(["-c", "trap '' TERM; echo; exec sleep 60"])
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        command.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let switch = KillSwitch::arm(io::pipe().unwrap(), command.id().cast_signed()).unwrap();
        kill_process_group(Pid::from_child(&command), Signal::TERM).unwrap();
        drop(switch);
        assert_eq!(command.wait().unwrap().signal(), Some(libc::SIGKILL));
    }

    #[test]
    fn kill_switch_spares_the_group_until_it_is_dropped_and_then_kills_all() {
        let mut command = Command::new("/bin/sh")
            .args([
                "-c",
                "(sleep 60; echo survived) & read -r line; echo $line; wait",
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let switch = KillSwitch::arm(io::pipe().unwrap(), command.id().cast_signed()).unwrap();
        command.stdin.take().unwrap().write_all(b"alive\n").unwrap();
        let mut output = BufReader::new(command.stdout.take().unwrap());
        let mut printed = String::new();
        output.read_line(&mut printed).unwrap();

        drop(switch);
        output.read_to_string(&mut printed).unwrap();
        assert_eq!(printed, "alive\n");
        assert_eq!(command.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
