//! Reads logs that are complete, torn and damaged.

use std::fs;

use super::message::ConfState;
use super::write::{EtcdLogWriter, file_name};
use super::*;

const OWNER: Owner = Owner { member: 7, cluster: 8 };

fn entry(index: u64, term: u64, data: &[u8]) -> WalEntry {
    WalEntry { index, term, kind: WalEntry::REQUEST, data: data.to_vec().into() }
}

/// Two files. The first has entries 1 to 4; the second replaces 4 and adds 5.
fn files() -> Vec<(String, Vec<u8>)> {
    let mut writer = EtcdLogWriter::new(OWNER);
    writer.snapshot(Position::default(), &ConfState::default());
    for index in 1..5 {
        writer.entry(&entry(index, 1, &[b'a'; 1000]));
    }
    writer.state(HardState { term: 1, vote: 7, commit: 3 });
    let first = writer.cut(OWNER);
    writer.snapshot(
        Position { index: 3, term: 1 },
        &ConfState { voters: vec![7], ..ConfState::default() },
    );
    writer.entry(&entry(4, 2, b"other"));
    writer.entry(&entry(5, 2, &[b'b'; 2000]));
    writer.state(HardState { term: 2, vote: 7, commit: 4 });
    vec![(file_name(0, 0), first), (file_name(1, 5), writer.finish())]
}

fn read(files: Vec<(String, Vec<u8>)>) -> Result<EtcdLog, EtcdWalError> {
    EtcdLog::read(files.into_iter().map(|(name, bytes)| (name, bytes.into())).collect())
}

fn indexes(log: &EtcdLog, after: u64) -> Vec<(u64, u64)> {
    let entries = log.entries_after(after).unwrap();
    entries.iter().map(|entry| (entry.index, entry.term)).collect()
}

#[test]
fn a_written_log_is_read_back() {
    let log = read(files()).unwrap();
    assert_eq!((log.owner, log.torn.as_ref()), (OWNER, None));
    assert_eq!(log.state, HardState { term: 2, vote: 7, commit: 4 });
    assert_eq!(log.snapshots, [Position::default(), Position { index: 3, term: 1 }]);
    assert_eq!(indexes(&log, 0), [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2)]);
    assert_eq!(indexes(&log, 4), [(5, 2)]);
    assert_eq!(indexes(&log, 9), []);
    let entries = log.entries_after(3).unwrap();
    assert_eq!((entries.len(), &entries[0].data), (2, &Bytes::from("other")));
}

#[test]
fn files_are_preallocated() {
    let mut files = files();
    files[1].1.resize(64 << 10, 0);
    let log = read(files).unwrap();
    assert_eq!((indexes(&log, 0).len(), log.torn), (5, None));
}

#[test]
fn a_torn_end_is_ignored() {
    let whole = files();
    let end = whole[1].1.len();
    let mut torn = 0;
    for length in 1..end {
        let mut files = files();
        files[1].1.truncate(length);
        let log = read(files).unwrap();
        torn += usize::from(log.torn.is_some());
        assert!(log.torn.is_none_or(|torn| torn.offset <= length));
    }
    // Nothing is torn if the file ends after a record.
    assert_eq!(torn, end - 1 - 5);
    // A sector that was never written, in the middle of entry 5.
    let mut files = whole;
    let begin = (end - 1500).next_multiple_of(SECTOR_BYTES);
    files[1].1[begin..begin + SECTOR_BYTES].fill(0);
    let log = read(files).unwrap();
    assert_eq!(indexes(&log, 0).len(), 4);
    assert!(log.torn.is_some());
}

#[test]
fn damage_before_the_end_is_refused() {
    let whole = files();
    for (nth, (name, bytes)) in whole.iter().enumerate() {
        for at in (0..bytes.len()).step_by(7) {
            let mut files = whole.clone();
            files[nth].1[at] ^= 0x10;
            match read(files) {
                Err(EtcdWalError::Damaged { file, offset, .. }) => {
                    // A file that seems to end early contradicts the first record of the next one.
                    assert!(offset <= at || (file != *name && offset == 0), "{at}: {offset}");
                }
                Err(error) => panic!("{at}: {error}"),
                // A length or padding in the last file that is too large.
                Ok(log) => assert!(log.torn.is_some() || at % 8 != 0 || nth == 1, "{name} {at}"),
            }
        }
    }
    let mut files = files();
    files[0].1.truncate(3000);
    let error = read(files).unwrap_err().to_string();
    assert!(error.contains(&file_name(0, 0)) && error.contains("damaged at offset"), "{error}");
}

#[test]
fn missing_files_and_entries_are_reported() {
    let mut files = files();
    files[1].0 = file_name(2, 5);
    assert!(matches!(read(files.clone()), Err(EtcdWalError::Gap { .. })));
    // A log whose first files etcd has removed.
    let log = read(files.split_off(1)).unwrap();
    assert_eq!(indexes(&log, 3), [(4, 2), (5, 2)]);
    assert!(matches!(log.entries_after(1), Err(EtcdWalError::Entry { expected: 2, found: 4 })));
    assert!(matches!(EtcdLog::open(Path::new("/nowhere")), Err(EtcdWalError::Io { .. })));
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("0.tmp"), "").unwrap();
    assert!(matches!(EtcdLog::open(directory.path()), Err(EtcdWalError::Missing(_))));
}

#[test]
fn a_log_has_no_owner_until_its_ids_are_written() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(file_name(0, 0));
    fs::write(&path, "").unwrap();
    assert_eq!(EtcdLog::owner(directory.path()), None);
    fs::write(&path, EtcdLogWriter::new(OWNER).finish()).unwrap();
    assert_eq!(EtcdLog::owner(directory.path()), Some(OWNER));
}
