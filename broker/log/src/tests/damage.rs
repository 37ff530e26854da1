//! Torn tails are truncated, damage is never served (S1, S2, S3, S6, S7).

use super::*;
use crate::fs::{Fault, FaultOp, Fs as _};

/// A log of 30 entries, each of its own flush batch, in some segments. Returns the bases.
fn thirty(fs: &SimFs, config: LogConfig) -> Vec<u64> {
    let store = open(fs);
    let log = store.create_log(key(1), config).unwrap();
    fill(&log, 1, 30, 300);
    let bases = log.segment_bases();
    drop(log);
    close(store);
    bases
}

/// Bytes of one stored entry of [`thirty`].
const STORED: usize = 72 + 304;
const HEADER: usize = 128;

fn reason_of(outcome: Result<Arc<Log>, Error>) -> String {
    match outcome {
        Err(Error::Damaged { reason, .. }) => reason,
        other => panic!("not damaged: {other:?}"),
    }
}

#[test]
fn s2_bit_flip_with_a_later_flush_batch_behind_it_is_damage() {
    for at in [
        HEADER + 3 * STORED + 100,
        HEADER + 3 * STORED + 20,
        HEADER + 10 * STORED + 8,
    ] {
        let fs = SimFs::new(1);
        thirty(&fs, one_segment());
        fs.damage(&segment_of(1, 0), |bytes| bytes[at] ^= 4)
            .unwrap();
        let reason = reason_of(reopen(&fs, one_segment()));
        assert!(reason.contains("is damaged at position"), "{reason}");
    }
}

#[test]
fn s2_zero_hole_with_a_later_flush_batch_behind_it_is_not_the_end() {
    let fs = SimFs::new(1);
    thirty(&fs, one_segment());
    let (from, to) = (HEADER + 5 * STORED, HEADER + 9 * STORED);
    fs.damage(&segment_of(1, 0), |bytes| bytes[from..to].fill(0))
        .unwrap();
    let reason = reason_of(reopen(&fs, one_segment()));
    assert!(
        reason.contains("index 5 was to follow, and index 9"),
        "{reason}"
    );
}

#[test]
fn s2_broken_last_flush_batch_is_a_torn_tail_and_is_cut() {
    let fs = SimFs::new(1);
    thirty(&fs, one_segment());
    fs.damage(&segment_of(1, 0), |bytes| {
        bytes[HEADER + 29 * STORED + 90] ^= 1
    })
    .unwrap();
    let log = reopen(&fs, one_segment()).unwrap();
    assert_eq!(log.next_index(), 29);
    fill(&log, 2, 3, 300);
    assert_eq!(content(&log).len(), 32);
}

#[test]
fn s2_holes_within_the_last_flush_batch_are_a_torn_tail() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fill(&log, 1, 5, 300);
    append(
        &log,
        (5..20).map(|index| batch(1, index, vec![1; 300])).collect(),
    )
    .unwrap();
    drop(log);
    close(store);
    let (from, to) = (HEADER + 7 * STORED, HEADER + 9 * STORED);
    fs.damage(&segment_of(1, 0), |bytes| bytes[from..to].fill(0))
        .unwrap();
    let log = reopen(&fs, one_segment()).unwrap();
    assert_eq!(
        log.next_index(),
        7,
        "the whole frames behind the hole prove nothing"
    );
}

#[test]
fn s1_end_below_a_mark_or_checkpoint_is_damage() {
    for by_checkpoint in [true, false] {
        let fs = SimFs::new(1);
        let store = open(&fs);
        let log = store.create_log(key(1), one_segment()).unwrap();
        fill(&log, 1, 30, 300);
        if by_checkpoint {
            log.save_checkpoint(29, b"state").unwrap();
        } else {
            log.save_committed(LogPosition { term: 1, index: 29 });
        }
        drop(log);
        close(store);
        fs.damage(&segment_of(1, 0), |bytes| {
            bytes[HEADER + 29 * STORED + 90] ^= 1
        })
        .unwrap();
        let reason = reason_of(reopen(&fs, one_segment()));
        assert!(reason.contains("the log ends before index 29"), "{reason}");
    }
}

