//! Frames of an HTTP body in, messages out.
//!
//! Only plain messages are decoded here. At anything else, such as trailers, an error or a message that is too large, all unused frames go
//! back into the body, and tonic reads the rest. So a stream ends with the status that tonic gives it.

#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use hyper::body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{Stream, StreamExt as _};
use tonic::{Extensions, Request, Status, Streaming};

use super::PREFIX_BYTES;
use super::pieces::Pieces;

/// A smaller message is copied. Small frames of all streams share the connection's buffers, which a consumer that holds its batches would
/// keep without counting them.
const SHARED_BYTES_MIN: usize = 16 << 10;

/// What a body gives; `None` is its end.
type Polled = Option<Result<Frame<Bytes>, Status>>;

/// A body that tonic has, and that an [`Incoming`] can read in its place.
#[derive(Clone)]
pub struct SharedBody(Arc<Mutex<Unread>>);

struct Unread {
    /// They come before the body.
    returned: VecDeque<Polled>,
    body: Body,
}

impl SharedBody {
    /// Returns the body for tonic, and leaves a handle of it in the extensions of its request or response.
    pub fn share(body: Body, extensions: &mut Extensions) -> Body {
        let returned = VecDeque::new();
        let shared = Self(Arc::new(Mutex::new(Unread { returned, body })));
        extensions.insert(shared.clone());
        Body::new(shared)
    }
}

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Polled> {
        let mut unread = self.0.lock();
        match unread.returned.pop_front() {
            Some(polled) => Poll::Ready(polled),
            None => Pin::new(&mut unread.body).poll_frame(cx),
        }
    }
}

/// The messages of a stream. The fields of a large one are slices of the frames in which it has arrived.
pub struct Incoming<M> {
    frames: Frames,
    /// It reads the same body, once `frames` has left it.
    tonic: Streaming<M>,
}

impl<M: Message + Default> Incoming<M> {
    /// The messages of a request, with the size limit that tonic has for them. Without a [`SharedBody`], tonic reads them all.
    #[must_use]
    pub fn of_request(request: Request<Streaming<M>>, bytes_max: usize) -> Self {
        let (_, extensions, messages) = request.into_parts();
        Self::new(messages, extensions, bytes_max)
    }

    pub(super) fn new(tonic: Streaming<M>, mut extensions: Extensions, bytes_max: usize) -> Self {
        let frames = Frames {
            body: extensions.remove(),
            pieces: Pieces::default(),
            bytes_max,
        };
        Self { frames, tonic }
    }

    /// The next message, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Streaming::message`].
    ///
    /// # Cancel safety
    /// No message is lost.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        self.next().await.transpose()
    }
}

impl<M: Message + Default> Stream for Incoming<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(bytes) = ready!(self.frames.poll_message(cx)) else {
            return Pin::new(&mut self.tonic).poll_next(cx);
        };
        let pieces = &mut self.frames.pieces;
        let decoded = if bytes < SHARED_BYTES_MIN {
            M::decode(pieces.take_copy(bytes))
        } else if pieces.chunk().len() >= bytes {
            M::decode(pieces.copy_to_bytes(bytes))
        } else {
            let mut message = pieces.take(bytes);
            M::decode(&mut message).inspect_err(|_| message.advance(message.remaining()))
        };
        let malformed = |error: prost::DecodeError| Status::internal(error.to_string());
        Poll::Ready(Some(decoded.map_err(malformed)))
    }
}

struct Frames {
    /// `None` once it is left to tonic.
    body: Option<SharedBody>,
    pieces: Pieces,
    bytes_max: usize,
}

impl Frames {
    /// Reads until the pieces begin with a whole message, removes its prefix, and returns its size. `None`: tonic reads the rest.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let unusual = loop {
            if let Some([compression, size @ ..]) = self.pieces.peek::<PREFIX_BYTES>() {
                let bytes = u32::from_be_bytes(size) as usize;
                if compression != 0 || bytes > self.bytes_max {
                    break None;
                }
                if self.pieces.remaining() - PREFIX_BYTES >= bytes {
                    self.pieces.advance(PREFIX_BYTES);
                    return Poll::Ready(Some(bytes));
                }
            }
            match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => {
                    self.pieces.push(frame.into_data().unwrap_or_default());
                }
                other => break Some(other),
            }
        };
        let unused = std::mem::take(&mut self.pieces).into_frames();
        let unused = unused.map(|data| Some(Ok(Frame::data(data))));
        body.0.lock().returned = unused.chain(unusual).collect();
        self.body = None;
        Poll::Ready(None)
    }
}
