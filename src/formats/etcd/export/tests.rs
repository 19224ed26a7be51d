//! Snapshots of small stores, read back and compared with the store.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;

use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::{Index, Revision, Term};
use urd_engine::AllowedJobs;
use urd_proto::authpb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
};
use urd_store::Store;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::history::Identify;
use urd_store::load::Orphans;

use super::*;
use crate::etcd::bolt::live;
use crate::etcd::bolt::read::Database;
use crate::etcd::conversion::{Conversion, ConversionFailure};
use crate::etcd::{restore, snapshot};

struct Feed {
    store: Store,
    index: Index,
}

impl Feed {
    fn new() -> Self {
        Self { store: Store::new(), index: Index(0) }
    }

    fn apply(&mut self, command: &Command) {
        let mut batch = BatchBuilder::default();
        batch.append_command(command);
        let batch = Batch::decode(batch.finish()).expect("own bytes");
        self.index = self.index.next();
        for outcome in self.store.apply(self.index, Term(3), &batch).unwrap() {
            outcome.expect("the request is valid");
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        self.apply(&Command::Put(put(key, value, lease)));
    }

    fn delete(&mut self, key: &[u8]) {
        let key = Bytes::copy_from_slice(key);
        self.apply(&Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() }));
    }

    fn compact(&mut self, revision: i64) {
        self.apply(&Command::Compaction(CompactionRequest { revision, physical: false }));
    }
}

fn put(key: &[u8], value: &[u8], lease: i64) -> PutRequest {
    let key = Bytes::copy_from_slice(key);
    let value = Bytes::copy_from_slice(value);
    PutRequest { key, value, lease, ..PutRequest::default() }
}

/// Exports the whole file, and checks the announced sizes.
fn export(view: View, records: usize) -> Vec<u8> {
    let mut plan = ExportPlan::new(view);
    while !plan.step(records).unwrap() {}
    let mut export = plan.finish();
    let mut file = BytesMut::new();
    let mut remaining = None;
    while let Some(bytes) = export.next_bytes() {
        assert!((1..=CHUNK_BYTES_MAX).contains(&bytes));
        let begin = file.len();
        let after = export.remaining_after_next();
        export.write_next(&mut file).unwrap();
        assert_eq!(file.len() - begin, bytes);
        assert!(remaining.is_none_or(|before| before == after + bytes as u64 || before == 0));
        remaining = Some(after);
    }
    assert_eq!(remaining, Some(0));
    file.to_vec()
}

/// Exports a view, and checks the hash.
fn database(view: &View) -> Database {
    let file = export(view.clone(), usize::MAX);
    assert!(export(view.clone(), 3) == file, "steps of any length make the same file");
    let database = Database::from_bytes(file).expect("a database");
    snapshot::verify(&database).expect("the hash at the end");
    database
}

fn entries(database: &Database, bucket: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let bucket = database.bucket(bucket.as_bytes()).expect("sound").expect("the bucket");
    let entries = bucket.entries().map(|entry| entry.expect("an entry"));
    entries.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

/// The HashKV of an etcd that is restored from a database compacted at `compacted`. Of the changes
/// up to there, those that can still be read count; if no key lives, all except the deletion at
/// `compacted`.
fn hash_kv(database: &Database, compacted: Revision) -> u32 {
    let entries = entries(database, buckets::KEY);
    let change = |key: &[u8]| ChangeKey::decode(key).expect("a change");
    let user_key = |value: &[u8]| buckets::KeyValue::decode(value).expect("a message").key.to_vec();
    let newest: BTreeMap<_, _> =
        entries.iter().map(|(key, value)| (user_key(value), change(key))).collect();
    let has_keys = newest.values().any(|change| !change.is_deletion);
    let counts = |(key, value): &&(Vec<u8>, Vec<u8>)| {
        let change = change(key);
        let can_be_read = !has_keys || newest[&user_key(value)] == change;
        let is_at_the_mark = change.is_deletion && change.main == compacted;
        change.main > compacted || (can_be_read && !is_at_the_mark)
    };
    entries.iter().filter(counts).fold(crc32c::crc32c(b"key"), |hash, (key, value)| {
        crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value)
    })
}

