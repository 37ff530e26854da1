//! One sync for many segments.

use rustix::io::Errno;

use super::*;
use crate::fs::{Fault, FaultOp, Fs as _};

const LOGS: u64 = 12;

pub(super) fn journaled(fs: &SimFs) -> Store {
    let config = StoreConfig {
        journal_segments_min: 1,
        ..config(fs)
    };
    Store::open(config).unwrap()
}

fn version(fs: &SimFs) -> Vec<u8> {
    crate::fs::read_all(fs, &Path::new(DIR).join("VERSION"), 10).unwrap()
}

/// Appends to all logs at once, `rounds` times.
fn fill_all(logs: &[Arc<Log>], rounds: u64) {
    for _ in 0..rounds {
        let entry = |log: &Arc<Log>| {
            let index = log.next_index();
            begin(log, vec![batch(1, index, vec![index as u8; 700])]).unwrap()
        };
        let answers: Vec<_> = logs.iter().map(entry).collect();
        for answer in answers {
            answer.recv().unwrap().unwrap();
        }
    }
}

#[test]
fn power_cut_keeps_what_only_the_journal_had_synced() {
    for seed in 0..30 {
        let fs = SimFs::new(seed);
        let store = journaled(&fs);
        let create = |replica| store.create_log(key(replica), one_segment()).unwrap();
        let logs: Vec<_> = (1..=LOGS).map(create).collect();
        fill_all(&logs, 1 + seed * 2);
        let written: Vec<_> = logs.iter().map(|log| content(log)).collect();
        assert_eq!(version(&fs), b"2\n");

        let crashed = fs.crash();
        let store = journaled(&crashed);
        let open = |replica| store.open_log(key(replica), one_segment()).unwrap();
        let logs: Vec<_> = (1..=LOGS).map(open).collect();
        let found: Vec<_> = logs.iter().map(|log| content(log)).collect();
        assert_eq!(found, written, "seed {seed}");
        fill_all(&logs, 3);
        drop(logs);
        close(store);
        // An earlier release can open it again.
        assert_eq!(version(&crashed), b"1\n");
        assert!(
            crashed
                .files()
                .iter()
                .all(|path| !path.starts_with("/data/journal"))
        );
    }
}

/// Whether the next append is written into the journal.
fn is_journaling(fs: &SimFs, log: &Log) -> bool {
    let read = || {
        crate::format::journal::NAMES.map(|name| {
            let path = Path::new("/data/journal").join(name);
            crate::fs::read_all(fs, &path, 1 << 20).unwrap_or_default()
        })
    };
    let before = read();
    fill(log, 1, 1, 8);
    read() != before
}

#[test]
fn lone_appends_use_the_journal_after_a_shared_pass_until_their_log_has_been_alone_for_long() {
    let fs = SimFs::new(1);
    let config = StoreConfig {
        journal_segments_min: 2,
        ..config(&fs)
    };
    let store = Store::open(config).unwrap();
    let logs = [1, 2].map(|replica| store.create_log(key(replica), one_segment()).unwrap());
    assert!(!is_journaling(&fs, &logs[0]));
    wait_until("a shared pass", || {
        let (sender, synced) = mpsc::channel();
        for log in &logs {
            let (entry, sender) = (batch(1, log.next_index(), vec![1; 8]), sender.clone());
            log.enqueue(vec![entry], move |it| sender.send(it).unwrap())
                .unwrap();
        }
        logs[0].flusher().wake();
        synced.iter().take(2).for_each(Result::unwrap);
        version(&fs) == b"2\n"
    });
    assert!(is_journaling(&fs, &logs[0]));
    fill(&logs[0], 1, 64, 8);
    assert!(!is_journaling(&fs, &logs[0]));
    assert!(is_journaling(&fs, &logs[1]));

    let written = logs.each_ref().map(|log| content(log));
    let store = open(&fs.crash());
    let found =
        [1, 2].map(|replica| content(&store.open_log(key(replica), one_segment()).unwrap()));
    assert_eq!(found, written);
}

#[test]
fn journal_file_grows_in_few_steps_while_its_records_are_small() {
    let fs = SimFs::new(1);
    let config = StoreConfig {
        journal_segments_min: 1,
        preallocate: true,
        ..config(&fs)
    };
    let store = Store::open(config).unwrap();
    let log = store.create_log(key(1), one_segment()).unwrap();
    let lengths = (0..200).map(|_| {
        fill(&log, 1, 1, 200);
        let file = fs.open(Path::new("/data/journal/1.log"));
        file.unwrap().len().unwrap()
    });
    let lengths = std::collections::BTreeSet::from_iter(lengths);
    assert!(lengths.len() <= 10, "{lengths:?}");
    assert!(lengths.last() <= Some(&crate::format::journal::FILE_BYTES.get()));
    let store = journaled(&fs.crash());
    let reopened = store.open_log(key(1), one_segment()).unwrap();
    assert_eq!(content(&reopened), content(&log));
}

