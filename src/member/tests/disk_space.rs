//! Small and full volumes.

use bytes::Bytes;
use urd_base::limits;
use urd_engine::EngineStatistics;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, RequestOp, TxnRequest,
};
use urd_wal::disk::memory::MemoryDisk;

use super::*;
use crate::checkpoints::Checkpoints;
use crate::disk_space::DiskSpace;

fn member_on(disk: MemoryDisk) -> Node {
    let mut node = Node::on(disk, limits::SEGMENT_BYTES, 1, 1);
    node.run_for(2 * ELECTION_TIMEOUT);
    node
}

fn member_with(mebibytes: u64) -> Node {
    let disk = MemoryDisk::new(4096);
    disk.set_capacity(mebibytes << 20);
    member_on(disk)
}

/// Proposes `command`, and lets time pass until it is applied.
fn apply(node: &mut Node, command: &Command) {
    node.propose(command);
    for _ in 0..50 {
        match node.world().shard_responses.take().pop() {
            Some(ShardResponse::Applied { .. }) => return,
            Some(_) => panic!("the request is refused"),
            None => node.advance(ELECTION_TIMEOUT / 10),
        }
    }
    panic!("the request times out");
}

fn put_large(node: &mut Node, number: usize) {
    let (key, value) = (format!("key/{number}").into(), vec![7; 400_000].into());
    apply(node, &Command::Put(PutRequest { key, value, ..PutRequest::default() }));
}

fn compact(node: &mut Node) {
    let request = CompactionRequest { revision: revision(node).0, physical: false };
    apply(node, &Command::Compaction(request));
}

#[test]
fn overwrites_on_a_small_volume_are_never_refused() {
    for mebibytes in [40, 200] {
        let mut node = member_with(mebibytes);
        for number in 1..=400 {
            put_large(&mut node, number % 4);
            if number % 10 == 0 {
                compact(&mut node);
            }
            assert!(!node.member.upkeep.space.is_full(), "{mebibytes} MiB, put {number}");
        }
    }
}

#[test]
fn a_restart_on_a_full_volume_admits_no_more_data() {
    let mut node = member_with(80);
    for number in 0.. {
        put_large(&mut node, number);
        if node.member.health.refuses_growth {
            break;
        }
    }
    for _ in 0..3 {
        node = Node::on(node.disk.clone(), limits::SEGMENT_BYTES, 1, 1);
        while !node.member.can_serve() {
            node.advance(ELECTION_TIMEOUT / 10);
        }
        assert!(node.member.health.refuses_growth);
    }
    let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
    apply(&mut node, &Command::DeleteRange(all));
    put_large(&mut node, 0);
    compact(&mut node);
    node.run_for(10 * ELECTION_TIMEOUT);
    assert!(!node.member.health.refuses_growth);
}