/// After random changes and compactions, the file has the HashKV and the changes of a store that
/// has removed all superseded changes.
#[test]
fn exports_have_the_changes_that_etcd_keeps() {
    for seed in 0..8 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut feed = Feed::new();
        for _ in 0..60 {
            let key = *random.choice([&b"a\0"[..], b"ab", b"\0", b"zz"].iter()).expect("a key");
            match random.u8(..10) {
                0..5 => feed.put(key, &vec![7; random.usize(..3000)], 0),
                5..8 => feed.delete(key),
                8 => {
                    let puts = [key, &b"many"[..], b"more"].map(|key| RequestOp {
                        request: Some(Request::RequestPut(put(key, b"", 0))),
                    });
                    let txn = TxnRequest { success: puts.to_vec(), ..TxnRequest::default() };
                    feed.apply(&Command::Txn(txn));
                }
                _ => {
                    let view = feed.store.publish();
                    if view.compacted() < view.revision() {
                        feed.compact(random.i64(view.compacted().0 + 1..=view.revision().0));
                    }
                }
            }
            // The changes are removed later.
            if random.bool() {
                feed.store.run_compaction();
            }
            let view = feed.store.publish();
            let found = database(&view);
            let expected = view.hash_kv(Revision(0)).unwrap().expect("a hash").hash;
            assert_eq!(hash_kv(&found, view.compacted()), expected, "seed {seed}");
            while !feed.store.run_compaction() {}
            let compacted = database(&feed.store.publish());
            assert_eq!(entries(&found, buckets::KEY), entries(&compacted, buckets::KEY), "{seed}");
        }
    }
}

#[test]
fn large_and_small_changes_are_in_order() {
    let mut feed = Feed::new();
    for number in 0..3000_u32 {
        // Some are longer than a chunk.
        let bytes = if number % 700 == 9 { 1_500_000 } else { number as usize % 300 };
        let key = number.wrapping_mul(2_654_435_761).to_be_bytes();
        feed.put(&key, &vec![number as u8; bytes], 0);
    }
    let view = feed.store.publish();
    let database = database(&view);
    let changes = entries(&database, buckets::KEY);
    assert_eq!(changes.len(), 3000);
    assert_eq!(
        hash_kv(&database, view.compacted()),
        view.hash_kv(Revision(0)).unwrap().expect("a hash").hash
    );
    let values: usize = changes.iter().map(|(key, value)| key.len() + value.len()).sum();
    let waste = database.database_bytes() as f64 / values as f64;
    assert!(waste < 1.05, "the file is {waste} times as long as its changes");
}

/// The announced length is that of the decompressed values, whether they have pages of their own or
/// not.
#[test]
fn compressed_values_are_exported_as_they_came() {
    let mut plain = Feed::new();
    let mut compressed = Feed::new();
    for number in 0..300_usize {
        let lines = (0..number * 7).map(|line| format!("line {} of {number}\n", line * line));
        let put = put(&[number as u8], lines.collect::<String>().as_bytes(), 0);
        let put = Command::Put(put);
        plain.apply(&put);
        compressed.apply(&put.compressed().unwrap_or(put));
    }
    let plain = database(&plain.store.publish());
    let compressed = database(&compressed.store.publish());
    assert_eq!(entries(&plain, buckets::KEY), entries(&compressed, buckets::KEY));
    let growth = compressed.database_bytes() as f64 / plain.database_bytes() as f64;
    assert!(growth < 1.02, "the file is {growth} times as long");
}

#[test]
fn leases_are_in_the_order_of_etcd() {
    let mut feed = Feed::new();
    let ids = [i64::MIN, -5, 1, 700, i64::MAX];
    for id in ids {
        feed.apply(&Command::LeaseGrant(LeaseGrantRequest { id, ttl: 60 }));
    }
    feed.put(b"k", b"v", -5);
    let found = entries(&database(&feed.store.publish()), buckets::LEASE);
    let found: Vec<i64> = found
        .iter()
        .map(|(key, value)| {
            let lease = buckets::EtcdLease::decode(&value[..]).expect("a lease");
            assert_eq!((&key[..], lease.ttl), (&lease.id.to_be_bytes()[..], 60));
            lease.id
        })
        .collect();
    assert_eq!(found, [1, 700, i64::MAX, i64::MIN, -5]);
}

