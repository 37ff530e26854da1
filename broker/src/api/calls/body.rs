//! The bodies of requests and answers: they count and limit what passes through them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use qute_proto::streaming::{CAUTIOUS_FRAME_BYTES, LARGE_MESSAGE_BYTES, PREFIX_BYTES};
use tonic::Status;
use tonic::body::Body;

use super::MessageLimits;
use crate::net::{ByteBudget, Held};

/// The most outer fields of a request message: 10,000 partitions or names, and what travels around them. Each field takes
/// time to decode, however few bytes it has, and the worker thread does nothing else meanwhile.
const FIELDS_MAX: usize = 16 * 1024;

/// Counts the outer fields of a message while it arrives.
#[derive(Default)]
struct FieldCount {
    count: usize,
    part: FieldPart,
    /// Of the number that is being read.
    value: u64,
    shift: u32,
}

/// What the next byte belongs to.
#[derive(Default, Clone, Copy)]
enum FieldPart {
    #[default]
    Key,
    Number,
    Length,
    /// So many bytes, which have to be skipped.
    Content(usize),
}

impl FieldCount {
    /// Counts what begins in the next bytes of the message.
    fn pass(&mut self, mut data: &[u8]) -> usize {
        while let Some((&byte, rest)) = data.split_first() {
            if let FieldPart::Content(missing) = self.part {
                let passed = missing.min(data.len());
                data = data.split_at(passed).1;
                self.part = match missing - passed {
                    0 => FieldPart::Key,
                    missing => FieldPart::Content(missing),
                };
                continue;
            }
            data = rest;
            let bits = u64::from(byte & 0x7f);
            self.value |= bits.checked_shl(self.shift).unwrap_or(0);
            self.shift += 7;
            if byte & 0x80 == 0 {
                self.shift = 0;
                let value = std::mem::take(&mut self.value);
                self.part = self.behind(value);
            }
        }
        self.count
    }

    /// What follows this number.
    fn behind(&mut self, value: u64) -> FieldPart {
        match self.part {
            FieldPart::Key => {
                self.count += 1;
                match value & 7 {
                    0 => FieldPart::Number,
                    1 => FieldPart::Content(8),
                    2 => FieldPart::Length,
                    5 => FieldPart::Content(4),
                    // The decoder refuses it, or skips it as a group.
                    _ => FieldPart::Key,
                }
            }
            FieldPart::Length if value > 0 => {
                FieldPart::Content(usize::try_from(value).unwrap_or(usize::MAX))
            }
            _ => FieldPart::Key,
        }
    }
}

/// A request body that fails at the first message that is too large, before its content has arrived.
///
/// The content of a large message comes in another frame than its prefix (see [`LARGE_MESSAGE_BYTES`]).
pub(super) struct Messages {
    body: Body,
    /// What follows the frame that was passed on last.
    rest: Bytes,
    limits: MessageLimits,
    arriving: Option<ByteBudget>,
    prefix: Vec<u8>,
    /// Of the present message: what has not arrived yet.
    missing_bytes: usize,
    fields: FieldCount,
    held: Option<Held>,
}

