//! Directories that cannot be imported.

use std::fs;
use std::path::Path;

use super::{Etcd, SNAPSHOT_COUNT, etcdctl, text, urdutl, well};
use crate::harness::only_urd;

/// Checks that the import fails with this exit code and these words, and leaves no files.
fn refuses(from: &Path, code: i32, words: &[&str]) {
    let new = from.with_extension("new");
    let output = urdutl(&["import", "--from", text(from), "--data-dir", text(&new)]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{errors}");
    for word in words {
        assert!(errors.contains(word), "without {word:?}: {errors}");
    }
    let parent = from.parent().expect("a directory of ours");
    let made = fs::read_dir(parent).expect("list a directory of ours").flatten();
    let name = text(&new).rsplit('/').next().expect("a name").to_owned();
    let made: Vec<_> = made.filter(|it| it.file_name().to_string_lossy().contains(&name)).collect();
    assert!(made.is_empty(), "{made:?}");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("make a directory of ours");
    for entry in fs::read_dir(from).expect("list a directory of ours").flatten() {
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            copy(&from, &to);
        } else if !text(&from).ends_with(".tmp") {
            fs::copy(&from, &to).expect("copy a file of ours");
        }
    }
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn invalid_directories_are_not_imported() {
    if only_urd("it has Urd's directories") {
        return;
    }
    let mut etcd = Etcd::start(None);
    for nth in 0..SNAPSHOT_COUNT / 2 {
        etcdctl(&etcd.server.endpoint(), &["put", &format!("key{nth}"), &"v".repeat(2000)]);
    }
    let data = etcd.server.data_directory().to_owned();
    refuses(&data, 2, &["member/snap/db", "a running etcd uses this file"]);
    etcd.server.kill();

    let directory = etcd.server.directory();
    let other = |name: &str| {
        let other = directory.join(name);
        copy(&data, &other);
        other
    };
    let log = "member/wal/0000000000000000-0000000000000000.wal";
    let edit = |file: &Path, change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = fs::read(file).expect("read a file of ours");
        change(&mut bytes);
        fs::write(file, bytes).expect("write a file of ours");
    };

    refuses(&directory.join("missing"), 2, &["not an etcd data directory", "missing"]);
    let without_log = other("without-log");
    fs::remove_dir_all(without_log.join("member/wal")).expect("remove a directory of ours");
    refuses(&without_log, 2, &["no etcd log found", "--from-wal-dir"]);
    let flipped = other("flipped");
    edit(&flipped.join(log), &|bytes| bytes[9000] ^= 1);
    refuses(&flipped, 1, &[log, "damaged at offset "]);
    let cut = other("cut");
    edit(&cut.join(log), &|bytes| bytes.truncate(9000));
    refuses(&cut, 1, &["entry", "was committed: its last file is truncated"]);
    let empty = other("empty");
    edit(&empty.join("member/snap/db"), &|bytes| bytes.clear());
    refuses(&empty, 2, &["member/snap/db", "the file is empty"]);

    // `member` of that directory is accepted too, and the log may be elsewhere.
    let apart = other("apart");
    fs::rename(apart.join("member/wal"), apart.join("log")).expect("move a directory of ours");
    let member = apart.join("member");
    let log = apart.join("log");
    let new = apart.join("new");
    let from = ["import", "--from", text(&member), "--from-wal-dir", text(&log)];
    well(&[&from[..], &["--data-dir", text(&new)]].concat());
    let output = urdutl(&[&from[..], &["--data-dir", text(&new)]].concat());
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not empty"), "{output:?}");
}
