//! Damage in the journal fails the replicas that it may concern, and no others (S6).

use super::journal::journaled;
use super::repair::complete;
use super::*;
use crate::fs::{Fs as _, read_all};

const FIRST: &str = "/data/journal/1.log";
const SECOND: &str = "/data/journal/2.log";
const LOGS: u64 = 4;
/// A journal record with one entry: its header, that of the piece, the frame, padding.
const RECORD: usize = 16 + 60 + 72 + 1000 + 4;
/// Records that fit into a file.
const RECORDS_MAX: usize = 88;

fn record(number: usize) -> usize {
    32 + number * RECORD
}

/// The disk after a crash, with one journal record for each of these replicas in turn, and the entries of each log.
fn crashed(turns: &[u64], segments_keep_all: bool) -> (SimFs, Vec<Vec<LogEntry>>) {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let create = |replica| store.create_log(key(replica), one_segment()).unwrap();
    let logs: Vec<_> = (1..=LOGS).map(create).collect();
    for replica in turns {
        fill(&logs[*replica as usize - 1], 1, 1, 1000);
    }
    let read = |log: &Arc<Log>| log.read(0..u64::MAX, usize::MAX).unwrap();
    let entries = logs.iter().map(read).collect();
    if segments_keep_all {
        logs.iter().for_each(|log| block_on(log.sync()).unwrap());
    }
    let kept = if segments_keep_all { usize::MAX } else { 128 };
    for replica in 1..=LOGS {
        fs.damage(&segment_of(replica, 0), |bytes| bytes.truncate(kept))
            .unwrap();
    }
    (fs.crash(), entries)
}

/// The replicas that do not open. All others have all their entries.
fn failed(fs: &SimFs, entries: &[Vec<LogEntry>]) -> Vec<u64> {
    let store = open(fs);
    let has_failed = |replica: &u64| match store.open_log(key(*replica), one_segment()) {
        Ok(log) => {
            let found = log.read(0..u64::MAX, usize::MAX).unwrap();
            assert!(
                found == entries[*replica as usize - 1],
                "replica {replica} lacks entries"
            );
            false
        }
        Err(Error::Damaged { .. }) => true,
        Err(error) => panic!("{error}"),
    };
    (1..=LOGS).filter(has_failed).collect()
}

fn flip(fs: &SimFs, at: usize) {
    fs.damage(Path::new(FIRST), |bytes| bytes[at] ^= 1).unwrap();
}

#[test]
fn flipped_bit_fails_nobody_if_the_segment_has_the_entry() {
    let (fs, entries) = crashed(&[1, 2, 3], true);
    flip(&fs, record(1) + 500);
    assert_eq!(failed(&fs, &entries), [0; 0]);
}

#[test]
fn flipped_bit_in_the_last_entry_of_a_replica_fails_it_at_every_start() {
    let (crashed, entries) = crashed(&[1, 2, 2, 3], false);
    flip(&crashed, record(2) + 500);
    for changes in 0..45 {
        let fs = crashed.crash();
        fs.power_off_after(changes);
        drop(Store::open(config(&fs)));
        let fs = fs.crash();
        for _ in 0..3 {
            assert_eq!(failed(&fs, &entries), [2], "after {changes}");
        }
        assert!(!fs.exists(Path::new(FIRST)).unwrap());
        let store = open(&fs);
        assert!(store.begin_repair(key(2)).unwrap().is_none());
        store.delete_log(key(2)).unwrap();
    }
}

#[test]
fn flipped_bit_in_any_header_loses_no_entry_unnoticed() {
    let (crashed, entries) = crashed(&[1, 2, 3], false);
    for at in 0..record(0) + 16 + 60 + 72 {
        let fs = crashed.crash();
        flip(&fs, at);
        let expected: &[u64] = match at.checked_sub(record(0) + 16) {
            // The frames say whose they are.
            None | Some(0..36) => &[],
            // Without the length of a piece, nothing says that it was the only one.
            Some(56..60) => &[1, 4],
            Some(_) => &[1],
        };
        assert_eq!(failed(&fs, &entries), expected, "at {at}");
    }
}

