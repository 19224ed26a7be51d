//! Power cuts during the installation of a snapshot, after which the log restarts.
//!
//! The next start must find the old store or the new one, and after the new one no entry of the old
//! log.

use std::cell::Cell;

use raft::eraftpb::{Entry, HardState, Message};
use urd_base::ids::{Index, Revision, Term};
use urd_engine::{EngineImport, StagedStore};
use urd_store::HashKv;
use urd_wal::Recovered;

use super::*;
use crate::raft::{entry, received_snapshot};

const SEGMENT_BYTES: u32 = 16 * BLOCK;
/// The entries up to this index are committed and the same in both histories.
const COMMON: u64 = 12;
/// Index of the receiver's checkpoint.
const CHECKPOINT: u64 = 10;
/// The receiver's last entry.
const LAST: u64 = 30;
const OLD_TERM: u64 = 2;
const NEW_TERM: u64 = 5;

fn entry_of(index: u64, term: u64) -> Entry {
    // The histories put different keys.
    let key = u32::try_from(index + 1000 * term).unwrap();
    Entry { index, term, data: put(key), ..Entry::default() }
}

fn old_history(from: u64, to: u64) -> Vec<Entry> {
    (from..=to).map(|index| entry_of(index, OLD_TERM)).collect()
}

fn new_history(from: u64, to: u64) -> Vec<Entry> {
    let term = |index| if index <= COMMON { OLD_TERM } else { NEW_TERM };
    (from..=to).map(|index| entry_of(index, term(index))).collect()
}

fn store_of(entries: Vec<Entry>) -> Store {
    let mut store = Store::new();
    for entry in entries {
        replay::apply(&mut store, entry).unwrap();
    }
    store.set_members(&[1, 2, 3].map(|id| Member { id, ..Member::default() })).unwrap();
    store.publish();
    store
}

async fn open_log(disk: &MemoryDisk, start: u64) -> (Log<MemoryDisk>, Recovered) {
    let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: start };
    Log::open(disk.clone(), options).await.unwrap()
}

async fn append(log: &mut Log<MemoryDisk>, term: u64, commit: u64, entries: &[Entry]) {
    let hard_state = HardState { term, vote: 3, commit, ..HardState::default() };
    let heads: Vec<_> = entries.iter().map(entry::encode_head).collect();
    let records: Vec<_> = entries
        .iter()
        .zip(&heads)
        .map(|(entry, head)| urd_wal::NewEntry { index: entry.index, payload: [head, &entry.data] })
        .collect();
    let write = log.append(Some(&entry::encode_hard_state(&hard_state)), &records).unwrap();
    let completed = write.done.await.unwrap();
    log.finish_write(completed);
}

/// The receiver's disk: a checkpoint, and a log with later entries.
fn receiver() -> MemoryDisk {
    let disk = MemoryDisk::new(BLOCK);
    block_on(async {
        let mut store = Store::new();
        for entry in old_history(1, CHECKPOINT) {
            replay::apply(&mut store, entry).unwrap();
        }
        store.write_checkpoint(&disk).await.unwrap();
        let (mut log, _) = open_log(&disk, 1).await;
        append(&mut log, OLD_TERM, COMMON, &old_history(1, LAST)).await;
        log.close().await.unwrap();
    });
    disk
}

/// A snapshot at `index`.
struct Snapshot {
    index: u64,
    chunks: Vec<Vec<u8>>,
    hash: HashKv,
}

impl Snapshot {
    fn new(index: u64) -> Snapshot {
        Snapshot::of(&store_of(new_history(1, index)), index)
    }

    fn of(store: &Store, index: u64) -> Snapshot {
        let view = store.view();
        let mut export = view.export();
        let chunks = std::iter::from_fn(|| export.next_chunk().unwrap()).collect();
        Snapshot { index, chunks, hash: view.hash_kv(Revision(0)).unwrap().unwrap() }
    }
}

/// Installs a snapshot as a member does it, and appends three entries. `done` counts the durable
/// ones.
async fn install(disk: MemoryDisk, snapshot: &Snapshot, done: &Cell<u64>) {
    let index = snapshot.index;
    let (mut log, _) = open_log(&disk, 2).await;
    // The leader's term is durable first.
    append(&mut log, NEW_TERM, COMMON, &[]).await;
    let mut import = EngineImport::begin(disk.clone()).await.unwrap();
    for chunk in &snapshot.chunks {
        import = import.write(chunk).await.unwrap();
    }
    let incoming = import.finish().await.unwrap();
    drop(incoming.install().await.unwrap());
    log.restart(index);
    append(&mut log, NEW_TERM, index, &[]).await;
    for entry in new_history(index + 1, index + 3) {
        append(&mut log, NEW_TERM, index, std::slice::from_ref(&entry)).await;
        done.set(done.get() + 1);
    }
}

