//! etcd's names and attributes for the operations inside calls.

use bytes::Bytes;
use prost::Message;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_rpc::Method;
use urd_store as store;

use super::otlp::Attribute;

pub(super) struct TracedOperation {
    pub(super) name: &'static str,
    pub(super) attributes: Vec<Attribute>,
}

/// `None` if etcd has no span for the request, or if it is malformed.
pub(super) fn describe(method: Method, message: &Bytes) -> Option<TracedOperation> {
    fn decode_request<M: Message + Default>(message: &Bytes) -> Option<M> {
        M::decode(message.clone()).ok()
    }
    let (name, attributes) = match method {
        Method::Range => {
            let request: pb::RangeRequest = decode_request(message)?;
            let mut attributes = range_attributes(&request);
            attributes.push(Attribute::bool("keys_only", request.keys_only));
            ("range", attributes)
        }
        Method::RangeStream => ("range_streaming", range_attributes(&decode_request(message)?)),
        Method::Put => {
            ("put", vec![Attribute::bytes("key", &decode_request::<pb::PutRequest>(message)?.key)])
        }
        Method::DeleteRange => {
            let request: pb::DeleteRangeRequest = decode_request(message)?;
            ("delete_range", bounds_attributes(&request.key, &request.range_end))
        }
        Method::Txn => ("txn", txn_attributes(&urd_proto::txn::decode(message).ok()?)),
        Method::Compact => {
            let request: pb::CompactionRequest = decode_request(message)?;
            let attributes = vec![
                Attribute::bool("is_physical", request.physical),
                Attribute::number("rev", request.revision),
            ];
            ("compact", attributes)
        }
        Method::LeaseGrant => {
            let request: pb::LeaseGrantRequest = decode_request(message)?;
            let attributes =
                vec![Attribute::number("id", request.id), Attribute::number("ttl", request.ttl)];
            ("lease_grant", attributes)
        }
        Method::LeaseRevoke => {
            let request: pb::LeaseRevokeRequest = decode_request(message)?;
            ("lease_revoke", vec![Attribute::number("id", request.id)])
        }
        Method::LeaseKeepAlive => {
            let request: pb::LeaseKeepAliveRequest = decode_request(message)?;
            ("lease_renew", vec![Attribute::number("id", request.id)])
        }
        Method::Watch => match decode_request::<pb::WatchRequest>(message)?.request_union? {
            RequestUnion::CreateRequest(request) => ("watch", watch_attributes(&request)),
            RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => return None,
        },
        _ => return None,
    };
    Some(TracedOperation { name, attributes })
}

fn bounds_attributes(key: &[u8], range_end: &[u8]) -> Vec<Attribute> {
    vec![Attribute::bytes("range_begin", key), Attribute::bytes("range_end", range_end)]
}

fn range_attributes(request: &pb::RangeRequest) -> Vec<Attribute> {
    let mut attributes = bounds_attributes(&request.key, &request.range_end);
    attributes.extend([
        Attribute::number("rev", request.revision),
        Attribute::number("limit", request.limit),
        Attribute::bool("count_only", request.count_only),
    ]);
    attributes
}

fn watch_attributes(request: &pb::WatchCreateRequest) -> Vec<Attribute> {
    vec![
        Attribute::bytes("key", &request.key),
        Attribute::bytes("range_end", &request.range_end),
        Attribute::number("start_rev", request.start_revision),
        Attribute::bool("progress_notify", request.progress_notify),
        Attribute::bool("prev_kv", request.prev_kv),
        Attribute::bool("fragment", request.fragment),
    ]
}

fn txn_attributes(request: &pb::TxnRequest) -> Vec<Attribute> {
    let first_compared_key =
        request.compare.iter().map(|compare| &compare.key).find(|key| !key.is_empty());
    let success_operations =
        || request.success.iter().filter_map(|operation| operation.request.as_ref());
    let key_of = |operation: &Request| match operation {
        Request::RequestPut(it) => it.key.clone(),
        Request::RequestRange(it) => it.key.clone(),
        Request::RequestDeleteRange(it) => it.key.clone(),
        Request::RequestTxn(_) => Bytes::new(),
    };
    let first_type = match success_operations().next() {
        Some(Request::RequestPut(_)) => "put",
        Some(Request::RequestRange(_)) => "range",
        Some(Request::RequestDeleteRange(_)) => "delete_range",
        Some(Request::RequestTxn(_)) => "txn",
        None => "",
    };
    // The lease of the first put in the success branch. Without a put, the span reports -1, as in
    // etcd.
    let lease = success_operations().find_map(|operation| match operation {
        Request::RequestPut(put) => Some(put.lease),
        _ => None,
    });
    let to_i64 = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
    vec![
        Attribute::bytes("compare_first_key", first_compared_key.map_or(&[][..], |key| &key[..])),
        Attribute::bytes(
            "success_first_key",
            &success_operations().map(key_of).find(|key| !key.is_empty()).unwrap_or_default(),
        ),
        Attribute::text("success_first_type", first_type),
        Attribute::number("success_first_lease", lease.unwrap_or(-1)),
        Attribute::number("compare_len", to_i64(request.compare.len())),
        Attribute::number("success_len", to_i64(request.success.len())),
        Attribute::number("failure_len", to_i64(request.failure.len())),
        Attribute::bool("read_only", store::is_read_only(request)),
    ]
}
