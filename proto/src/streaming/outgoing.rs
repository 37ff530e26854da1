//! Messages in, frames of an HTTP body out.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::buf::UninitSlice;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use hyper::body::{Body, Frame};
use prost::Message;
use qute_env::Threshold;
use qute_env::time::monotonic;
use tonic::Status;
use tonic::codegen::tokio_stream::Stream;

use super::{CAUTIOUS_FRAME_BYTES, LARGE_MESSAGE_BYTES, PREFIX_BYTES};

/// A frame takes a system call, which costs more than copying fewer bytes.
pub(super) const UNCOPIED_BYTES_MIN: Threshold<usize> =
    Threshold::new("grpc.uncopied_bytes_min", 64 << 10, &[64, 1 << 10]);
/// Messages that are ready share a frame until it has this size.
const GATHERED_BYTES: usize = 32 << 10;
/// A stream that sends so much within a period is fast for the next one. It is more than the buffers of a socket take.
pub(super) const FAST_BYTES: usize = 8 << 20;
pub(super) const FAST_PERIOD: Duration = Duration::from_secs(1);

/// Encodes the messages of one stream. It holds no buffer once its frames are taken.
#[derive(Default)]
pub struct Encoder {
    frames: VecDeque<Bytes>,
    /// It follows the frames.
    open: BytesMut,
    speed: Speed,
}

impl Encoder {
    /// Whether a further message that is ready should leave together with those before it.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.frames.is_empty() && self.open.len() < GATHERED_BYTES
    }

    /// Adds a message of less than 4 GiB.
    pub fn push(&mut self, message: &impl Message) {
        let bytes = message.encoded_len();
        if bytes < UNCOPIED_BYTES_MIN.get() {
            self.begin_message(bytes, bytes);
            return message.encode_raw(&mut self.open);
        }
        let mut outline = Outline::default();
        message.encode_raw(&mut outline);
        self.push_outline(outline, bytes);
    }

    fn begin_message(&mut self, bytes: usize, copied_bytes: usize) {
        self.open.reserve(PREFIX_BYTES + copied_bytes);
        self.open.put_u8(0);
        self.open.put_uint(bytes as u64, PREFIX_BYTES - 1);
        if bytes >= LARGE_MESSAGE_BYTES {
            self.frames.push_back(self.open.split().freeze());
        }
    }

    fn push_outline(&mut self, outline: Outline, bytes: usize) {
        let uncopied_min = UNCOPIED_BYTES_MIN.get();
        let sizes = outline.fields.iter().map(|(_, field)| field.len());
        let uncopied: usize = sizes.filter(|size| *size >= uncopied_min).sum();
        self.begin_message(bytes, bytes - uncopied);
        let mut passed = 0;
        for (at, field) in outline.fields {
            self.open.extend_from_slice(&outline.rest[passed..at]);
            passed = at;
            match field.len() >= uncopied_min {
                true => self.frames.extend([self.open.split().freeze(), field]),
                false => self.open.extend_from_slice(&field),
            }
        }
        self.open.extend_from_slice(&outline.rest[passed..]);
    }

    /// Takes the next frame. The calls show how fast the stream is, so they must not run more than a message ahead of it.
    pub fn next_frame(&mut self) -> Option<Bytes> {
        let next = self.frames.pop_front();
        let mut frame = next.unwrap_or_else(|| std::mem::take(&mut self.open).freeze());
        if frame.len() >= GATHERED_BYTES {
            let now = monotonic();
            if frame.len() > CAUTIOUS_FRAME_BYTES && !self.speed.is_fast(now) {
                let rest = frame.split_off(CAUTIOUS_FRAME_BYTES);
                self.frames.push_front(rest);
            }
            self.speed.note(frame.len(), now);
        }
        (!frame.is_empty()).then_some(frame)
    }
}

/// Whether a stream has lately sent [`FAST_BYTES`] within [`FAST_PERIOD`]. Pure.
#[derive(Default)]
pub(super) struct Speed {
    /// Bytes are counted until then.
    period_end: Option<Instant>,
    bytes: usize,
    fast_until: Option<Instant>,
}

impl Speed {
    pub(super) fn is_fast(&self, now: Instant) -> bool {
        Some(now) < self.fast_until
    }

    pub(super) fn note(&mut self, bytes: usize, now: Instant) {
        if self.period_end <= Some(now) {
            self.period_end = Some(now + FAST_PERIOD);
            self.bytes = 0;
        }
        self.bytes += bytes;
        if self.bytes >= FAST_BYTES {
            self.fast_until = Some(now + FAST_PERIOD);
            self.period_end = None;
        }
    }
}

/// An encoded message without the contents of its fields of bytes, which prost passes to [`BufMut::put`] as [`Bytes`].
#[derive(Default)]
struct Outline {
    rest: Vec<u8>,
    /// Each with its place in `rest`.
    fields: Vec<(usize, Bytes)>,
}

#[expect(unsafe_code, reason = "prost encodes only into this trait")]
// SAFETY: all methods that deal with uninitialized memory are those of the `Vec`.
unsafe impl BufMut for Outline {
    fn remaining_mut(&self) -> usize {
        self.rest.remaining_mut()
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        self.rest.chunk_mut()
    }

    unsafe fn advance_mut(&mut self, count: usize) {
        // SAFETY: the caller has initialized so many bytes of the `Vec`'s chunk.
        unsafe { self.rest.advance_mut(count) }
    }

    fn put_slice(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
    }

    fn put<T: Buf>(&mut self, mut field: T) {
        let field = field.copy_to_bytes(field.remaining());
        self.fields.push((self.rest.len(), field));
    }
}

/// The body of a request.
pub(super) struct Outgoing<S> {
    /// `None` once they have ended.
    messages: Option<Pin<Box<S>>>,
    encoder: Encoder,
}

impl<S> Outgoing<S> {
    pub(super) fn new(messages: S) -> Self {
        Self {
            messages: Some(Box::pin(messages)),
            encoder: Encoder::default(),
        }
    }
}

impl<S: Stream<Item: Message>> Body for Outgoing<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.encoder.has_room()
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(next) = messages.as_mut().poll_next(cx)
        {
            match next {
                Some(message) => self.encoder.push(&message),
                None => self.messages = None,
            }
        }
        match self.encoder.next_frame() {
            None if self.messages.is_some() => Poll::Pending,
            frame => Poll::Ready(frame.map(Frame::data).map(Ok)),
        }
    }
}
