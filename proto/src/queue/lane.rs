//! One partition of a queue: how far it is lent, and its free spans.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::span::{Span, Waiting};
use super::timers::{Timer, Timers};

/// The memory of a span, with the unused half of the trees' nodes.
const SPAN_BYTES: usize = 224;
pub(super) const ALL: Range<u64> = 0..u64::MAX;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lane {
    /// The first offset that was never lent.
    pub(super) next: u64,
    /// The high watermark, as last reported.
    pub(super) end: u64,
    /// Of the leader that has named the end.
    pub(super) leader_epoch: u64,
    /// S38: the ends that it names in that epoch count without a check. 0: none.
    pub(super) subscription: u64,
    /// No free record is below it.
    pub(super) log_start: u64,
    /// The first offsets of the spans that members hold.
    pub(super) held: BTreeSet<u64>,
    /// The free spans that are no timers.
    spans: BTreeMap<u64, Span>,
    /// Their due times and first offsets.
    due: BTreeSet<(Waiting, u64, u64)>,
    pub(super) timers: Timers,
}

impl Lane {
    pub(super) fn at(next: u64) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }

    /// The lowest unfinished offset.
    pub(super) fn offset(&self) -> u64 {
        let firsts = self
            .held
            .first()
            .into_iter()
            .chain(self.spans.keys().next());
        firsts
            .copied()
            .chain(self.timers.lowest())
            .min()
            .unwrap_or(self.next)
    }

    pub(super) fn bytes(&self) -> usize {
        2 * size_of::<Self>()
            + (self.spans.len() + self.held.len()) * SPAN_BYTES
            + self.timers.bytes()
    }

    pub(super) fn put_free(&mut self, start: u64, span: Span) {
        if let Some(timer) = Timer::of(start, &span) {
            self.timers.insert(timer);
        } else if start < span.end {
            self.due.insert((span.waiting(), span.due_ms, start));
            self.spans.insert(start, span);
        }
    }

    /// The free spans that end above this offset, without the timers.
    pub(super) fn spans_from(&self, offset: u64) -> impl Iterator<Item = (u64, Span)> {
        let before = self
            .spans
            .range(..offset)
            .next_back()
            .filter(|(_, it)| it.end > offset);
        before
            .into_iter()
            .chain(self.spans.range(offset..))
            .map(|(start, span)| (*start, *span))
    }

    /// The same with the timers, in the order of their offsets.
    pub(super) fn free_from(&self, offset: u64) -> impl Iterator<Item = (u64, Span)> {
        let mut spans = self.spans_from(offset).peekable();
        let mut timers = self.timers.from(offset).peekable();
        std::iter::from_fn(move || {
            let timer =
                timers.next_if(|it| spans.peek().is_none_or(|(start, _)| it.offset < *start));
            timer
                .map(|it| (it.offset, it.span()))
                .or_else(|| spans.next())
        })
    }

    /// The spans of a kind that are due, the longest first, without the timers.
    pub(super) fn due(&self, waiting: Waiting, now_ms: u64) -> impl Iterator<Item = (u64, Span)> {
        let due = self
            .due
            .range((waiting, 0, 0)..=(waiting, now_ms, u64::MAX));
        due.filter_map(|(.., start)| Some((*start, *self.spans.get(start)?)))
    }

    /// The due time, the start and the end of the span of a kind that has been due longest.
    pub(super) fn first_due(&self, waiting: Waiting, now_ms: u64) -> Option<(u64, u64, u64)> {
        let timer = self
            .timers
            .first()
            .filter(|it| waiting == Waiting::FirstAttempt && it.0 <= now_ms);
        let span = self
            .due(waiting, now_ms)
            .take(1)
            .map(|(start, it)| (it.due_ms, start, it.end));
        span.chain(timer.map(|(due_ms, offset)| (due_ms, offset, offset + 1)))
            .min()
    }

    /// Removes the selected free records of these offsets.
    pub(super) fn extract<S: Fn(&Span) -> bool>(
        &mut self,
        offsets: Range<u64>,
        selects: S,
    ) -> impl Iterator<Item = (u64, Span)> + use<S> {
        let timers = self.timers.extract(&offsets, |it| selects(&it.span()));
        let touched = self
            .spans_from(offsets.start)
            .take_while(|(start, _)| offsets.start.max(*start) < offsets.end);
        let mut spans = Vec::from_iter(touched.filter(|(_, it)| selects(it)));
        for (start, span) in &mut spans {
            self.spans.remove(start);
            self.due.remove(&(span.waiting(), span.due_ms, *start));
            let within = offsets.start.max(*start)..offsets.end.min(span.end);
            for rest in [*start..within.start, within.end..span.end] {
                if !rest.is_empty() {
                    self.put_free(rest.start, span.until(rest.end));
                }
            }
            (*start, span.end) = (within.start, within.end);
        }
        spans
            .into_iter()
            .chain(timers.into_iter().map(|it| (it.offset, it.span())))
    }

    /// Drops the free records of these offsets, and returns their number.
    pub(super) fn remove(&mut self, offsets: Range<u64>) -> u64 {
        self.extract(offsets, |_| true)
            .map(|(start, it)| it.end - start)
            .sum()
    }

    /// How many records that were never lent are known to have been below the offset at which the partition has begun anew.
    pub(super) fn known_below(&self, first_offset: u64) -> u64 {
        match self.end < first_offset {
            true => self.end.saturating_sub(self.next),
            false => 0,
        }
    }

    /// How many records that were never lent are below this log start. Feature level 4 knows a recreation only by its distance.
    pub(super) fn new_below(&self, log_start: u64) -> u64 {
        match log_start.saturating_sub(self.next) {
            gap if gap >> 40 > 0 => self.end.saturating_sub(self.next),
            gap => gap,
        }
    }
}
