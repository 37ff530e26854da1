//! The delayed records of one partition that have had no attempt, in about 17 bytes each.
//!
//! They are sorted by offset, in blocks that are indexed by their earliest due time. No result depends on where the blocks are
//! cut, which differs between replicas (S13).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::span::Span;

const BLOCK_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// The entries of a block in both trees, and its allocation.
const BLOCK_BYTES: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timer {
    pub(super) offset: u64,
    /// Twice the due time, plus 1 for `run_now`.
    pub(super) packed: u64,
}

impl Timer {
    /// `None` unless the span is a single record that has nothing but a due time.
    pub(super) fn of(offset: u64, span: &Span) -> Option<Self> {
        let packed = span.due_ms.checked_mul(2)? | u64::from(span.run_now);
        Some(Self { offset, packed }).filter(|it| it.span() == *span)
    }

    pub(super) fn due_ms(self) -> u64 {
        self.packed / 2
    }

    pub(super) fn span(self) -> Span {
        Span {
            end: self.offset + 1,
            due_ms: self.due_ms(),
            run_now: self.packed % 2 == 1,
            ..Span::default()
        }
    }
}

#[derive(Debug, Clone)]
struct Block {
    timers: Vec<Timer>,
    /// The due time and the offset of its earliest timer.
    first: (u64, u64),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Timers {
    /// By their lowest offsets. None is empty.
    blocks: BTreeMap<u64, Block>,
    firsts: BTreeSet<(u64, u64)>,
    bytes: usize,
}

impl PartialEq for Timers {
    fn eq(&self, other: &Self) -> bool {
        self.from(0).eq(other.from(0))
    }
}

impl Eq for Timers {}

impl Timers {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn lowest(&self) -> Option<u64> {
        self.blocks.keys().next().copied()
    }

    /// The due time and the offset of the earliest timer.
    pub(super) fn first(&self) -> Option<(u64, u64)> {
        self.firsts.first().copied()
    }

    /// The key of the block that an offset belongs in.
    fn key(&self, offset: u64) -> u64 {
        let below = self.blocks.range(..=offset).next_back();
        below.map(|(key, _)| *key).or(self.lowest()).unwrap_or(0)
    }

    /// The timers from this offset on.
    pub(super) fn from(&self, offset: u64) -> impl Iterator<Item = Timer> {
        let blocks = self.blocks.range(self.key(offset)..);
        blocks
            .flat_map(|(_, it)| it.timers.iter().copied())
            .skip_while(move |it| it.offset < offset)
    }

    /// All timers, each with the number that it stands for. A block above `log_start` in which none is due gives only its earliest.
    pub(super) fn condensed(
        &self,
        log_start: u64,
        now_ms: u64,
    ) -> impl Iterator<Item = (Timer, u64)> {
        self.blocks.iter().flat_map(move |(key, block)| {
            let (due_ms, offset) = block.first;
            let whole = (*key >= log_start && due_ms > now_ms).then_some((
                Timer {
                    offset,
                    packed: due_ms * 2,
                },
                block.timers.len() as u64,
            ));
            let single = if whole.is_some() {
                &[][..]
            } else {
                &block.timers[..]
            };
            single.iter().map(|it| (*it, 1)).chain(whole)
        })
    }

    pub(super) fn insert(&mut self, timer: Timer) {
        let (key, own) = (self.key(timer.offset), (timer.due_ms(), timer.offset));
        let block = self.blocks.get_mut(&key);
        if let Some(Block { timers, first }) =
            block.filter(|it| key < timer.offset && it.timers.len() < it.timers.capacity())
        {
            timers.insert(timers.partition_point(|it| it.offset < timer.offset), timer);
            if own < *first {
                self.firsts.remove(&std::mem::replace(first, own));
                self.firsts.insert(own);
            }
            return;
        }
        let mut timers = self.take_block(key);
        let at = timers.partition_point(|it| it.offset < timer.offset);
        timers.reserve_exact(1 + timers.len() / 8);
        timers.insert(at, timer);
        if timers.len() > BLOCK_MAX {
            self.put_block(timers.split_off(timers.len() / 2));
        }
        self.put_block(timers);
    }

    /// Removes the selected timers of these offsets.
    pub(super) fn extract(
        &mut self,
        offsets: &Range<u64>,
        selects: impl Fn(Timer) -> bool,
    ) -> Vec<Timer> {
        let keys = self
            .blocks
            .range(self.key(offsets.start)..)
            .map(|(key, _)| *key);
        let mut extracted = Vec::new();
        for key in Vec::from_iter(keys.take_while(|key| *key < offsets.end)) {
            let mut timers = self.take_block(key);
            extracted
                .extend(timers.extract_if(.., |it| offsets.contains(&it.offset) && selects(*it)));
            // Otherwise each of the last timers of a block would cost a whole one.
            let before = self.blocks.range(..key).next_back();
            if let Some((&before, _)) =
                before.filter(|(_, it)| it.timers.len() + timers.len() <= BLOCK_MAX / 2)
            {
                timers = [self.take_block(before), timers].concat();
            }
            self.put_block(timers);
        }
        extracted
    }

    fn take_block(&mut self, key: u64) -> Vec<Timer> {
        let Some(Block { timers, first }) = self.blocks.remove(&key) else {
            return Vec::new();
        };
        self.firsts.remove(&first);
        self.bytes -= BLOCK_BYTES + timers.capacity() * size_of::<Timer>();
        timers
    }

    fn put_block(&mut self, mut timers: Vec<Timer>) {
        let Some(first) = timers.iter().map(|it| (it.due_ms(), it.offset)).min() else {
            return;
        };
        if timers.capacity() > timers.len() + timers.len() / 4 {
            timers.shrink_to_fit();
        }
        self.firsts.insert(first);
        self.bytes += BLOCK_BYTES + timers.capacity() * size_of::<Timer>();
        self.blocks
            .insert(timers[0].offset, Block { timers, first });
    }
}
