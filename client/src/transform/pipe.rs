//! The results of one input partition for one output partition. Pure.
//!
//! One batch is in flight at most, and it has whole inputs. It moves the mark behind its last input, if the mark is still
//! the one that is known here. Whatever mark the leader names, the results below it are stored (S32).

use std::collections::VecDeque;

use qute_env::Threshold;

use crate::producer::conditional::PreparedRecord;

/// A batch has no more, unless one input's results do.
const BATCH_BYTES: Threshold<usize> = Threshold::new("transform.batch_bytes", 1 << 20, &[1, 1024]);

#[derive(Debug, Default)]
pub(super) struct Pipe {
    /// As last heard of. A new holder assumes what the commit says, or 0, and learns more from the first refusal.
    pub(super) mark: u64,
    /// Each with its input, in that order. The first ones can be in flight.
    results: VecDeque<(u64, PreparedRecord)>,
    bytes: usize,
    /// Behind the last input whose results were taken as stored.
    stored_end: u64,
    /// A batch is in flight, or waits for its turn.
    pub(super) is_busy: bool,
}

impl Pipe {
    pub(super) fn push(&mut self, input: u64, record: PreparedRecord) {
        self.bytes += record.bytes;
        self.results.push_back((input, record));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Whether the input is known to have brought no result so far.
    pub(super) fn lacks(&self, input: u64) -> bool {
        input >= self.stored_end
            && self
                .results
                .binary_search_by_key(&input, |it| it.0)
                .is_err()
    }

    /// Whether waiting would not make the next batch much more efficient.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES.get() / 2
    }

    /// The records of the next batch, and the mark behind them.
    pub(super) fn next_batch(&self) -> (impl Iterator<Item = &PreparedRecord>, u64) {
        let (mut count, mut mark, mut bytes) = (0, self.mark, 0);
        let mut results = self.results.iter().enumerate().peekable();
        while let Some((at, (input, record))) = results.next() {
            bytes += record.bytes;
            if results.peek().is_some_and(|(_, (next, _))| next == input) {
                continue;
            }
            if count > 0 && bytes > BATCH_BYTES.get() {
                break;
            }
            (count, mark) = (at + 1, input + 1);
        }
        (
            self.results.iter().take(count).map(|(_, record)| record),
            mark,
        )
    }

    /// Takes the next result that lies below the mark.
    pub(super) fn pop_stored(&mut self) -> Option<(u64, PreparedRecord)> {
        let stored = self.results.pop_front_if(|(input, _)| *input < self.mark)?;
        self.bytes -= stored.1.bytes;
        self.stored_end = stored.0 + 1;
        Some(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interceptor::Hooks;
    use crate::record::Record;

    #[test]
    fn s32_batch_has_whole_inputs_and_a_mark_settles_those_below_it() {
        let mut pipe = Pipe::default();
        for input in [3, 3, 3, 5, 8, 8] {
            let record = Record::to("t").value(vec![0; 400 << 10]);
            pipe.push(
                input,
                PreparedRecord::new(record, &Hooks::default()).unwrap(),
            );
        }
        let next = |pipe: &Pipe| {
            let (records, mark) = pipe.next_batch();
            (records.count(), mark)
        };
        assert_eq!(next(&pipe), (3, 4), "the first input, however large");
        pipe.mark = 5;
        assert_eq!(std::iter::from_fn(|| pipe.pop_stored()).count(), 3);
        assert_eq!(next(&pipe), (1, 6), "the last input does not fit whole");
    }
}
