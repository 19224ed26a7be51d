//! Decodes requests, and finds those that are costly to decode.

use urd_base::error::Rejected;
use urd_proto::etcdserverpb::TxnRequest;
use urd_proto::txn::{self, Census};
use urd_rpc::method::Method;
use urd_rpc::status::{Code, Status};

/// Decodes a request other than a transaction.
pub fn decode<M: prost::Message + Default>(message: &bytes::Bytes) -> Result<M, Status> {
    M::decode(message.clone()).map_err(malformed)
}

#[inline]
pub(super) fn decode_valid<M: prost::Message + Default>(
    message: &bytes::Bytes,
    validate: impl FnOnce(&M) -> Result<(), Rejected>,
) -> Result<M, Status> {
    let request = decode(message)?;
    validate(&request)?;
    Ok(request)
}

pub(super) fn decode_txn(message: &bytes::Bytes) -> Result<TxnRequest, Status> {
    urd_proto::txn::decode(message).map_err(malformed)
}

/// The error of grpc-go for a request that cannot be decoded.
pub(crate) fn malformed(why: impl std::fmt::Display) -> Status {
    Status::new(Code::Internal, format!("grpc: error unmarshalling request: {why}"))
}

/// A request with more operations, compares or URLs than this is *heavy*: decoded, it takes many
/// times its encoded size.
pub(super) const LIGHT_REQUEST_ITEMS_MAX: usize = 512;

/// A request up to this size has at most `LIGHT_REQUEST_ITEMS_MAX` operations, compares or URLs:
/// each takes two bytes or more.
pub(super) const LIGHT_BYTES_MAX: usize = 2 * LIGHT_REQUEST_ITEMS_MAX;

/// Whether a request has more than [`LIGHT_REQUEST_ITEMS_MAX`] operations, compares or URLs, or is
/// too malformed to count them.
pub fn is_heavy(method: Method, message: &[u8]) -> bool {
    match method {
        _ if message.len() <= LIGHT_BYTES_MAX => false,
        Method::Txn => {
            Census::of_request(message).is_none_or(|census| census.items > LIGHT_REQUEST_ITEMS_MAX)
        }
        Method::MemberAdd | Method::MemberUpdate => {
            txn::delimited_fields(message).nth(LIGHT_REQUEST_ITEMS_MAX).is_some()
        }
        _ => false,
    }
}
