//! The header that etcd's responses have in common.

use crate::etcdserverpb::ResponseHeader;

/// Any unary response of etcd's API, reduced to its field `header`. Decoding skips the other
/// fields.
///
/// The header need not come first: Urd encodes a range's key-values before it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResponseWithHeader {
    /// Field 1 of the response. If it occurs several times, the later values count.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}
