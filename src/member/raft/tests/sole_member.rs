//! A sole member with its disk in memory: when it acknowledges puts, and what it has after restarts
//! and power cuts.

mod observer;
mod snapshots;

use std::pin::pin;

use bytes::Bytes;
use futures_lite::future::{block_on, poll_once};
use urd_base::error::Unavailable;
use urd_base::ids::{Index, MemberId, Revision};
use urd_base::limits;
use urd_engine::{AllowedJobs, JobKind};
use urd_proto::etcdserverpb::{Member, PutRequest, RangeRequest};
use urd_store::Store;
use urd_store::command::{BatchBuilder, Command};
use urd_wal::disk::memory::{MemoryDisk, Survival};
use urd_wal::{Log, Offline};

use crate::raft::driver::writes::SYNC_MARKER_TICKS;
use crate::raft::{Driver, DriverOptions, DriverOutput, Fatal, Flow, PendingLogWrite, replay};

const BLOCK: u32 = 4096;
const SEGMENT_BYTES: u32 = 256 << 10;

type TestDriver = Driver<MemoryDisk, u32, u32>;

fn first() -> Member {
    Member { id: 1, ..Member::default() }
}

/// The first store of a new cluster.
fn first_store() -> Store {
    let mut store = Store::new();
    store.bootstrap(&[first()]).unwrap();
    store
}

fn options_of(start: u64) -> DriverOptions {
    DriverOptions {
        member: MemberId(1),
        election_ticks: 10,
        pre_vote: true,
        has_priority_zero: false,
        force_new_cluster: false,
        start_id: start,
        request_ticks: 50,
        window_bytes: limits::WINDOW_BYTES_MAX,
        window_entries: limits::WINDOW_ENTRIES_MAX,
        catch_up: crate::raft::CatchUpLimits::of_entries(limits::CATCH_UP_ENTRIES_MAX),
        flow: Flow::default(),
    }
}

fn open(disk: &MemoryDisk, start: u64) -> TestDriver {
    let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: start };
    let (log, recovered) = block_on(super::open_log(disk, options));
    let mut driver = Driver::open(&options_of(start), log, &recovered, first_store()).unwrap();
    driver.campaign_if_alone().unwrap();
    driver
}

fn leader(disk: &MemoryDisk, start: u64) -> TestDriver {
    let mut driver = open(disk, start);
    settle(&mut driver);
    assert!(driver.node().leads());
    driver
}

fn put(key: u32) -> Bytes {
    let mut batch = BatchBuilder::default();
    let key = Bytes::from(format!("key {key:04}"));
    batch.append_command(&Command::Put(PutRequest {
        value: key.clone(),
        key,
        ..PutRequest::default()
    }));
    batch.finish()
}

/// The effects of one step of the driver. `None` if it had nothing to do.
fn advance(driver: &mut TestDriver) -> Option<DriverOutput<u32, u32>> {
    let mut output = DriverOutput::default();
    driver.advance(&mut output).unwrap().then_some(output)
}

/// Advances the driver and completes its writes until nothing is left to do.
fn settle(driver: &mut TestDriver) -> Vec<DriverOutput<u32, u32>> {
    let mut outputs = Vec::new();
    while let Some(mut output) = advance(driver) {
        if let Some(write) = output.write.take() {
            complete(driver, write);
        }
        outputs.push(output);
    }
    outputs
}

fn complete(driver: &mut TestDriver, write: PendingLogWrite) {
    let messages = driver.write_completed(block_on(write.done).unwrap());
    assert!(messages.is_empty(), "there is no other member");
}

fn acknowledged(outputs: &[DriverOutput<u32, u32>]) -> Vec<u32> {
    outputs.iter().flat_map(|output| &output.outcomes).map(|(proposal, _)| *proposal).collect()
}

/// Checks that the keys are consecutive from 0 on. Returns their number.
fn keys(driver: &mut TestDriver) -> u32 {
    let all = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    let found = driver.publish().range(&all).unwrap().unwrap().kvs;
    for (expected, kv) in found.iter().enumerate() {
        assert_eq!(kv.key, format!("key {expected:04}"));
        assert_eq!(kv.value, kv.key);
        assert_eq!(kv.mod_revision, i64::try_from(expected).unwrap() + 2);
    }
    u32::try_from(found.len()).unwrap()
}