#[test]
fn lost_page_fails_replicas_without_later_entries_and_leaves_holes_to_the_repair() {
    for is_unreadable in [false, true] {
        let (fs, entries) = crashed(&[1, 2, 3, 1, 2, 1, 2, 1, 2, 3], false);
        let path = Path::new(FIRST);
        match is_unreadable {
            true => fs.break_page(path, 4096).unwrap(),
            false => fs.damage(path, |bytes| bytes[4096..8192].fill(0)).unwrap(),
        }
        assert_eq!(failed(&fs, &entries), [1, 2, 4]);
        let store = open(&fs);
        let repair = store.begin_repair(key(2)).unwrap().unwrap();
        complete(repair, &entries[1]).0.finish().unwrap();
        close(store);
        assert_eq!(failed(&fs, &entries), [1, 4]);
    }
}

#[test]
fn lost_first_page_and_unreadable_last_page_are_no_torn_writes() {
    let (crashed, entries) = crashed(&[1, 2, 3, 1, 2, 3], false);
    let fs = crashed.crash();
    fs.damage(Path::new(FIRST), |bytes| bytes[..4096].fill(0))
        .unwrap();
    assert_eq!(failed(&fs, &entries), [1, 2, 3, 4]);
    for at in [0, 4096] {
        let fs = crashed.crash();
        fs.break_page(Path::new(FIRST), at).unwrap();
        assert_eq!(failed(&fs, &entries), [1, 2, 3, 4]);
    }
}

#[test]
fn broken_segment_header_does_not_hide_what_the_journal_had() {
    let (fs, entries) = crashed(&[1, 2, 3], false);
    fs.damage(&segment_of(2, 0), |bytes| bytes[13] ^= 1)
        .unwrap();
    assert!(open(&fs).begin_repair(key(2)).unwrap().is_none());
    assert_eq!(failed(&fs, &entries), [2]);
}

