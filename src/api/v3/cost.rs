//! Counts the items of a request before anything decodes it.
//!
//! Most requests share their bytes with their decoded form. Only transactions and lists of URLs can
//! take many times their size. Such a *heavy* request is refused if it is certain to be invalid.
//! Otherwise it waits for a grant, as do lighter transactions with more than a few items.

use std::rc::Rc;

use bytes::Bytes;
use urd_base::error::Rejected;
use urd_base::limits::{MEMORY_LIMIT_MIN, PROXIED_TXN_ITEMS_MAX};
use urd_memory::{Grant, Kind};
use urd_proto::etcdserverpb::TxnRequest;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::txn::{self, Census};
use urd_rpc::arrival::reservation_bytes;
use urd_rpc::call::Call;
use urd_rpc::layer::{CallStep, Layer};
use urd_rpc::method::Method;
use urd_rpc::reply::unless_cancelled;
use urd_rpc::status::{Code, Status};
use urd_store::OPERATION_BYTES;

use super::requests::{LIGHT_BYTES_MAX, LIGHT_REQUEST_ITEMS_MAX, decode_txn, is_heavy, malformed};
use crate::node::{Serve, Tasks};

/// A transaction with at most this many operations and compares is no larger than other calls.
const UNCOUNTED_ITEMS_MAX: usize = 4;
/// Every member decodes a transaction to apply it, and must keep most of its memory for other things.
const MEMORY_PER_APPLIED_ITEM: u64 = 2 * OPERATION_BYTES as u64;

// Light transactions are admitted without `count_txn` and its depth check, so they must be too
// small to exceed `DEPTH_MAX`.
const _: () = assert!(LIGHT_REQUEST_ITEMS_MAX <= txn::DEPTH_MAX);

/// Checks a request before it is decoded, and gets the memory for a transaction. Returns `None` if
/// it has failed the call, or if the call has to wait and then goes to `serve`.
pub fn admit<N: Tasks>(node: &Rc<N>, call: Call, serve: impl Serve<N>) -> Option<Call> {
    let state = node.state();
    let items = match call.method {
        // An item (an operation or a compare) takes two bytes or more, so a shorter transaction
        // need not be counted.
        Method::Txn if call.message.len() > 2 * UNCOUNTED_ITEMS_MAX => {
            match Census::of_request(&call.message).map(|census| census.items) {
                Some(..=UNCOUNTED_ITEMS_MAX) => return Some(call),
                // A small transaction's limits are checked later, by validation, which reports
                // errors in etcd's order.
                Some(items @ ..=LIGHT_REQUEST_ITEMS_MAX) => Ok(items),
                None if call.message.len() <= LIGHT_BYTES_MAX => return Some(call),
                _ => count_txn(&call.message, state.limits.txn_ops),
            }
        }
        // Besides transactions, only `MemberAdd` and `MemberUpdate` can have too many items: their
        // URLs.
        method if is_heavy(method, &call.message) => Err(Rejected::MemberBadUrls.into()),
        _ => return Some(call),
    };
    match items {
        Ok(items) => return take_or_wait(node, call, items, serve),
        Err(status) => call.reply.fail(status),
    }
    None
}

/// Whether other calls may have to wait for the memory of this transaction.
pub(super) fn may_have_grant(request: &TxnRequest) -> bool {
    let TxnRequest { compare, success, failure } = request;
    compare.len() + success.len() + failure.len() > UNCOUNTED_ITEMS_MAX
        || success
            .iter()
            .chain(failure)
            .any(|op| matches!(op.request, Some(Request::RequestTxn(_))))
}

/// Keeps the grant for a decoded transaction until the response begins, or takes it over.
struct Decoded(Option<Grant>);

impl Layer for Decoded {
    const FOLLOWS_STREAM: bool = false;

