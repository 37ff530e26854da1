//! The bytes that brokers may send to one consumer, over all its streams. They bound its memory, whatever
//! streams break and however well batches are compressed. Pure.
//!
//! Brokers count credit in *wire* bytes: batches as they are stored. The program's setting counts
//! what they are once *decompressed*, their charge. A stream's ratio of the two is learned from the
//! batches that arrive, and keeps its worst for a while: it fades by an eighth with each message
//! that has any. Per stream:
//!
//! ```text
//!   |------------------------- share ---------------------------|
//!   |  held: charge of what arrived  |  outstanding x ratio |   |
//! ```
//!
//! Invariants:
//! - Credit is granted only while the charges of all held batches and all outstanding credit (by
//!   its stream's ratio) stay within the buffer. So that none starves beside an idle one, each stream
//!   may have [`STREAM_CREDIT_MIN`], less what is still held of batches from streams that have ended.
//! - Bytes held as they came in never exceed the buffer plus, per stream, [`STREAM_CREDIT_MIN`] and
//!   one message that was larger than the credit left. A ratio that suddenly gets worse breaks only
//!   the first invariant, by what was outstanding: compressed batches wait compressed.
//! - A stream's outstanding credit never exceeds what brokers let a stream save up
//!   ([`WIRE_CREDIT_MAX`]): more would be outstanding for ever, and nothing sent.
//! - What paused partitions keep is at most a part of the buffer ([`PARKED_PART`]), and no stream's
//!   share shrinks by it below its minimum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_proto::FETCH_CREDIT_BYTES_MAX;
use qute_proto::v1::{self, fetch_request::Request};
use tokio::sync::mpsc;

/// A stream's share of the buffer is at least this, and it gets no more before its first batch.
pub(crate) const STREAM_CREDIT_MIN: Threshold<i64> =
    Threshold::new("client.stream_credit_min", 256 * 1024, &[2048, 16 * 1024]);
/// Credit is given back in steps of this part of a stream's share.
const CREDIT_STEP: i64 = 8;
/// Wire bytes that a stream may have outstanding: no more than its broker counts.
const WIRE_CREDIT_MAX: i64 = FETCH_CREDIT_BYTES_MAX as i64;
/// Paused partitions together keep at most this part of the buffer.
const PARKED_PART: i64 = 4;
/// What is copied belongs to no stream.
const NO_STREAM: u64 = 0;
/// A ratio of 1.
const RATIO_ONE: i64 = 16;

/// See the module header.
#[derive(Debug)]
pub(crate) struct FetchCredit {
    state: Mutex<State>,
}

/// What a consumer holds, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct HeldBytes {
    pub(crate) wire: i64,
    pub(crate) charge: i64,
}

#[derive(Debug)]
struct State {
    buffer: i64,
    /// The size of the buffer at first. The shares that streams ask for are parts of that.
    first_buffer: i64,
    held: HeldBytes,
    /// Charge of copies, and of what is held of streams that have ended.
    orphaned: i64,
    /// Charge of what paused partitions keep.
    parked: i64,
    /// The last id that was given to a stream.
    last_stream: u64,
    live: BTreeMap<u64, StreamAccount>,
}

/// Of a live stream.
#[derive(Debug)]
struct StreamAccount {
    /// Grants go this way to the broker. Unbounded: one per step.
    requests: mpsc::UnboundedSender<v1::FetchRequest>,
    asked_share: i64,
    /// That, scaled to the present buffer.
    share: i64,
    /// Wire bytes granted and not used; below zero when a batch was larger than what was left.
    outstanding: i64,
    /// Charge of what has arrived and is not taken.
    held: i64,
    /// Charge per wire byte, times [`RATIO_ONE`]; `None` before the first batch.
    ratio: Option<i64>,
}

impl StreamAccount {
    fn ratio(&self) -> i64 {
        self.ratio.unwrap_or(RATIO_ONE)
    }

    fn drawn(&self) -> i64 {
        let reserved = self.outstanding.max(0).saturating_mul(self.ratio()) / RATIO_ONE;
        self.held.saturating_add(reserved)
    }

    /// A message without batches says nothing.
    fn learn(&mut self, wire: i64, charge: i64) {
        if wire <= 0 {
            return;
        }
        let seen = charge.saturating_mul(RATIO_ONE) / wire;
        let faded = self.ratio.map_or(0, |ratio| ratio - ratio / 8);
        self.ratio = Some(seen.max(faded).max(RATIO_ONE));
    }