#[test]
fn a_put_is_acknowledged_once_its_write_is_durable() {
    let mut driver = leader(&MemoryDisk::new(BLOCK), 1);
    driver.propose(put(0), 0).unwrap();
    let output = advance(&mut driver).unwrap();
    assert!(output.outcomes.is_empty());
    let write = output.write.unwrap();
    assert!(advance(&mut driver).is_none_or(|output| output.outcomes.is_empty()));
    assert_eq!(driver.publish().revision(), Revision(1));
    complete(&mut driver, write);
    assert_eq!(acknowledged(&settle(&mut driver)), [0]);
    assert_eq!(driver.publish().revision(), Revision(2));
}

#[test]
fn puts_are_acknowledged_in_order_when_writes_complete_out_of_order() {
    let mut driver = leader(&MemoryDisk::new(BLOCK), 1);
    let mut writes = Vec::new();
    for proposal in 0..3 {
        driver.propose(put(proposal), proposal).unwrap();
        while let Some(output) = advance(&mut driver) {
            assert!(output.outcomes.is_empty());
            writes.extend(output.write);
        }
    }
    assert_eq!(writes.len(), 3, "several writes are in flight");
    let mut writes = writes.into_iter();
    let first = writes.next().unwrap();
    let second = writes.next().unwrap();
    let third = writes.next().unwrap();
    complete(&mut driver, third);
    assert!(acknowledged(&settle(&mut driver)).is_empty());
    complete(&mut driver, first);
    assert_eq!(acknowledged(&settle(&mut driver)), [0]);
    complete(&mut driver, second);
    assert_eq!(acknowledged(&settle(&mut driver)), [1, 2]);
}

#[test]
fn a_read_sees_puts_that_were_acknowledged_before_it() {
    let mut driver = leader(&MemoryDisk::new(BLOCK), 1);
    driver.propose(put(0), 0).unwrap();
    settle(&mut driver);
    driver.read_index(vec![7, 8]).unwrap();
    let outputs = settle(&mut driver);
    let released: Vec<u32> =
        outputs.iter().flat_map(|output| output.released_reads.clone()).collect();
    assert_eq!(released, [7, 8]);
    assert_eq!(driver.publish().revision(), Revision(2));
}

#[test]
fn entries_after_the_apply_limit_are_held_back() {
    let disk = MemoryDisk::new(BLOCK);
    let mut driver = leader(&disk, 1);
    driver.propose(put(0), 0).unwrap();
    settle(&mut driver);
    let applied = driver.publish().applied();
    driver.apply_queue().set_limit(Index(applied.0 + 1));
    for proposal in 1..4 {
        driver.propose(put(proposal), proposal).unwrap();
    }
    driver.read_index(vec![7]).unwrap();
    let outputs = settle(&mut driver);
    assert_eq!(driver.node().committed(), Index(applied.0 + 3), "the limit does not stop commits");
    assert_eq!(acknowledged(&outputs), [1]);
    assert_eq!((driver.pending_proposals(), keys(&mut driver)), (2, 2));
    assert_eq!(driver.publish().applied(), Index(applied.0 + 1));
    let held: Vec<(u64, Bytes)> = driver
        .node()
        .entries_after(driver.applied())
        .into_iter()
        .map(|(index, _, batch)| (index.0, batch))
        .collect();
    assert_eq!(held, [(applied.0 + 2, put(2)), (applied.0 + 3, put(3))]);

    // A new read must see the committed entries that are held back.
    driver.read_index(vec![8]).unwrap();
    let outputs = settle(&mut driver);
    assert!(
        acknowledged(&outputs).is_empty()
            && outputs.iter().all(|output| output.released_reads.is_empty())
    );

    driver.apply_queue().set_limit(Index(applied.0 + 2));
    assert_eq!(acknowledged(&settle(&mut driver)), [2]);
    driver.apply_queue().set_limit(Index(u64::MAX));
    let outputs = settle(&mut driver);
    assert_eq!(acknowledged(&outputs), [3]);
    let released: Vec<u32> =
        outputs.iter().flat_map(|output| output.released_reads.clone()).collect();
    assert!(released.contains(&8), "{released:?}");
    assert_eq!((driver.pending_proposals(), keys(&mut driver)), (0, 4));
    assert!(driver.node().entries_after(driver.applied()).is_empty());

    // After a crash, the next start applies the entries that were held back.
    let applied = driver.publish().applied();
    driver.apply_queue().set_limit(applied);
    driver.propose(put(4), 4).unwrap();
    assert!(acknowledged(&settle(&mut driver)).is_empty());
    assert_eq!(keys(&mut driver), 4);
    drop(driver);
    assert_eq!(keys(&mut leader(&disk, 2)), 5);
}

