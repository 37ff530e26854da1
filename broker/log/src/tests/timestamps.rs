//! The search by timestamps finds what a linear scan finds, and reads little.

use std::ops::ControlFlow::{Break, Continue};

use proptest::prelude::{ProptestConfig, Strategy as _, any};
use qute_proto::batch::{BatchBuilder, ProducerStamp, RecordRef};

use super::*;
use crate::format::header::SegmentHeader;
use crate::format::zone_map::ZONE_BYTES;
use crate::segment::file::{index_path, read_index};

/// A segment has eight large batches, in two zones.
fn two_zones() -> LogConfig {
    LogConfig {
        segment_bytes: ZONE_BYTES.get() as u64 * 17 / 8,
        ..small()
    }
}

/// Appends a batch of two records.
fn write(log: &Log, term: u64, max_timestamp_ms: i64, is_large: bool) {
    let value = vec![1_u8; if is_large { ZONE_BYTES.get() / 8 } else { 1 }];
    let mut builder = BatchBuilder::for_body(0);
    for timestamp_ms in [max_timestamp_ms - 1, max_timestamp_ms] {
        let record = RecordRef {
            timestamp_ms,
            key: None,
            value: Some(&value),
            headers: &[],
        };
        let _ = builder.push(&record).unwrap();
    }
    let payload = builder.take().unwrap().seal(ProducerStamp::NONE);
    append(log, vec![batch(term, log.next_index(), payload)]).unwrap();
}

/// The offset, and the number of steps.
fn search(log: &Log, timestamp_ms: i64, log_start: u64) -> Result<(u64, u32), Error> {
    let mut from = 0;
    for steps in 1..100 {
        match log.search_timestamp(timestamp_ms, from, log_start..log.next_offset())? {
            Break(offset) => return Ok((offset, steps)),
            Continue(next) => from = next,
        }
    }
    panic!("the search does not end");
}

/// Writes the indexes as earlier releases did.
fn remove_zones(fs: &SimFs, bases: &[u64]) {
    for base in bases {
        let (path, mut front) = (segment_of(1, *base), Vec::new());
        fs.damage(&path, |bytes| front = bytes[..128].to_vec())
            .unwrap();
        let (header, _) = SegmentHeader::decode(&front).unwrap();
        if let Some((end, index, _)) = read_index(fs, &path, &header, true) {
            let earlier = index.encode(&header, &end, &[]).unwrap();
            fs.damage(&index_path(&path), |bytes| *bytes = earlier)
                .unwrap();
        }
    }
}

fn with_log(fs: &SimFs, work: impl FnOnce(&Log)) {
    let store = open(fs);
    let log = store.open_log(key(1), two_zones()).unwrap();
    work(&log);
    drop(log);
    close(store);
}

fn with_empty_log() -> SimFs {
    let fs = SimFs::new(1);
    let store = open(&fs);
    drop(store.create_log(key(1), two_zones()).unwrap());
    close(store);
    fs
}

/// Twenty large batches. The timestamp of each is its index, but the first one has 1,000.
fn with_outlier() -> SimFs {
    let fs = with_empty_log();
    with_log(&fs, |log| {
        write(log, 1, 1000, true);
        (1..20).for_each(|it| write(log, 1, it, true));
        assert_eq!(log.segment_bases(), [0, 8, 16]);
        assert_eq!(search(log, 1001, 0).unwrap(), (40, 1));
    });
    // This writes an index that the stop has left out.
    with_log(&fs, |_| {});
    fs
}

#[test]
fn trimmed_outlier_costs_only_its_own_zone() {
    with_log(&with_outlier(), |log| {
        assert_eq!(search(log, 17, 0).unwrap(), (0, 1));
        assert_eq!(search(log, 17, 1).unwrap(), (1, 1));
        assert_eq!(search(log, 17, 2).unwrap(), (34, 2));
        assert_eq!(search(log, 17, 8).unwrap(), (34, 1));
        assert_eq!(log.search_timestamp(17, 8, 0..30).unwrap(), Break(30));
        assert_eq!(log.search_timestamp(0, 99, 0..30).unwrap(), Break(30));
    });
}

#[test]
fn segments_of_earlier_releases_are_read_once_although_each_search_is_given_up() {
    let fs = with_outlier();
    remove_zones(&fs, &[0, 8]);
    with_log(&fs, |log| {
        let ends = |_| log.search_timestamp(1001, 0, 0..40).unwrap() == Break(40);
        // A step reads three batches.
        assert_eq!((0..20).position(ends), Some(6));
    });
    with_log(&fs, |log| {
        assert_eq!(search(log, 1001, 0).unwrap(), (40, 1));
        assert_eq!(search(log, 13, 8).unwrap(), (26, 1));
    });
}