/// Starts the member. Returns whether it has the snapshot.
fn start(disk: &MemoryDisk, snapshot: &Snapshot, old: &HashKv) -> (TestDriver, bool) {
    let store = Store::open(block_on(urd_engine::open(disk)).unwrap()).unwrap();
    let is_new = store.applied() != Index(CHECKPOINT);
    let (log, recovered) = block_on(open_log(disk, 3));
    let mut driver = TestDriver::open(&options_of(3), log, &recovered, store).unwrap();
    let (hash, commit) = if is_new { (&snapshot.hash, snapshot.index) } else { (old, COMMON) };
    assert_eq!(driver.publish().hash_kv(Revision(0)).unwrap().unwrap(), *hash);
    assert_eq!(
        (driver.node().committed(), driver.publish().applied()),
        (Index(commit), Index(commit))
    );
    if is_new {
        assert_eq!(driver.node().term(), Term(NEW_TERM));
    }
    (driver, is_new)
}

/// The entries in the log after `index`.
fn entries_after(driver: &mut TestDriver, index: u64) -> Vec<Entry> {
    let log = driver.log();
    let last = log.last_index();
    let mut entries = Vec::new();
    let from = log.first_index().max(index + 1);
    replay::for_each_entry(&log.entries(), from, last, |entry| {
        entries.push(entry);
        Ok::<_, Fatal>(())
    })
    .unwrap();
    entries
}

#[test]
fn a_power_cut_leaves_the_old_store_or_the_new_one() {
    let old = store_of(old_history(1, COMMON)).view().hash_kv(Revision(0)).unwrap().unwrap();
    let before = receiver();
    // Before the last entry of the receiver's log, at that entry, and after it.
    for index in [20, LAST, 60] {
        let snapshot = Snapshot::new(index);
        let done = Cell::new(0);
        let whole = before.copy();
        block_on(install(whole.clone(), &snapshot, &done));
        let operations = whole.operations();
        assert_eq!((start(&whole, &snapshot, &old).1, done.get()), (true, 3));
        let mut old_found = 0;
        let mut new_found = 0;
        for cut in 0..operations {
            for survival in [Survival::None, Survival::All, Survival::Sectors] {
                let disk = before.copy();
                let done = Cell::new(0);
                disk.crash_at(cut);
                let installed = install(disk.clone(), &snapshot, &done);
                assert!(unless_crashed(&disk, installed).is_none());
                let disk = disk.after_crash(survival, cut);
                let (mut driver, is_new) = start(&disk, &snapshot, &old);
                if is_new {
                    expect_new(&disk, driver, &snapshot, &old, done.get());
                    new_found += 1;
                } else {
                    assert_eq!(done.get(), 0);
                    assert_eq!(entries_after(&mut driver, 0), old_history(1, LAST));
                    old_found += 1;
                }
            }
        }
        assert!(old_found > 10 && new_found > 10, "{old_found} old, {new_found} new");
    }
}

/// The log contains the durable entries of the new history and no others, also after further
/// writes.
fn expect_new(
    disk: &MemoryDisk,
    mut driver: TestDriver,
    snapshot: &Snapshot,
    old: &HashKv,
    done: u64,
) {
    let index = snapshot.index;
    let found = entries_after(&mut driver, index);
    let last = index + found.len() as u64;
    assert!(found.len() as u64 >= done, "{done} durable");
    assert_eq!(found, new_history(index + 1, last));
    assert_eq!(driver.log().last_index(), last);
    block_on(append(driver.log(), NEW_TERM, index, &new_history(last + 1, last + 2)));
    drop(driver);
    let (mut driver, _) = start(disk, snapshot, old);
    assert_eq!(entries_after(&mut driver, index), new_history(index + 1, last + 2));
}

/// The vote in the hard state belongs to the earlier term.
#[test]
fn a_later_term_of_the_store_replaces_term_and_vote() {
    let disk = receiver();
    let store = store_of(new_history(1, 20));
    let (log, _) = block_on(open_log(&disk, 2));
    let recorded = HardState { term: 4, vote: 3, commit: COMMON, ..HardState::default() };
    let hard_state = |state: &HardState| {
        replay::hard_state(&log.entries(), Some(&entry::encode_hard_state(state)), &store)
    };
    let found = hard_state(&recorded).unwrap();
    assert_eq!((found.term, found.vote, found.commit), (NEW_TERM, 0, 20));
    let recorded = HardState { term: NEW_TERM, ..recorded };
    let found = hard_state(&recorded).unwrap();
    assert_eq!((found.term, found.vote, found.commit), (NEW_TERM, 3, 20));
    assert!(!replay::follows(&log.entries(), &store).unwrap());
    // The log's entry at the commit index is of another history, so it was not committed.
    let recorded = HardState { commit: 20, ..recorded };
    assert!(matches!(hard_state(&recorded), Err(Fatal::Gap { what: "the commit index", .. })));
}

