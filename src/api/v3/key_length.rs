//! Limits the length of the keys that are written.
//!
//! A branch of the index has several whole keys, so very long ones make a tall tree, and each merge
//! holds a node of each level. Only a small memory limit makes this stricter than the request's size.

use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{PutRequest, TxnRequest};
use urd_rpc::status::{Code, Status};

use crate::node::StateAccess;

const MEMORY_PER_KEY_BYTE: u64 = 1024;
/// The first 60 MiB of the limit do not count, because a busy member needs them anyway.
const UNCOUNTED_BYTES: usize = 60 << 10;
/// What the smallest memory limit allows.
const ALWAYS_ALLOWED_BYTES: usize = 4 << 10;
/// The most while a member's limit is unknown. It is above the keys of ordinary programs, which must
/// go on working while a member is down.
const UNKNOWN_LIMIT_BYTES: usize = 32 << 10;

#[inline]
pub(super) fn check_put(node: &impl StateAccess, put: &PutRequest) -> Result<(), Status> {
    if put.key.len() <= ALWAYS_ALLOWED_BYTES {
        return Ok(());
    }
    let published = node.published();
    let share = (published.smallest_memory_limit / MEMORY_PER_KEY_BYTE) as usize;
    let bytes_max = share.saturating_sub(UNCOUNTED_BYTES).max(ALWAYS_ALLOWED_BYTES);
    let (bytes_max, remedy) = if put.key.len() > bytes_max {
        (bytes_max, "raise the smallest --memory-limit")
    } else if put.key.len() > UNKNOWN_LIMIT_BYTES && !published.knows_all_memory_limits {
        (UNKNOWN_LIMIT_BYTES, "wait until all members are up and upgraded")
    } else {
        return Ok(());
    };
    let text = format!("urd: the key is longer than {bytes_max} bytes; shorten it, or {remedy}");
    Err(Status::new(Code::InvalidArgument, text))
}

pub(super) fn check_txn(node: &impl StateAccess, txn: &TxnRequest) -> Result<(), Status> {
    txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.request {
        Some(Request::RequestPut(put)) => check_put(node, put),
        Some(Request::RequestTxn(nested)) => check_txn(node, nested),
        _ => Ok(()),
    })
}
