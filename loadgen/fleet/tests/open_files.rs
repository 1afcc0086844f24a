//! This test has its own process, because other tests would open files while it counts.

use std::fs::{self, File};

use fleet::usage::open_files;

#[test]
fn open_files_are_counted() {
    let listed = fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    let before = open_files();
    assert_eq!(before, listed - 1, "the listing has one descriptor open");

    let files: Vec<_> = (0..300).map(|_| File::open("/dev/null").unwrap()).collect();
    assert_eq!(open_files(), before + 300);
    drop(files);
    assert_eq!(open_files(), before);
}
