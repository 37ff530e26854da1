//! The socket under a connection. It notes why and when the connection ends, which hyper does not tell.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use qute_proto::NEEDS_TLS;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Link;
use crate::env;

/// A connection to a broker, encrypted or not.
#[cfg(feature = "tls")]
pub(super) type BrokerStream =
    tokio_util::either::Either<env::Stream, Box<tokio_rustls::client::TlsStream<env::Stream>>>;
#[cfg(not(feature = "tls"))]
pub(super) type BrokerStream = env::Stream;

/// A stream that tells when it is dropped: hyper drops it when the connection ends, by keep-alive
/// too.
pub(super) struct Socket {
    stream: BrokerStream,
    has_read: bool,
    /// It has failed, or one side has shut it down. The keep-alive drops it without either.
    has_ended: bool,
    link: Arc<Link>,
    /// Why the broker has ended the connection: it is not encrypted, or the client's certificate does not count. Callers only
    /// learn that the connection is gone.
    pub(super) refusal: Arc<OnceLock<String>>,
    pub(super) has_answered: Arc<AtomicBool>,
    pub(super) closed: Arc<AtomicBool>,
}

impl Socket {
    pub(super) fn new(stream: BrokerStream, link: Arc<Link>) -> Self {
        Self {
            stream,
            has_read: false,
            has_ended: false,
            link,
            refusal: Arc::default(),
            has_answered: Arc::default(),
            closed: Arc::default(),
        }
    }

    fn note_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match written {
            Poll::Ready(Ok(bytes)) => self.link.sent(bytes),
            Poll::Ready(Err(_)) => self.has_ended = true,
            Poll::Pending => {}
        }
        written
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if !self.has_ended {
            self.link.timed_out();
        }
        self.closed.store(true, Ordering::Release);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let bytes = buf.filled().len() - before;
        self.link.received(bytes);
        self.has_ended |= read.is_ready() && bytes == 0;
        if read.is_pending() || std::mem::replace(&mut self.has_read, true) {
            return read;
        }
        self.has_answered.store(bytes > 0, Ordering::Relaxed);
        let first = buf.filled().get(before..).unwrap_or_default();
        let mut places = first.windows(NEEDS_TLS.len());
        let refusal = match &read {
            _ if places.any(|text| text == NEEDS_TLS.as_bytes()) => Some(
                "the broker encrypts its connections: use qutes:// in front of its address"
                    .to_owned(),
            ),
            #[cfg(feature = "tls")]
            Poll::Ready(Err(error)) => super::tls::refusal(error),
            _ => None,
        };
        if let Some(refusal) = refusal {
            // Only the first read gets here.
            let _ = self.refusal.set(refusal);
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.note_write(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.has_ended |= matches!(flushed, Poll::Ready(Err(_)));
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.has_ended = true;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.note_write(written)
    }
}