#[test]
fn the_position_equals_that_of_the_view() {
    let mut feed = Feed::new();
    feed.put(b"k", b"v", 0);
    feed.put(b"k", b"w", 0);
    let names = |database: &Database| {
        let entries = entries(database, buckets::META);
        entries
            .into_iter()
            .map(|(key, _)| String::from_utf8(key).expect("text"))
            .collect::<Vec<_>>()
    };
    let before = ["confState", "consistent_index", "term"];
    assert_eq!(names(&database(&feed.store.publish())), before);
    feed.compact(3);
    let database = database(&feed.store.publish());
    let all: BTreeSet<&str> =
        before.into_iter().chain(["finishedCompactRev", "scheduledCompactRev"]).collect();
    assert!(names(&database).iter().eq(all));
    let meta = database.bucket(buckets::META.as_bytes()).expect("sound").expect("the bucket");
    let value = |key| meta.get(key).expect("sound").expect("a value");
    assert_eq!(buckets::number(value(buckets::meta::CONSISTENT_INDEX)), Some(3));
    assert_eq!(buckets::number(value(buckets::meta::TERM)), Some(3));
    let compacted = ChangeKey::decode(value(buckets::meta::FINISHED_COMPACTION));
    assert_eq!(compacted, Some(ChangeKey { main: Revision(3), sub: 0, is_deletion: false }));
    let auth = entries(&database, buckets::AUTH);
    assert_eq!(
        auth,
        [
            (b"authEnabled".to_vec(), vec![0]),
            (b"authRevision".to_vec(), 1_u64.to_be_bytes().to_vec())
        ]
    );
    let users = entries(&database, buckets::AUTH_USERS);
    assert!(users.iter().all(|(_, user)| authpb::User::decode(&user[..]).is_ok()));
}

/// Restores a snapshot of `store`, with `bump` added to the revision.
fn restored(store: &mut Store, bump: u64) -> Store {
    let database = Database::from_bytes(to_bytes(store.publish()).unwrap()).expect("a database");
    let mut restored = restore::build(&database, bump, |_| Ok(())).expect("a store");
    history::restore(&database, &mut restored).expect("a history");
    restored
}

#[test]
fn restored_and_converted_data_take_no_more_space_than_their_source() {
    let mut feed = Feed::new();
    let document: String = (0..20_000).map(|number| format!("{{\"port\":{number}}}")).collect();
    let plain_bytes = 2000 * 5000 + document.len() as u64;
    // More changes than the loader compresses at a time.
    let short_values = document.as_bytes().windows(2000).take(5000);
    for (number, value) in short_values.chain([document.as_bytes()]).enumerate() {
        let (key, value) = (number.to_string().into(), value.to_vec().into());
        let request = PutRequest { key, value, ..PutRequest::default() };
        let request = urd_store::compressed::put(&request).expect("it shrinks");
        feed.apply(&Command::CompressedPut(request));
    }
    let source = feed.store.publish();
    let source_bytes = source.snapshot().bytes_in_use();
    assert!(source_bytes < plain_bytes / 2, "{source_bytes}");
    let database = Database::from_bytes(to_bytes(source.clone()).unwrap()).expect("a database");
    let converted = Conversion::new(Orphans::default()).finish(&database).expect("a store");
    for mut copy in [restore::read(&database).expect("a store"), converted] {
        let copy = copy.publish();
        assert_eq!(copy.hash_kv(Revision(0)).unwrap(), source.hash_kv(Revision(0)).unwrap());
        let bytes = copy.snapshot().bytes_in_use();
        assert!(bytes <= source_bytes, "{bytes} of {source_bytes}");
    }
}

#[test]
fn a_restore_branches_where_the_snapshot_was_taken() {
    let mut feed = Feed::new();
    feed.put(b"a", b"1", 0);
    assert_eq!(restored(&mut feed.store, 0).members().history(), None);

    let first =
        ClusterHistory::new(Origin(7), Timeline(1)).branch(Timeline(2), Index(1), Revision(1));
    feed.store.restore_history(&first).unwrap();
    feed.put(b"a", b"2", 0);
    let mut store = restored(&mut feed.store, 1000);
    store.begin_cluster(&[]).unwrap();
    let expected = first.branch(Timeline::PENDING, Index(2), Revision(3));
    assert_eq!(store.members().history(), Some(&expected));
    assert_eq!(restored(&mut store, 0).members().history(), Some(&expected), "it has never run");
}