    /// Grants what `room` of charge allows, if it is worth a message; gives the charge used.
    fn fill(&mut self, room: i64, step: i64) -> i64 {
        // What is outstanding or held gives another chance.
        if room <= 0 || (room < step && (self.outstanding > 0 || self.held > 0)) {
            return 0;
        }
        let before = self.drawn();
        let mut wire = (room.saturating_mul(RATIO_ONE) / self.ratio()).max(1);
        if self.ratio.is_none() {
            wire = wire.min(STREAM_CREDIT_MIN.get() - self.outstanding);
        }
        let left = WIRE_CREDIT_MAX - self.outstanding.max(0);
        if left < wire {
            // The broker's cap binds: in steps of that.
            wire = if left < WIRE_CREDIT_MAX / CREDIT_STEP {
                0
            } else {
                left
            };
        }
        if wire <= 0 {
            return 0;
        }
        let bytes = wire - self.outstanding.min(0);
        self.outstanding += bytes;
        // Of a stream that has ended, everything returns when it is closed.
        let _ = self.requests.send(v1::FetchRequest {
            request: Some(Request::Credit(v1::Credit {
                bytes: bytes.unsigned_abs(),
            })),
        });
        self.drawn() - before
    }
}

/// What the batches of one message hold of the credit. It returns when the last of them is dropped, and in
/// a group the last of their records, because they share one piece of memory.
#[derive(Debug)]
pub(crate) struct HeldCredit {
    pool: Arc<FetchCredit>,
    stream: u64,
    held: HeldBytes,
    parked: AtomicBool,
}

impl HeldCredit {
    /// Moves it to the account of paused partitions; false if that is full. One caller at a time.
    pub(crate) fn park(&self) -> bool {
        if self.parked.swap(true, Ordering::AcqRel) {
            return true;
        }
        let fits = self.pool.park(self.stream, self.held.charge);
        self.parked.store(fits, Ordering::Release);
        fits
    }

    pub(crate) fn stream(&self) -> u64 {
        self.stream
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.stream == NO_STREAM
    }
}

impl Drop for HeldCredit {
    fn drop(&mut self) {
        let parked = *self.parked.get_mut();
        self.pool.release(self.stream, self.held, parked);
    }
}

impl FetchCredit {
    pub(crate) fn new(buffer_bytes: u64) -> Self {
        Self {
            state: Mutex::new(State {
                buffer: signed(buffer_bytes),
                first_buffer: signed(buffer_bytes),
                held: HeldBytes::default(),
                orphaned: 0,
                parked: 0,
                last_stream: 0,
                live: BTreeMap::new(),
            }),
        }
    }

    /// An id for another stream: several readers may share the credit.
    pub(crate) fn new_stream(&self) -> u64 {
        let mut state = self.state.lock();
        state.last_stream += 1;
        state.last_stream
    }

    /// What is held now.
    #[cfg(test)]
    pub(crate) fn held(&self) -> HeldBytes {
        self.state.lock().held
    }

    /// The stream's broker may send.
    pub(crate) fn has_credit(&self, stream: u64) -> bool {
        let state = self.state.lock();
        let account = state.live.get(&stream);
        account.is_some_and(|account| account.outstanding > 0)
    }

    /// A broker may send nothing more, because the program holds what it has sent.
    pub(crate) fn is_full(&self) -> bool {
        let state = self.state.lock();
        let mut streams = state.live.values();
        streams.any(|stream| stream.outstanding <= 0 && stream.held >= stream.share / 2)
    }

    /// The streams whose brokers may send nothing.
    pub(crate) fn streams_without_credit(&self) -> Vec<u64> {
        let state = self.state.lock();
        let streams = state.live.iter().filter(|(_, it)| it.outstanding <= 0);
        streams.map(|(id, _)| *id).collect()
    }

    /// Opens the account of a stream; what it may have comes as grants.
    pub(crate) fn open(
        &self,
        stream: u64,
        share: u64,
        requests: mpsc::UnboundedSender<v1::FetchRequest>,
    ) {
        let account = StreamAccount {
            requests,
            asked_share: signed(share),
            share: 0,
            outstanding: 0,
            held: 0,
            ratio: None,
        };
        let mut state = self.state.lock();
        state.live.insert(stream, account);
        state.scale_shares();
        state.distribute();
    }

    /// Credit that is granted cannot be taken back, so a smaller buffer holds only once enough of it is used and released.
    #[cfg(feature = "raw")]
    pub(crate) fn resize(&self, buffer_bytes: usize) {
        let mut state = self.state.lock();
        // Paused partitions must not come to fill it.
        state.buffer = of_length(buffer_bytes).max(state.parked * PARKED_PART);
        state.scale_shares();
        state.distribute();
    }