#[test]
fn s7_search_does_not_pass_unmapped_damage_until_it_is_repaired() {
    let (fs, mut other) = (with_outlier(), Vec::new());
    with_log(&fs, |log| other = log.read(0..20, usize::MAX).unwrap());
    fs.damage(&segment_of(1, 8), |bytes| bytes[ZONE_BYTES.get() / 3] ^= 1)
        .unwrap();
    with_log(&fs, |log| assert_eq!(search(log, 17, 8).unwrap().0, 34));
    remove_zones(&fs, &[8]);
    with_log(&fs, |log| {
        assert!(search(log, 17, 8).unwrap_err().is_damage());
        let (rebuilt, _) = repair::complete(log.begin_repair().unwrap().unwrap(), &other);
        log.finish_repair(rebuilt).unwrap();
        assert_eq!(search(log, 9, 8).unwrap().0, 18);
        assert_eq!(search(log, 17, 8).unwrap().0, 34);
    });
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write(i64, bool),
    Blank,
    Roll,
    Truncate(usize),
    Trim(u64),
    Search(i64),
}

#[derive(Default)]
struct Model {
    /// The max timestamps of the batches, by index.
    entries: Vec<Option<i64>>,
    /// The entries that a trim has made final.
    committed: usize,
    log_start: u64,
    truncations: u64,
}

impl Model {
    fn apply(&mut self, log: &Log, step: Step) {
        let term = self.truncations + 1;
        match step {
            Step::Write(timestamp_ms, is_large) => {
                write(log, term, timestamp_ms, is_large);
                self.entries.push(Some(timestamp_ms));
            }
            Step::Blank => {
                append(log, vec![blank(term, log.next_index())]).unwrap();
                self.entries.push(None);
            }
            Step::Roll => log.roll(),
            Step::Truncate(count) => {
                let kept = self.entries.len().saturating_sub(count).max(self.committed);
                block_on(log.truncate_after((kept as u64).checked_sub(1))).unwrap();
                self.entries.truncate(kept);
                self.truncations += 1;
            }
            Step::Trim(records) => self.trim(log, records),
            Step::Search(wanted) => {
                let by_offset = self.entries.iter().flatten().flat_map(|it| [*it; 2]);
                let stored = by_offset.skip(self.log_start as usize);
                let older = stored.take_while(|it| *it < wanted).count() as u64;
                let found = search(log, wanted, self.log_start).unwrap().0;
                assert_eq!(found, self.log_start + older, "at {wanted}");
            }
        }
    }

    fn trim(&mut self, log: &Log, records: u64) {
        self.log_start = log.next_offset().min(self.log_start + records);
        self.committed = self.entries.len();
        let first = log.read_offsets(self.log_start, u64::MAX, 1).unwrap().pop();
        if let Some(first) = first.filter(|it| it.index > log.first_index()) {
            let index = first.index - 1;
            let term = log.term_at(index).unwrap();
            log.save_checkpoint(index, b"state").unwrap();
            block_on(log.purge(LogPosition { term, index })).unwrap();
        }
    }
}

fn steps() -> impl proptest::strategy::Strategy<Value = Vec<Step>> {
    let step = (0..16_u8, -50..50_i64, 1..6_u8).prop_map(|(kind, time, count)| match kind {
        0 => Step::Blank,
        1 => Step::Roll,
        2 => Step::Truncate(count.into()),
        3 => Step::Trim(count.into()),
        4..=6 => Step::Search(time),
        _ => Step::Write(time, count > 2),
    });
    proptest::collection::vec(step, 0..30)
}

proptest::proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn search_equals_a_linear_scan(
        runs in proptest::collection::vec((steps(), any::<bool>(), any::<bool>()), 3),
    ) {
        let (mut fs, mut model) = (with_empty_log(), Model::default());
        for (work, crashes, downgrades) in runs {
            let (mut crashed, mut bases) = (None, Vec::new());
            with_log(&fs, |log| {
                let searches = [i64::MIN, -1, 30, 45, 49, i64::MAX].map(Step::Search);
                work.into_iter().chain(searches).for_each(|step| model.apply(log, step));
                bases = log.segment_bases();
                crashed = crashes.then(|| fs.crash());
            });
            fs = crashed.unwrap_or(fs);
            if downgrades {
                remove_zones(&fs, &bases);
            }
        }
    }
}
