//! A model of a log that loses records, of workers that keep any record for any time, and of the table.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::FutureExt as _;
use proptest::prelude::*;

use super::*;

/// The model's log answers at once.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().unwrap()
}

#[derive(Default)]
struct Model {
    log: Vec<Fingerprint>,
    log_start: u64,
    /// The lowest offset from which the log has lost records, by the checksum of each lost record.
    forks: Vec<(u32, u64)>,
    /// Every record that there has ever been. Its checksum is its place here.
    written: Vec<Fingerprint>,
    table: Vec<Span>,
    effects: BTreeSet<u32>,
    /// Records that the group has finished without an effect.
    given_up: BTreeSet<u32>,
}

impl Log for Model {
    async fn find(&self, records: &[Fingerprint]) -> Result<Vec<Presence>> {
        let presence =
            |record: &Fingerprint| match self.forks.iter().find(|it| Some(it.0) == record.crc) {
                _ if record.offset < self.log_start => Presence::Purged,
                Some(&(_, fork)) => Presence::Lost { fork },
                None => Presence::Present,
            };
        Ok(records.iter().map(presence).collect())
    }
}

impl Model {
    /// A clock that stands still, or is behind after a loss, gives new records old times.
    fn append(&mut self, elapsed_ms: u64) {
        let time_ms = self.log.last().map_or(0, |last| last.broker_time_ms) + elapsed_ms;
        let id = u32::try_from(self.written.len()).unwrap();
        let record = Fingerprint::new(self.log.len() as u64, time_ms, Some(id));
        self.log.push(record);
        self.written.push(record);
    }

    fn lose(&mut self, fork: usize) {
        for known in &mut self.forks {
            known.1 = known.1.min(fork as u64);
        }
        let lost = self.log.drain(fork..);
        self.forks
            .extend(lost.map(|record| (record.crc.unwrap(), fork as u64)));
    }

    /// Another topic takes the name, and its broker names a fork that means nothing.
    fn replace(&mut self) {
        self.lose(0);
        self.forks.iter_mut().for_each(|known| known.1 = u64::MAX);
    }

    fn handle(&mut self, record: Fingerprint) {
        let is_done = self.table.iter().any(|span| match span.kind {
            Kind::Record => span.last == record,
            _ => block_on(span.covers(record, self)).unwrap(),
        });
        let id = record.crc.unwrap();
        let is_readable = record.offset >= self.log_start && self.log.contains(&record);
        if is_done {
            let is_due = !self.effects.contains(&id) && !self.given_up.contains(&id);
            assert!(!(is_readable && is_due), "{record:?} is skipped");
            return;
        }
        // After retention and a loss together, the log may have no landmark left.
        let is_provable = self.log_start == 0 || self.forks.is_empty();
        assert!(
            self.effects.insert(id) || !is_provable,
            "{record:?} is repeated"
        );
        self.table.push(Span {
            kind: Kind::Record,
            first_offset: record.offset,
            last: record,
            landmarks: Vec::new(),
            closed_below: 0,
        });
    }

    fn of_kind(&self, kind: Kind) -> Vec<Span> {
        let mut spans = Vec::from_iter(self.table.iter().filter(|it| it.kind == kind).cloned());
        spans.sort_by_key(|span| span.last.offset);
        spans
    }

    fn prune(&mut self, records_max: usize) {
        let mut spans = self.of_kind(Kind::Record);
        spans.truncate(records_max);
        let mut ranges = self.of_kind(Kind::Range);
        ranges.retain(|range| {
            let touches = |it: &Span| {
                range.first_offset <= it.last.end() && it.first_offset <= range.last.end()
            };
            spans.iter().any(touches)
        });
        spans.extend(ranges);
        self.apply(block_on(join(spans, &[], self)).unwrap());
    }

    fn close_gaps(&mut self) {
        let mut finished = Vec::<Range<u64>>::new();
        for record in &self.log {
            let id = record.crc.unwrap();
            match finished.last_mut() {
                _ if !self.effects.contains(&id) && !self.given_up.contains(&id) => {}
                Some(last) if last.end == record.offset => last.end += 1,
                _ => finished.push(record.offset..record.end()),
            }
        }
        let spans = beside_finished_gaps(&self.of_kind(Kind::Range), &finished);
        self.apply(block_on(join(spans, &finished, self)).unwrap());
    }

    fn apply(&mut self, change: Change) {
        self.table.retain(|span| !change.removed.contains(span));
        self.table.extend(change.added);
        for pair in self.of_kind(Kind::Range).windows(2) {
            assert!(
                pair[0].last.offset < pair[1].first_offset,
                "{pair:?} overlap"
            );
        }
    }