impl Messages {
    pub(super) fn new(body: Body, limits: MessageLimits, arriving: Option<ByteBudget>) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            limits,
            arriving,
            prefix: Vec::with_capacity(PREFIX_BYTES),
            missing_bytes: 0,
            fields: FieldCount::default(),
            held: None,
        }
    }

    /// Returns how many of the bytes may be passed on as one frame.
    pub(super) fn check(&mut self, all: &[u8]) -> Result<usize, Status> {
        let mut data = all;
        while !data.is_empty() {
            if self.missing_bytes > 0 {
                let passed = self.missing_bytes.min(data.len());
                self.missing_bytes -= passed;
                let (content, rest) = data.split_at(passed);
                data = rest;
                if self.limits.is_counted && self.fields.pass(content) > FIELDS_MAX {
                    let text = format!("a message of more than {FIELDS_MAX} fields");
                    return Err(Status::out_of_range(text));
                }
            } else {
                let missing = PREFIX_BYTES - self.prefix.len();
                let (prefix, rest) = data.split_at(missing.min(data.len()));
                self.prefix.extend_from_slice(prefix);
                data = rest;
                if let [_, a, b, c, d] = self.prefix[..] {
                    self.prefix.clear();
                    self.begin(u32::from_be_bytes([a, b, c, d]))?;
                    if self.missing_bytes >= LARGE_MESSAGE_BYTES {
                        return Ok(all.len() - data.len());
                    }
                }
            }
            if self.missing_bytes == 0 {
                self.held = None;
            }
        }
        Ok(all.len())
    }

    fn begin(&mut self, length: u32) -> Result<(), Status> {
        let bytes = usize::try_from(length).unwrap_or(usize::MAX);
        let bytes_max = self.limits.first_bytes_max;
        self.limits.first_bytes_max = self.limits.bytes_max;
        if bytes > bytes_max {
            let text = format!("a message of {bytes} bytes, where {bytes_max} are allowed");
            return Err(Status::out_of_range(text));
        }
        if let Some(arriving) = &self.arriving {
            let held = arriving.try_hold(bytes).ok_or_else(|| {
                Status::resource_exhausted("too many large messages arrive on one connection")
            })?;
            self.held = Some(held);
        }
        self.missing_bytes = bytes;
        self.fields = FieldCount::default();
        Ok(())
    }
}

impl HttpBody for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut data = std::mem::take(&mut self.rest);
        if data.is_empty() {
            data = match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()? {
                Some(frame) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                None => return Poll::Ready(None),
            };
        }
        let passed = self.check(&data)?;
        self.rest = data.split_off(passed);
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of an answer. It produces nothing while the client has too much unread.
///
/// The content of a large message comes in another frame than its prefix (see [`LARGE_MESSAGE_BYTES`]).
pub(super) struct AnswerBody {
    body: Body,
    /// What is left of a large message. It counts as unread already.
    message: Option<Bytes>,
    unread: ByteBudget,
}

/// In the extensions of a response: a body that is sent in place of the one that tonic encodes. It counts its frames as [`Unread`].
#[derive(Clone)]
pub(in crate::api) struct OwnBody(Arc<Mutex<Body>>);

