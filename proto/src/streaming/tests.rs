//! The frames are compared with prost's encoding, and what is read from them with tonic's reading.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use hyper::{HeaderMap, StatusCode};
use proptest::prelude::*;
use tonic::codec::Codec as _;
use tonic::{Code, Extensions, Streaming};

use super::outgoing::{FAST_BYTES, FAST_PERIOD, Speed, UNCOPIED_BYTES_MIN};
use super::pieces::Pieces;
use super::*;
use crate::v1::{Batches, FetchedBatch};

const BYTES_MAX: usize = 2 << 20;

fn batches(sizes: &[usize]) -> Batches {
    let batches = (0_u8..).zip(sizes).map(|(number, size)| FetchedBatch {
        base_offset: u64::from(number) << 20,
        broker_time_ms: 7,
        batch: vec![number; *size].into(),
        recoveries: number.into(),
    });
    Batches {
        batches: batches.collect(),
        ..Batches::default()
    }
}

fn any_messages() -> impl Strategy<Value = Vec<Batches>> {
    let large = UNCOPIED_BYTES_MIN.get();
    let size =
        prop_oneof![4 => 0..200_usize, 2 => large - 1..=large, 1 => Just(CAUTIOUS_FRAME_BYTES + 1)];
    let message = prop::collection::vec(size, 0..4).prop_map(|sizes| batches(&sizes));
    prop::collection::vec(message, 0..4)
}

fn on_the_wire(messages: &[Batches]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for message in messages {
        bytes.push(0);
        bytes.extend(u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
        message.encode_raw(&mut bytes);
    }
    bytes
}

fn frames_of(messages: Vec<Batches>) -> Vec<Bytes> {
    let mut body = Outgoing::new(tokio_stream::iter(messages));
    let mut frames = Vec::new();
    loop {
        match Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(frame)) => frames.push(frame.unwrap().into_data().unwrap()),
            Poll::Ready(None) => return frames,
            Poll::Pending => {}
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum End {
    Plain,
    Trailers(Code),
    Broken(Code),
}

/// It is pending before each frame.
struct Scripted {
    frames: VecDeque<Result<Frame<Bytes>, Status>>,
    is_ready: bool,
}

impl HttpBody for Scripted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.is_ready = !self.is_ready;
        match self.is_ready {
            true => Poll::Ready(self.frames.pop_front()),
            false => Poll::Pending,
        }
    }
}

fn body(frames: &[Bytes], end: End) -> Body {
    let mut frames = VecDeque::from_iter(frames.iter().cloned().map(Frame::data).map(Ok));
    match end {
        End::Plain => {}
        End::Trailers(code) => {
            let mut trailers = HeaderMap::new();
            Status::new(code, "end").add_header(&mut trailers).unwrap();
            frames.push_back(Ok(Frame::trailers(trailers)));
        }
        End::Broken(code) => frames.push_back(Err(Status::new(code, "broken"))),
    }
    let is_ready = true;
    Body::new(Scripted { frames, is_ready })
}

fn by_tonic(body: Body, is_request: bool) -> Streaming<Batches> {
    let decoder = ProstCodec::<(), Batches>::default().decoder();
    match is_request {
        true => Streaming::new_request(decoder, body, None, Some(BYTES_MAX)),
        false => Streaming::new_response(decoder, body, StatusCode::OK, None, Some(BYTES_MAX)),
    }
}

fn incoming(body: Body, is_request: bool) -> Incoming<Batches> {
    let mut extensions = Extensions::new();
    let body = SharedBody::share(body, &mut extensions);
    Incoming::new(by_tonic(body, is_request), extensions, BYTES_MAX)
}

fn read(
    mut stream: impl Stream<Item = Result<Batches, Status>> + Unpin,
) -> (Vec<Batches>, Option<(Code, String)>) {
    let mut messages = Vec::new();
    loop {
        match Pin::new(&mut stream).poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(message))) => messages.push(message),
            Poll::Ready(Some(Err(it))) => {
                return (messages, Some((it.code(), it.message().into())));
            }
            Poll::Ready(None) => return (messages, None),
            Poll::Pending => {}
        }
    }
}