#[test]
fn s2_damage_in_a_sealed_segment_is_found_at_opening_or_when_read() {
    let fs = SimFs::new(1);
    let bases = thirty(&fs, small());
    fs.damage(&segment_of(1, bases[1]), |bytes| {
        bytes[HEADER + 2 * STORED + 100] ^= 4
    })
    .unwrap();
    // Its index says where it ends, so it opens; the damaged entry is never served.
    let log = reopen(&fs, small()).unwrap();
    let index = bases[1] + 2;
    assert!(
        matches!(log.read(index..index + 1, 1000), Err(Error::Damaged { .. })),
        "S7"
    );
    assert_eq!(
        log.read(index + 1..30, 100_000).unwrap().len() as u64,
        29 - index
    );
    drop(log);
    // Without its index it is read whole.
    let again = SimFs::new(2);
    let bases = thirty(&again, small());
    let segment = segment_of(1, bases[1]);
    again
        .damage(&segment, |bytes| bytes[HEADER + 2 * STORED + 100] ^= 4)
        .unwrap();
    again.remove_file(&segment.with_extension("idx")).unwrap();
    let reason = reason_of(reopen(&again, small()));
    assert!(reason.contains("is damaged at position"), "{reason}");
}

#[test]
fn index_absent_or_wrong_is_rebuilt() {
    for damage in [0, 1, 2, 3] {
        let fs = SimFs::new(1);
        let bases = thirty(&fs, small());
        let index = segment_of(1, bases[1]).with_extension("idx");
        match damage {
            0 => fs.remove_file(&index).unwrap(),
            1 => fs.damage(&index, |bytes| bytes[40] ^= 1).unwrap(),
            2 => fs.damage(&index, |bytes| bytes.truncate(113)).unwrap(),
            _ => fs
                .damage(&index, |bytes| *bytes.last_mut().unwrap() ^= 1)
                .unwrap(),
        }
        let log = reopen(&fs, small()).unwrap();
        assert_eq!(content(&log).len(), 30, "damage {damage}");
        assert_eq!(
            log.read_offsets(bases[1] * 2 + 3, 60, 1).unwrap()[0].index,
            bases[1] + 1
        );
    }
}

#[test]
fn missing_or_misplaced_segment_is_damage() {
    let fs = SimFs::new(1);
    let bases = thirty(&fs, small());
    fs.remove_file(&segment_of(1, bases[1])).unwrap();
    let reason = reason_of(reopen(&fs, small()));
    assert!(reason.contains("is damaged"), "{reason}");

    let fs = SimFs::new(1);
    thirty(&fs, small());
    fs.remove_file(&segment_of(1, 0)).unwrap();
    let reason = reason_of(reopen(&fs, small()));
    assert!(reason.contains("the log at 0"), "{reason}");

    let fs = SimFs::new(1);
    let bases = thirty(&fs, small());
    fs.rename(&segment_of(1, bases[2]), &segment_of(1, bases[2] + 1))
        .unwrap();
    let reason = reason_of(reopen(&fs, small()));
    assert!(reason.contains("misplaced"), "{reason}");
}

#[test]
fn s3_truncated_frames_left_in_the_file_never_come_back() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    fill(&log, 1, 10, 300);
    block_on(log.truncate_after(Some(4))).unwrap();
    // Written over with one entry of the same size: entries 6.. of the old flush batches are still there.
    fill(&log, 2, 1, 300);
    drop(log);
    close(store);
    let log = reopen(&fs, one_segment()).unwrap();
    assert_eq!(log.last(), Some(LogPosition { term: 2, index: 5 }));
    drop(log);
    // The same when what was written over them is torn: no evidence, no link.
    fs.damage(&segment_of(1, 0), |bytes| bytes[HEADER + 5 * STORED] ^= 1)
        .unwrap();
    let again = fs.crash();
    let log = reopen(&again, one_segment()).unwrap();
    assert_eq!(log.last(), Some(LogPosition { term: 1, index: 4 }));
}

