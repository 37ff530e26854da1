//! An established TCP connection: two pipes that deliver segments in order.
//!
//! | the other end | this end sees |
//! | --- | --- |
//! | closes, or is killed | what was sent and then the end; a reset if input was unread there, or after a write |
//! | is frozen | writes that wait once the buffer is full |
//! | is cut off | nothing; after the cut, everything with the next retransmission |
//! | loses its power | nothing; after a write, a reset once the host is back |
//!
//! Acknowledgements are not simulated, so a cut in one direction does not hold up the other one.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use qute_env::simulation;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::calls::{Break, CARRY_OUT};
use super::requests::Requests;
use super::{RETRANSMISSION_MAX, RETRANSMISSION_MIN, Waiter};
use crate::world::{Process, World};

/// A throttled connection delivers a write in pieces of this size.
const THROTTLED_SEGMENT_BYTES: usize = 4096;
/// Linux keeps the buffer of a slow connection small.
const THROTTLED_BUFFER_BYTES: usize = 96 << 10;

enum Payload {
    Data(Bytes),
    Fin,
    Reset,
}

struct Segment {
    payload: Payload,
    /// When it arrives, or is sent again if it is lost.
    due: Instant,
    /// The timeout of the retransmission, if it is lost.
    lost_for: Option<Duration>,
}

/// One direction of a connection.
pub(super) struct Pipe {
    world: Arc<World>,
    from: IpAddr,
    to: IpAddr,
    state: Mutex<PipeState>,
}

#[derive(Default)]
struct PipeState {
    segments: VecDeque<Segment>,
    bytes: usize,
    reader: Waiter,
    writer: Waiter,
    is_shut_down: bool,
    is_reader_gone: bool,
    has_reset: bool,
}

impl Pipe {
    fn new(from: &Process, to: &Process) -> Arc<Self> {
        let pipe = Arc::new(Self {
            world: Arc::clone(from.world()),
            from: from.host.ip,
            to: to.host.ip,
            state: Mutex::default(),
        });
        pipe.world.network.pipes.lock().push(Arc::downgrade(&pipe));
        pipe
    }

    /// The `due` and the `lost_for` of a segment that is sent at `now`.
    fn transmit(
        &self,
        payload: &Payload,
        now: Instant,
        timeout: Duration,
    ) -> (Instant, Option<Duration>) {
        let fits = match payload {
            Payload::Data(bytes) => {
                !self
                    .world
                    .network
                    .exceeds_mtu(self.from, self.to, bytes.len())
            }
            Payload::Fin | Payload::Reset => true,
        };
        match self.world.transit(self.from, self.to).filter(|_| fits) {
            Some(delay) => (now + delay, None),
            None => (now + timeout, Some(timeout)),
        }
    }

    fn send(&self, payload: Payload) {
        self.send_after(Duration::ZERO, payload);
    }

    fn send_data(&self, mut bytes: Bytes) {
        let Some(rate) = self.world.network.bytes_per_second(self.from, self.to) else {
            return self.send(Payload::Data(bytes));
        };
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(THROTTLED_SEGMENT_BYTES));
            let last_due = self.state.lock().segments.back().map(|last| last.due);
            let queued = last_due.map_or(Duration::ZERO, |due| due - Instant::now());
            let sending = Duration::from_secs(piece.len() as u64) / rate;
            self.send_after(queued + sending, Payload::Data(piece));
        }
    }

    fn buffer_bytes(&self) -> usize {
        match self.world.network.bytes_per_second(self.from, self.to) {
            Some(_) => THROTTLED_BUFFER_BYTES,
            None => self.world.options.socket_buffer_bytes,
        }
    }

    /// Nothing gets through behind a reset, even if that is not due yet.
    fn send_after(&self, delay: Duration, payload: Payload) {
        let mut state = self.state.lock();
        if state.has_reset {
            return;
        }
        match &payload {
            Payload::Data(bytes) => state.bytes += bytes.len(),
            Payload::Fin => state.is_shut_down = true,
            Payload::Reset => state.has_reset = true,
        }
        let (due, lost_for) = self.transmit(&payload, Instant::now() + delay, RETRANSMISSION_MIN);
        state.segments.push_back(Segment {
            payload,
            due,
            lost_for,
        });
        if state.segments.len() == 1 {
            state.reader.wake_at(due);
        }
    }

    /// Sends the lost segments again once the first one has waited for its timeout.
    fn retransmit(&self, segments: &mut VecDeque<Segment>, now: Instant) {
        let Some(timeout) = segments
            .front()
            .filter(|first| first.due <= now)
            .and_then(|first| first.lost_for)
        else {
            return;
        };
        for segment in segments
            .iter_mut()
            .filter(|segment| segment.lost_for.is_some())
        {
            (segment.due, segment.lost_for) =
                self.transmit(&segment.payload, now, RETRANSMISSION_MAX.min(timeout * 2));
        }
    }

    /// Copies from the first segment, and returns how many bytes.
    fn poll_peek(&self, cx: &Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        let now = Instant::now();
        let state = &mut *self.state.lock();
        self.retransmit(&mut state.segments, now);
        match state.segments.front() {
            Some(first) if first.due <= now => Poll::Ready(match &first.payload {
                Payload::Data(bytes) => {
                    let length = bytes.len().min(buffer.remaining());
                    buffer.put_slice(&bytes[..length]);
                    Ok(length)
                }
                Payload::Fin => Ok(0),
                Payload::Reset => Err(io::ErrorKind::ConnectionReset.into()),
            }),
            first => state.reader.wait(cx, first.map(|first| first.due)),
        }
    }

    fn consume(&self, length: usize) {
        let state = &mut *self.state.lock();
        if let Some(Payload::Data(bytes)) =
            state.segments.front_mut().map(|first| &mut first.payload)
        {
            bytes.advance(length);
            if bytes.is_empty() {
                state.segments.pop_front();
            }
            state.bytes -= length;
            state.writer.wake();
        }
    }

    /// When the reset arrives or is sent again, if there is one. Unread data do not hold it up for a writer.
    fn reset_due(&self) -> Option<Instant> {
        let state = &mut *self.state.lock();
        let reset = state.segments.back_mut().filter(|_| state.has_reset)?;
        let now = Instant::now();
        if reset.lost_for.is_some() && reset.due <= now {
            (reset.due, reset.lost_for) = self.transmit(&reset.payload, now, RETRANSMISSION_MAX);
        }
        Some(reset.due)
    }

    /// Forgets all from the first segment on that has not arrived.
    fn lose_in_flight(&self) {
        let now = Instant::now();
        let state = &mut *self.state.lock();
        let has_arrived = |segment: &&Segment| segment.lost_for.is_none() && segment.due <= now;
        let arrived = state.segments.iter().take_while(has_arrived).count();
        for lost in state.segments.drain(arrived..) {
            match lost.payload {
                Payload::Data(bytes) => state.bytes -= bytes.len(),
                Payload::Fin => {}
                Payload::Reset => state.has_reset = false,
            }
        }
    }

    pub(super) fn reset_if_at(&self, host: IpAddr) {
        if self.from == host || self.to == host {
            self.lose_in_flight();
            self.send(Payload::Reset);
            self.state.lock().writer.wake();
        }
    }
}