proptest! {
    #[test]
    fn frames_have_the_bytes_of_plain_grpc(messages in any_messages()) {
        let frames = frames_of(messages.clone());
        prop_assert!(frames.concat() == on_the_wire(&messages));
        prop_assert!(frames.iter().all(|it| (1..=CAUTIOUS_FRAME_BYTES).contains(&it.len())));
    }

    #[test]
    fn stream_that_is_cut_damaged_or_broken_reads_as_with_tonic(
        messages in any_messages(),
        sizes in prop::collection::vec(prop_oneof![0..8_usize, 0..100_000_usize], 0..30),
        damage in prop::option::of((0..24_usize, any::<u8>())),
        missing_bytes in prop_oneof![Just(0), 0..10_usize],
        end in prop::sample::select(&[
            End::Plain,
            End::Trailers(Code::Ok),
            End::Trailers(Code::Unavailable),
            End::Broken(Code::Cancelled),
            End::Broken(Code::OutOfRange),
        ][..]),
        is_request: bool,
    ) {
        let mut bytes = on_the_wire(&messages);
        bytes.truncate(bytes.len().saturating_sub(missing_bytes));
        if let Some((at, byte)) = damage.filter(|(at, _)| *at < bytes.len()) {
            bytes[at] = byte;
        }
        let mut rest = Bytes::from(bytes);
        let mut frames = Vec::from_iter(sizes.iter().map(|it| rest.split_to(rest.len().min(*it))));
        frames.push(rest);
        let (expected, expected_end) = read(by_tonic(body(&frames, end), is_request));
        let (actual, actual_end) = read(incoming(body(&frames, end), is_request));
        prop_assert!(actual == expected);
        prop_assert_eq!(actual_end, expected_end);
    }
}

#[test]
fn large_batch_is_copied_by_neither_side() {
    let message = batches(&[10, UNCOPIED_BYTES_MIN.get(), CAUTIOUS_FRAME_BYTES]);
    let frames = frames_of(vec![message.clone()]);
    assert_eq!(frames[0].len(), PREFIX_BYTES);
    let (received, _) = read(incoming(body(&frames, End::Plain), true));
    let addresses = |it: &Batches| [1, 2].map(|number| it.batches[number].batch.as_ptr());
    assert_eq!(addresses(&received[0]), addresses(&message));
}

#[test]
fn small_messages_that_are_ready_share_a_frame() {
    assert_eq!(frames_of(vec![batches(&[1000]); 20]).len(), 1);
}

#[test]
fn stream_sends_whole_batches_once_it_has_proved_fast() {
    let frames = frames_of(vec![batches(&[1 << 20]); 30]);
    let mut sizes = frames.iter().map(Bytes::len);
    let cautious = sizes.by_ref().take_while(|it| *it <= CAUTIOUS_FRAME_BYTES);
    assert!(cautious.sum::<usize>() >= FAST_BYTES);
    assert_eq!(sizes.max(), Some(1 << 20));
}

#[test]
fn stream_that_slows_down_or_pauses_is_not_fast() {
    let mut speed = Speed::default();
    let mut now = qute_env::time::monotonic();
    speed.note(FAST_BYTES, now);
    assert!(speed.is_fast(now + FAST_PERIOD / 2));
    now += FAST_PERIOD;
    for _ in 0..20 {
        assert!(!speed.is_fast(now));
        speed.note(FAST_BYTES / 3, now);
        now += FAST_PERIOD / 2;
    }
}

#[test]
fn tiny_frames_keep_no_buffers_of_the_connection() {
    let buffer = Bytes::from(vec![7; 20_000]);
    let mut pieces = Pieces::default();
    (0..buffer.len()).for_each(|at| pieces.push(buffer.slice(at..=at)));
    assert!(buffer.is_unique());
    assert_eq!(pieces.into_frames().count(), 2);
}

#[test]
fn neither_a_small_message_nor_a_waiting_stream_keeps_a_buffer_of_the_connection() {
    let buffer = Bytes::from(on_the_wire(&[batches(&[10]), batches(&[1 << 20])]));
    let mut stream = incoming(body(std::slice::from_ref(&buffer), End::Plain), true);
    let (mut messages, _) = read(tokio_stream::StreamExt::take(&mut stream, 2));
    assert!(!buffer.is_unique());
    messages.pop();
    assert!(buffer.is_unique());
    assert_eq!(messages, [batches(&[10])]);
}

#[test]
fn response_that_is_cut_off_before_its_status_fails() {
    let bytes = Bytes::from(on_the_wire(&[batches(&[10])]));
    for end in 0..=bytes.len() {
        let (messages, error) = read(incoming(body(&[bytes.slice(..end)], End::Plain), false));
        assert_eq!(messages.len(), usize::from(end == bytes.len()));
        assert!(error.is_some(), "{end}");
    }
}
