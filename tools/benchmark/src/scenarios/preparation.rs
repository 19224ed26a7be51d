//! Steps with which workloads prepare their keys, before the clock starts.

use std::rc::Rc;

use bytes::Bytes;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use urd_proto::keys::prefix_end;
use urd_tools::runtime;

use super::messages::{delete_op, put, put_op, revision_of};
use super::thread::{Method, ScenarioThread};
use crate::start::try_join;

/// etcd's default limits are 128 operations and 1.5 MiB.
const TXN_OPERATIONS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1 << 20;
const WRITERS: u64 = 8;

/// Deletes what an earlier run has left under `prefix`. Returns the store's revision.
pub(super) async fn clear(thread: &ScenarioThread, prefix: &'static str) -> Result<i64, String> {
    let request = DeleteRangeRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..DeleteRangeRequest::default()
    };
    let (response, _): (DeleteRangeResponse, _) =
        thread.call(&thread.channel(0), Method::DeleteRange, &request).await?;
    Ok(revision_of(response.header))
}

/// Applies `operation(0)` to `operation(count - 1)` in concurrent transactions. `value_bytes` is the
/// size of their largest value.
pub(super) async fn apply_all(
    thread: &Rc<ScenarioThread>,
    count: u64,
    value_bytes: usize,
    operation: impl Fn(u64) -> RequestOp + 'static,
) -> Result<(), String> {
    let per_txn = (TXN_BYTES_MAX / value_bytes.max(1)).clamp(1, TXN_OPERATIONS_MAX) as u64;
    let operation = Rc::new(operation);
    let spawn_writer = |writer: u64| {
        let (thread, operation) = (thread.clone(), operation.clone());
        runtime::spawn_local(async move {
            for first in (writer * per_txn..count).step_by((WRITERS * per_txn) as usize) {
                let success = (first..count.min(first + per_txn)).map(&*operation).collect();
                let txn = TxnRequest { success, ..TxnRequest::default() };
                let _: (TxnResponse, _) =
                    thread.call(&thread.channel(0), Method::Txn, &txn).await?;
            }
            Ok::<_, String>(())
        })
    };
    try_join((0..WRITERS).map(spawn_writer)).await.map(drop)
}

/// Clears `prefix`, and then creates and deletes `count` keys under it, as past users would have.
/// Returns a revision that no earlier run has returned, with which new keys sort after these.
pub(super) async fn clear_and_add_past_keys(
    thread: &Rc<ScenarioThread>,
    prefix: &'static str,
    count: u64,
) -> Result<i64, String> {
    let revision = clear(thread, prefix).await?;
    let key = move |nth| run_key(prefix, revision, nth);
    apply_all(thread, count, 0, move |nth| put_op(put(key(nth), Bytes::new()))).await?;
    apply_all(thread, count, 0, move |nth| delete_op(key(nth))).await?;
    Ok(revision + i64::from(count > 0))
}

/// Key `number` of the run that began at `revision`. Keys sort by both.
pub(super) fn run_key(prefix: &str, revision: i64, number: u64) -> Bytes {
    format!("{prefix}{revision:012}/{number:012}").into()
}

/// The number at the end of a key.
pub(super) fn key_number(key: &[u8]) -> Result<u64, String> {
    let digits = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| "found a key that this run has not written".into())
}