#[test]
fn a_read_fails_without_a_leader() {
    let mut driver = open(&MemoryDisk::new(BLOCK), 1);
    let (unavailable, readers) = driver.read_index(vec![7]).unwrap_err();
    assert_eq!((unavailable, readers), (Unavailable::NoLeader, vec![7]));
    settle(&mut driver);
    driver.propose(put(0), 0).unwrap();
}

#[test]
fn acknowledged_puts_survive_restarts() {
    let disk = MemoryDisk::new(BLOCK);
    let mut proposals = 0;
    for start in 1..6 {
        let mut driver = leader(&disk, start);
        assert_eq!(keys(&mut driver), proposals);
        for proposal in proposals..proposals + 20 {
            driver.propose(put(proposal), proposal).unwrap();
            assert_eq!(acknowledged(&settle(&mut driver)), [proposal]);
        }
        proposals += 20;
        block_on(driver.close()).unwrap();
    }
}

/// Cuts the power after each disk operation. Different parts of the unsynced data survive.
#[test]
fn acknowledged_puts_survive_power_cuts() {
    let operations = {
        let disk = MemoryDisk::new(BLOCK);
        run_until_crash(&disk);
        disk.operations()
    };
    assert!(operations > 20, "{operations} operations are too few");
    for crash in 1..=operations {
        let disk = MemoryDisk::new(BLOCK);
        disk.crash_at(crash);
        let acknowledged = run_until_crash(&disk);
        for survival in Survival::ALL {
            let survivor = disk.after_crash(survival, crash);
            let mut driver = leader(&survivor, 2);
            let found = keys(&mut driver);
            assert!(
                found >= acknowledged,
                "crash at operation {crash}, {survival:?}: {acknowledged} acknowledged, {found} found"
            );
        }
    }
}

/// Opens a member with its log and its checkpoint. `None` if the disk crashes first.
fn open_both(disk: &MemoryDisk, start: u64) -> Option<Result<TestDriver, Fatal>> {
    let opened = unless_crashed(disk, urd_engine::open(disk))?.unwrap();
    let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: start };
    let (log, recovered) = unless_crashed(disk, super::open_log(disk, options))?;
    let mut store = Store::open(opened).unwrap();
    if store.statistics().checkpoint == 0 {
        store.bootstrap(&[first()]).unwrap();
    }
    let driver = Driver::open(&options_of(start), log, &recovered, store).map(|mut driver| {
        driver.campaign_if_alone().unwrap();
        driver
    });
    Some(driver)
}

/// Proposes `puts` puts until the disk crashes, and writes a checkpoint after every tenth one.
/// Returns the number of acknowledged keys.
fn run_with_checkpoints(disk: &MemoryDisk, start: u64, from: u32, puts: u32) -> u32 {
    let Some(driver) = open_both(disk, start) else { return from };
    let mut driver = driver.unwrap();
    let mut count = from;
    let mut proposed = from;
    loop {
        if settle_unless_crashed(disk, &mut driver, &mut count).is_none() {
            return count;
        }
        if proposed % 10 == 9 && !driver.store().engine().is_job_running(JobKind::Checkpoint) {
            let Some(written) = unless_crashed(disk, driver.write_checkpoint(disk)) else {
                return count;
            };
            written.unwrap();
        }
        if let Some(prepare) = driver.log().prepare() {
            let Some(prepared) = unless_crashed(disk, prepare.run()) else { return count };
            driver.log().finish_preparation(prepared).unwrap();
        }
        if proposed == from + puts {
            return count;
        }
        driver.propose(put(proposed), proposed).unwrap();
        proposed += 1;
    }
}