    /// The stream has ended: what it did not use returns now, the rest as it is taken.
    pub(crate) fn close(&self, stream: u64) {
        let mut state = self.state.lock();
        if let Some(account) = state.live.remove(&stream) {
            state.orphaned += account.held;
            state.distribute();
        }
    }

    /// A message with batches of so many bytes has arrived.
    pub(crate) fn hold(self: &Arc<Self>, stream: u64, wire: usize, charge: usize) -> HeldCredit {
        let held = HeldBytes {
            wire: of_length(wire),
            charge: of_length(charge.max(wire)),
        };
        let mut state = self.state.lock();
        state.held.wire += held.wire;
        state.held.charge += held.charge;
        if let Some(account) = state.live.get_mut(&stream) {
            account.outstanding -= held.wire;
            account.held += held.charge;
            account.learn(held.wire, held.charge);
        } else {
            state.orphaned += held.charge;
        }
        state.distribute();
        HeldCredit {
            pool: Arc::clone(self),
            stream,
            held,
            parked: AtomicBool::new(false),
        }
    }

    /// Records of so many bytes were copied, and do not keep the message that they came in.
    pub(crate) fn hold_copy(self: &Arc<Self>, bytes: usize) -> HeldCredit {
        let bytes = of_length(bytes);
        let held = HeldBytes {
            wire: bytes,
            charge: bytes,
        };
        let mut state = self.state.lock();
        state.held.wire += bytes;
        state.held.charge += bytes;
        state.orphaned += bytes;
        state.distribute();
        HeldCredit {
            pool: Arc::clone(self),
            stream: NO_STREAM,
            held,
            parked: AtomicBool::new(false),
        }
    }

    fn park(&self, stream: u64, charge: i64) -> bool {
        let mut state = self.state.lock();
        if state.parked + charge > state.buffer / PARKED_PART {
            return false;
        }
        state.give_back(stream, charge);
        state.parked += charge;
        state.distribute();
        true
    }

    fn release(&self, stream: u64, held: HeldBytes, parked: bool) {
        let mut state = self.state.lock();
        state.held.wire -= held.wire;
        state.held.charge -= held.charge;
        if parked {
            state.parked -= held.charge;
        } else {
            state.give_back(stream, held.charge);
        }
        state.distribute();
    }
}

impl State {
    fn give_back(&mut self, stream: u64, charge: i64) {
        match self.live.get_mut(&stream) {
            Some(account) => account.held -= charge,
            None => self.orphaned -= charge,
        }
    }

    fn scale_shares(&mut self) {
        for account in self.live.values_mut() {
            let share = i128::from(account.asked_share) * i128::from(self.buffer)
                / i128::from(self.first_buffer.max(1));
            let share = i64::try_from(share).unwrap_or(self.buffer);
            account.share = share.max(STREAM_CREDIT_MIN.get());
        }
    }

    fn distribute(&mut self) {
        let drawn: i64 = self.live.values().map(StreamAccount::drawn).sum();
        let mut free = self.buffer - drawn - self.orphaned - self.parked;
        let least = (STREAM_CREDIT_MIN.get() - self.orphaned).max(0);
        for account in self.live.values_mut() {
            free -= account.fill(
                least - account.drawn(),
                STREAM_CREDIT_MIN.get() / CREDIT_STEP,
            );
        }
        for account in self.live.values_mut() {
            let room = free.min(account.share - account.drawn());
            free -= account.fill(room, account.share / CREDIT_STEP);
        }
    }
}

fn signed(bytes: u64) -> i64 {
    // 64 GiB are as good as no limit, and products with ratios stay in the range.
    i64::try_from(bytes.min(1 << 36)).unwrap_or(0)
}

