//! Estimates the [work](super::work) of an entry before it is applied.

use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, TxnRequest};

use super::command::{Batch, Command};
use super::compare::{compares_value_order, value_operand};
use super::work::{CHECK_COST, COMPARED_KEY_COST, DELETED_KEY_COST, OPERATION_COST};

/// The estimate for a request whose work depends on the stored data.
const UNBOUNDED_WORK: usize = usize::MAX / 2;

impl Batch {
    /// An upper bound on the work of this batch, whatever the store contains. Half of `usize::MAX`
    /// if there is none.
    pub fn work_max(&self) -> usize {
        capped_sum(self.commands().iter().map(command_work_max))
    }
}

fn capped_sum(parts: impl Iterator<Item = usize>) -> usize {
    parts.fold(0, |sum, part| sum.saturating_add(part).min(UNBOUNDED_WORK))
}

fn command_work_max(command: &Command) -> usize {
    match command {
        Command::Put(request) | Command::CompressedPut(request) => put_work_max(request),
        Command::DeleteRange(request) => deletion_work_max(request),
        Command::Txn(request) | Command::CompressedTxn(request) => txn_work_max(request),
        Command::LeaseRevoke(_)
        | Command::LeaseExpiry(_)
        | Command::V2Expiry(_)
        | Command::Migration(_) => UNBOUNDED_WORK,
        Command::V2(request) if request.recursive => UNBOUNDED_WORK,
        Command::V2(request) => OPERATION_COST + request.value.len(),
        Command::Compaction(_)
        | Command::LeaseGrant(_)
        | Command::LeaseCheckpoints(_)
        | Command::Alarm(_)
        | Command::MemberAdd(_)
        | Command::MemberRemove(_)
        | Command::MemberPromote(_)
        | Command::MemberUpdate(_)
        | Command::MemberPublish(_)
        | Command::ClusterVersion(_)
        | Command::Auth(_)
        | Command::Downgrade(_)
        | Command::Identify(_) => OPERATION_COST,
    }
}

/// `ignore_value` copies a stored value of any length.
fn put_work_max(request: &PutRequest) -> usize {
    if request.ignore_value {
        UNBOUNDED_WORK
    } else {
        OPERATION_COST + request.key.len() + request.value.len()
    }
}

fn deletion_work_max(request: &DeleteRangeRequest) -> usize {
    if request.range_end.is_empty() {
        OPERATION_COST + DELETED_KEY_COST + request.key.len()
    } else {
        UNBOUNDED_WORK
    }
}

/// Counts both branches, because either may be taken.
fn txn_work_max(request: &TxnRequest) -> usize {
    let operations = request.success.iter().chain(&request.failure).map(|op| match &op.request {
        Some(Request::RequestPut(put)) => put_work_max(put),
        Some(Request::RequestDeleteRange(delete)) => deletion_work_max(delete),
        Some(Request::RequestTxn(nested)) => txn_work_max(nested),
        Some(Request::RequestRange(_)) | None => OPERATION_COST,
    });
    // Each operation is also checked once before it runs.
    let operations = operations.map(|work| work + CHECK_COST);
    capped_sum(
        request.compare.iter().map(compare_work_max).chain(operations).chain([OPERATION_COST]),
    )
}

/// `<` and `>` on values read a stored value of any length.
fn compare_work_max(compare: &Compare) -> usize {
    if compares_value_order(compare) || !compare.range_end.is_empty() {
        UNBOUNDED_WORK
    } else {
        OPERATION_COST + COMPARED_KEY_COST + value_operand(compare).len()
    }
}