#[test]
fn acknowledged_puts_survive_power_cuts_during_checkpoints() {
    let operations = {
        let disk = MemoryDisk::new(BLOCK);
        assert_eq!(run_with_checkpoints(&disk, 1, 0, 22), 22);
        disk.operations()
    };
    assert!(operations > 40, "{operations} operations are too few");
    for crash in 1..=operations {
        let disk = MemoryDisk::new(BLOCK);
        disk.crash_at(crash);
        let acknowledged = run_with_checkpoints(&disk, 1, 0, 22);
        for survival in Survival::ALL {
            let survivor = disk.after_crash(survival, crash);
            let driver = open_both(&survivor, 2).unwrap();
            let mut driver = driver.unwrap();
            settle(&mut driver);
            let found = keys(&mut driver);
            assert!(
                found >= acknowledged,
                "crash at operation {crash}, {survival:?}: {acknowledged} acknowledged, {found} found"
            );
            drop(driver);
            assert_eq!(run_with_checkpoints(&survivor, 3, found, 12), found + 12);
        }
    }
}

#[test]
fn a_restart_needs_the_checkpoint_and_the_rest_of_the_log() {
    let disk = MemoryDisk::new(BLOCK);
    let large = |proposal: u32| {
        let mut batch = BatchBuilder::default();
        let key = Bytes::from(format!("key {proposal:04}"));
        let value = Bytes::from(vec![7; 40_000]);
        batch.append_command(&Command::Put(PutRequest { key, value, ..PutRequest::default() }));
        batch.finish()
    };
    let driver = open_both(&disk, 1).unwrap();
    let mut driver = driver.unwrap();
    for proposal in 0..40 {
        if let Some(prepare) = driver.log().prepare() {
            let prepared = block_on(prepare.run());
            driver.log().finish_preparation(prepared).unwrap();
        }
        settle(&mut driver);
        driver.propose(large(proposal), proposal).unwrap();
        assert_eq!(acknowledged(&settle(&mut driver)), [proposal]);
    }
    assert_eq!(
        driver.log_since_checkpoint().entries,
        41,
        "the new leader's empty entry and the puts"
    );
    driver.publish();
    let written = block_on(
        driver
            .next_job(AllowedJobs { checkpoint: true, ..AllowedJobs::default() })
            .unwrap()
            .run(&disk),
    );
    assert_eq!(driver.log_since_checkpoint().entries, 0);
    let before = driver.log().first_index();
    driver.finish_job(written).unwrap();
    assert_eq!((before, driver.log().first_index()), (2, 43));
    while let Some(prepare) = driver.log().prepare() {
        let prepared = block_on(prepare.run());
        driver.log().finish_preparation(prepared).unwrap();
    }
    drop(driver);

    let driver = open_both(&disk.copy(), 2).unwrap();
    let mut driver = driver.unwrap();
    settle(&mut driver);
    assert_eq!(driver.publish().revision(), Revision(41));

    let alone = disk.copy();
    let is_log = |name: &String| name.ends_with(".segment");
    for name in alone.names().into_iter().filter(|name| !is_log(name)) {
        alone.take(&name);
    }
    let driver = open_both(&alone, 2).unwrap();
    assert!(matches!(driver, Err(Fatal::Gap { .. })));
    let alone = disk.copy();
    for name in alone.names().into_iter().filter(is_log) {
        alone.take(&name);
    }
    let driver = open_both(&alone, 2).unwrap();
    assert!(matches!(driver, Err(Fatal::Gap { .. })));
}

/// The result of `work`, or `None` if the disk crashes: then its operations never complete.
fn unless_crashed<T>(disk: &MemoryDisk, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    loop {
        match block_on(poll_once(work.as_mut())) {
            Some(result) => return Some(result),
            None if disk.crashed() => return None,
            None => {}
        }
    }
}

/// Advances the driver and completes its writes. Adds the number of acknowledged puts to `count`.
fn settle_unless_crashed(
    disk: &MemoryDisk,
    driver: &mut TestDriver,
    count: &mut u32,
) -> Option<()> {
    while let Some(output) = advance(driver) {
        *count += u32::try_from(output.outcomes.len()).unwrap();
        if let Some(write) = output.write {
            let completed = unless_crashed(disk, write.done)?;
            driver.write_completed(completed.unwrap());
        }
    }
    Some(())
}

