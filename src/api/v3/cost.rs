//! Counts the items of a request before anything decodes it.
//!
//! Most requests share their bytes with their decoded form. Only transactions and lists of URLs can
//! take many times their size. Such a *heavy* request is refused if it is certain to be invalid.
//! Otherwise it reserves memory until its call ends, as do lighter transactions with more than a
//! few items, and waits if that memory is taken.
//!
//! Heavy and light transactions have separate pools of memory. A third is for one light transaction
//! of each connection, so that a client that leaves its responses unread cannot starve the others.
//! Under severe memory pressure, each connection runs only that one.

use std::future::pending;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::error::Rejected;
use urd_base::limits::PROXIED_TXN_ITEMS_MAX;
use urd_proto::etcdserverpb::TxnRequest;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::txn::{self, Census};
use urd_rpc::call::Call;
use urd_rpc::fair::{Decoded, DecodedPool, MemoryPressure};
use urd_rpc::method::Method;
use urd_rpc::observed::{CallEnding, CallObserver};
use urd_rpc::reply::unless_cancelled;
use urd_rpc::status::{Code, Status};

use super::requests::{LIGHT_BYTES_MAX, LIGHT_REQUEST_ITEMS_MAX, decode_txn, is_heavy, malformed};
use crate::fair_queue::{FairQueue, LaneGuard, LaneKey, Requester};
use crate::node::{Serve, StateAccess, Tasks};
use crate::workspace::MEMORY_POLL_INTERVAL;

/// Bytes reserved for each operation or compare of a transaction: its decoded form, its response,
/// and spare list capacity.
const REQUEST_ITEM_BYTES: usize = 512;
/// A transaction with at most this many operations and compares is no larger than other calls.
const UNCOUNTED_ITEMS_MAX: usize = 4;
/// A transaction with at most this many operations and compares is charged, but never waits.
const UNRESERVED_ITEMS_MAX: usize = 16;

// Light transactions are admitted without `count_txn` and its depth check, so they must be too
// small to exceed `DEPTH_MAX`.
const _: () = assert!(LIGHT_REQUEST_ITEMS_MAX <= txn::DEPTH_MAX);

/// Checks a request before it is decoded, and reserves memory for a transaction. Returns `None` if
/// it has failed the call, or if the call has to wait and then goes to `serve`.
pub fn admit<N: Tasks>(node: &Rc<N>, mut call: Call, serve: impl Serve<N>) -> Option<Call> {
    let state = node.state();
    let items = match call.method {
        // An item (an operation or a compare) takes two bytes or more, so a shorter transaction
        // need not be counted.
        Method::Txn if call.message.len() > 2 * UNCOUNTED_ITEMS_MAX => {
            match Census::of_request(&call.message).map(|census| census.items) {
                Some(..=UNCOUNTED_ITEMS_MAX) => return Some(call),
                Some(items @ ..=UNRESERVED_ITEMS_MAX) => {
                    let charge = state.memory.charge(items * REQUEST_ITEM_BYTES);
                    call.reply = UntilCallEnd(charge).attach(call.reply);
                    return Some(call);
                }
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
    let items_max = state.turns.memory().budget() / REQUEST_ITEM_BYTES;
    let refusal = match items {
        Ok(items) if items <= items_max => return reserve_or_queue(node, call, items, serve),
        Ok(items) => too_many_items(items, items_max, "the member's --memory-limit"),
        Err(status) => status,
    };
    call.reply.fail(refusal);
    None
}

/// Whether other transactions may have to wait for the memory of this one.
pub(super) fn may_have_reservation(request: &TxnRequest) -> bool {
    let TxnRequest { compare, success, failure } = request;
    compare.len() + success.len() + failure.len() > UNRESERVED_ITEMS_MAX
        || success
            .iter()
            .chain(failure)
            .any(|op| matches!(op.request, Some(Request::RequestTxn(_))))
}

/// Keeps a value, such as a reservation of memory, until a call ends.
struct UntilCallEnd<T>(T);

impl<T: 'static> CallObserver for UntilCallEnd<T> {
    fn ended(self, _: CallEnding<'_>) {}
}

fn queue_and_pool(node: &impl StateAccess, items: usize) -> (&FairQueue, DecodedPool) {
    let memory = &node.state().memory;
    match items {
        ..=LIGHT_REQUEST_ITEMS_MAX => (&memory.light_txn_queue, DecodedPool::Light),
        _ => (&memory.heavy_txn_queue, DecodedPool::Heavy),
    }
}

fn try_reserve(node: &impl StateAccess, items: usize, pool: DecodedPool) -> Option<Decoded> {
    let memory = node.state().turns.memory();
    if pool == DecodedPool::Light && memory.pressure() == MemoryPressure::Severe {
        return None;
    }
    Decoded::reserve(memory, pool, items * REQUEST_ITEM_BYTES)
}

fn reserve_or_queue<N: Tasks>(
    node: &Rc<N>,
    mut call: Call,
    items: usize,
    serve: impl Serve<N>,
) -> Option<Call> {
    let (queue, pool) = queue_and_pool(&**node, items);
    if queue.is_free()
        && let Some(reservation) = try_reserve(&**node, items, pool)
    {
        call.reply = UntilCallEnd(reservation).attach(call.reply);
        return Some(call);
    }
    node.spawn_with(|node| async move {
        let reserving = async { Ok(wait_for_reservation(&*node, &call, items).await) };
        match unless_cancelled(&*call.reply, reserving).await {
            Ok(reservation) => {
                call.reply = UntilCallEnd(reservation).attach(call.reply);
                serve(&node, call);
            }
            Err(status) => call.reply.fail(status),
        }
    });
    None
}

/// Also returns a guard if the reservation is the one that is kept for the call's connection.
async fn wait_for_reservation<N: Tasks>(
    node: &N,
    call: &Call,
    items: usize,
) -> (Decoded, Option<LaneGuard>) {
    let reserve = async |pool| loop {
        if let Some(reservation) = try_reserve(node, items, pool) {
            return reservation;
        }
        node.state().memory.shared.failed_reservations.fetch_add(1, Relaxed);
        node.sleep(MEMORY_POLL_INTERVAL).await;
    };
    let client = &call.credentials.client;
    let in_turn = async {
        let (queue, pool) = queue_and_pool(node, items);
        let _place = queue.enter(&Requester::new(client, None)).await;
        (reserve(pool).await, None)
    };
    let one_per_connection = async {
        if items > LIGHT_REQUEST_ITEMS_MAX {
            return pending().await;
        }
        let lanes = &node.state().memory.reserved_txn_lanes;
        let guard = lanes.lock(LaneKey::Connection(client.connection)).await;
        // Only one of these polls for memory.
        let _first = lanes.lock(LaneKey::Address(None)).await;
        (reserve(DecodedPool::OnePerConnection).await, Some(guard))
    };
    or(in_turn, one_per_connection).await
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