/// The file of a purged segment is removed in the background, and can come back with a power cut.
#[test]
fn s3_log_truncated_to_its_beginning_keeps_what_follows_beside_a_purged_segment() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), small()).unwrap();
    fill(&log, 1, 5, 300);
    log.roll();
    fill(&log, 1, 5, 300);
    let bases = log.segment_bases();
    let first = bases[bases.len() - 2];
    let position = LogPosition {
        term: 1,
        index: *bases.last().unwrap() - 1,
    };
    fs.inject(Fault {
        op: FaultOp::Remove,
        path_contains: segment_of(1, first).display().to_string(),
        skip: 0,
        times: u64::MAX,
        errno: 5,
    });
    log.save_checkpoint(position.index, b"state").unwrap();
    block_on(log.purge(position)).unwrap();
    block_on(log.truncate_after(Some(position.index))).unwrap();
    fill(&log, 2, 1, 300);
    let before = content(&log);
    drop(log);
    close(store);
    assert!(fs.files().contains(&segment_of(1, first)));
    fs.clear_faults();

    let log = reopen(&fs, small()).unwrap();
    assert_eq!(log.last().unwrap().term, 2);
    assert_eq!(content(&log), before);
    assert!(!fs.files().contains(&segment_of(1, first)));
}

#[test]
fn s6_listed_replica_without_directory_is_damage() {
    let fs = SimFs::new(1);
    thirty(&fs, small());
    for path in fs.files() {
        if path.starts_with(dir_of(1)) {
            fs.remove_file(&path).unwrap();
        }
    }
    let reason = reason_of(reopen(&fs, small()));
    assert!(reason.contains("no segment"), "{reason}");
    let fs = fs.crash();
    for path in fs.files() {
        if path.starts_with(dir_of(1)) {
            fs.remove_file(&path).unwrap();
        }
    }
    fs.remove_dir(&dir_of(1)).unwrap();
    let reason = reason_of(reopen(&fs, small()));
    assert!(reason.contains("is missing"), "{reason}");
}

#[test]
fn s6_damaged_meta_log_refuses_everything() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), small()).unwrap();
    for term in 1..5 {
        block_on(log.save_vote(VoteRecord {
            term,
            voted_for: None,
            committed: false,
        }))
        .unwrap();
    }
    drop(log);
    close(store);
    let files = fs.files().into_iter();
    let copies: Vec<PathBuf> = files.filter(|it| it.starts_with("/data/meta")).collect();
    assert_eq!(copies.len(), 2);
    let len = fs.open(&copies[0]).unwrap().len().unwrap() as usize;
    // Anything but the last record.
    for at in [3, 20, 60, len - 200] {
        let copy = SimFs::new(2);
        copy_disk(&fs, &copy);
        for (damaged, file) in copies.iter().enumerate() {
            let one = SimFs::new(2);
            copy_disk(&fs, &one);
            one.damage(file, |bytes| bytes[at] ^= 1).unwrap();
            let log = reopen(&one, small()).unwrap();
            assert_eq!(log.vote().unwrap().term, 4, "copy {damaged} at {at}");
            copy.damage(file, |bytes| bytes[at] ^= 1).unwrap();
        }
        let error = Store::open(config(&copy)).unwrap_err();
        let text = error.to_string();
        assert!(
            matches!(error, Error::DataDirDamaged { .. }),
            "at {at}: {text}"
        );
        assert!(text.contains("do not empty it"), "{text}");
    }
    fs.damage(&copies[0], |bytes| bytes[len - 20] ^= 1).unwrap();
    let one = SimFs::new(2);
    copy_disk(&fs, &one);
    let log = reopen(&one, small()).unwrap();
    assert_eq!(log.vote().unwrap().term, 4, "the longer copy counts");
    fs.damage(&copies[1], |bytes| bytes[len - 20] ^= 1).unwrap();
    let log = reopen(&fs, small()).unwrap();
    assert_eq!(log.vote().unwrap().term, 3, "a torn tail is cut");
}

