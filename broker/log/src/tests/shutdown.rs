//! Stopping a store whose disk hangs, or whose last handle goes at an awkward moment.

use std::time::{Duration, Instant};

use futures::FutureExt as _;

use super::*;

const PATIENCE: Duration = Duration::from_secs(20);

fn eventually(holds: impl Fn() -> bool) -> bool {
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        if holds() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    false
}

#[test]
fn drop_after_a_cancelled_shutdown_does_not_wait_for_the_disk() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), small()).unwrap();
    let _syncs = fs.hold_syncs();
    begin(&log, vec![blank(1, 0)]).unwrap();
    assert_eq!(store.shutdown().now_or_never(), None);
    let dropping = std::thread::spawn(move || drop((log, store)));
    assert!(eventually(|| dropping.is_finished()));
}

#[test]
fn fsync_that_closes_the_journal_is_watched_for_a_hang() {
    let fs = SimFs::new(1);
    let store = journal::journaled(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fill(&log, 1, 3, 100);
    let _syncs = fs.hold_syncs();
    assert_eq!(store.shutdown().now_or_never(), None);
    assert!(eventually(|| store.pass_age() > Duration::from_millis(200)));
}

#[test]
fn store_dropped_by_a_callback_stays_locked_until_the_flusher_ends() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), small()).unwrap();
    let (syncs, (done, is_locked), second) = (fs.hold_syncs(), mpsc::channel(), config(&fs));
    log.append(vec![blank(1, 0)], move |_| {
        drop(store);
        done.send(Store::open(second).is_err()).unwrap();
    })
    .unwrap();
    drop((log, syncs));
    assert!(is_locked.recv().unwrap());
    assert!(eventually(|| Store::open(config(&fs)).is_ok()));
}
