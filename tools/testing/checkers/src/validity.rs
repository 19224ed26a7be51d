//! etcd's rules for requests that are refused at any state of the store, in simple code.

use bytes::Bytes;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::Violation;
use super::history::{ClientOperation, ClientOutcome, ClientRequest};

const EMPTY_KEY: &str = "etcdserver: key is not provided";
const INVALID_SORT: &str = "etcdserver: invalid sort option";
const VALUE_PROVIDED: &str = "etcdserver: value is provided";
const LEASE_PROVIDED: &str = "etcdserver: lease is provided";
const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
const DUPLICATE_KEY: &str = "etcdserver: duplicate key given in txn request";
/// The error of an operation without a request. Valid requests may get it too.
const KEY_NOT_FOUND: &str = "etcdserver: key not found";
/// The errors that only invalid requests get.
const OF_INVALID: [&str; 6] =
    [EMPTY_KEY, INVALID_SORT, VALUE_PROVIDED, LEASE_PROVIDED, TOO_MANY_OPS, DUPLICATE_KEY];

/// The error is etcd's text.
type Validity = Result<(), &'static str>;

/// Checks that no invalid request has succeeded, and that a request which was refused as invalid
/// has that flaw. `ops_max` is `--max-txn-ops`.
pub fn check(operations: &[ClientOperation], ops_max: usize) -> Result<(), Violation> {
    for (nth, operation) in operations.iter().enumerate() {
        let found = match &operation.answer {
            ClientOutcome::Done(_) => Ok(()),
            ClientOutcome::Refused(reason) if OF_INVALID.contains(&&**reason) => Err(&**reason),
            ClientOutcome::Refused(_) | ClientOutcome::Unknown => continue,
        };
        let expected = validate(&operation.request, ops_max);
        if found != expected {
            let text = format!("the validation of a request had to give {expected:?}: {operation}");
            return Err(Violation { text, operations: vec![nth] });
        }
    }
    Ok(())
}

fn validate(request: &ClientRequest, ops_max: usize) -> Validity {
    match request {
        ClientRequest::Range(range) => validate_range(range),
        ClientRequest::Put(put) => validate_put(put),
        ClientRequest::DeleteRange(delete) => validate_key(&delete.key),
        ClientRequest::Txn(txn) => {
            validate_txn(txn, ops_max)?;
            changes(&txn.success)?;
            changes(&txn.failure).map(drop)
        }
        _ => Ok(()),
    }
}

fn require(holds: bool, error: &'static str) -> Validity {
    if holds { Ok(()) } else { Err(error) }
}

fn validate_key(key: &[u8]) -> Validity {
    require(!key.is_empty(), EMPTY_KEY)
}

fn validate_range(range: &RangeRequest) -> Validity {
    validate_key(&range.key)?;
    require((0..3).contains(&range.sort_order) && (0..5).contains(&range.sort_target), INVALID_SORT)
}

fn validate_put(put: &PutRequest) -> Validity {
    validate_key(&put.key)?;
    require(!put.ignore_value || put.value.is_empty(), VALUE_PROVIDED)?;
    require(!put.ignore_lease || put.lease == 0, LEASE_PROVIDED)
}

fn validate_txn(txn: &TxnRequest, ops_max: usize) -> Validity {
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    require(ops <= ops_max, TOO_MANY_OPS)?;
    txn.compare.iter().try_for_each(|compare| validate_key(&compare.key))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
        Some(Op::RequestRange(range)) => validate_range(range),
        Some(Op::RequestPut(put)) => validate_put(put),
        Some(Op::RequestDeleteRange(delete)) => validate_key(&delete.key),
        Some(Op::RequestTxn(nested)) => validate_txn(nested, ops_max - ops),
        None => Err(KEY_NOT_FOUND),
    })
}

/// The puts and deletions of a branch, with those of its nested transactions.
#[derive(Default)]
struct Changes<'a> {
    puts: Vec<&'a Bytes>,
    deletions: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Changes<'a> {
    /// etcd compares with the end of a deletion as it is, so a deletion without an end conflicts
    /// with no put.
    fn add_put(&mut self, key: &'a Bytes) -> Validity {
        let deletes = |it: &&DeleteRangeRequest| {
            if it.range_end.is_empty() {
                it.key == *key
            } else {
                it.key <= *key && *key < it.range_end
            }
        };
        require(!self.puts.contains(&key) && !self.deletions.iter().any(deletes), DUPLICATE_KEY)?;
        self.puts.push(key);
        Ok(())
    }
}

/// Collects the deletions, then the changes of nested transactions in order, then the puts, as
/// etcd's `checkIntervals` does.
fn changes(ops: &[RequestOp]) -> Result<Changes<'_>, &'static str> {
    let requests = || ops.iter().filter_map(|op| op.request.as_ref());
    let mut all = Changes::default();
    for request in requests() {
        if let Op::RequestDeleteRange(delete) = request {
            all.deletions.push(delete);
        }
    }
    for request in requests() {
        let Op::RequestTxn(nested) = request else { continue };
        let success = changes(&nested.success)?;
        let failure = changes(&nested.failure)?;
        let only_failure = failure.puts.iter().filter(|key| !success.puts.contains(key));
        success.puts.iter().chain(only_failure).try_for_each(|key| all.add_put(key))?;
        all.deletions.extend(success.deletions);
        all.deletions.extend(failure.deletions);
    }
    for request in requests() {
        if let Op::RequestPut(put) = request {
            all.add_put(&put.key)?;
        }
    }
    Ok(all)
}
