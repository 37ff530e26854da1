//! Frames that the journal has and their segment not yet; and the pages that are given back.

use super::failures::fault;
use super::journal::journaled;
use super::*;
use crate::fs::FaultOp;

const EIO: i32 = 5;
const ENOSPC: i32 = 28;

fn segment_len(fs: &SimFs, replica: u64) -> u64 {
    let path = segment_of(replica, 0);
    let sizes = fs.file_sizes();
    sizes.iter().find(|(it, _)| *it == path).unwrap().1
}

fn without_cache(fs: &SimFs) -> Store {
    let config = StoreConfig {
        journal_segments_min: 1,
        tail_cache_bytes: 0,
        ..config(fs)
    };
    Store::open(config).unwrap()
}

fn expected(count: u64) -> Vec<(u64, u64, Option<u8>)> {
    (0..count).map(|it| (it, 1, Some(it as u8))).collect()
}

fn found(store: &Store) -> Vec<(u64, u64, Option<u8>)> {
    content(&store.open_log(key(1), one_segment()).unwrap())
}

#[test]
fn journaled_frames_reach_their_segment_in_few_writes_and_are_readable_meanwhile() {
    let fs = SimFs::new(1);
    let store = without_cache(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    let start = std::time::Instant::now();
    let mut lengths = vec![segment_len(&fs, 1)];
    for count in 1..=250 {
        fill(&log, 1, 1, 1000);
        lengths.push(segment_len(&fs, 1));
        if count % 10 == 0 {
            assert_eq!(content(&log), expected(count));
            let last_two = log.read(count - 2..count, 1 << 20).unwrap();
            assert_eq!(last_two.len(), 2);
        }
    }
    lengths.dedup();
    // The journal has gone on in its other file twice, and frames wait for two seconds at most.
    let writes_max = 2 + start.elapsed().as_secs() as usize / 2;
    assert!(
        (2..=writes_max).contains(&(lengths.len() - 1)),
        "{lengths:?}"
    );
    // A killed process has the page cache, and that lacks the last frames.
    assert_eq!(found(&journaled(&fs.restart())), expected(250));
    assert_eq!(found(&journaled(&fs.crash())), expected(250));
}

#[test]
fn large_batch_truncation_and_clean_stop_write_what_only_the_journal_has() {
    let fs = SimFs::new(1);
    let store = without_cache(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fill(&log, 1, 3, 100);
    fill(&log, 1, 1, 100_000);
    fill(&log, 1, 6, 100);
    block_on(log.truncate_after(Some(6))).unwrap();
    fill(&log, 1, 2, 100);
    assert_eq!(content(&log), expected(9));
    // The log is still open.
    close(store);
    let fs = fs.crash();
    assert!(!fs.files().iter().any(|it| it.starts_with("/data/journal")));
    assert_eq!(found(&open(&fs)), expected(9));
}

/// Lets the journal go through both of its files several times.
fn keep_journal_busy(store: &Store) {
    let other = store.create_log(key(2), one_segment()).unwrap();
    fill(&other, 1, 40, 10_000);
}

#[test]
fn s6_journal_is_not_reused_while_a_segment_has_no_space_for_its_frames() {
    let fs = SimFs::new(1);
    let store = without_cache(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fs.inject(fault(FaultOp::Write, "3-1/", ENOSPC, u64::MAX));
    fill(&log, 1, 5, 100);
    keep_journal_busy(&store);
    assert_eq!(content(&log), expected(5));
    assert_eq!(found(&journaled(&fs.crash())), expected(5));
}

#[test]
fn write_back_goes_on_by_itself_once_there_is_space() {
    let fs = SimFs::new(1);
    let store = without_cache(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    let empty = segment_len(&fs, 1);
    fs.inject(fault(FaultOp::Write, "3-1/", ENOSPC, u64::MAX));
    fill(&log, 1, 5, 100);
    keep_journal_busy(&store);
    assert_eq!(segment_len(&fs, 1), empty);
    fs.clear_faults();
    wait_until("the write-back", || segment_len(&fs, 1) > empty);
    assert!(log.failure().is_none());
}

#[test]
fn s4_log_that_cannot_write_its_journaled_frames_gets_them_back_when_it_is_opened() {
    for (errno, is_closed_first) in [(EIO, false), (EIO, true), (ENOSPC, true)] {
        let fs = SimFs::new(1);
        let store = journaled(&fs);
        let log = store.create_log(key(1), one_segment()).unwrap();
        let failed = log.failed();
        fs.inject(fault(FaultOp::Write, "3-1/", errno, u64::MAX));
        fill(&log, 1, 5, 100);
        let log = (!is_closed_first).then_some(log);
        keep_journal_busy(&store);
        wait_until("the failure", || *failed.borrow());
        drop(log);
        fs.clear_faults();
        assert_eq!(found(&store), expected(5), "{errno}");
    }
}

#[test]
fn s6_frames_of_a_failed_journal_record_never_replace_later_ones() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    fill(&store.create_log(key(2), one_segment()).unwrap(), 1, 1, 100);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fs.inject(fault(FaultOp::Sync, "journal/", EIO, 1));
    fs.inject(fault(FaultOp::Write, "3-1/", ENOSPC, u64::MAX));
    let answer = begin(&log, vec![batch(1, 0, vec![9; 100])]).unwrap();
    drop(log);
    assert!(answer.recv().unwrap().is_err());
    fs.clear_faults();
    let log = store.open_log(key(1), one_segment()).unwrap();
    fill(&log, 2, 3, 200);
    let acknowledged = content(&log);
    assert_eq!(found(&journaled(&fs.restart())), acknowledged);
}

#[test]
fn s6_log_that_is_closed_without_an_fsync_keeps_the_journal() {
    for seed in 0..2 {
        let fs = SimFs::new(seed);
        let store = journaled(&fs);
        let log = store.create_log(key(1), one_segment()).unwrap();
        let empty = segment_len(&fs, 1);
        append(
            &log,
            (0..5)
                .map(|it| batch(1, it, vec![it as u8; 1000]))
                .collect(),
        )
        .unwrap();
        wait_until("the write-back", || segment_len(&fs, 1) > empty);
        fs.inject(fault(FaultOp::Write, "3-1/", ENOSPC, u64::MAX));
        let answer = begin(&log, vec![batch(1, 5, vec![5; 100_000])]).unwrap();
        drop(log);
        assert!(answer.recv().unwrap().is_err());
        close(store);
        assert_eq!(found(&journaled(&fs.crash())), expected(5), "seed {seed}");
    }
}

#[test]
fn logs_open_after_a_kill_on_a_disk_that_has_filled_up() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fill(&log, 1, 5, 10_000);
    wait_until("the write-back", || segment_len(&fs, 1) > 50_000);
    fs.fill_up();
    assert_eq!(found(&journaled(&fs.restart())), expected(5));
}

#[test]
fn s6_stop_without_space_for_journaled_frames_keeps_the_journal() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fs.inject(fault(FaultOp::Write, "3-1/", ENOSPC, u64::MAX));
    fill(&log, 1, 5, 100);
    close(store);
    assert_eq!(found(&journaled(&fs.crash())), expected(5));
}

#[test]
fn only_followers_without_readers_give_their_pages_back() {
    let fs = SimFs::new(1);
    let config = StoreConfig {
        tail_cache_bytes: 1 << 20,
        ..config(&fs)
    };
    let store = Store::open(config).unwrap();
    let create = |replica| {
        store
            .create_log(key(replica), LogConfig::default())
            .unwrap()
    };
    let (leader, follower, read) = (create(1), create(2), create(3));
    for index in 0..12 {
        fill(&leader, 1, 1, 300_000);
        for log in [&follower, &read] {
            append(log, leader.read(index..index + 1, 1 << 20).unwrap()).unwrap();
        }
        if index == 2 {
            assert_eq!(content(&read).len(), 3);
        }
    }
    drop((leader, follower, read));
    close(store);
    let released = [1, 2, 3].map(|replica| fs.released_bytes(&segment_of(replica, 0)));
    assert_eq!(released, [0, 3 << 20, 0]);
}
