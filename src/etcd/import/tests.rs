//! Applies logs of etcd to a store.

use prost::Message;
use urd_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, CompactionRequest, LeaseCheckpoint,
    LeaseCheckpointRequest, LeaseGrantRequest, PutRequest,
};

use super::{Error, Replay, Report};
use crate::etcd::v2::request::Request as V2Request;
use crate::etcd::wal::Log;
use crate::etcd::wal::message::{ConfChange, Entry, HardState, Owner, Position};
use crate::etcd::wal::write::{Writer, file_name};
use crate::ids::{LeaseId, Revision};
use crate::store::Store;
use crate::store::v2::Path;

const OWNER: Owner = Owner { member: 1, cluster: 9 };
// Tags of an `InternalRaftRequest`.
const PUT: u32 = 4;
const COMPACTION: u32 = 7;
const LEASE_GRANT: u32 = 8;
const LEASE_CHECKPOINT: u32 = 11;
const USER_ADD: u32 = 1100;
const USER_CHANGE_PASSWORD: u32 = 1103;

fn request(tag: u32, message: &impl Message) -> Vec<u8> {
    let mut request = Vec::new();
    prost::encoding::message::encode(tag, message, &mut request);
    request
}

fn put(key: &'static str) -> Vec<u8> {
    request(PUT, &PutRequest { key: key.into(), ..PutRequest::default() })
}