fn of_length(bytes: usize) -> i64 {
    signed(u64::try_from(bytes).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: i64 = 1024;
    const MIB: i64 = 1024 * KIB;

    struct TestStream {
        id: u64,
        grants: mpsc::UnboundedReceiver<v1::FetchRequest>,
    }

    fn open(pool: &FetchCredit, id: u64, share: i64) -> TestStream {
        let (sender, grants) = mpsc::unbounded_channel();
        pool.open(id, share.unsigned_abs(), sender);
        TestStream { id, grants }
    }

    fn pool(buffer: i64) -> Arc<FetchCredit> {
        Arc::new(FetchCredit::new(buffer.unsigned_abs()))
    }

    impl TestStream {
        fn granted(&mut self) -> i64 {
            let mut sum = 0;
            while let Ok(v1::FetchRequest {
                request: Some(Request::Credit(credit)),
            }) = self.grants.try_recv()
            {
                sum += signed(credit.bytes);
            }
            sum
        }

        fn arrive(&self, pool: &Arc<FetchCredit>, bytes: i64) -> HeldCredit {
            self.arrive_compressed(pool, bytes, bytes)
        }

        fn arrive_compressed(&self, pool: &Arc<FetchCredit>, wire: i64, charge: i64) -> HeldCredit {
            let length = |bytes| usize::try_from(bytes).unwrap();
            pool.hold(self.id, length(wire), length(charge))
        }
    }

    /// A stream that knows its ratio, 1, and what it was granted in all.
    fn warm(pool: &Arc<FetchCredit>, id: u64, share: i64) -> (TestStream, i64) {
        let mut stream = open(pool, id, share);
        let first = stream.granted();
        learn_one(pool, id);
        let more = stream.granted();
        (stream, first + more)
    }

    fn learn_one(pool: &FetchCredit, id: u64) {
        let mut state = pool.state.lock();
        state.live.get_mut(&id).unwrap().ratio = Some(RATIO_ONE);
        state.distribute();
    }

    #[test]
    fn resized_buffer_scales_the_shares_of_present_and_later_streams() {
        let pool = pool(8 * MIB);
        let mut first = open(&pool, 1, 4 * MIB);
        drop(first.arrive(&pool, KIB));
        first.granted();
        pool.resize(32 << 20);
        assert!((first.granted() - 12 * MIB).abs() <= KIB);
        let mut second = open(&pool, 2, 4 * MIB);
        drop(second.arrive(&pool, KIB));
        assert!((second.granted() - 16 * MIB).abs() <= KIB);

        pool.resize(8 << 20);
        pool.close(second.id);
        drop(first.arrive(&pool, 12 * MIB));
        assert_eq!(first.granted(), 0);
        drop(first.arrive(&pool, 4 * MIB));
        assert_eq!(first.granted(), 4 * MIB);
    }

    #[test]
    fn buffer_does_not_shrink_to_what_paused_partitions_keep() {
        let pool = pool(8 * MIB);
        let mut stream = open(&pool, 1, 8 * MIB);
        pool.resize(32 << 20);
        let paused = stream.arrive(&pool, 8 * MIB);
        assert!(paused.park());
        pool.resize(8 << 20);
        stream.granted();
        drop(stream.arrive(&pool, 24 * MIB));
        assert!(stream.granted() >= 8 * MIB);
    }

    #[test]
    fn outstanding_credit_never_exceeds_what_a_broker_counts_however_large_the_buffer() {
        for buffer in [1 << 30, 2 << 30, 8 << 30, 9 << 30, 64 << 30, i64::MAX] {
            let pool = pool(buffer);
            let (mut stream, mut granted) = warm(&pool, 1, buffer);
            // As the broker counts it.
            let mut balance = 0;
            let mut held = std::collections::VecDeque::new();
            for round in 0..2000 {
                balance = (balance + granted).min(WIRE_CREDIT_MAX);
                let outstanding = pool.state.lock().live[&1].outstanding;
                assert_eq!(outstanding, balance, "{buffer}, round {round}");
                assert!(balance > 0, "it may send, {buffer}, round {round}");
                held.push_back(stream.arrive(&pool, 8 * MIB));
                balance -= 8 * MIB;
                if held.len() > 3 {
                    held.pop_front();
                }
                granted = stream.granted();
            }
        }
    }

    #[test]
    fn message_without_batches_leaves_the_ratio_alone() {
        let pool = pool(16 * MIB);
        let mut stream = open(&pool, 1, 16 * MIB);
        let first = stream.granted();
        drop(stream.arrive(&pool, 0));
        assert_eq!(stream.granted(), 0, "still nothing is known");
        drop(stream.arrive_compressed(&pool, 1024, 64 * 1024));
        let outstanding = first - 1024 + stream.granted();
        for _ in 0..1000 {
            drop(stream.arrive(&pool, 0));
        }
        assert_eq!(stream.granted(), 0);
        assert!(outstanding * 64 <= 16 * MIB, "{outstanding}");
    }

    #[test]
    fn stream_gets_its_share_once_it_knows_how_batches_are_compressed() {
        let pool = pool(16 * MIB);
        let mut plain = open(&pool, 1, 8 * MIB);
        assert_eq!(plain.granted(), STREAM_CREDIT_MIN.get());
        let batch = plain.arrive(&pool, 64 * KIB);
        assert_eq!(plain.granted(), 8 * MIB - STREAM_CREDIT_MIN.get());
        drop(batch);
        let mut tight = open(&pool, 2, 8 * MIB);
        let first = tight.granted();
        drop(tight.arrive_compressed(&pool, 64 * KIB, 256 * KIB));
        let outstanding = first - 64 * KIB + tight.granted();
        assert_eq!(
            outstanding,
            2 * MIB - 64 * KIB,
            "a quarter of 8 MiB less 256 KiB"
        );
    }

    #[test]
    fn batches_far_larger_than_the_buffer_come_one_at_a_time() {
        let pool = pool(16 * MIB);
        let mut stream = open(&pool, 1, 16 * MIB);
        let mut outstanding = stream.granted();
        let mut held = Vec::new();
        // What was on its way before the ratio was known.
        while outstanding > 0 {
            held.push(stream.arrive_compressed(&pool, 64 * KIB, 64 * MIB));
            outstanding -= 64 * KIB;
            assert_eq!(stream.granted(), 0);
        }
        assert_eq!(pool.held().wire, STREAM_CREDIT_MIN.get());
        while held.len() > 1 {
            held.pop();
            assert_eq!(stream.granted(), 0, "still more than the buffer");
        }
        held.clear();
        for _ in 0..10 {
            let granted = stream.granted();
            assert!((1..=16 * KIB + 64 * KIB).contains(&granted), "{granted}");
            let batch = stream.arrive_compressed(&pool, 64 * KIB, 64 * MIB);
            assert_eq!(stream.granted(), 0);
            drop(batch);
        }
        assert_eq!(pool.held(), HeldBytes::default());
    }

    #[test]
    fn reopened_stream_waits_for_what_the_program_has_not_taken() {
        let pool = pool(4 * MIB);
        let (first, granted) = warm(&pool, 1, 4 * MIB);
        assert_eq!(granted, 4 * MIB);
        let held: Vec<_> = (0..4).map(|_| first.arrive(&pool, MIB)).collect();
        pool.close(first.id);
        let mut second = open(&pool, 2, 4 * MIB);
        assert_eq!(second.granted(), 0);
        let late = first.arrive(&pool, MIB);
        drop(held);
        assert_eq!(
            second.granted(),
            STREAM_CREDIT_MIN.get(),
            "what came late is held"
        );
        learn_one(&pool, second.id);
        assert_eq!(second.granted(), 3 * MIB - STREAM_CREDIT_MIN.get());
        drop(late);
        assert_eq!(second.granted(), MIB);
        pool.close(second.id);
        let state = pool.state.lock();
        assert_eq!((state.orphaned, state.held), (0, HeldBytes::default()));
    }

    #[test]
    fn stream_beside_idle_ones_never_starves() {
        let pool = pool(MIB);
        let (idle, granted) = warm(&pool, 1, MIB);
        assert_eq!(granted, MIB);
        let mut broken = open(&pool, 2, MIB);
        assert_eq!(broken.granted(), STREAM_CREDIT_MIN.get());
        let held = broken.arrive(&pool, STREAM_CREDIT_MIN.get());
        pool.close(broken.id);
        let mut again = open(&pool, 3, MIB);
        assert_eq!(again.granted(), 0);
        drop(held);
        assert_eq!(again.granted(), STREAM_CREDIT_MIN.get());
        learn_one(&pool, again.id);
        pool.close(idle.id);
        assert_eq!(again.granted(), MIB - STREAM_CREDIT_MIN.get());
    }

    #[test]
    fn taken_batches_are_granted_again_in_steps() {
        let pool = pool(MIB);
        let (mut stream, _) = warm(&pool, 1, MIB);
        let mut held: Vec<_> = (0..8).map(|_| stream.arrive(&pool, MIB / 16)).collect();
        held.pop();
        assert_eq!(stream.granted(), 0);
        held.pop();
        assert_eq!(stream.granted(), MIB / 8);
    }

    #[test]
    fn paused_partitions_keep_a_part_and_block_no_stream() {
        let pool = pool(4 * MIB);
        let (mut stream, _) = warm(&pool, 1, 4 * MIB);
        let held: Vec<_> = (0..4).map(|_| stream.arrive(&pool, MIB)).collect();
        assert_eq!(stream.granted(), 0);
        assert!(held[0].park());
        assert!(held[0].park(), "once is enough");
        assert!(!held[1].park(), "a quarter of the buffer is full");
        let mut held = held.into_iter();
        let parked = held.next();
        drop(held);
        assert_eq!(stream.granted(), 3 * MIB);
        drop(parked);
        assert_eq!(stream.granted(), MIB);
        assert_eq!(pool.held(), HeldBytes::default());
    }
}
