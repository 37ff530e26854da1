//! What differs between Linux and macOS: a timer that is finer than those of tokio. `--cfg qute_portable` builds the one for
//! macOS on Linux.

pub(crate) use system::FineTimer;

#[cfg(all(target_os = "linux", not(qute_portable)))]
mod system {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::io::{Errno, read};
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    #[derive(Debug, Default)]
    pub(crate) struct FineTimer {
        /// Made when first needed.
        fd: Option<AsyncFd<OwnedFd>>,
    }

    impl FineTimer {
        pub(crate) async fn wait(&mut self, time: Duration) -> io::Result<()> {
            let fd = match &mut self.fd {
                Some(fd) => fd,
                missing => {
                    let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
                    let fd = timerfd_create(TimerfdClockId::Monotonic, flags)?;
                    #[expect(
                        deprecated,
                        reason = "the other constructor is unsafe, for types that may close the handle early"
                    )]
                    missing.insert(AsyncFd::new(fd)?)
                }
            };
            let once = Itimerspec {
                it_interval: Timespec::default(),
                it_value: Timespec::try_from(time).map_err(io::Error::other)?,
            };
            timerfd_settime(&*fd, TimerfdTimerFlags::empty(), &once)?;
            loop {
                let mut ready = fd.readable().await?;
                match read(&*fd, &mut [0; 8]) {
                    Ok(_) => return Ok(()),
                    Err(Errno::AGAIN) => ready.clear_ready(),
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
}

#[cfg(any(qute_portable, not(target_os = "linux")))]
mod system {
    use std::io;
    use std::time::Duration;

    #[derive(Debug, Default)]
    pub(crate) struct FineTimer;

    impl FineTimer {
        pub(crate) async fn wait(&mut self, time: Duration) -> io::Result<()> {
            Ok(tokio::task::spawn_blocking(move || std::thread::sleep(time)).await?)
        }
    }
}