/// Proposes twenty puts until the disk crashes. Returns the number of acknowledged ones.
fn run_until_crash(disk: &MemoryDisk) -> u32 {
    let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: 1 };
    let Some((log, recovered)) = unless_crashed(disk, super::open_log(disk, options)) else {
        return 0;
    };
    let mut driver = TestDriver::open(&options_of(1), log, &recovered, first_store()).unwrap();
    driver.campaign_if_alone().unwrap();
    let mut count = 0;
    let mut proposed = 0;
    loop {
        if settle_unless_crashed(disk, &mut driver, &mut count).is_none() {
            return count;
        }
        if proposed == 20 {
            return count;
        }
        driver.propose(put(proposed), proposed).unwrap();
        proposed += 1;
    }
}

#[test]
fn an_offline_replay_gives_the_same_store_as_a_restart() {
    let disk = MemoryDisk::new(BLOCK);
    let mut driver = leader(&disk, 1);
    for proposal in 0..20 {
        driver.propose(put(proposal), proposal).unwrap();
        settle(&mut driver);
    }
    let hash = driver.publish().hash_kv(Revision(0)).unwrap().unwrap();
    drop(driver);
    let offline = block_on(Offline::open(disk)).unwrap();
    let entries = offline.entries();
    let mut store = first_store();
    // The last write contains the commit index from before its entry.
    let hard_state = replay::hard_state(&entries, offline.hard_state(), &store).unwrap();
    assert!((1..entries.last()).contains(&hard_state.commit), "{hard_state:?}");
    replay::replay_all(&entries, Index(hard_state.commit), MemberId(1), &mut store).unwrap();
    assert_eq!(store.view().hash_kv(Revision(0)).unwrap().unwrap(), hash);
    assert_eq!(store.applied().0, entries.last());
    // The log's member is not the sole voter: another leader may have replaced the uncommitted
    // entries.
    let mut store = first_store();
    replay::replay_all(&entries, Index(hard_state.commit), MemberId(2), &mut store).unwrap();
    assert_eq!(store.applied().0, hard_state.commit);
}

/// Without the marker, a flipped bit in the last entry looks like a write that a power cut has
/// torn.
#[test]
fn an_idle_log_gets_a_sync_marker() {
    let disk = MemoryDisk::new(BLOCK);
    let mut driver = leader(&disk, 1);
    driver.propose(put(0), 0).unwrap();
    assert_eq!(acknowledged(&settle(&mut driver)), [0]);
    for _ in 1..SYNC_MARKER_TICKS {
        driver.tick();
        assert!(driver.write_sync_marker().is_none(), "the log is not idle yet");
    }
    let flip_last = |disk: &MemoryDisk| {
        let value = |name: &String| {
            let bytes = disk.bytes(name);
            bytes.windows(8).rposition(|window| window == b"key 0000")
        };
        let names = disk.names();
        let (name, at) = names.iter().find_map(|name| Some((name, value(name)?))).unwrap();
        disk.corrupt(name, at, 1);
    };
    let options = || urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: 2 };
    let before = disk.copy();
    flip_last(&before);
    assert!(block_on(Log::open(before, options())).is_ok(), "the damage is not recognized yet");
    driver.tick();
    let write = driver.write_sync_marker().unwrap();
    assert_eq!(driver.writer().writes_in_flight(), 1);
    assert!(driver.write_sync_marker().is_none());
    complete(&mut driver, write);
    assert_eq!(driver.writer().writes_in_flight(), 0);
    for _ in 0..3 * SYNC_MARKER_TICKS {
        driver.tick();
        settle(&mut driver);
        assert!(driver.write_sync_marker().is_none(), "a marker needs no marker");
    }
    let damaged = disk.copy();
    flip_last(&damaged);
    let opened = block_on(Log::open(damaged, options()));
    assert!(matches!(opened, Err(urd_wal::OpenError::Damaged(_))));
    driver.propose(put(1), 1).unwrap();
    assert_eq!(acknowledged(&settle(&mut driver)), [1]);
    drop(driver);
    assert_eq!(keys(&mut leader(&disk, 2)), 2);
}
