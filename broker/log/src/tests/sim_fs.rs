//! The simulated file system itself.

use std::io::IoSlice;

use super::*;
use crate::fs::{Fs as _, read_all, write_atomically};

#[test]
fn restart_keeps_unsynced_changes_unsynced_and_ends_handles_and_locks() {
    let (path, lock) = (Path::new("/a"), Path::new("/lock"));
    let survives = |seed: &u64| {
        let fs = SimFs::new(*seed);
        let _lock = fs.lock(lock).unwrap();
        let file = fs.create_new(path).unwrap();
        fs.power_off_after(1);
        file.write_all_at(&mut [IoSlice::new(b"new")], 2).unwrap();
        assert!(file.sync_data().is_err() && fs.is_off());
        let fs = fs.restart();
        assert!(file.sync_data().is_err() && !fs.is_off());
        fs.lock(lock).unwrap();
        assert_eq!(read_all(&fs, path, 9).unwrap(), b"\0\0new");
        read_all(&fs.crash(), path, 9).is_ok_and(|bytes| !bytes.is_empty())
    };
    assert!((1..50).contains(&(0..50).filter(survives).count()));
}

#[test]
fn replaced_and_removed_files_take_no_space() {
    let (fs, path) = (SimFs::new(1), Path::new("/a"));
    write_atomically(&fs, path, &[1; 100]).unwrap();
    write_atomically(&fs, path, &[0; 30]).unwrap();
    assert_eq!(fs.file_sizes(), [(path.to_path_buf(), 30)]);
    assert_eq!(fs.used_bytes(), 30);
    let file = fs.open(path).unwrap();
    fs.remove_file(path).unwrap();
    file.set_len(50).unwrap();
    assert_eq!(fs.used_bytes(), 0);
}

#[test]
fn cleared_bad_page_and_countdown_have_no_effect() {
    let (fs, path) = (SimFs::new(1), Path::new("/a"));
    fs.power_off_after(0);
    fs.cancel_power_off();
    write_atomically(&fs, path, b"a").unwrap();
    fs.break_page(path, 0).unwrap();
    assert!(read_all(&fs, path, 9).is_err());
    fs.clear_bad_pages();
    assert_eq!(read_all(&fs, path, 9).unwrap(), b"a");
}