fn copy_disk(from: &SimFs, to: &SimFs) {
    use std::io::IoSlice;
    let make = |path: &Path| {
        let mut dirs: Vec<_> = path
            .ancestors()
            .skip(1)
            .filter(|dir| *dir != Path::new("/"))
            .collect();
        dirs.reverse();
        for dir in dirs {
            let _ = to.create_dir(dir);
        }
        to.create_new(path).unwrap()
    };
    for path in from.files() {
        let bytes = crate::fs::read_all(from, &path, usize::MAX).unwrap();
        make(&path)
            .write_all_at(&mut [IoSlice::new(&bytes)], 0)
            .unwrap();
    }
    let _ = to.create_dir(&Path::new(DIR).join("topics"));
}

#[test]
fn s5_appends_are_synced_before_a_vote() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), one_segment()).unwrap();
    for index in 0..5 {
        begin(&log, vec![batch(1, index, vec![1; 10])]).unwrap();
    }
    block_on(log.save_vote(VoteRecord {
        term: 1,
        voted_for: None,
        committed: false,
    }))
    .unwrap();
    assert_eq!(log.synced_index(), Some(4), "S5");
    let crashed = fs.crash();
    let log = reopen(&crashed, one_segment()).unwrap();
    assert_eq!(log.next_index(), 5);
    assert!(log.vote().is_some());
}

#[test]
fn files_open_are_capped() {
    let fs = SimFs::new(1);
    let store = Store::open(StoreConfig {
        open_files_max: 3,
        tail_cache_bytes: 0,
        ..config(&fs)
    })
    .unwrap();
    let log = store.create_log(key(1), small()).unwrap();
    fill(&log, 1, 200, 500);
    drop(log);
    let log = store.open_log(key(1), small()).unwrap();
    assert_eq!(content(&log).len(), 200);
    assert!(log.core.files.len() <= 3);
    assert_eq!(store.cached_bytes(), 0);
}

#[test]
fn checkpoints_are_read_when_they_are_used_and_unreadable_ones_passed_over() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let log = store.create_log(key(1), small()).unwrap();
    fill(&log, 1, 40, 300);
    for index in [10, 20, 30] {
        log.save_checkpoint(index, b"state").unwrap();
    }
    drop(log);
    close(store);
    fs.inject(Fault {
        op: FaultOp::Read,
        path_contains: ".ckpt".to_owned(),
        skip: 0,
        times: u64::MAX,
        errno: 5,
    });
    let log = reopen(&fs, small()).unwrap();
    assert_eq!(log.checkpoint_indexes(), [10, 20, 30]);
    assert_eq!(log.checkpoint(30), None);
    // S1: nothing may be purged because of it.
    assert_eq!(log.checkpoint_indexes(), [10, 20]);
}

#[test]
fn s2_segment_that_ends_in_padding_keeps_its_last_entry() {
    for (config, missing) in [(one_segment(), 1), (one_segment(), 4), (small(), 4)] {
        let fs = SimFs::new(1);
        let frames = thirty(&fs, config).get(1).map_or(30, |base| *base as usize);
        let file = fs.open(&segment_of(1, 0)).unwrap();
        file.set_len((HEADER + frames * STORED - missing) as u64)
            .unwrap();
        let log = reopen(&fs, config).unwrap();
        assert_eq!(content(&log).len(), 30);
        fill(&log, 2, 3, 300);
        assert_eq!(content(&log).len(), 33);
    }
}