    fn step(&mut self, action: u8, draw: usize) {
        let (start, end) = (usize::try_from(self.log_start).unwrap(), self.log.len());
        let retained = start + draw % (end - start + 1);
        match action {
            0..25 => self.append(draw as u64 % 3),
            25..55 if retained < end => self.handle(self.log[retained]),
            55..70 if end > 0 => self.handle(self.written[draw % self.written.len()]),
            70..75 if retained < end => _ = self.given_up.insert(self.log[retained].crc.unwrap()),
            75..88 => self.prune(draw % 8),
            88..93 => self.close_gaps(),
            93..97 => self.lose(retained),
            97 if start == 0 => self.replace(),
            98 if draw.is_multiple_of(3) => self.log_start = retained as u64,
            _ => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// S42
    #[test]
    fn records_in_any_order_through_losses_have_one_effect(steps in prop::collection::vec((0_u8..100, 0_usize..10_000), 0..250)) {
        let mut model = Model::default();
        for (action, draw) in steps {
            model.step(action, draw);
        }
        for record in [model.log.clone(), model.written.clone()].concat() {
            model.handle(record);
        }
        model.prune(usize::MAX);
        model.close_gaps();
        prop_assert!(model.of_kind(Kind::Record).is_empty());
        // A lost range is set aside only once another span touches it.
        let present = model.of_kind(Kind::Range).into_iter().filter(|range| model.log.contains(&range.last));
        prop_assert!(model.log_start > 0 || present.count() <= 1);
    }
}

#[test]
fn long_range_has_few_landmarks_and_expires_only_with_its_records() {
    let mut model = Model::default();
    for offset in 0..3000 {
        model.append(1);
        model.handle(model.log[offset]);
        model.prune(1);
    }
    let [range] = &model.table.clone()[..] else {
        panic!("{:?}", model.table)
    };
    assert!((6..=12).contains(&range.landmarks.len()), "{range:?}");
    let obsolete =
        |model: &Model| [true, false].map(|it| block_on(range.is_obsolete(it, model)).unwrap());
    assert_eq!(obsolete(&model), [false, false]);
    model.log_start = 3000;
    assert_eq!(obsolete(&model), [false, true]);
    model.log_start = 0;
    model.lose(2000);
    assert_eq!(obsolete(&model), [false, false]);
    model.replace();
    assert_eq!(obsolete(&model), [true, true]);
}

fn range(first_offset: u64, last_offset: u64) -> Span {
    Span {
        kind: Kind::Range,
        first_offset,
        last: Fingerprint::new(last_offset, 1, Some(0)),
        landmarks: Vec::new(),
        closed_below: 0,
    }
}

/// It has lost the records from this offset on, and counts the questions.
struct Counting(u64, AtomicUsize);

impl Log for Counting {
    async fn find(&self, records: &[Fingerprint]) -> Result<Vec<Presence>> {
        self.1.fetch_add(records.len(), Relaxed);
        let presence = |record: &Fingerprint| match record.offset < self.0 {
            true => Presence::Present,
            false => Presence::Lost { fork: self.0 },
        };
        Ok(records.iter().map(presence).collect())
    }
}

#[test]
fn batch_costs_one_question_unless_it_is_lost() {
    let records = Vec::from_iter((0..100).map(|offset| range(offset, offset)));
    for (end, questions, rows) in [(100, 1, 1), (98, 100, 3)] {
        let log = Counting(end, AtomicUsize::new(0));
        let change = block_on(join(records.clone(), &[], &log)).unwrap();
        assert_eq!((log.1.into_inner(), change.added.len()), (questions, rows));
    }
}

#[test]
fn unfinished_wide_and_missing_gaps_stay_open() {
    // The gaps are 1..50, 51, 53 and so on.
    let offsets = [0].into_iter().chain((50..).step_by(2)).take(GAPS_KEPT + 4);
    let ranges = Vec::from_iter(offsets.map(|offset| range(offset, offset)));
    let closed = |end: u64, missing: &[Span]| {
        let finished = Vec::from_iter(Some(0..end));
        gaps_to_close(&ranges, &finished, missing, &mut Vec::new())
    };
    assert_eq!(closed(100, &[]), []);
    assert_eq!(closed(u64::MAX, &[]), [51..52, 53..54, 55..56]);
    assert_eq!(closed(u64::MAX, &[range(51, 51)]), [53..54, 55..56]);
}

#[test]
fn original_counts_as_handled_only_above_closed_gaps_and_if_it_is_not_lost() {
    let log = Counting(100, AtomicUsize::new(0));
    let finished = Vec::from_iter(Some(0..100));
    let joined = block_on(join(vec![range(0, 9), range(11, 20)], &finished, &log));
    let span = joined.unwrap().added.remove(0);
    let has_effect = |offset, log: &Counting| {
        block_on(span.has_effect_of(range(offset, offset).last, log)).unwrap()
    };
    assert_eq!(
        (has_effect(10, &log), has_effect(15, &log)),
        (None, Some(true))
    );
    assert_eq!(has_effect(15, &Counting(12, AtomicUsize::new(0))), None);
}