/// A log that first adds so many members, and then has these requests.
fn log(members: u64, requests: &[Vec<u8>], commit: u64) -> Log {
    let mut writer = Writer::new(OWNER);
    for id in 1..=members {
        let context = format!(r#"{{"id":{id},"peerURLs":["http://{id}"]}}"#);
        let change = ConfChange { kind: ConfChange::ADD, member: id, context: context.into() };
        let (data, kind) = (change.encode_to_vec().into(), Entry::CONF_CHANGE);
        writer.entry(&Entry { index: id, term: 1, kind, data });
    }
    for (data, index) in requests.iter().zip(members + 1..) {
        let data = data.clone().into();
        writer.entry(&Entry { index, term: 2, kind: Entry::REQUEST, data });
    }
    writer.state(HardState { term: 2, vote: 1, commit });
    Log::read(vec![(file_name(0, 0), writer.finish().into())]).unwrap()
}

fn apply(log: &Log, consistent_index: u64) -> Result<(Store, Report), Error> {
    apply_as(log, consistent_index, false)
}

fn apply_as(
    log: &Log,
    consistent_index: u64,
    is_before_3_5: bool,
) -> Result<(Store, Report), Error> {
    let (snapshot, begin, known_members) = (None, 0, Vec::new());
    let mut store = Store::new();
    let replay = Replay { log, snapshot, begin, consistent_index, known_members, is_before_3_5 };
    let report = replay.apply(&mut store, 0)?;
    assert_eq!(store.check(), []);
    Ok((store, report))
}

#[test]
fn each_entry_is_applied_to_the_data_before_it() {
    let path = "/1/a".to_owned();
    let v2 = V2Request { method: "PUT".to_owned(), path, ..V2Request::default() };
    // A new leader's entry is empty.
    let log = log(1, &[Vec::new(), v2.encode_to_vec(), put("a"), put("b")], 5);
    let (store, report) = apply(&log, 4).unwrap();
    assert_eq!((report.entries, report.last), (1, Position { index: 5, term: 2 }));
    let view = store.view();
    assert_eq!((view.revision(), view.live_keys()), (Revision(2), 1));
    // Adding the member has used the index before.
    let node = view.v2_get(&Path::new("/a"), false, 0).unwrap().node;
    assert_eq!((node.created_index, view.v2_index()), (2, 2));
}

#[test]
fn a_killed_member_may_not_have_written_its_commit_index() {
    let requests = [put("a"), put("b"), put("c")];
    let (store, report) = apply(&log(3, &requests, 4), 0).unwrap();
    assert_eq!((store.view().live_keys(), report.last), (3, Position { index: 6, term: 2 }));
    assert!(report.members.contains_key(&3));
    // A log that ends before the commit index is damaged.
    let error = apply(&log(1, &requests, 5), 0).unwrap_err();
    assert!(matches!(error, Error::LogEnds { last: 4, committed: 5 }) && error.is_damage());
}

#[test]
fn leases_keep_the_remaining_ttl_of_a_checkpoint() {
    let grant = request(LEASE_GRANT, &LeaseGrantRequest { id: 7, ttl: 1 });
    let checkpoints = vec![LeaseCheckpoint { id: 8, remaining_ttl: 5 }];
    let requests = [
        grant,
        request(LEASE_GRANT, &LeaseGrantRequest { id: 8, ttl: 60 }),
        request(LEASE_CHECKPOINT, &LeaseCheckpointRequest { checkpoints }),
        put("a"),
        request(COMPACTION, &CompactionRequest { revision: 2, physical: false }),
    ];
    let (store, _) = apply(&log(1, &requests, 6), 0).unwrap();
    let view = store.view();
    let lease = |id| view.lease(LeaseId(id)).map(|lease| (lease.ttl, lease.seconds_left()));
    // etcd grants 2 s at least.
    assert_eq!([lease(7), lease(8)], [Some((2, 2)), Some((60, 5))]);
    assert_eq!(view.compacted(), Revision(2));
}

/// Up to version 3.4, etcd's log has the password itself.
#[test]
fn a_password_has_the_same_hash_on_all_members() {
    let user = AuthUserAddRequest {
        name: "ann".to_owned(),
        password: "secret".to_owned(),
        ..AuthUserAddRequest::default()
    };
    let log = log(1, &[request(USER_ADD, &user)], 2);
    let hashes = [0, 1].map(|_| {
        let (store, _) = apply(&log, 0).unwrap();
        store.auth().user("ann").unwrap().password_hash().clone()
    });
    assert_eq!(hashes[0], hashes[1]);
    assert!(bcrypt::verify("secret", str::from_utf8(&hashes[0]).unwrap()).unwrap());
}

#[test]
fn a_changed_password_has_the_hash_that_etcd_has_stored() {
    let stored = |password: &str, hashed: &str, is_before_3_5| {
        // "old" in base64.
        let (name, hashed_password) = ("ann".to_owned(), "b2xk".to_owned());
        let user = AuthUserAddRequest { name: name.clone(), hashed_password, ..Default::default() };
        let (password, hashed_password) = (password.to_owned(), hashed.to_owned());
        let change = AuthUserChangePasswordRequest { name, password, hashed_password };
        let log = log(1, &[request(USER_ADD, &user), request(USER_CHANGE_PASSWORD, &change)], 3);
        let (store, _) = apply_as(&log, 0, is_before_3_5).unwrap();
        String::from_utf8(store.auth().user("ann").unwrap().password_hash().to_vec()).unwrap()
    };
    for (password, hashed, is_before_3_5, expected) in [
        // The user is locked out.
        ("", "", false, ""),
        ("", "bmV3", false, "new"),
        ("", "bmV3", true, "new"),
        ("ignored", "bmV3", false, "new"),
        ("", "bm\r\nV3\n", false, "new"),
        ("", "IR==", false, "!"),
        ("", "not base64", false, "old"),
    ] {
        assert_eq!(stored(password, hashed, is_before_3_5), expected, "{password:?} {hashed:?}");
    }
    assert!(bcrypt::verify("", &stored("", "", true)).unwrap());
}

#[test]
fn unreadable_entries_are_reported() {
    let error = apply(&log(1, &[put("a"), b"\x22\x05".to_vec()], 3), 0).unwrap_err();
    assert!(error.to_string().starts_with("entry 3 of the log: "), "{error}");
}