#[test]
fn a_snapshot_keeps_the_gaps_and_the_revision_of_the_last_write() {
    let mut feed = Feed::new();
    feed.store.restore_history(&ClusterHistory::new(Origin(7), Timeline(1))).unwrap();
    feed.put(b"a", b"1", 0);
    feed.store.begin_cluster(&[]).unwrap();
    feed.apply(&Command::Identify(Identify::default().with_time(std::time::Duration::ZERO)));
    assert!(restored(&mut feed.store, 1000).gaps().is_empty(), "a bump replaces them");
    let pass = Command::Identify(Identify::passing_gap());
    let write = Command::Put(put(b"a", b"2", 0));
    for command in [Command::Identify(Identify::default()), pass, write] {
        feed.apply(&command);
        let copy = restored(&mut feed.store, 0);
        let revision = feed.store.view().last_written_revision();
        assert_eq!((copy.revision(), copy.gaps()), (revision, feed.store.gaps()));
        assert_eq!(copy.view().hash_kv(revision), feed.store.view().hash_kv(revision));
    }
}

/// Adds the next changes of the store's database to `conversion`. Returns false if the conversion
/// had to begin again.
fn convert_changes(conversion: &mut Conversion, view: &View, bytes: usize) -> bool {
    let copied = conversion.read(&database(view), bytes).expect("a sound database");
    match conversion.add(&copied) {
        Ok(()) => true,
        Err(ConversionFailure::Outdated(orphans)) => {
            *conversion = Conversion::new(orphans);
            false
        }
        Err(ConversionFailure::Invalid(error)) => panic!("{error}"),
    }
}

#[test]
fn a_conversion_beside_writes_and_compactions_has_the_keys_of_the_last_database() {
    let mut restarts = 0;
    let mut finished = 0;
    for seed in 0..60 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut feed = Feed::new();
        let mut conversion = Conversion::new(Orphans::default());
        feed.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }));
        for _ in 0..80 {
            let key = [random.u8(b'a'..b'g')];
            let view = feed.store.publish();
            match random.u8(..20) {
                0..9 => feed.put(&key, b"value", 7 * random.i64(0..2)),
                9..13 => feed.delete(&key),
                13 if view.revision() > view.compacted().max(Revision(1)) => {
                    feed.compact(random.i64(view.compacted().0.max(1) + 1..=view.revision().0));
                    feed.store.publish();
                    while !feed.store.run_compaction() {}
                }
                _ => {
                    restarts +=
                        u32::from(!convert_changes(&mut conversion, &view, random.usize(..300)));
                    let wanted = AllowedJobs {
                        compact_until: conversion.compactable(),
                        ..AllowedJobs::default()
                    };
                    if let Some(job) = conversion.engine().next_job(wanted) {
                        conversion.engine().finish(job.compact()).expect("sound data");
                    }
                }
            }
        }
        let view = feed.store.publish();
        let Ok(store) = conversion.finish(&database(&view)) else { continue };
        finished += 1;
        assert_eq!(store.check(), [], "seed {seed}");
        assert_eq!(
            store.view().hash_kv(Revision(0)).unwrap(),
            view.hash_kv(Revision(0)).unwrap(),
            "seed {seed}"
        );
        assert_eq!(store.view().live_keys(), view.live_keys(), "seed {seed}");
    }
    assert!(restarts > 10 && finished > 30, "{restarts} restarts, {finished} finished");
}

#[test]
fn a_read_of_a_running_etcd_counts_only_if_no_transaction_has_ended_meanwhile() {
    let mut feed = Feed::new();
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut commit = || {
        (0..100).for_each(|_| feed.put(b"key", &[1; 100], 0));
        let bytes = export(feed.store.publish(), usize::MAX);
        file.as_file().write_all_at(&bytes, 0).expect("written");
    };
    commit();
    let revision = |database: &Database| restore::position(database).map(|it| it.revision);
    assert_eq!(live::read(file.path(), revision).expect("sound"), Some(Revision(101)));
    let overtaken = live::read(file.path(), |database| {
        commit();
        revision(database)
    });
    assert_eq!(overtaken.expect("errors of such a read do not count"), None);
}
