//! The memory of writes that change any number of keys.

use urd_base::ids::{Index, LeaseId, Term};
use urd_engine::Engine;
use urd_proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest};
use urd_store::command::Batch;
use urd_store::v2::{V2Request, WriteAction};
use urd_store::{BlockingSpill, EngineStatistics, Store};
use urd_wal::disk::memory::MemoryDisk;

use super::*;
use crate::checkpoints::Checkpoints;

const KEYS: usize = 3000;
const HEAP_BYTES: u64 = 16 << 10;

fn name(number: usize) -> String {
    format!("/dir/{number:0100}")
}

fn put_leased(number: usize) -> Command {
    Command::Put(PutRequest { key: name(number).into(), lease: 7, ..PutRequest::default() })
}

fn delete_all() -> Command {
    Command::DeleteRange(DeleteRangeRequest {
        key: "/".into(),
        range_end: "0".into(),
        prev_kv: false,
    })
}

fn v2(action: WriteAction, path: String) -> Command {
    let recursive = action == WriteAction::Delete;
    Command::V2(V2Request {
        action: action.into(),
        path,
        recursive,
        history: 1,
        ..Default::default()
    })
}

fn memory_bytes(sizes: EngineStatistics) -> u64 {
    sizes.unwritten_bytes + sizes.flushing_bytes
}

/// A member with little memory, and [`KEYS`] keys in a checkpoint.
fn filled(create: fn(usize) -> Command) -> Node {
    let mut node = Node::on(MemoryDisk::new(4096), 4 << 20, 1, 1);
    node.work();
    let mut batch =
        BatchBuilder::of_command(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 99 }));
    (0..KEYS).for_each(|number| batch.append_command(&create(number)));
    let request = ShardRequest::Propose { key: 0, since: node.world().now(), batch };
    node.receive(MemberEvent::Request { shard: 0, request });
    let bounds = &mut node.member.settings.bounds;
    (bounds.heap_bytes, bounds.apply_work, bounds.runs) = (HEAP_BYTES, 64 << 10, 8);
    node.member.upkeep.checkpoints = Checkpoints::new(u64::MAX, *bounds, 1);
    node.work();
    node.world().shard_responses.take();
    node
}

#[test]
fn a_deletion_waits_for_the_disk_instead_of_filling_the_memory() {
    let set_v2 = |number| v2(WriteAction::Set, name(number));
    for (create, delete) in [
        (put_leased as fn(usize) -> Command, delete_all()),
        (put_leased, Command::LeaseRevoke(LeaseRevokeRequest { id: 7 })),
        (set_v2, v2(WriteAction::Delete, "/dir".to_owned())),
    ] {
        let mut node = filled(create);
        let checkpoint = node.member.driver.statistics().checkpoint;
        node.world().holds_jobs.set(true);
        node.propose(&delete);
        while node.member.driver.store().is_applying() {
            let sizes = node.member.driver.statistics();
            assert!(memory_bytes(sizes) < 7 * HEAP_BYTES, "{delete:?}: {sizes:?}");
            assert_eq!(sizes.checkpoint, checkpoint, "a checkpoint has whole entries");
            node.world().holds_jobs.set(false);
            let event = node.world().next_event().expect("a job frees memory");
            node.world().holds_jobs.set(true);
            node.receive(event);
        }
        assert!(node.member.driver.statistics().spilled_bytes > 10 * HEAP_BYTES);
        node.world().holds_jobs.set(false);
        node.work();
        assert!(matches!(node.world().shard_responses.take()[..], [ShardResponse::Applied { .. }]));
        let store = Store::open(block_on(urd_engine::read(&node.disk)).unwrap()).unwrap();
        assert_eq!(store.applied(), node.member.driver.applied());
        assert_eq!((store.engine().live_keys(), store.check()), (0, Vec::new()));
    }
}

#[test]
fn the_time_of_leases_stands_still_while_a_deletion_waits_for_the_disk() {
    let mut node = filled(put_leased);
    node.world().holds_jobs.set(true);
    node.propose(&delete_all());
    for _ in 0..1200 {
        node.member.tick();
        node.advance(Duration::from_millis(100));
    }
    assert!(node.member.driver.store().is_applying());
    node.world().holds_jobs.set(false);
    node.work();
    node.member.tick();
    node.advance(Duration::from_millis(100));
    assert!(node.member.driver.published().lease(LeaseId(7)).unwrap().is_some());
}

#[test]
fn a_crash_undoes_the_spilled_part_of_a_deletion() {
    let mut node = filled(put_leased);
    node.world().holds_jobs.set(true);
    node.propose(&delete_all());
    node.world().holds_jobs.set(false);
    let spilled = node.world().next_event().expect("a spill");
    node.member.receive(spilled).unwrap();
    assert!(node.member.driver.statistics().spilled_bytes > 0);
    let engine: Engine = block_on(urd_engine::read(&node.disk)).unwrap();
    assert_eq!(engine.live_keys(), KEYS as u64);
    let mut node = Node::on(node.disk.clone(), 4 << 20, 1, 1);
    node.work();
    let store = node.member.driver.store();
    assert_eq!((store.engine().live_keys(), store.check()), (0, Vec::new()));
}