impl OwnBody {
    pub(in crate::api) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(body)))
    }

    pub(super) fn into_body(self) -> Body {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Counts as unread until the server has sent it.
pub(in crate::api) struct Unread {
    data: Bytes,
    _held: Held,
}

impl Unread {
    pub(in crate::api) fn count(data: Bytes, unread: &ByteBudget) -> Bytes {
        let held = unread.hold(data.len());
        Bytes::from_owner(Self { data, _held: held })
    }
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl AnswerBody {
    pub(super) fn new(body: Body, unread: ByteBudget) -> Self {
        Self {
            body,
            message: None,
            unread,
        }
    }
}

impl HttpBody for AnswerBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(mut message) = self.message.take() {
            if message.len() > CAUTIOUS_FRAME_BYTES {
                self.message = Some(message.split_off(CAUTIOUS_FRAME_BYTES));
            }
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        ready!(self.unread.poll_room(cx));
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let counted = frame.map(|frame| {
            Ok(frame?.map_data(|data| {
                let mut data = Unread::count(data, &self.unread);
                if data.len() >= LARGE_MESSAGE_BYTES {
                    self.message = Some(data.split_off(PREFIX_BYTES));
                }
                data
            }))
        });
        Poll::Ready(counted)
    }

    fn is_end_stream(&self) -> bool {
        self.message.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use qute_proto::v1;

    use super::*;

    fn message(length: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(length).unwrap().to_be_bytes());
        bytes.resize(PREFIX_BYTES + length, 7);
        bytes
    }

    fn messages(arriving: &ByteBudget) -> Messages {
        let limits = MessageLimits {
            first_bytes_max: 3,
            ..MessageLimits::bytes(10)
        };
        Messages::new(Body::empty(), limits, Some(arriving.clone()))
    }

    /// The sizes of the frames in which these come out again.
    async fn frame_sizes<B>(wrap: impl FnOnce(Body) -> B, frames: Vec<Vec<u8>>) -> Vec<usize>
    where
        B: HttpBody<Data = Bytes, Error = Status> + Unpin,
    {
        let frames = frames.into_iter().map(|it| Ok::<_, Status>(it.into()));
        let frames = futures::stream::iter(frames.map(|it| it.map(Frame::data)));
        let mut body = wrap(Body::new(http_body_util::StreamBody::new(frames)));
        let mut sizes = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            sizes.push(frame.unwrap().into_data().unwrap().len());
        }
        sizes
    }

    #[tokio::test]
    async fn large_message_follows_its_prefix_and_small_ones_stay_whole() {
        let (large, small) = (message(LARGE_MESSAGE_BYTES), message(10));
        let answer = |body| AnswerBody::new(body, ByteBudget::new(1 << 20));
        let sizes = frame_sizes(answer, vec![large.clone(), small.clone()]).await;
        assert_eq!(sizes, [PREFIX_BYTES, LARGE_MESSAGE_BYTES, small.len()]);
        let sizes = frame_sizes(answer, vec![message(CAUTIOUS_FRAME_BYTES + 1)]).await;
        assert_eq!(sizes, [PREFIX_BYTES, CAUTIOUS_FRAME_BYTES, 1]);

        let limits = MessageLimits {
            is_counted: false,
            ..MessageLimits::bytes(1 << 20)
        };
        let request = |body| Messages::new(body, limits, None);
        let together = [small.clone(), large.clone(), small.clone(), large].concat();
        let (first, second) = together.split_at(100);
        let sizes = frame_sizes(request, vec![first.to_vec(), second.to_vec()]).await;
        let before_large = small.len() + PREFIX_BYTES;
        let rest = LARGE_MESSAGE_BYTES - (100 - before_large);
        let expected = [
            before_large,
            100 - before_large,
            rest + before_large,
            LARGE_MESSAGE_BYTES,
        ];
        assert_eq!(sizes, expected);
    }

    #[test]
    fn check_finds_messages_however_they_are_cut_into_frames() {
        let stream = [message(3), message(0), message(10), message(11)].concat();
        for size in 1..stream.len() {
            let mut body = messages(&ByteBudget::new(1));
            let mut passed = 0;
            let refused = stream.chunks(size).find_map(|data| {
                passed += data.len();
                body.check(data).err()
            });
            assert_eq!(refused.unwrap().code(), tonic::Code::OutOfRange);
            // Its prefix ends 28 + 5 bytes after the beginning, with the frame that holds its last byte.
            assert_eq!(passed, 33_usize.next_multiple_of(size).min(stream.len()));
        }
    }

    #[test]
    fn fields_are_counted_however_they_are_cut_into_frames() {
        let request = v1::ProduceRequest {
            correlation_id: u64::MAX,
            topic_id: vec![1; 16].into(),
            partition: 300,
            batch: vec![0x0a; 1000].into(),
            routed_by: 0,
        };
        let message = [request.encode_to_vec(), vec![0x12, 0, 0x0d, 1, 2, 3, 4]].concat();
        for size in 1..message.len() {
            let mut fields = FieldCount::default();
            for data in message.chunks(size) {
                fields.pass(data);
            }
            assert_eq!(fields.count, 6, "{size}");
        }
    }

    #[test]
    fn check_refuses_a_message_of_very_many_fields() {
        let mut body = Messages::new(Body::empty(), MessageLimits::bytes(1 << 20), None);
        let fields = |count: usize| {
            let mut bytes = message(2 * count);
            bytes.truncate(PREFIX_BYTES);
            bytes.extend([0x12, 0].repeat(count));
            bytes
        };
        body.check(&fields(FIELDS_MAX)).unwrap();
        let refused = body.check(&fields(FIELDS_MAX + 1)).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::OutOfRange);
    }

    #[test]
    fn check_first_message_has_a_limit_of_its_own() {
        let refused = messages(&ByteBudget::new(1)).check(&message(4));
        assert!(refused.unwrap_err().message().contains("3 are allowed"));
    }

    #[test]
    fn check_refuses_messages_while_too_much_arrives_on_other_streams() {
        let arriving = ByteBudget::new(2);
        let (mut first, mut second) = (messages(&arriving), messages(&arriving));
        first.check(&message(3)[..7]).unwrap();
        let refused = second.check(&message(1)).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        first.check(&[7]).unwrap();
        messages(&arriving).check(&message(1)).unwrap();
    }
}
