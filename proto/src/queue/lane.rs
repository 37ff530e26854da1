//! One partition of a queue: how far it is lent, and its free spans.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Unfinished offsets that have the same history. The first one is the key under which the span is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) end: u64,
    pub(super) attempts: u32,
    pub(super) crashes: u32,
    /// 0: it is not failing.
    pub(super) failing_since_ms: u64,
}

impl Span {
    /// The same history for offsets up to `end`.
    pub(super) fn until(self, end: u64) -> Self {
        Self { end, ..self }
    }

    /// The same history under a clock that was set back.
    pub(super) fn set_back(mut self, by_ms: u64) -> Self {
        if self.failing_since_ms > 0 {
            self.failing_since_ms = self.failing_since_ms.saturating_sub(by_ms).max(1);
        }
        self
    }
}

/// Free spans by their due time and their first offset.
pub(super) type FreeSpans = BTreeMap<(u64, u64), Span>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lane {
    /// The first offset that was never lent.
    pub(super) next: u64,
    /// The high watermark, as last reported.
    pub(super) end: u64,
    /// Of the leader that has named the end.
    pub(super) leader_epoch: u64,
    /// The first offsets of all spans, free or held.
    pub(super) starts: BTreeSet<u64>,
    /// Those without a crash.
    pub(super) ordinary: FreeSpans,
    pub(super) suspects: FreeSpans,
}

impl Lane {
    /// The lowest unfinished offset.
    pub(super) fn offset(&self) -> u64 {
        self.starts.first().copied().unwrap_or(self.next)
    }

    pub(super) fn put_free(&mut self, start: u64, span: Span, due_ms: u64) {
        self.starts.insert(start);
        self.spans_mut(span.crashes > 0)
            .insert((due_ms, start), span);
    }

    /// Makes all times earlier.
    pub(super) fn set_back(&mut self, by_ms: u64) {
        for spans in [&mut self.ordinary, &mut self.suspects] {
            let earlier = std::mem::take(spans)
                .into_iter()
                .map(|((due_ms, start), span)| {
                    ((due_ms.saturating_sub(by_ms), start), span.set_back(by_ms))
                });
            *spans = earlier.collect();
        }
    }

    fn spans_mut(&mut self, are_suspects: bool) -> &mut FreeSpans {
        match are_suspects {
            true => &mut self.suspects,
            false => &mut self.ordinary,
        }
    }

    /// Each with its due time and its first offset.
    pub(super) fn free(&self) -> impl Iterator<Item = (u64, u64, &Span)> {
        let spans = self.ordinary.iter().chain(&self.suspects);
        spans.map(|(&(due_ms, start), span)| (due_ms, start, span))
    }

    pub(super) fn has_due(&self, suspect: bool, now_ms: u64) -> bool {
        let spans = if suspect {
            &self.suspects
        } else {
            &self.ordinary
        };
        spans
            .keys()
            .next()
            .is_some_and(|(due_ms, _)| *due_ms <= now_ms)
    }

    /// Takes up to so many records of the span that has been due longest. Its start stays listed.
    pub(super) fn take_due(
        &mut self,
        suspect: bool,
        records: u64,
        now_ms: u64,
    ) -> Option<(u64, Span)> {
        if records == 0 || !self.has_due(suspect, now_ms) {
            return None;
        }
        let ((due_ms, start), span) = self.spans_mut(suspect).pop_first()?;
        let end = span.end.min(start.saturating_add(records));
        if end < span.end {
            self.put_free(end, span, due_ms);
        }
        Some((start, span.until(end)))
    }

    /// Takes up to so many records that were never lent.
    pub(super) fn take_new(&mut self, records: u64) -> Option<(u64, Span)> {
        let (start, end) = (self.next, self.end.min(self.next.saturating_add(records)));
        (start < end).then(|| {
            self.next = end;
            (start, Span::default().until(end))
        })
    }

    /// Drops the free records outside of this range, and returns their number.
    pub(super) fn clip(&mut self, kept: &Range<u64>) -> u64 {
        let is_cut =
            |&(_, start): &(u64, u64), span: &mut Span| start < kept.start || span.end > kept.end;
        let mut cut: Vec<_> = self.ordinary.extract_if(.., is_cut).collect();
        cut.extend(self.suspects.extract_if(.., is_cut));
        let mut dropped = 0;
        for ((due_ms, start), span) in cut {
            self.starts.remove(&start);
            let rest = start.max(kept.start)..span.end.min(kept.end);
            dropped += span.end - start - rest.end.saturating_sub(rest.start);
            if !rest.is_empty() {
                self.put_free(rest.start, span.until(rest.end), due_ms);
            }
        }
        dropped
    }
}
