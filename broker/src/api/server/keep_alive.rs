//! Puts the keep-alive off while a connection transfers data.
//!
//! hyper takes only whole frames as signs of life, and its pings wait behind the batches that are on their way. So by itself it would
//! cut a client on a slow link off in the middle of each large batch.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, sleep_until};

use super::KEEP_ALIVE_INTERVAL;

/// More than pings have, and less than the smallest full TCP segment.
const DATA_BYTES_MIN: usize = 512;
/// A write fails when it has waited this long. After a missed ping, hyper would wait for ever to write its GOAWAY to a frozen client.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(60);

/// The timer of one connection. Its sleeps last until no data have moved for [`KEEP_ALIVE_INTERVAL`]. hyper's HTTP/2 server
/// sleeps only for the keep-alive.
#[derive(Clone, Default)]
pub(super) struct KeepAliveTimer {
    busy_until: Arc<Mutex<Option<Instant>>>,
}

impl KeepAliveTimer {
    pub(super) fn watch<S>(&self, socket: S) -> Watched<S> {
        Watched {
            socket,
            timer: self.clone(),
            write_wait: None,
        }
    }

    fn put_off(&self) {
        *self.busy_until.lock() = Some(Instant::now() + KEEP_ALIVE_INTERVAL);
    }
}

impl Timer for KeepAliveTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(KeepAliveSleep {
            sleep: Box::pin(sleep_until(deadline.into())),
            timer: self.clone(),
        })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

struct KeepAliveSleep {
    sleep: Pin<Box<tokio::time::Sleep>>,
    timer: KeepAliveTimer,
}

impl Sleep for KeepAliveSleep {}

impl Future for KeepAliveSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(cx));
            let busy_until = *self.timer.busy_until.lock();
            match busy_until.filter(|until| *until > self.sleep.deadline()) {
                Some(until) => self.sleep.as_mut().reset(until),
                None => return Poll::Ready(()),
            }
        }
    }
}

/// A socket that tells its timer when data move.
pub(super) struct Watched<S> {
    socket: S,
    timer: KeepAliveTimer,
    /// Runs while the buffer is full.
    write_wait: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl<S> Watched<S> {
    /// Writes to a dead peer succeed too. Only new room in a full buffer shows that the peer has taken data.
    fn note_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_pending() {
            let begin = || Box::pin(sleep(WRITE_WAIT_MAX));
            ready!(self.write_wait.get_or_insert_with(begin).as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if self.write_wait.take().is_some() {
            self.timer.put_off();
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(cx, buffer);
        if buffer.filled().len() >= before + DATA_BYTES_MIN {
            self.timer.put_off();
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.note_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.note_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        self.note_write(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = Pin::new(&mut self.socket).poll_shutdown(cx);
        self.note_write(cx, ended)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::timeout;

    use super::*;

    const STEP: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(5);

    /// How long a sleep of [`TIMEOUT`] lasts while writes keep a buffer full, or trickle into it. The peer reads so many times.
    async fn sleep_while_writing(is_full: bool, reads: u32) -> Duration {
        let (timer, began) = (KeepAliveTimer::default(), Instant::now());
        let (ours, mut theirs) = duplex(8 << 10);
        let mut ours = timer.watch(ours);
        let write = async {
            if is_full {
                ours.write_all(&vec![0; 1 << 20]).await.unwrap();
            }
            loop {
                ours.write_all(&[0; 1 << 10]).await.unwrap();
                sleep(STEP).await;
            }
        };
        let read = async {
            for _ in 0..reads {
                sleep(STEP).await;
                theirs.read_exact(&mut [0; 1 << 10]).await.unwrap();
            }
            std::future::pending().await
        };
        tokio::select! {
            never = write => never,
            never = read => never,
            () = timer.sleep(TIMEOUT) => began.elapsed(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_lasts_while_the_peer_takes_data() {
        let slept = sleep_while_writing(true, 90).await;
        assert_eq!(slept, 90 * STEP + KEEP_ALIVE_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn write_to_a_frozen_peer_fails() {
        let (ours, _theirs) = duplex(8);
        let mut ours = KeepAliveTimer::default().watch(ours);
        let written = timeout(WRITE_WAIT_MAX + STEP, ours.write_all(&[0; 9])).await;
        assert_eq!(
            written.unwrap().unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }

    #[tokio::test(start_paused = true)]
    async fn writes_to_a_dead_peer_put_nothing_off() {
        assert_eq!(sleep_while_writing(false, 0).await, TIMEOUT);
        assert_eq!(sleep_while_writing(true, 0).await, TIMEOUT);
    }
}