#[test]
fn journal_goes_on_after_any_operation_without_file_handle_or_space() {
    // At once, because each of them pauses.
    std::thread::scope(|scope| {
        for (op, path, errno, operations) in [
            (FaultOp::Create, "VERSION", Errno::MFILE, 1),
            (FaultOp::Create, "/journal", Errno::MFILE, 4),
            (FaultOp::SyncDir, "", Errno::NFILE, 5),
            (FaultOp::Read, "journal/BALLAST", Errno::MFILE, 4),
            (FaultOp::Write, "journal/BALLAST", Errno::INTR, 2),
            (FaultOp::Sync, "journal/BALLAST", Errno::NOSPC, 2),
            (FaultOp::Write, "journal/1.log", Errno::NOSPC, 12),
            (FaultOp::Write, "journal/2.log", Errno::DQUOT, 3),
        ] {
            for skip in 0..operations {
                let fault = Fault {
                    skip,
                    ..super::failures::fault(op, path, errno.raw_os_error(), 1)
                };
                scope.spawn(move || journal_goes_on_after(&fault));
            }
        }
    });
}

fn journal_goes_on_after(fault: &Fault) {
    let fs = SimFs::new(fault.skip);
    let store = journaled(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fs.inject(fault.clone());
    // Both files are filled, and the first one is used again.
    for _ in 0..11 {
        fill(&log, 1, 1, 22_000);
        wait_until(&format!("the journal after {fault:?}"), || {
            is_journaling(&fs, &log)
        });
    }
    fs.clear_faults();
    let written = content(&log);
    let restarted = journaled(&fs.crash());
    let reopened = restarted.open_log(key(1), one_segment()).unwrap();
    assert_eq!(content(&reopened), written, "{fault:?}");
}

#[test]
fn s4_journal_whose_write_or_sync_has_failed_is_off_and_reported_until_the_next_start() {
    for (op, errno) in [(FaultOp::Write, Errno::IO), (FaultOp::Sync, Errno::NOSPC)] {
        let fs = SimFs::new(1);
        let store = journaled(&fs);
        let log = store.create_log(key(1), one_segment()).unwrap();
        assert!(is_journaling(&fs, &log));
        assert_eq!(store.journal_failure(), None);
        fs.inject(super::failures::fault(
            op,
            "journal/1.log",
            errno.raw_os_error(),
            1,
        ));
        fill(&log, 1, 1, 8);
        assert!(!is_journaling(&fs, &log));
        assert!(store.journal_failure().unwrap().contains("journal/1.log"));
        assert_eq!(journaled(&fs.crash()).journal_failure(), None);
    }
}

/// Appends to all logs until the sync of the first one's segment fails. Returns its entries and the others.
fn fail_first(fs: &SimFs, store: &Store) -> (u64, Vec<Arc<Log>>) {
    let create = |replica| store.create_log(key(replica), one_segment()).unwrap();
    let mut logs: Vec<_> = (1..=LOGS).map(create).collect();
    fill_all(&logs, 1);
    // The appends sync the journal only. The segment's turn comes when the journal goes on in its other file.
    fs.inject(Fault {
        op: FaultOp::Sync,
        path_contains: "3-1/".to_owned(),
        skip: 0,
        times: 1,
        errno: 5,
    });
    let failing = logs.remove(0);
    let mut acknowledged = 1;
    while !*failing.failed().borrow() {
        fill_all(&logs, 1);
        let entry = batch(1, failing.next_index(), vec![1; 700]);
        acknowledged += u64::from(append(&failing, vec![entry]).is_ok());
    }
    fill_all(&logs, 30);
    (acknowledged, logs)
}

#[test]
fn s4_journal_gives_back_what_a_failed_sync_has_lost() {
    let fs = SimFs::new(1);
    let (acknowledged, _others) = fail_first(&fs, &journaled(&fs));
    let store = journaled(&fs.crash());
    let log = store.open_log(key(1), one_segment()).unwrap();
    assert!(log.next_index() >= acknowledged);
}

#[test]
fn s4_journal_gives_back_what_a_failed_sync_has_lost_without_a_restart() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let (acknowledged, mut logs) = fail_first(&fs, &store);
    // The system forgets the pages that it could not write.
    let in_log = |path: &PathBuf| path.to_string_lossy().contains("3-1/");
    for path in fs.files().into_iter().filter(in_log) {
        fs.open(&path).unwrap().drop_cache().unwrap();
    }
    let open = |store: &Store, replica| store.open_log(key(replica), one_segment()).unwrap();
    logs.insert(0, open(&store, 1));
    assert!(logs[0].next_index() >= acknowledged);
    assert_eq!(store.journal_failure(), None);
    wait_until("the journal", || is_journaling(&fs, &logs[1]));
    fill_all(&logs, 30);
    let written: Vec<_> = logs.iter().map(|log| content(log)).collect();
    let store = journaled(&fs.crash());
    let found = (1..=LOGS).map(|replica| content(&open(&store, replica)));
    assert_eq!(found.collect::<Vec<_>>(), written);
}