/// Fills a volume with keys whose deletion takes about as much space as they have, and frees it again.
fn fill_and_delete(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    // Only the large volumes need more than the reserve's file, and allow large log segments.
    let mebibytes = if seed % 4 == 3 { random.u64(300..600) } else { random.u64(60..200) };
    let key_bytes = 500 << random.u32(0..6);
    let value = Bytes::from(vec![7; random.usize(0..3) * key_bytes / 4]);
    let lease = if random.bool() { 7 } else { 0 };
    let heap_bytes = [3, 5, 20, 64][random.usize(..4)] << 20;
    let mut node = member_with(mebibytes);
    let limit_memory = |node: &mut Node| {
        let bounds = &mut node.member.settings.bounds;
        bounds.heap_bytes = heap_bytes;
        node.member.upkeep.checkpoints = Checkpoints::new(u64::MAX, *bounds, seed);
    };
    limit_memory(&mut node);
    apply(&mut node, &Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9999 }));
    if random.bool() {
        // Old versions of a short key say nothing about the length of the live keys.
        let mut batch = BatchBuilder::default();
        (0..30_000).for_each(|_| batch.append_command(&put(0)));
        let request = ShardRequest::Propose { key: 0, since: node.world().now(), batch };
        node.receive(MemberEvent::Request { shard: 0, request });
        node.world().shard_responses.take();
    }
    while !node.member.health.refuses_growth {
        let mut put = || {
            let key = format!("{:020}", random.u64(..)).repeat(key_bytes / 20).into();
            let put = PutRequest { key, value: value.clone(), lease, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = (0..1_000_000 / key_bytes).map(|_| put()).collect();
        apply(&mut node, &Command::Txn(TxnRequest { success, ..TxnRequest::default() }));
    }
    let used_mebibytes = node.member.driver.statistics().bytes >> 20;
    assert!(used_mebibytes > mebibytes / 8, "only {used_mebibytes} of {mebibytes} MiB are used");
    if random.bool() {
        node = member_on(node.disk.clone());
        limit_memory(&mut node);
    }
    let all = DeleteRangeRequest { key: "0".into(), range_end: "a".into(), prev_kv: false };
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    apply(&mut node, &if lease == 0 { Command::DeleteRange(all) } else { revoke });
    node.run_for(random.u32(0..4) * ELECTION_TIMEOUT);
    compact(&mut node);
    node.run_for(15 * ELECTION_TIMEOUT);
    assert!(!node.member.health.refuses_growth, "{:?}", node.member.driver.statistics());
}

#[test]
fn one_deletion_frees_a_volume_that_is_full_of_long_keys() {
    for seed in 0..8 {
        println!("seed {seed}");
        fill_and_delete(seed);
    }
}

#[test]
fn deleting_a_fifth_of_each_file_frees_a_full_volume() {
    let mut node = member_with(120);
    let mut count = 0;
    while !node.member.health.refuses_growth {
        put_large(&mut node, count);
        count += 1;
    }
    for number in (0..count).step_by(5) {
        let key = format!("key/{number}").into();
        apply(&mut node, &Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() }));
    }
    compact(&mut node);
    node.run_for(10 * ELECTION_TIMEOUT);
    assert!(!node.member.health.refuses_growth);
}

#[test]
fn a_full_disk_is_defragmented_once_for_each_gain() {
    let mut space = DiskSpace::default();
    let sizes = EngineStatistics::default();
    assert!(!space.take_defragmentation_due(50 << 20));
    while !space.lacks_reserve() {
        space.record_checkpoint(None);
        space.record_reserve(&Err(std::io::ErrorKind::StorageFull.into()), &sizes);
    }
    let are_due = [50, 50, 55, 52, 52].map(|it| space.take_defragmentation_due(it << 20));
    assert_eq!(are_due, [true, false, false, true, false]);
}

#[test]
fn puts_wait_for_a_slow_checkpoint_that_may_free_space() {
    let mut node = member_with(40);
    while !node.member.upkeep.space.is_short() {
        let value = vec![7; 400_000].into();
        let put = Command::Put(PutRequest { key: "key".into(), value, ..PutRequest::default() });
        let batch = BatchBuilder::of_command(&put);
        let request = ShardRequest::Propose { key: 0, since: node.world().now(), batch };
        node.member.receive(MemberEvent::Request { shard: 0, request }).unwrap();
        while !node.member.upkeep.space.is_short() {
            node.member.pass().unwrap();
            let Some(event) = node.world().next_event() else { break };
            node.member.receive(event).unwrap();
        }
    }
    node.world().holds_jobs.set(true);
    node.work();
    let before = revision(&node);
    node.propose(&put(0));
    node.run_for(3 * ELECTION_TIMEOUT);
    assert_eq!(revision(&node), before);
    assert!(!node.member.health.refuses_growth);
    node.world().holds_jobs.set(false);
    node.run_for(ELECTION_TIMEOUT);
    assert!(revision(&node) > before);
}