/// Gives a file another header, and its records the checksums for it.
fn stamp(fs: &SimFs, path: &str, sequence: u64, nonce: u64) {
    let stamp = |bytes: &mut Vec<u8>| {
        bytes[16..24].copy_from_slice(&sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&nonce.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[16..32]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        for record in bytes[32..].chunks_mut(RECORD) {
            let crc = crc32c::crc32c(&[&nonce.to_le_bytes(), &record[8..RECORD - 4]].concat());
            record[4..8].copy_from_slice(&crc.to_le_bytes());
        }
    };
    fs.damage(Path::new(path), stamp).unwrap();
}

#[test]
fn broken_last_record_of_the_older_file_is_no_torn_write() {
    let (fs, entries) = crashed(&[&[1; RECORDS_MAX - 1][..], &[2, 3]].concat(), false);
    stamp(&fs, FIRST, 1, 7);
    flip(&fs, record(RECORDS_MAX - 1) + 500);
    assert_eq!(failed(&fs, &entries), [2]);
}

#[test]
fn file_that_an_earlier_release_tore_while_reusing_it_fails_nobody() {
    let (crashed, entries) = crashed(&[[1; RECORDS_MAX], [2; RECORDS_MAX]].concat(), true);
    let newer = read_all(&crashed, Path::new(SECOND), 1 << 20).unwrap();
    let tear = |fs: &SimFs, nonce| {
        stamp(fs, FIRST, 1, nonce);
        let tear = |bytes: &mut Vec<u8>| bytes[4096..8192].copy_from_slice(&newer[5000..9096]);
        fs.damage(Path::new(FIRST), tear).unwrap();
    };
    // The first 170 changes are writes of pieces.
    for changes in 170..200 {
        let fs = crashed.crash();
        tear(&fs, 7);
        fs.power_off_after(changes);
        drop(Store::open(config(&fs)));
        assert_eq!(failed(&fs.crash(), &entries), [0; 0], "after {changes}");
    }
    // With a nonce of this release, the same bytes are damage.
    let fs = crashed.crash();
    tear(
        &fs,
        u64::from_le_bytes(newer[24..32].try_into().unwrap()) ^ 1,
    );
    assert_eq!(failed(&fs, &entries), [3, 4]);
}

#[test]
fn membership_entries_do_not_rely_on_the_journal() {
    let fs = SimFs::new(1);
    let store = journaled(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    let membership = LogEntry {
        kind: EntryKind::Membership,
        ..blank(1, 0)
    };
    append(&log, vec![membership]).unwrap();
    assert!(!fs.exists(Path::new(FIRST)).unwrap());
}

#[test]
fn accepted_loss_lets_logs_go_on_for_good() {
    let (fs, mut entries) = crashed(&[1, 2, 3, 1, 2, 1, 2, 1, 2, 3], false);
    fs.break_page(Path::new(FIRST), 4096).unwrap();
    let store = open(&fs);
    assert_eq!(
        store.read_incomplete(key(1)).unwrap().unwrap().next_index,
        1
    );
    store.accept_log_ends(&[]).unwrap();
    store.accept_log_ends(&[key(1), key(2)]).unwrap();
    entries[0].truncate(1);
    let fs = fs.crash();
    assert_eq!(failed(&fs, &entries), [2, 4], "a hole is not accepted");
    let store = open(&fs);
    assert_eq!(store.truncate_at_damage(key(2)).unwrap(), 2);
    assert_eq!(store.truncate_at_damage(key(4)).unwrap(), 0);
    let log = store.open_log(key(2), one_segment()).unwrap();
    fill(&log, 2, 2, 1000);
    entries[1].splice(1.., log.read(1..3, usize::MAX).unwrap());
    assert_eq!(failed(&fs.crash(), &entries), [0; 0]);
}

#[test]
fn truncation_at_an_unreadable_page_drops_marks_and_checkpoints_behind_it() {
    let fs = SimFs::new(1);
    let (_, entries) = super::repair::written(&fs, one_segment());
    reopen(&fs, one_segment())
        .unwrap()
        .save_checkpoint(58, b"state")
        .unwrap();
    fs.break_page(&segment_of(1, 0), 5 * 4096).unwrap();
    let fs = fs.crash();
    assert_eq!(open(&fs).truncate_at_damage(key(1)).unwrap(), 108);
    let log = reopen(&fs.crash(), one_segment()).unwrap();
    assert_eq!(log.read(0..60, usize::MAX).unwrap(), entries[..54]);
}

#[test]
fn journal_that_has_to_stay_fails_each_replica_only_once() {
    use crate::fs::FaultOp;
    for (op, path) in [(FaultOp::Write, "3-3/"), (FaultOp::Remove, "/journal/")] {
        let (fs, _) = crashed(&[1, 2, 3, 1, 2, 1, 2, 1, 2], false);
        fs.break_page(Path::new(FIRST), 4096).unwrap();
        fs.inject(super::failures::fault(op, path, 5, u64::MAX));
        let store = open(&fs);
        store.accept_log_ends(&[key(1)]).unwrap();
        store.create_log(key(5), one_segment()).unwrap();
        close(store);
        let opens =
            |store: &Store| [1, 3, 4, 5].map(|it| store.open_log(key(it), one_segment()).is_ok());
        let store = open(&fs);
        assert_eq!(opens(&store), [true, false, false, true], "{op:?}");
        fs.clear_faults();
        assert_eq!(opens(&store), [true, false, false, true], "{op:?}");
        assert_eq!(store.truncate_at_damage(key(3)).unwrap(), 2);
        close(store);
        assert_eq!(opens(&open(&fs)), [true, true, false, true], "{op:?}");
        assert!(!fs.exists(Path::new(FIRST)).unwrap());
    }
}

#[test]
fn truncation_is_refused_if_a_closed_segment_is_damaged() {
    let fs = SimFs::new(1);
    super::repair::written(&fs, small());
    fs.damage(&segment_of(1, 0), |bytes| bytes.truncate(500))
        .unwrap();
    let error = open(&fs).truncate_at_damage(key(1)).unwrap_err();
    assert!(matches!(error, Error::Damaged { .. }), "{error}");
}

#[test]
fn single_error_in_opening_or_reading_the_journal_fails_nobody() {
    let (crashed, entries) = crashed(&[1, 2, 3], false);
    for skip in 0..5 {
        let fs = crashed.crash();
        fs.inject(crate::fs::Fault {
            op: crate::fs::FaultOp::Read,
            path_contains: "/journal/".to_owned(),
            skip,
            times: 1,
            errno: rustix::io::Errno::IO.raw_os_error(),
        });
        assert_eq!(failed(&fs, &entries), [0; 0], "after {skip}");
    }
}
