//! Pages that the disk cannot read (EIO) are damage like any other (S7).

use super::failures::fault;
use super::repair::{ENTRIES, complete, mend, written};
use super::*;
use crate::fs::{FaultOp, Fs as _};

const PAGE: u64 = 4096;

fn three_pages() -> LogConfig {
    LogConfig {
        segment_bytes: 3 * PAGE,
        ..small()
    }
}

#[test]
fn s7_unreadable_page_of_a_closed_segment_is_repaired_while_the_log_is_open() {
    for page in 0..3 {
        let fs = SimFs::new(1);
        let (_, entries) = written(&fs, three_pages());
        let log = reopen(&fs, three_pages()).unwrap();
        fs.break_page(&segment_of(1, 0), page * PAGE).unwrap();
        assert!(log.read(0..ENTRIES, usize::MAX).is_err());
        let (repair, given) = complete(log.begin_repair().unwrap().unwrap(), &entries);
        assert!(given <= 12, "{given}");
        log.finish_repair(repair).unwrap();
        assert_eq!(log.read(0..ENTRIES, usize::MAX).unwrap(), entries);
    }
}

#[test]
fn entries_in_front_of_an_unreadable_page_are_read() {
    let fs = SimFs::new(1);
    let (_, entries) = written(&fs, three_pages());
    fs.break_page(&segment_of(1, 0), 2 * PAGE).unwrap();
    let log = reopen(&fs, three_pages()).unwrap();
    assert_eq!(log.read(0..15, usize::MAX).unwrap(), entries[..15]);
}

#[test]
fn s7_unreadable_page_met_at_the_opening_is_repaired() {
    // A header, a closed segment whose index is unreadable too, and the active segment.
    for (segment, page) in [(0, 0), (0, 1), (1, 1)] {
        let fs = SimFs::new(1);
        let (bases, entries) = written(&fs, three_pages());
        fs.break_page(&segment_of(1, bases[segment]), page * PAGE)
            .unwrap();
        fs.break_page(&segment_of(1, 0).with_extension("idx"), 0)
            .unwrap();
        let error = reopen(&fs, three_pages()).unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
        assert!(mend(&fs.crash(), three_pages(), &entries) > 0);
    }
}

#[test]
fn s2_unreadable_end_of_a_log_is_no_torn_tail() {
    // Without a commit mark, nothing says how far the log went.
    for page in [0, 2] {
        let fs = SimFs::new(1);
        let store = open(&fs);
        fill(
            &store.create_log(key(1), one_segment()).unwrap(),
            1,
            30,
            300,
        );
        fs.break_page(&segment_of(1, 0), page * PAGE).unwrap();
        let error = store.open_log(key(1), one_segment()).unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
        let error = store.begin_repair(key(1)).unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
    }
}

#[test]
fn unreadable_page_behind_the_end_of_a_log_is_no_damage() {
    let fs = SimFs::new(1);
    let (_, entries) = written(&fs, one_segment());
    let path = segment_of(1, 0);
    fs.open(&path).unwrap().set_len(20 * PAGE).unwrap();
    fs.break_page(&path, 15 * PAGE).unwrap();
    let log = reopen(&fs, one_segment()).unwrap();
    assert_eq!(log.read(0..ENTRIES, usize::MAX).unwrap(), entries);
}

#[test]
fn scrubber_finds_an_unreadable_page_even_if_it_held_zeros() {
    let fs = SimFs::new(1);
    let config = StoreConfig {
        scrub_interval: std::time::Duration::from_millis(10),
        ..config(&fs)
    };
    let store = Store::open(config).unwrap();
    let log = store.create_log(key(1), three_pages()).unwrap();
    fill(&log, 1, 2, 10_000);
    fs.break_page(&segment_of(1, 0), PAGE).unwrap();
    wait_until("the damage", || !log.core.damaged.lock().is_empty());
}