pub(in crate::world) struct Stream {
    process: Arc<Process>,
    input: Arc<Pipe>,
    output: Arc<Pipe>,
    /// At the end of a client whose calls can be hit.
    requests: Option<Mutex<Requests>>,
}

impl Stream {
    pub(super) fn pair(one: &Arc<Process>, other: &Arc<Process>) -> (Self, Self) {
        let (there, back) = (Pipe::new(one, other), Pipe::new(other, one));
        let end = |process, input, output, requests| Self {
            requests,
            process: Arc::clone(process),
            input: Arc::clone(input),
            output: Arc::clone(output),
        };
        let requests = one.world().network.requests_of(one.host.ip).map(Mutex::new);
        (
            end(one, &back, &there, requests),
            end(other, &there, &back, None),
        )
    }

    fn hit_call(&self, bytes: &[u8]) -> Option<Break> {
        let path = self.requests.as_ref()?.lock().feed(bytes)?;
        if self.output.state.lock().has_reset {
            return None;
        }
        self.process.world().hit_call(self.output.from, path)
    }

    fn send(&self, bytes: Bytes) {
        let Some(hit) = self.hit_call(&bytes) else {
            return self.output.send_data(bytes);
        };
        self.output
            .send_after(hit.request_after, Payload::Data(bytes));
        self.output
            .send_after(hit.request_after + CARRY_OUT, Payload::Reset);
        self.input.send_after(hit.reset_after, Payload::Reset);
    }

    fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let world = self.process.world();
        let is_reset = self
            .input
            .reset_due()
            .is_some_and(|due| due <= Instant::now());
        let state = self.output.state.lock();
        if is_reset || state.is_shut_down || !self.process.is_alive() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if state.is_reader_gone {
            self.input.send(Payload::Reset);
        }
        let space = self.output.buffer_bytes().saturating_sub(state.bytes);
        drop(state);
        if space == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(space - bytes.len())]);
        }
        let length = bytes.len();
        if length > 0 {
            world.count_sent(self.output.from, self.output.to, &bytes);
            self.send(bytes.into());
        }
        Ok(length)
    }
}

impl simulation::Stream for Stream {
    fn poll_peek(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        self.input.poll_peek(cx, buffer)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.write(&[IoSlice::new(bytes)])
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = ready!(self.input.poll_peek(cx, buffer))?;
        self.input.consume(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.write(slices) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let reset = self.input.reset_due();
                self.output.state.lock().writer.wait(cx, reset)
            }
            written => Poll::Ready(written),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.process.is_alive() {
            self.output.send(Payload::Fin);
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut input = self.input.state.lock();
        input.is_reader_gone = true;
        input.writer.wake();
        let has_power = !self.process.has_vanished.load(Relaxed);
        if !has_power {
            self.output.lose_in_flight();
        }
        if input.bytes > 0 {
            self.output.send(Payload::Reset);
        } else if has_power {
            self.output.send(Payload::Fin);
        }
    }
}
