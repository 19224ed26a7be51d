//! Small and full volumes.

use urd_base::limits;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, RequestOp, TxnRequest,
};
use urd_wal::disk::memory::MemoryDisk;

use super::*;
use crate::checkpoints::Checkpoints;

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

/// Deleting such keys takes as much space as they have. The largest volume needs more than the
/// reserve's file.
#[test]
fn one_deletion_frees_a_volume_that_is_full_of_long_keys() {
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    let all = DeleteRangeRequest { key: "0".into(), range_end: "a".into(), prev_kv: false };
    let delete_range = Command::DeleteRange(all);
    for (mebibytes, heap_mebibytes, key_bytes, lease, delete) in [
        (60, 64, 4000, 7, &revoke),
        (200, 5, 500, 7, &revoke),
        (60, 64, 4000, 0, &delete_range),
        (200, 5, 500, 0, &delete_range),
        (500, 5, 2000, 7, &revoke),
    ] {
        let mut node = member_with(mebibytes);
        let bounds = &mut node.member.settings.bounds;
        bounds.heap_bytes = heap_mebibytes << 20;
        node.member.upkeep.checkpoints = Checkpoints::new(u64::MAX, *bounds, 1);
        apply(&mut node, &Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9999 }));
        let mut keys = (0..).map(|number| format!("{number:08}").repeat(key_bytes / 8).into());
        while !node.member.health.refuses_growth {
            let put = |key| Request::RequestPut(PutRequest { key, lease, ..PutRequest::default() });
            let ops = keys.by_ref().map(|key| RequestOp { request: Some(put(key)) });
            let success = ops.take(500_000 / key_bytes).collect();
            apply(&mut node, &Command::Txn(TxnRequest { success, ..TxnRequest::default() }));
        }
        let file_mebibytes = node.member.driver.statistics().bytes >> 20;
        assert!(
            file_mebibytes > mebibytes / 5,
            "only {file_mebibytes} of {mebibytes} MiB are used"
        );
        apply(&mut node, delete);
        compact(&mut node);
        node.run_for(6 * ELECTION_TIMEOUT);
        assert!(!node.member.health.refuses_growth, "{mebibytes} MiB, lease {lease}");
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