#[test]
fn s4_journal_is_frozen_until_each_failed_log_is_restored_or_removed() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let (acknowledged, mut logs) = fail_first(&fs, &store);
    logs.remove(0).core.fail("test".into());
    store.remove_replica(key(2)).unwrap();
    fs.inject(super::failures::fault(FaultOp::Sync, "3-1/", 5, u64::MAX));
    assert!(store.open_log(key(1), one_segment()).is_err());
    assert!(store.journal_failure().is_some() && !is_journaling(&fs, &logs[0]));

    fs.clear_faults();
    let _idle = store.open_log(key(1), one_segment()).unwrap();
    // The others write over both files.
    for _ in 0..30 {
        wait_until("the journal", || is_journaling(&fs, &logs[0]));
        fill_all(&logs, 1);
    }
    let restarted = journaled(&fs.crash());
    let log = restarted.open_log(key(1), one_segment()).unwrap();
    assert!(content(&log).len() as u64 >= acknowledged);
}

#[test]
fn power_cut_at_any_change_while_files_are_reused_keeps_what_was_acknowledged() {
    // Each file takes a few records, and is used twice.
    for seed in 0.. {
        let fs = SimFs::new(seed);
        let store = journaled(&fs);
        let log = store.create_log(key(1), one_segment()).unwrap();
        fs.power_off_after(seed / 4);
        let is_stored = |index: &u64| {
            let entry = batch(1, *index, vec![*index as u8; 22_000]);
            append(&log, vec![entry]).is_ok()
        };
        let acknowledged = (0..15).take_while(is_stored).count();
        close(store);
        let was_cut = fs.is_off();
        let store = journaled(&fs.crash());
        let log = store.open_log(key(1), one_segment()).unwrap();
        assert!(content(&log).len() >= acknowledged, "seed {seed}");
        if !was_cut {
            break;
        }
    }
}

#[test]
fn segment_that_cannot_be_restored_fails_only_its_log_and_loses_nothing() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let create = |replica| store.create_log(key(replica), one_segment()).unwrap();
    let logs = [create(1), create(2)];
    fill_all(&logs, 5);
    let mut fs = fs.crash();
    fs.damage(&segment_of(1, 0), |bytes| bytes.truncate(128))
        .unwrap();
    for start in 0..2 {
        fs = fs.crash();
        fs.inject(super::failures::fault(FaultOp::Write, "3-1/", 5, u64::MAX));
        let store = journaled(&fs);
        assert!(store.open_log(key(1), one_segment()).is_err());
        let other = store.open_log(key(2), one_segment()).unwrap();
        assert_eq!(other.next_index(), 5 + start);
        fill(&other, 1, 1, 700);
        if start == 1 {
            fs.clear_faults();
            let log = store.open_log(key(1), one_segment()).unwrap();
            assert_eq!(content(&log).len(), 5);
        }
    }
}

#[test]
fn torn_frame_that_preallocation_completes_does_not_displace_its_successor() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fill(&log, 1, 1, 8);
    append(&log, vec![batch(1, 1, vec![0; 6000])]).unwrap();
    drop(log);
    close(store);
    let file = fs.open(&segment_of(1, 0)).unwrap();
    file.set_len(4096).unwrap();

    let store = journaled(&fs);
    let log = store.open_log(key(1), one_segment()).unwrap();
    assert_eq!(log.next_index(), 1);
    file.set_len(16384).unwrap();
    file.sync_data().unwrap();
    fill(&log, 2, 1, 8);
    let acknowledged = content(&log);

    let store = journaled(&fs.crash());
    let reopened = store.open_log(key(1), one_segment()).unwrap();
    assert_eq!(content(&reopened), acknowledged);
}
