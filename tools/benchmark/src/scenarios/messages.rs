//! Parts of requests.

use bytes::Bytes;
use urd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp,
    compare, request_op, response_op,
};
use urd_proto::keys::prefix_end;
use urd_proto::mvccpb::KeyValue;

pub(super) fn put(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest { key, value, ..PutRequest::default() }
}

pub(super) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

pub(super) fn prefix_range(prefix: &'static str) -> RangeRequest {
    RangeRequest { range_end: prefix_end(prefix.as_bytes()), ..get(prefix.into()) }
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

pub(super) fn put_op(request: PutRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestPut(request)) }
}

pub(super) fn range_op(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestRange(request)) }
}

pub(super) fn delete_op(key: Bytes) -> RequestOp {
    let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestDeleteRange(request)) }
}

/// A `revision` of 0 means that the key does not exist.
pub(super) fn mod_revision_equals(key: Bytes, revision: i64) -> Compare {
    compare_mod_revision(key, compare::CompareResult::Equal, revision)
}

/// Also holds if the key does not exist.
pub(super) fn mod_revision_below(key: Bytes, revision: i64) -> Compare {
    compare_mod_revision(key, compare::CompareResult::Less, revision)
}

/// A `version` of 0 means that the key does not exist.
pub(super) fn version_equals(key: Bytes, version: i64) -> Compare {
    Compare {
        key,
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Version.into(),
        target_union: Some(compare::TargetUnion::Version(version)),
        ..Compare::default()
    }
}

fn compare_mod_revision(key: Bytes, result: compare::CompareResult, revision: i64) -> Compare {
    Compare {
        key,
        result: result.into(),
        target: compare::CompareTarget::Mod.into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

/// The key-value pair that a transaction's single-key range has returned. `None` if the key does
/// not exist.
pub(super) fn first_pair_of_range(response: &ResponseOp) -> Result<Option<&KeyValue>, String> {
    match &response.response {
        Some(response_op::Response::ResponseRange(range)) => Ok(range.kvs.first()),
        _ => Err("a transaction answered a range with something else".into()),
    }
}