async fn receive(disk: &MemoryDisk, snapshot: &Snapshot) -> StagedStore<MemoryDisk> {
    let mut import = EngineImport::begin(disk.clone()).await.unwrap();
    for chunk in &snapshot.chunks {
        import = import.write(chunk).await.unwrap();
    }
    import.finish().await.unwrap()
}

fn announced(index: u64, term: u64, voters: &[u64]) -> Message {
    let mut announcement = Message::default();
    let metadata = announcement.mut_snapshot().mut_metadata();
    metadata.index = index;
    metadata.term = term;
    metadata.mut_conf_state().voters = voters.to_vec();
    announcement
}

#[test]
fn a_received_snapshot_is_verified() {
    let snapshot = Snapshot::new(60);
    let disk = MemoryDisk::new(BLOCK);
    let incoming = block_on(receive(&disk, &snapshot));
    let verify = |announcement| block_on(received_snapshot::verify(&incoming, &announcement));
    assert_eq!(verify(announced(60, NEW_TERM, &[1, 2, 3])), Ok(()));
    for other in [
        announced(61, NEW_TERM, &[1, 2, 3]),
        announced(60, NEW_TERM + 1, &[1, 2, 3]),
        announced(60, NEW_TERM, &[1, 2]),
    ] {
        assert!(verify(other.clone()).is_err(), "{other:?}");
    }
    let store = Store::open(block_on(incoming.open_staged()).unwrap()).unwrap();
    assert_eq!(store.check(), []);
    assert_eq!(store.view().hash_kv(Revision(0)).unwrap().unwrap(), snapshot.hash);
}

#[test]
fn a_received_snapshot_with_an_unreadable_record_is_refused() {
    // A lease, a lease without numbers, and a table that does not exist.
    let lease = |table| [table, 0x80, 0, 0, 0, 0, 0, 0, 7];
    for (key, value, is_sound) in
        [(lease(0x00), &[9, 0, 1][..], true), (lease(0x00), &[], false), (lease(0xF0), &[], false)]
    {
        let mut store = store_of(new_history(1, 60));
        store.insert_raw(&key, value).unwrap();
        store.publish();
        let disk = MemoryDisk::new(BLOCK);
        let incoming = block_on(receive(&disk, &Snapshot::of(&store, 60)));
        let announcement = announced(60, NEW_TERM, &[1, 2, 3]);
        let verified = block_on(received_snapshot::verify(&incoming, &announcement));
        if is_sound {
            assert_eq!(verified, Ok(()));
        } else {
            assert!(verified.unwrap_err().ends_with("is not readable"));
        }
    }
}

#[test]
fn an_entry_with_a_lower_term_is_not_applied() {
    let mut store = store_of(old_history(1, 5));
    let error = replay::apply(&mut store, entry_of(6, OLD_TERM - 1)).unwrap_err();
    assert!(error.to_string().contains("entry 6 cannot be applied: its term is lower"), "{error}");
}

#[test]
fn a_log_that_restarted_after_the_checkpoint_is_refused() {
    let disk = receiver();
    let before = disk.copy();
    block_on(install(disk.clone(), &Snapshot::new(60), &Cell::new(0)));
    let engine = block_on(urd_engine::open(&before)).unwrap();
    let (log, recovered) = block_on(open_log(&disk, 3));
    let opened = TestDriver::open(&options_of(3), log, &recovered, Store::open(engine).unwrap());
    assert!(matches!(opened, Err(Fatal::Gap { first: 61, .. })));
}

#[test]
fn an_offline_replay_ignores_entries_of_another_history() {
    let disk = receiver();
    let offline = block_on(Offline::open(disk)).unwrap();
    let mut store = store_of(new_history(1, 20));
    replay::replay_all(&offline.entries(), Index(LAST), MemberId(3), &mut store).unwrap();
    assert_eq!(store.applied(), Index(20));
    let mut store = store_of(old_history(1, 20));
    replay::replay_all(&offline.entries(), Index(LAST), MemberId(3), &mut store).unwrap();
    assert_eq!(store.applied(), Index(LAST));
    // With other voters, entries after the commit index may be replaced.
    let mut store = store_of(old_history(1, 20));
    replay::replay_all(&offline.entries(), Index(25), MemberId(3), &mut store).unwrap();
    assert_eq!(store.applied(), Index(25));
}
