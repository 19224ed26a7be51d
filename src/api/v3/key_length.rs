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

#[inline]
pub(super) fn check_put(node: &impl StateAccess, put: &PutRequest) -> Result<(), Status> {
    if put.key.len() <= ALWAYS_ALLOWED_BYTES {
        return Ok(());
    }
    let share = (node.published().smallest_memory_limit / MEMORY_PER_KEY_BYTE) as usize;
    let bytes_max = share.saturating_sub(UNCOUNTED_BYTES).max(ALWAYS_ALLOWED_BYTES);
    if put.key.len() <= bytes_max {
        return Ok(());
    }
    let text = format!(
        "urd: the key is longer than {bytes_max} bytes; shorten it, or raise the smallest --memory-limit"
    );
    Err(Status::new(Code::InvalidArgument, text))
}

pub(super) fn check_txn(node: &impl StateAccess, txn: &TxnRequest) -> Result<(), Status> {
    txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.request {
        Some(Request::RequestPut(put)) => check_put(node, put),
        Some(Request::RequestTxn(nested)) => check_txn(node, nested),
        _ => Ok(()),
    })
}