    fn observe(&mut self, _: CallStep<'_>) {}

    fn take_grant(&mut self) -> Option<Grant> {
        self.0.take()
    }
}

fn take_or_wait<N: Tasks>(
    node: &Rc<N>,
    mut call: Call,
    items: usize,
    serve: impl Serve<N>,
) -> Option<Call> {
    let (account, bytes) = (call.reply.account(), items * OPERATION_BYTES);
    let request_bytes = reservation_bytes(&account, call.message.len());
    let items_max = account.pool().work_bytes_max(request_bytes) / OPERATION_BYTES;
    let too_many = move || too_many_items(items, items_max, "the member's --memory-limit");
    if items > items_max {
        call.reply.fail(too_many());
        return None;
    }
    let published = node.published();
    let (memory_limit, limit_source) = if published.knows_all_memory_limits {
        (published.smallest_memory_limit, "another member's --memory-limit")
    } else {
        let assumed = published.smallest_memory_limit.min(MEMORY_LIMIT_MIN);
        (assumed, "a member that is down or not yet upgraded")
    };
    let applied_max = (memory_limit / MEMORY_PER_APPLIED_ITEM) as usize;
    if items > applied_max {
        call.reply.fail(too_many_items(items, applied_max, limit_source));
        return None;
    }
    if let Some(grant) = account.try_take(Kind::Work, bytes) {
        call.reply = Decoded(Some(grant)).wrap(call.reply);
        return Some(call);
    }
    node.spawn_with(|node| async move {
        let taking = async { account.take(Kind::Work, bytes).await.map_err(|_| too_many()) };
        match unless_cancelled(&*call.reply, taking).await {
            Ok(grant) => {
                call.reply = Decoded(Some(grant)).wrap(call.reply);
                serve(&node, call);
            }
            Err(status) => call.reply.fail(status),
        }
    });
    None
}

/// Counts all operations and compares of an encoded transaction. Fails if it breaks `--max-txn-ops`
/// or nests too deeply.
fn count_txn(message: &[u8], ops_max: usize) -> Result<usize, Status> {
    let census = Census::of_request(message);
    let census = census.ok_or_else(|| malformed("a field of the transaction is malformed"))?;
    // As in etcd, the limit is not on the total (`items`), but on `ops`: the longest list of
    // compares or operations, plus the highest `ops` of a nested transaction.
    if census.ops > ops_max {
        return Err(Rejected::TooManyOps.into());
    }
    if census.depth > txn::DEPTH_MAX {
        let max = txn::DEPTH_MAX;
        let text = format!("etcdserver: transactions may nest at most {max} levels deep");
        return Err(Status::new(Code::InvalidArgument, text));
    }
    Ok(census.items)
}

fn too_many_items(items: usize, items_max: usize, limit_source: &str) -> Status {
    let text = format!(
        "etcdserver: the transaction has {items} operations and compares in all, and {limit_source} allows {items_max}"
    );
    Status::new(Code::ResourceExhausted, text)
}

/// Decodes a transaction in the gRPC proxy, which does not know the cluster's `--max-txn-ops`.
pub fn decode_proxied_txn(message: &Bytes) -> Result<TxnRequest, Status> {
    let items = count_txn(message, usize::MAX)?;
    if items > PROXIED_TXN_ITEMS_MAX {
        return Err(too_many_items(items, PROXIED_TXN_ITEMS_MAX, "a proxy with --namespace"));
    }
    decode_txn(message)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use urd_proto::etcdserverpb::{Compare, PutRequest, RequestOp};
    use urd_proto::txn::Nesting;

    use super::*;

    fn put(key: usize) -> RequestOp {
        let put = PutRequest { key: key.to_string().into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }

    /// A put inside `depth` transactions inside a transaction, in both branches by turns.
    fn nested(depth: usize) -> TxnRequest {
        let innermost = TxnRequest { success: vec![put(0)], ..TxnRequest::default() };
        (0..depth).fold(innermost, |inner, level| {
            let mut outer = TxnRequest::default();
            outer.ops(2 + level as u32 % 2).push(inner.into_op());
            outer
        })
    }

    fn random(rng: &mut fastrand::Rng, depth: usize, keys: &mut usize) -> TxnRequest {
        let compare = Compare { key: "k".into(), ..Compare::default() };
        let mut txn = TxnRequest { compare: vec![compare; rng.usize(..4)], ..Default::default() };
        for _ in 0..rng.usize(..6) {
            *keys += 1;
            let is_nested = depth > 0 && rng.bool();
            let op = if is_nested { random(rng, depth - 1, keys).into_op() } else { put(*keys) };
            txn.ops(rng.u32(2..4)).push(op);
        }
        txn
    }

    #[test]
    fn the_census_knows_the_least_limit_that_validation_accepts() {
        let mut rng = fastrand::Rng::with_seed(5);
        for _ in 0..200 {
            let txn = random(&mut rng, 4, &mut 0);
            let ops = Census::of_request(&txn.encode_to_vec()).unwrap().ops;
            assert_ne!(urd_store::validate::txn(&txn, ops), Err(Rejected::TooManyOps));
            if let Some(less) = ops.checked_sub(1) {
                assert_eq!(urd_store::validate::txn(&txn, less), Err(Rejected::TooManyOps));
            }
        }
    }

    #[test]
    fn only_deep_transactions_need_more_than_prost() {
        for depth in
            [0, txn::PROST_REJECTED_DEPTH - 1, txn::PROST_REJECTED_DEPTH, 127, txn::DEPTH_MAX]
        {
            let message = Bytes::from(nested(depth).encode_to_vec());
            assert!(decode_txn(&message).unwrap() == nested(depth), "{depth}");
            assert_eq!(
                TxnRequest::decode(message).is_ok(),
                depth < txn::PROST_REJECTED_DEPTH,
                "{depth}"
            );
        }
        let message = Bytes::from(nested(txn::DEPTH_MAX + 1).encode_to_vec());
        assert!(decode_txn(&message).is_err() && is_heavy(Method::Txn, &message));
        assert_eq!(count_txn(&message, 128), Err(Rejected::TooManyOps.into()));
        assert!(count_txn(&message, 9999).unwrap_err().message.ends_with("512 levels deep"));
    }

    #[test]
    fn operations_that_a_wrong_length_hides_are_not_decoded() {
        // The nested transaction reaches beyond the end of its operation.
        let message = [&b"\x12\x02\x22\xd0\x0f"[..], &b"\x12\0".repeat(1000)].concat();
        assert!(is_heavy(Method::Txn, &message));
        assert_eq!(count_txn(&message, usize::MAX).unwrap_err().code, Code::Internal);
    }
}