#[test]
fn unreadable_checkpoint_index_and_meta_log_are_done_without() {
    let fs = SimFs::new(1);
    let (_, entries) = written(&fs, small());
    let store = open(&fs);
    let log = store.open_log(key(1), small()).unwrap();
    log.save_checkpoint(4, b"state").unwrap();
    log.copy_checkpoint(4).unwrap();
    block_on(log.purge(entries[4].position())).unwrap();
    close(store);
    for path in fs.files() {
        let kind = path.extension().unwrap_or_default();
        if kind == "ckpt" || kind == "idx" || (kind == "log" && path.starts_with("/data/meta")) {
            fs.break_page(&path, 0).unwrap();
        }
    }
    let log = reopen(&fs, small()).unwrap();
    assert_eq!(log.checkpoint(4).unwrap(), &b"state"[..]);
    assert_eq!(log.read(5..ENTRIES, usize::MAX).unwrap(), entries[5..]);
}

#[test]
fn unreadable_directory_of_a_topic_does_not_stop_the_start() {
    let fs = SimFs::new(1);
    written(&fs, small());
    fs.inject(fault(FaultOp::Read, "/topics/", 5, u64::MAX));
    assert!(open(&fs).open_log(key(1), small()).is_err());
}

#[test]
fn segment_without_a_file_handle_is_not_rebuilt() {
    let fs = SimFs::new(1);
    written(&fs, one_segment());
    let store = open(&fs);
    fs.inject(fault(FaultOp::Read, "3-1/", 24, u64::MAX));
    assert!(store.begin_repair(key(1)).unwrap_err().can_wait());
}

#[test]
fn s1_unreadable_snapshot_fails_the_log_before_it_is_purged() {
    let fs = SimFs::new(1);
    let (_, entries) = written(&fs, small());
    let store = open(&fs);
    let log = store.open_log(key(1), small()).unwrap();
    for index in [4, 8] {
        log.save_checkpoint(index, b"state").unwrap();
    }
    log.keep_checkpoint(4);
    fs.inject(fault(FaultOp::Read, "4.ckpt", 5, 1));
    log.copy_checkpoint(4).unwrap();
    assert!(block_on(log.purge(entries[4].position())).is_err());
    close(store);
    let log = reopen(&fs, small()).unwrap();
    assert_eq!(log.checkpoint(4).unwrap(), &b"state"[..]);
    assert_eq!(log.read(0..ENTRIES, usize::MAX).unwrap(), entries);
}

#[test]
fn s1_older_checkpoint_does_not_replace_the_snapshot() {
    let fs = SimFs::new(1);
    written(&fs, small());
    let log = reopen(&fs, small()).unwrap();
    for index in [2, 4, 8] {
        log.save_checkpoint(index, b"state").unwrap();
    }
    log.keep_checkpoint(4);
    log.keep_checkpoint(2);
    fs.inject(fault(FaultOp::Read, "4.ckpt", 5, 1));
    log.copy_checkpoint(4).unwrap();
    assert!(log.failure().is_some());
}

#[test]
fn s1_checkpoint_that_a_purge_rests_on_outlasts_any_number_of_newer_ones() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), small()).unwrap();
    fill(&log, 1, 400, 10);
    let save = |log: &Log, indexes: std::ops::Range<u64>| {
        for index in indexes {
            log.save_checkpoint(index, b"state").unwrap();
        }
    };
    // A newer snapshot is chosen before the purge up to the first one has happened.
    save(&log, 0..10);
    log.keep_checkpoint(1);
    log.keep_checkpoint(8);
    save(&log, 10..200);
    assert!(log.checkpoint(1).is_some());
    // The older checkpoint stays, as it does after an error in removing it.
    block_on(log.purge(log.read(1..2, usize::MAX).unwrap()[0].position())).unwrap();
    drop(log);
    close(store);
    let log = reopen(&fs, small()).unwrap();
    save(&log, 200..400);
    assert!(log.checkpoint(1).is_some());
}
