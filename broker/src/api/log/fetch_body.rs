//! The answers of a fetch stream as an HTTP body, in which large batches are not copied.
//!
//! tonic's codec would copy each message into one buffer. Here, a large batch is a frame of its own, which goes from the buffer of
//! the log to the socket. Protobuf allows fields in any order, so the batches come last in their messages:
//!
//! ```text
//! | prefix | other fields, small batches, head of a large batch | its bytes | head of the next one | its bytes |
//! ```

use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::body::{Body, Frame};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use qute_proto::v1::{self, fetch_response::Response};
use tokio::sync::mpsc;
use tonic::Status;

use super::fetch::Queued;
use crate::api::calls::{LARGE_MESSAGE_BYTES, PREFIX_BYTES, Unread};
use crate::net::ByteBudget;

/// A frame takes a system call, which costs more than copying fewer bytes.
const UNCOPIED_BYTES_MIN: usize = 64 << 10;
/// Messages that are ready share a frame until it has this size.
const GATHERED_BYTES: usize = 32 << 10;
/// The field numbers of `FetchResponse.batches`, `Batches.batches` and `FetchedBatch.batch`.
const RESPONSE_BATCHES: u32 = 3;
const BATCHES_BATCH: u32 = 1;
const BATCH_BYTES: u32 = 3;

/// It takes no answer while the client has too much unread.
pub(super) struct FetchBody {
    answers: mpsc::Receiver<Queued>,
    unread: ByteBudget,
    /// They count as unread already.
    frames: VecDeque<Bytes>,
    /// The status that follows the frames.
    end: Option<Status>,
    has_ended: bool,
}

impl FetchBody {
    pub(super) fn new(answers: mpsc::Receiver<Queued>, unread: ByteBudget) -> Self {
        Self {
            answers,
            unread,
            frames: VecDeque::new(),
            end: None,
            has_ended: false,
        }
    }

    /// Encodes the answers that are ready.
    fn gather(&mut self, cx: &mut Context<'_>) {
        let mut frames = Frames::default();
        while self.end.is_none() && frames.done.is_empty() && frames.open.len() < GATHERED_BYTES {
            match self.answers.poll_recv(cx) {
                Poll::Ready(Some(queued)) => match queued.answer {
                    Ok(message) => frames.push(message),
                    Err(status) => self.end = Some(status),
                },
                Poll::Ready(None) => self.end = Some(Status::ok("")),
                Poll::Pending => break,
            }
        }
        let count = |frame| Unread::count(frame, &self.unread);
        self.frames.extend(frames.finish().map(count));
    }
}

impl Body for FetchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if self.frames.is_empty() && self.end.is_none() {
            ready!(self.unread.poll_room(cx));
            self.gather(cx);
        }
        if let Some(frame) = self.frames.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        let Some(status) = self.end.take() else {
            return Poll::Pending;
        };
        self.has_ended = true;
        let mut trailers = hyper::HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

/// Encoded messages.
#[derive(Default)]
struct Frames {
    done: Vec<Bytes>,
    open: BytesMut,
}

impl Frames {
    fn push(&mut self, mut message: v1::FetchResponse) {
        let bytes = message.encoded_len();
        let batches = match message.response.take() {
            Some(Response::Batches(batches)) => Some(batches),
            other => {
                message.response = other;
                None
            }
        };
        let sizes = batches.iter().flat_map(|it| &it.batches);
        let sizes = sizes.map(|it| it.batch.len());
        let uncopied: usize = sizes.filter(|it| *it >= UNCOPIED_BYTES_MIN).sum();
        self.open.reserve(PREFIX_BYTES + bytes - uncopied);
        self.open.put_u8(0);
        self.open.put_uint(bytes as u64, PREFIX_BYTES - 1);
        if bytes >= LARGE_MESSAGE_BYTES {
            self.cut();
        }
        message.encode_raw(&mut self.open);
        if let Some(batches) = batches {
            self.push_batches(batches);
        }
    }

