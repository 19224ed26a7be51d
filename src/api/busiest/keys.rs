//! The prefix for which a request is counted.

use bytes::Bytes;
use prost::Message;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use urd_rpc::method::Method;

use crate::v3::requests::is_heavy;

const PREFIX_BYTES_MAX: usize = 256;

/// The first key that a request names. `None` if it has none, is malformed, or is a transaction
/// that is costly to decode.
pub(super) fn first_key(method: Method, message: &Bytes) -> Option<Bytes> {
    let message = message.clone();
    match method {
        Method::Range | Method::RangeStream => {
            RangeRequest::decode(message).ok().map(|request| request.key)
        }
        Method::Put => PutRequest::decode(message).ok().map(|request| request.key),
        Method::DeleteRange => DeleteRangeRequest::decode(message).ok().map(|request| request.key),
        Method::Txn if is_heavy(method, &message) => None,
        Method::Txn => TxnRequest::decode(message).ok().and_then(key_of_txn),
        _ => None,
    }
}

/// The key for which a transaction is counted: that of its first compare, or else of its first
/// operation on success.
fn key_of_txn(request: TxnRequest) -> Option<Bytes> {
    if let Some(compare) = request.compare.into_iter().next() {
        return Some(compare.key);
    }
    match request.success.into_iter().next()?.request? {
        Request::RequestRange(request) => Some(request.key),
        Request::RequestPut(request) => Some(request.key),
        Request::RequestDeleteRange(request) => Some(request.key),
        Request::RequestTxn(_) => None,
    }
}

/// The folder of a key: everything up to and including the last slash, truncated to
/// `PREFIX_BYTES_MAX`.
pub(super) fn folder_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    key.get(..end.min(PREFIX_BYTES_MAX)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_folder_of_a_key() {
        for (key, expected) in [
            ("/registry/pods/default/web-1", "/registry/pods/default/"),
            ("/registry/pods/", "/registry/pods/"),
            ("counter", ""),
            ("", ""),
        ] {
            assert_eq!(folder_of(key.as_bytes()), expected.as_bytes());
        }
        assert_eq!(folder_of(&[b'/'; 1000]).len(), PREFIX_BYTES_MAX);
    }

    #[test]
    fn reads_the_key_of_each_request() {
        let put = PutRequest { key: "/a/b".into(), ..PutRequest::default() };
        assert_eq!(first_key(Method::Put, &put.encode_to_vec().into()).unwrap(), "/a/b");
        let operation =
            urd_proto::etcdserverpb::RequestOp { request: Some(Request::RequestPut(put)) };
        let txn = TxnRequest { success: vec![operation], ..TxnRequest::default() };
        assert_eq!(first_key(Method::Txn, &txn.encode_to_vec().into()).unwrap(), "/a/b");
        assert_eq!(first_key(Method::Txn, &Bytes::new()), None);
        assert_eq!(first_key(Method::Put, &Bytes::from_static(&[0xff])), None);
        assert_eq!(first_key(Method::Status, &Bytes::new()), None);
    }
}
