//! Target `etcd`: the log and the `.snap` file of an etcd member, which were edited before they are
//! imported.
//!
//! The requests in the log are applied to a store, which must be consistent afterwards. Without
//! corrected checksums, damage is an error, or at the end of the log and cut off.

use prost::Message;
use urd_formats::etcd::import::{Replay, ReplaySettings};
use urd_formats::etcd::snap::{EtcdRaftSnapshot, SnapFile};
use urd_formats::etcd::v2;
use urd_formats::etcd::v2::request::EtcdV2Request;
use urd_formats::etcd::wal::EtcdLog;
use urd_formats::etcd::wal::message::{
    ConfChange, ConfState, HardState, Owner, Position, WalEntry, WalRecord,
};
use urd_formats::etcd::wal::write::{EtcdLogWriter, file_name, put_record};
use urd_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use urd_store::Store;

use super::FuzzOutcome;
use super::edits::{EditedFile, Edits, FileTarget};

const OWNER: Owner = Owner { member: 1, cluster: 2 };
const SNAP: &str = "snap";
/// Length and padding before a record.
const HEAD_BYTES: usize = 8;
/// Unix time of the import.
const NOW: i64 = 1_700_000_000 * 1_000_000_000;

/// Creates the files that inputs edit: a complete log, and one that begins after a `.snap` file.
pub fn target() -> FileTarget<Vec<EditedFile>> {
    let (first, second) = log();
    let named = |number, index, bytes| EditedFile { name: file_name(number, index), bytes };
    let mut store = Store::new();
    let log =
        EtcdLog::read(vec![(file_name(0, 0), first.clone().into())]).expect("the log is valid");
    import(&log, None, &mut store).expect("the entries are valid");
    let position = Position { index: log.state.commit, term: 1 };
    let data = v2::write::store(&store.view(), &[], true).expect("the files are sound");
    let conf_state = ConfState { voters: vec![OWNER.member], ..ConfState::default() };
    let snap = EtcdRaftSnapshot { position, conf_state, data: data.into() }.encode();
    let snap = EditedFile { name: SNAP.to_owned(), bytes: snap };
    let sets = vec![
        vec![named(0, 0, first), named(1, 9, second.clone())],
        vec![named(1, 9, second), snap],
    ];
    FileTarget {
        name: "etcd",
        about: "edits of an etcd's log and .snap file: which files, flags (1: correct checksums), then 12 bytes for each edit",
        sets,
        run: |files, edits| run(files, edits),
    }
}

fn run(set: &[EditedFile], edits: &Edits<'_>) -> FuzzOutcome {
    let mut files = set.to_vec();
    edits.apply(&mut files, |file| records(&file.bytes));
    files.sort_by(|a, b| a.name.cmp(&b.name));
    if edits.fixes_checksums {
        fix_checksums(&mut files);
    }
    let (snaps, files): (Vec<EditedFile>, Vec<EditedFile>) =
        files.into_iter().partition(|file| file.name.starts_with(SNAP));
    let mut outcome = FuzzOutcome::default();
    let files = files.into_iter().map(|file| (file.name, file.bytes.into())).collect();
    let log = match EtcdLog::read(files) {
        Ok(log) => log,
        Err(error) => {
            outcome.text(&error);
            return outcome;
        }
    };
    let snap = snaps.into_iter().next().map(|snap| EtcdRaftSnapshot::decode(snap.bytes.into()));
    let snap = match snap.transpose() {
        Ok(snap) => snap,
        Err(reason) => {
            outcome.text(&reason);
            return outcome;
        }
    };
    let mut store = Store::new();
    match import(&log, snap, &mut store) {
        Ok(entries) => outcome.count("entries", entries),
        Err(error) => outcome.text(&error),
    }
    store.publish();
    let faults = store.check();
    assert!(faults.is_empty(), "the store is inconsistent: {faults:?}");
    let view = store.view();
    let json = v2::write::store(&view, &[], true).expect("the files are sound");
    v2::V2Contents::read(&json).expect("a written store can be read");
    outcome
}

fn import(
    log: &EtcdLog,
    snapshot: Option<EtcdRaftSnapshot>,
    store: &mut Store,
) -> Result<usize, urd_formats::etcd::import::ImportError> {
    let settings = ReplaySettings { now_unix_nanos: NOW, ..ReplaySettings::default() };
    Replay::of_log(log, snapshot).apply(store, &settings).map(|report| report.entries as usize)
}