    fn push_batches(&mut self, mut message: v1::Batches) {
        self.begin_field(RESPONSE_BATCHES, message.encoded_len());
        let batches = take(&mut message.batches);
        message.encode_raw(&mut self.open);
        for mut one in batches {
            self.begin_field(BATCHES_BATCH, one.encoded_len());
            let uncopied = (one.batch.len() >= UNCOPIED_BYTES_MIN).then(|| take(&mut one.batch));
            one.encode_raw(&mut self.open);
            if let Some(bytes) = uncopied {
                self.begin_field(BATCH_BYTES, bytes.len());
                self.cut();
                self.done.push(bytes);
            }
        }
    }

    fn begin_field(&mut self, number: u32, bytes: usize) {
        encode_key(number, WireType::LengthDelimited, &mut self.open);
        encode_varint(bytes as u64, &mut self.open);
    }

    fn cut(&mut self) {
        self.done.push(self.open.split().freeze());
    }

    fn finish(self) -> impl Iterator<Item = Bytes> {
        let last = (!self.open.is_empty()).then(|| self.open.freeze());
        self.done.into_iter().chain(last)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf as _;
    use futures::FutureExt as _;
    use http_body_util::BodyExt as _;
    use proptest::prelude::*;

    use super::*;

    fn batches(sizes: &[usize]) -> v1::FetchResponse {
        let batches = (0_u8..).zip(sizes).map(|(number, size)| v1::FetchedBatch {
            base_offset: u64::from(number) << 20,
            broker_time_ms: 7,
            batch: vec![number; *size].into(),
            recoveries: number.into(),
        });
        v1::FetchResponse {
            subscription_id: 300,
            response: Some(Response::Batches(v1::Batches {
                batches: batches.collect(),
                high_watermark: u64::MAX,
                log_start_offset: 1,
                last: Some(v1::Fingerprint::new(1, 2, Some(3))),
            })),
        }
    }

    fn any_message() -> impl Strategy<Value = v1::FetchResponse> {
        let size = prop_oneof![0..200_usize, UNCOPIED_BYTES_MIN - 1..=UNCOPIED_BYTES_MIN];
        let refusal = v1::FetchResponse {
            subscription_id: 1,
            response: Some(Response::Error(v1::Error::default())),
        };
        prop_oneof![
            Just(refusal),
            prop::collection::vec(size, 0..4).prop_map(|sizes| batches(&sizes))
        ]
    }

    proptest! {
        #[test]
        fn frames_decode_to_their_messages(messages in prop::collection::vec(any_message(), 1..4)) {
            let mut frames = Frames::default();
            messages.iter().for_each(|it| frames.push(it.clone()));
            let mut bytes = Bytes::from(Vec::from_iter(frames.finish()).concat());
            for message in messages {
                prop_assert_eq!(bytes.get_u8(), 0);
                let length = bytes.get_u32() as usize;
                prop_assert!(v1::FetchResponse::decode(bytes.split_to(length)).unwrap() == message);
            }
            prop_assert!(bytes.is_empty());
        }
    }

    #[test]
    fn large_batch_is_not_copied_and_counts_as_unread_until_it_is_sent() {
        let (answers, outgoing) = mpsc::channel(4);
        let message = batches(&[10, UNCOPIED_BYTES_MIN]);
        let Some(Response::Batches(sent)) = &message.response else {
            unreachable!()
        };
        let address = sent.batches[1].batch.as_ptr();
        for answer in [Ok(message), Ok(batches(&[1])), Err(Status::aborted("end"))] {
            assert!(answers.try_send(Queued::uncounted(answer)).is_ok());
        }
        let mut body = FetchBody::new(outgoing, ByteBudget::new(UNCOPIED_BYTES_MIN));
        let mut next = || Some(body.frame().now_or_never()?.unwrap().unwrap());
        let [prefix, _, batch] = [(); 3].map(|()| next().unwrap().into_data().unwrap());
        assert_eq!((prefix.len(), batch.as_ptr()), (PREFIX_BYTES, address));
        assert!(next().is_none());

        drop(batch);
        assert!(next().unwrap().is_data());
        let trailers = next().unwrap().into_trailers().unwrap();
        assert_eq!(Status::from_header_map(&trailers).unwrap().message(), "end");
        assert!(body.is_end_stream());
    }
}