#[test]
fn a_replay_spills_too() {
    thread_local!(static DISK: MemoryDisk = MemoryDisk::new(4096));
    let mut store = Store::new();
    let run = Box::new(|job: urd_engine::EngineJob| DISK.with(|disk| block_on(job.run(disk))));
    store.spill_with(BlockingSpill { spill_bytes: HEAP_BYTES, runs_max: 4, run });
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 99 });
    let commands = [grant].into_iter().chain((0..KEYS).map(put_leased)).chain([delete_all()]);
    for (command, index) in commands.zip(1..) {
        let batch = Batch::decode(BatchBuilder::of_command(&command).finish()).unwrap();
        store.apply(Index(index), Term(1), &batch).unwrap();
        assert!(memory_bytes(store.statistics()) < HEAP_BYTES);
    }
    store.publish();
    assert_eq!((store.engine().live_keys(), store.check()), (0, Vec::new()));
}

#[test]
fn writes_wait_for_the_memory_that_accepted_entries_will_take() {
    const WRITES: usize = 40;
    const KEY_BYTES: usize = 100_000;
    const HEAP_BYTES: u64 = 400_000;
    let mut node = filled(put_leased);
    let bounds = &mut node.member.settings.bounds;
    (bounds.heap_bytes, bounds.entry_bytes) = (HEAP_BYTES, KEY_BYTES);
    node.member.upkeep.checkpoints = Checkpoints::new(u64::MAX, *bounds, 1);
    node.world().holds_jobs.set(true);
    node.world().holds_writes.set(true);
    for number in 0..WRITES {
        let key = format!("{}{number:08}", "k".repeat(KEY_BYTES)).into();
        node.propose(&Command::Put(PutRequest { key, lease: 7, ..PutRequest::default() }));
    }
    node.world().holds_writes.set(false);
    (0..20).for_each(|_| node.advance(Duration::from_millis(100)));
    let held_bytes = memory_bytes(node.member.driver.statistics());
    assert!((4 * HEAP_BYTES..6 * HEAP_BYTES).contains(&held_bytes), "{held_bytes}");
    node.world().holds_jobs.set(false);
    (0..100).for_each(|_| node.advance(Duration::from_millis(100)));
    let responses = node.world().shard_responses.take();
    let applied = responses.iter().filter(|it| matches!(it, ShardResponse::Applied { .. }));
    assert_eq!(applied.count(), WRITES);
}

#[test]
fn a_leader_sends_few_bytes_before_they_are_committed() {
    const WRITES: i64 = 100;
    const VALUE_BYTES: usize = 100_000;
    let mut nodes = [1, 2, 3].map(|id| Node::on(MemoryDisk::new(4096), 4 << 20, id, 3));
    nodes[0].member.driver.campaign().unwrap();
    nodes[0].work();
    deliver(&mut nodes);
    let first_index = nodes[0].member.driver.node().last_index();
    for _ in 0..WRITES {
        let value = vec![7; VALUE_BYTES].into();
        nodes[0].propose(&Command::Put(PutRequest {
            key: "a".into(),
            value,
            ..Default::default()
        }));
    }
    let uncommitted = nodes[0].member.driver.node().last_index().0 - first_index.0;
    assert_eq!(uncommitted as usize, (8_usize << 20).div_ceil(VALUE_BYTES));
    for _ in 0..5 {
        deliver(&mut nodes);
        nodes[0].advance(MOMENT);
    }
    assert_eq!(nodes.each_ref().map(revision), [Revision(1 + WRITES); 3]);
}

#[test]
fn a_follower_with_less_memory_applies_as_fast_as_its_disk_takes_the_changes() {
    const WRITES: usize = 2000;
    let mut nodes = [1, 2, 3].map(|id| Node::on(MemoryDisk::new(4096), 4 << 20, id, 3));
    nodes[0].member.driver.campaign().unwrap();
    nodes[0].work();
    deliver(&mut nodes);
    let bounds = &mut nodes[1].member.settings.bounds;
    (bounds.heap_bytes, bounds.apply_work) = (HEAP_BYTES, 16 << 10);
    nodes[1].member.upkeep.checkpoints = Checkpoints::new(u64::MAX, *bounds, 1);
    nodes[1].world().holds_jobs.set(true);
    for first in (0..WRITES).step_by(500) {
        let mut batch = BatchBuilder::default();
        for key in (first..first + 500).map(|number| format!("{number:x}").into()) {
            batch.append_command(&Command::Put(PutRequest { key, ..PutRequest::default() }));
        }
        let request = ShardRequest::Propose { key: 0, since: nodes[0].world().now(), batch };
        nodes[0].receive(MemberEvent::Request { shard: 0, request });
    }
    let mut run = |rounds, holds_jobs| {
        nodes[1].world().holds_jobs.set(holds_jobs);
        for _ in 0..rounds {
            deliver(&mut nodes);
            nodes[0].member.tick();
            nodes.iter_mut().for_each(|node| node.advance(MOMENT));
        }
        (memory_bytes(nodes[1].member.driver.statistics()), revision(&nodes[1]))
    };
    let (held_bytes, _) = run(5, true);
    assert!((5 * HEAP_BYTES..6 * HEAP_BYTES).contains(&held_bytes), "{held_bytes}");
    assert_eq!(run(50, false).1, Revision(1 + WRITES as i64));
}
