//! A file system that another program has filled to the last byte.

use super::failures::vote;
use super::*;
use crate::fs::{Fs as _, remove_if_there};

const BALLAST: &str = "/data/BALLAST";
const LOGS: u64 = 4;

fn written(config: LogConfig, entries: u64) -> SimFs {
    let fs = SimFs::new(1);
    // The disk reserve is a share of the file system.
    let other = fs.create_new(Path::new("/other")).unwrap();
    other.allocate(8 << 20).unwrap();
    other.sync_data().unwrap();
    let store = open(&fs);
    for replica in 1..=LOGS {
        fill(
            &store.create_log(key(replica), config).unwrap(),
            1,
            entries,
            3000,
        );
    }
    close(store);
    fs
}

/// Elects, reads, trims and deletes, with a start for each log. Whatever that frees is taken at once.
fn serve_without_space(mut fs: SimFs, config: LogConfig) {
    for replica in 1..=LOGS {
        fs.fill_up();
        let store = open(&fs);
        let log = store.open_log(key(replica), config).unwrap();
        assert!(matches!(log.reserve(3000), Err(NoRoom::Full(_))));
        let last = log.last().unwrap();
        block_on(log.save_vote(vote(2))).unwrap();
        log.roll();
        append(&log, vec![blank(2, last.index + 1)]).unwrap();
        assert_eq!(content(&log).len() as u64, last.index + 2);
        log.save_checkpoint(last.index, b"state").unwrap();
        block_on(log.purge(last)).unwrap();
        wait_until("the purge", || !fs.exists(&segment_of(replica, 0)).unwrap());
        store.delete_log(key(replica)).unwrap();
        fs = fs.crash();
    }
}

#[test]
fn full_disk_serves_reads_and_deletions_at_every_start() {
    serve_without_space(written(one_segment(), 20), one_segment());
}

#[test]
fn full_disk_without_ballast_gives_up_preallocated_blocks() {
    let fs = written(one_segment(), 20);
    remove_if_there(&fs, Path::new(BALLAST)).unwrap();
    let file = fs.open(&segment_of(2, 0)).unwrap();
    file.set_len(128 << 10).unwrap();
    serve_without_space(fs, one_segment());
}

#[test]
fn full_disk_without_ballast_and_preallocated_blocks_gives_up_indexes() {
    let fs = written(small(), 150);
    remove_if_there(&fs, Path::new(BALLAST)).unwrap();
    serve_without_space(fs, small());
}

#[test]
fn ballast_is_not_for_records_and_grows_back() {
    let fs = written(one_segment(), 1);
    let ballast = || fs.open(Path::new(BALLAST)).unwrap().len().unwrap();
    let store = open(&fs);
    let whole = ballast();
    let mut events = store.events().unwrap();
    let log = store.open_log(key(1), one_segment()).unwrap();
    fs.fill_up();
    let waiting = begin(&log, vec![batch(1, 1, vec![1; 50_000])]).unwrap();
    let condition = events.blocking_recv().unwrap().condition;
    assert!(matches!(condition, Condition::Paused(_)), "{condition:?}");
    assert_eq!(ballast(), whole);
    store.put_blob("name", Bytes::new()).unwrap();
    assert!(ballast() < whole);
    fs.set_capacity(u64::MAX);
    waiting.recv().unwrap().unwrap();
    wait_until("the ballast", || ballast() == whole);
}

#[test]
fn start_on_a_full_disk_cut_off_at_any_change_loses_nothing() {
    for changes in 0..60 {
        let fs = written(one_segment(), 3);
        remove_if_there(&fs, Path::new(BALLAST)).unwrap();
        let file = fs.open(&segment_of(1, 0)).unwrap();
        file.set_len(64 << 10).unwrap();
        file.sync_data().unwrap();
        fs.sync_dir(Path::new(DIR)).unwrap();
        fs.fill_up();
        fs.power_off_after(changes);
        drop(Store::open(config(&fs)));
        let log = reopen(&fs.crash(), one_segment()).unwrap();
        assert_eq!(content(&log).len(), 3, "after {changes}");
    }
}
