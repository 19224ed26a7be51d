//! Tests with files of a few bytes.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use flate2::read::GzDecoder;

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn file_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

#[test]
fn files_are_rotated_between_lines() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new/etcd.log");
    let rotation = Rotation { file_bytes_max: 12, ..Rotation::default() };
    let mut file = LogFile::open(&path, Some(&rotation), SHARED_MODE).unwrap();
    // The queue writes several lines at once.
    file.write_all(b"line 1\nline 2\n").unwrap();
    file.write_all(b"a line longer than a file\nx\ny\n").unwrap();

    let names = file_names(path.parent().unwrap());
    let contents: Vec<String> =
        names.iter().map(|name| fs::read_to_string(path.with_file_name(name)).unwrap()).collect();
    assert_eq!(contents, ["line 1\n", "line 2\n", "a line longer than a file\n", "x\ny\n"]);
    assert_eq!(names.last().unwrap(), "etcd.log");
    for name in &names[..3] {
        let time = name.strip_prefix("etcd-").and_then(|rest| rest.strip_suffix(".log")).unwrap();
        let shape: String =
            time.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
        assert_eq!(shape, "0000-00-00T00-00-00.000", "{name}");
    }

    // The next process appends to the same file.
    let mut file = LogFile::open(&path, Some(&rotation), SHARED_MODE).unwrap();
    file.write_all(b"z\n").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "x\ny\nz\n");
}

#[test]
fn a_private_file_stays_private() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
    let rotation = Rotation { file_bytes_max: 4, ..Rotation::default() };
    let mut file = LogFile::open(&path, Some(&rotation), PRIVATE_MODE).unwrap();
    assert_eq!(mode(), 0o600);
    fs::remove_file(&path).unwrap();
    file.write_all(b"one\n").unwrap();
    assert_eq!(mode(), 0o600);
    // An operator may let a group read it.
    for (before, after) in [(0o600, 0o600), (0o644, 0o600), (0o640, 0o640)] {
        fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
        file.write_all(b"two\n").unwrap();
        assert_eq!(mode(), after, "rotated with {before:o}");
    }
}

#[test]
fn a_moved_or_removed_file_is_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("etcd.log");
    let mut file = LogFile::open(&path, None, SHARED_MODE).unwrap();
    file.write_all(b"one\n").unwrap();
    fs::rename(&path, directory.path().join("etcd.log.1")).unwrap();
    file.write_all(b"two\n").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "two\n");
    fs::remove_file(&path).unwrap();
    file.write_all(b"three\n").unwrap();
    // As logrotate does with the option `copytruncate`.
    File::options().write(true).open(&path).unwrap().set_len(0).unwrap();
    file.write_all(b"four\n").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "four\n");
    assert_eq!(fs::read_to_string(directory.path().join("etcd.log.1")).unwrap(), "one\n");
}

#[test]
fn a_full_disk_is_an_error() {
    let mut file =
        LogFile::open(Path::new("/dev/full"), Some(&Rotation::default()), SHARED_MODE).unwrap();
    let error = file.write_all(b"line\n").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
fn old_files_are_compressed_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("etcd.log");
    let now = SystemTime::UNIX_EPOCH + 20 * DAY;
    let old = |days| rotated_name(&path, now - days * DAY, false);
    let others = ["etcd.log", "etcd-1.log", "other-1970-01-20T00-00-00.000.log"];
    others.iter().for_each(|name| fs::write(directory.path().join(name), name).unwrap());
    for days in [1, 2, 3, 8] {
        fs::write(old(days), format!("{days} days old")).unwrap();
    }
    // The rest of a compression that was interrupted.
    fs::write(directory.path().join("etcd-1970-01-19T00-00-00.000.log.gz"), "half").unwrap();

    let remaining = |rotation| {
        clean_up(&path, &rotation, now).unwrap();
        let mut files = BTreeMap::new();
        for name in file_names(directory.path()) {
            let bytes = fs::read(directory.path().join(&name)).unwrap();
            let mut text = String::new();
            if name.ends_with(".gz") {
                GzDecoder::new(&bytes[..]).read_to_string(&mut text).unwrap();
            } else {
                text = String::from_utf8(bytes).unwrap();
            }
            if !others.contains(&&*name) {
                files.insert(name, text);
            }
        }
        files.into_iter().collect::<Vec<_>>()
    };
    let compressed = |day: u32, text: &str| {
        (format!("etcd-1970-01-{day:02}T00-00-00.000.log.gz"), text.to_owned())
    };
    let rotation = Rotation { compresses: true, age_max: Some(7 * DAY), ..Rotation::default() };
    let first = compressed(18, "3 days old");
    let second = compressed(19, "2 days old");
    let third = compressed(20, "1 days old");
    assert_eq!(remaining(rotation), [first, second.clone(), third.clone()]);
    let rotation = Rotation { old_files_max: Some(2), ..Rotation::default() };
    assert_eq!(remaining(rotation), [second, third]);
}