/// Returns two files of a log with all kinds of requests.
fn log() -> (Vec<u8>, Vec<u8>) {
    let mut writer = EtcdLogWriter::new(OWNER);
    writer.snapshot(Position::default(), &ConfState::default());
    let mut index = 0;
    let mut add = |writer: &mut EtcdLogWriter, kind: u64, data: Vec<u8>| {
        index += 1;
        writer.entry(&WalEntry { index, term: 1, kind, data: data.into() });
    };
    let context = r#"{"id":1,"peerURLs":["http://127.0.0.1:2380"],"name":"a"}"#.into();
    let change = ConfChange { kind: ConfChange::ADD, member: OWNER.member, context };
    add(&mut writer, WalEntry::CONF_CHANGE, change.encode_to_vec());
    let put = |path: &str, value: &'static str| EtcdV2Request {
        method: "PUT".to_owned(),
        path: path.to_owned(),
        value: value.into(),
        ..EtcdV2Request::default()
    };
    let attributes = put("/0/members/1/attributes", r#"{"name":"a"}"#);
    let expiration = NOW + 1_000_000_000;
    let requests = [
        attributes,
        put("/1/a/b", "1"),
        EtcdV2Request { expiration, ..put("/1/c", "2") },
        EtcdV2Request { method: "POST".to_owned(), ..put("/1/queue", "3") },
        EtcdV2Request { prev_value: "1".into(), ..put("/1/a/b", "4") },
        put("/2/enabled", "false"),
        EtcdV2Request { method: "SYNC".to_owned(), time: expiration, ..EtcdV2Request::default() },
    ];
    for request in &requests {
        add(&mut writer, WalEntry::REQUEST, request.encode_to_vec());
    }
    writer.state(HardState { term: 1, vote: 1, commit: 8 });
    let first = writer.cut(OWNER);
    let lease = LeaseGrantRequest { id: 7, ttl: 60 };
    add(&mut writer, WalEntry::REQUEST, internal(8, &lease));
    let kv = PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..PutRequest::default() };
    add(&mut writer, WalEntry::REQUEST, internal(4, &kv));
    let delete = EtcdV2Request { method: "DELETE".to_owned(), recursive: true, ..put("/1/a", "") };
    add(&mut writer, WalEntry::REQUEST, internal(2, &delete));
    writer.state(HardState { term: 1, vote: 1, commit: 10 });
    (first, writer.finish())
}

/// A request in etcd's `InternalRaftRequest`.
fn internal(tag: u32, request: &impl Message) -> Vec<u8> {
    let mut message = Vec::new();
    prost::encoding::message::encode(tag, request, &mut message);
    message
}

/// Returns the offsets of the records in a log file.
fn records(bytes: &[u8]) -> Vec<usize> {
    let mut places = Vec::new();
    let mut at = 0;
    while let Some(head) = bytes.get(at..).and_then(|rest| rest.first_chunk::<HEAD_BYTES>()) {
        places.push(at);
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        at += HEAD_BYTES + length.next_multiple_of(HEAD_BYTES);
        if length == 0 {
            break;
        }
    }
    places
}

/// Encodes all records again with correct lengths and checksums.
fn fix_checksums(files: &mut [EditedFile]) {
    let mut previous = 0;
    for EditedFile { name, bytes } in files {
        if name.starts_with(SNAP) {
            if let Ok(file) = SnapFile::decode(&bytes[..]) {
                *bytes = SnapFile::new(file.message).encode_to_vec();
            }
            continue;
        }
        let mut fixed = Vec::new();
        for at in records(bytes) {
            let Some(head) = bytes.get(at..at + 4).and_then(|it| it.first_chunk::<4>()) else {
                break;
            };
            let begin = at + HEAD_BYTES;
            let end = begin + u32::from_le_bytes(*head) as usize;
            let record = bytes.get(begin..end.min(bytes.len())).unwrap_or_default();
            let WalRecord { kind, data, .. } = WalRecord::decode(record).unwrap_or_default();
            previous = put_record(&mut fixed, previous, kind, data);
        }
        *bytes = fixed;
    }
}
