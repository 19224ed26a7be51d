//! Converts between JSON and protobuf messages.
//!
//! `pbjson` generates a fast conversion for each message (`proto/build.rs`). It rejects some forms that etcd accepts:
//! `null` for a default value, integers written as fractions (`5.0`, `1e3`), enumeration numbers without a name, loose
//! base64. Such requests are read again by `prost-reflect`, which accepts them, and whose errors name the expected
//! type. If it also rejects a request, `lenient` rewrites the request for a third attempt.

use std::any::Any;

use bytes::Bytes;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use urd_proto::etcdserverpb::StatusResponse;

use super::messages::{method_descriptor, read_leniently, read_strictly};
use crate::Method;
use crate::body::check_json_value_count;
use crate::status::{Code, Status, too_large};

/// Converts one type of message from JSON to protobuf.
type Read = fn(&[u8]) -> Result<Vec<u8>, serde_json::Error>;

/// Converts the requests and responses of one gRPC method between JSON and protobuf.
pub(super) struct Codec {
    /// Converts a request from JSON to protobuf.
    read: Read,
    /// Converts a response from protobuf, and appends the JSON to the buffer.
    pub(super) write: fn(Bytes, &mut Vec<u8>) -> Result<(), Status>,
}

/// The conversions of one gRPC method for the JSON gateway: its request from JSON, and its response to JSON.
pub(super) const fn codec<Request, Response>() -> Codec
where
    Request: Message + Default + DeserializeOwned,
    Response: Message + Default + Serialize + Any,
{
    Codec { read: read_strictly::<Request>, write: write_json::<Response> }
}

impl Codec {
    /// Reads the JSON of a request. As in etcd, an empty body is an empty message, and the text after the first value
    /// is ignored.
    pub(super) fn read_message(
        &self,
        method: Method,
        json: &[u8],
        message_bytes_max: usize,
    ) -> Result<Bytes, Status> {
        if json.iter().all(u8::is_ascii_whitespace) {
            return Ok(Bytes::new());
        }
        // Bound the parser's memory for requests with lists. Transactions need no bound: they are parsed an operation at a time.
        if matches!(method, Method::Watch | Method::MemberAdd | Method::MemberUpdate) {
            check_json_value_count(json)
                .map_err(|text| Status::new(Code::InvalidArgument, text))?;
        }
        let message = match method {
            Method::Txn => super::txn::read(json),
            // Try the fast generated parser first. It rejects some forms that etcd accepts.
            _ => (self.read)(json)
                .or_else(|error| read_leniently(method_descriptor(method).input(), json, error))
                .map_err(|error| error.to_string()),
        };
        let message = message.map_err(|error| {
            let (service, method) = method.names();
            let text = format!("invalid request for {service}/{method}: {error}");
            Status::new(Code::InvalidArgument, text)
        })?;
        if message.len() > message_bytes_max {
            return Err(too_large(message.len(), message_bytes_max));
        }
        Ok(message.into())
    }
}

/// Converts a response of type `M` from protobuf to JSON, and appends it to `json`.
fn write_json<M: Message + Default + Serialize + Any>(
    message: Bytes,
    json: &mut Vec<u8>,
) -> Result<(), Status> {
    let mut message = M::decode(message).map_err(|error| {
        Status::new(Code::Internal, format!("grpc: error unmarshalling response: {error}"))
    })?;
    // Leave out the fields that etcd lacks: gRPC clients ignore them, but JSON clients would see them.
    if let Some(status) = (&mut message as &mut dyn Any).downcast_mut::<StatusResponse>() {
        status.urd_cluster_version = 0;
        status.urd_history.clear();
        status.urd_is_standby = false;
    }
    serde_json::to_writer(json, &message)
        .map_err(|error| Status::new(Code::Internal, format!("cannot write the response: {error}")))
}
