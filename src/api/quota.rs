//! `--quota-backend-bytes`: rejects requests that need more space, and raises the NOSPACE alarm.
//!
//! As in etcd, a member checks the quota before it proposes a request, with the size of its data.
//! Once the alarm is raised, all members reject such requests (`store::alarm`) until there is space
//! again (`member::quota`) or a client disarms it. The size counts the data that are kept, so a
//! compaction is enough to free space. The quota refuses no deletion or compaction.
//!
//! On a busy host, a compaction's jobs may lag. Until they have removed its revisions, the data may
//! therefore exceed the quota by half, and the member slows down writes instead (`member::upkeep`).
//!
//! The same requests are rejected while the disks of too many voters are full (`member::reserve`).
//! That raises no alarm.
//!
//! The cost of a request is etcd's estimate. The quota holds for v2's keys, too. In etcd they are
//! only in memory.

use std::rc::Rc;

use prost::Message;
use urd_base::error::Unavailable;
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest, RequestOp, TxnRequest};
use urd_rpc::reply::{Respond, callback};
use urd_store::command::{Command, CommandKind};
use urd_store::command_rules::Growth;
use urd_store::{View, v2};

use crate::node::{LogAccess, StateAccess};

/// Bytes that each put counts against the quota, in addition to the lengths of its key and its
/// value.
const KEY_COST: u64 = 256;
pub const LEASE_COST: u64 = 64;

pub fn put_cost(request: &PutRequest) -> u64 {
    KEY_COST + (request.key.len() + request.value.len()) as u64
}

pub fn v2_cost(request: &v2::V2Request) -> u64 {
    KEY_COST + (request.path.len() + request.value.len()) as u64
}

/// A transaction costs as much as the puts in its more expensive branch.
pub fn txn_cost(request: &TxnRequest) -> u64 {
    let branch_cost = |ops: &[RequestOp]| {
        let operation_cost = |op: &RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(put),
            Some(Request::RequestTxn(txn)) => txn_cost(txn),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
        };
        ops.iter().map(operation_cost).sum::<u64>()
    };
    branch_cost(&request.success).max(branch_cost(&request.failure))
}

/// A command's cost in bytes against the quota. 0 for commands that are always allowed.
pub fn cost(command: &Command) -> u64 {
    match command.rules().growth {
        Growth::None => 0,
        Growth::Put(request) => put_cost(request),
        Growth::Txn(request) => txn_cost(request),
        Growth::Lease => LEASE_COST,
        Growth::V2(request) => v2_cost(request),
    }
}

/// The most bytes that one request can count against the quota, given `--max-request-bytes` and
/// `--max-txn-ops`.
pub fn cost_max(request_bytes: usize, txn_ops: usize) -> u64 {
    (request_bytes as u64).saturating_add(KEY_COST.saturating_mul(txn_ops.max(1) as u64))
}

/// Whether a request of `cost` bytes would reach the quota. False if `cost` is 0, or if
/// `quota_bytes` is not positive.
pub fn exceeds(quota_bytes: i64, bytes_in_use: u64, cost: u64) -> bool {
    let Ok(quota @ 1..) = u64::try_from(quota_bytes) else { return false };
    cost > 0 && bytes_in_use + cost >= quota
}

/// The request that raises the NOSPACE alarm for `member`. `None` if that alarm is already raised.
pub fn alarm_to_raise(view: &View, member: MemberId) -> Option<AlarmRequest> {
    let alarm = AlarmType::Nospace;
    let action = AlarmAction::Activate.into();
    let is_raised = view.alarms(alarm).iter().any(|raised| raised.member_id == member.0);
    if is_raised {
        return None;
    }
    Some(AlarmRequest { action, member_id: member.0, alarm: alarm.into() })
}

/// Whether a request of `cost` bytes exceeds the quota, or the space on the disks.
pub fn is_exceeded<N: StateAccess>(node: &Rc<N>, cost: u64) -> bool {
    let quota_bytes = node.state().limits.quota_bytes;
    exceeds(quota_bytes, node.bytes_in_use(), cost) && exceeds_despite_compaction(&**node, cost)
        || cost > 0 && node.refuses_growth()
}

#[cold]
fn exceeds_despite_compaction(node: &impl StateAccess, cost: u64) -> bool {
    let view = &node.published().view;
    let quota_bytes = node.state().limits.quota_bytes;
    let grace_bytes =
        if view.finished_compaction() < view.compacted() { quota_bytes / 2 } else { 0 };
    // The size is read after the view, so it does not include what a finished compaction has removed.
    exceeds(quota_bytes.saturating_add(grace_bytes), node.bytes_in_use(), cost)
}

/// The error for a request that fails [`is_exceeded`]'s check.
pub fn refusal<N: StateAccess>(node: &Rc<N>) -> Unavailable {
    if node.refuses_growth() { Unavailable::DiskFull } else { Unavailable::NoSpace }
}

/// Fails a request for which there is no space. If the quota is the cause, first tries to raise the
/// NOSPACE alarm.
pub fn refuse<N: LogAccess>(node: &Rc<N>, reply: Box<dyn Respond>) {
    if node.refuses_growth() {
        return reply.fail(Unavailable::DiskFull.into());
    }
    let Some(alarm_request) = alarm_to_raise(&node.published().view, node.state().identity.member)
    else {
        return reply.fail(Unavailable::NoSpace.into());
    };
    tracing::warn!(
        quota = node.state().limits.quota_bytes,
        in_use = node.bytes_in_use(),
        "the space quota is exhausted: raising the NOSPACE alarm; delete keys and compact (with \
         --auto-disarm=false, then disarm it)"
    );
    let fail_after_alarm = callback(|_| reply.fail(Unavailable::NoSpace.into()));
    node.propose(CommandKind::Alarm, &alarm_request.encode_to_vec().into(), fail_after_alarm);
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseGrantRequest};

    use super::*;

    #[test]
    fn a_transaction_costs_its_more_expensive_branch() {
        let put = |bytes: usize| {
            let request = PutRequest { key: vec![1; bytes].into(), ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(request)) }
        };
        let mut txn = TxnRequest { success: vec![put(1), put(2)], ..TxnRequest::default() };
        assert_eq!(txn_cost(&txn), 2 * KEY_COST + 3);
        let inner = TxnRequest { failure: vec![put(5)], ..txn.clone() };
        txn.failure = vec![RequestOp { request: Some(Request::RequestTxn(inner)) }, put(4)];
        assert_eq!(txn_cost(&txn), 3 * KEY_COST + 7);
        assert_eq!(txn_cost(&TxnRequest::default()), 0);
    }

    #[test]
    fn deletions_and_compactions_cost_nothing() {
        let put = Command::Put(PutRequest::default());
        let lease = Command::LeaseGrant(LeaseGrantRequest::default());
        assert_eq!([cost(&put), cost(&lease)], [KEY_COST, LEASE_COST]);
        let delete = Command::DeleteRange(DeleteRangeRequest::default());
        let compaction = Command::Compaction(CompactionRequest::default());
        assert_eq!([cost(&delete), cost(&compaction)], [0, 0]);
        assert!(exceeds(4096, 4000, 96) && !exceeds(4096, 4000, 95) && !exceeds(4096, 8192, 0));
        assert!(!exceeds(0, 1 << 40, 1) && !exceeds(-1, 1 << 40, 1), "no quota");
    }
}
