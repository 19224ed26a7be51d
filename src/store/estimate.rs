//! Estimates the [work](super::work) of an entry before it is applied.

use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, TxnRequest};

use super::command::{Batch, Command};
use super::compare::{given_value, orders_values};
use super::work::{CHECK, COMPARED_KEY, DELETED_KEY, OPERATION};

/// The estimated work of a request that has no upper bound, since it depends on the stored data: practically infinite.
const OPEN_ENDED: usize = usize::MAX / 2;

impl Batch {
    /// The most work that applying this batch may take, whatever the store contains, in units of about one copied byte. Half of
    /// `usize::MAX` if there is no such bound.
    pub fn work_max(&self) -> usize {
        sum(self.commands().iter().map(of_command))
    }
}

fn sum(parts: impl Iterator<Item = usize>) -> usize {
    parts.fold(0, |sum, part| sum.saturating_add(part).min(OPEN_ENDED))
}

/// The most work that applying a request may take. `OPEN_ENDED` if that depends on the stored data, as for a lease's keys.
fn of_command(command: &Command) -> usize {
    match command {
        Command::Put(request) | Command::CompressedPut(request) => of_put(request),
        Command::DeleteRange(request) => of_deletion(request),
        Command::Txn(request) | Command::CompressedTxn(request) => of_txn(request),
        Command::LeaseRevoke(_)
        | Command::LeaseExpiry(_)
        | Command::V2Expiry(_)
        | Command::Mirror(_) => OPEN_ENDED,
        Command::V2(request) if request.recursive => OPEN_ENDED,
        _ => OPERATION,
    }
}

fn of_put(request: &PutRequest) -> usize {
    match request.ignore_value {
        true => OPEN_ENDED,
        false => OPERATION + request.key.len() + request.value.len(),
    }
}

fn of_deletion(request: &DeleteRangeRequest) -> usize {
    match request.range_end.is_empty() {
        true => OPERATION + DELETED_KEY + request.key.len(),
        false => OPEN_ENDED,
    }
}

/// The most work that applying a transaction may take. It counts both branches, since either may be chosen.
fn of_txn(request: &TxnRequest) -> usize {
    let operations = request.success.iter().chain(&request.failure).map(|op| match &op.request {
        Some(Request::RequestPut(put)) => of_put(put),
        Some(Request::RequestDeleteRange(delete)) => of_deletion(delete),
        Some(Request::RequestTxn(nested)) => of_txn(nested),
        Some(Request::RequestRange(_)) | None => OPERATION,
    });
    let operations = operations.map(|work| work + CHECK);
    sum(request.compare.iter().map(of_compare).chain(operations).chain([OPERATION]))
}

fn of_compare(compare: &Compare) -> usize {
    match orders_values(compare) || !compare.range_end.is_empty() {
        true => OPEN_ENDED,
        false => OPERATION + COMPARED_KEY + given_value(compare).len(),
    }
}
