//! Converts whole messages between JSON and protobuf.

use std::any::Any;

use bytes::Bytes;
use prost::Message;
use serde::Serialize;
use urd_proto::etcdserverpb::{StatusResponse, WatchResponse};
use urd_proto::schema::{METHODS, MethodType};

use super::reader;
use crate::Method;
use crate::body::check_json_value_count;
use crate::status::{Code, Status, too_large};

/// The types of the request and the response of a gRPC method that has a route in the gateway.
pub(super) fn method_type(method: Method) -> &'static MethodType {
    let described = METHODS.iter().find(|described| described.path == method.path());
    described.expect("invariant: the methods of all routes are described")
}

/// Converts a request from JSON to protobuf. As in etcd, an empty body is an empty message, and the
/// text after the first value is ignored.
pub(super) fn read_request(
    method: Method,
    json: &[u8],
    message_bytes_max: usize,
) -> Result<Bytes, Status> {
    if json.iter().all(u8::is_ascii_whitespace) {
        return Ok(Bytes::new());
    }
    // Bound the memory of the decoded lists. The service counts the operations of a transaction
    // itself.
    if matches!(method, Method::Watch | Method::MemberAdd | Method::MemberUpdate) {
        check_json_value_count(json).map_err(|text| Status::new(Code::InvalidArgument, text))?;
    }
    let message = reader::read(method_type(method).request, json).map_err(|error| {
        let (service, method) = method.names();
        let text = format!("invalid request for {service}/{method}: {error}");
        Status::new(Code::InvalidArgument, text)
    })?;
    if message.len() > message_bytes_max {
        return Err(too_large(message.len(), message_bytes_max));
    }
    Ok(message.into())
}

/// Converts a response of type `M` from protobuf to JSON, and appends it to `json`. Decoding merges
/// its parts, and puts its fields in etcd's order.
pub(super) fn write_response<M: Message + Default + Serialize + Any>(
    message: Bytes,
    json: &mut Vec<u8>,
) -> Result<(), Status> {
    let mut message = M::decode(message).map_err(|error| {
        Status::new(Code::Internal, format!("grpc: error unmarshalling response: {error}"))
    })?;
    // Leave out the fields that etcd lacks: gRPC clients ignore them, but JSON clients would see
    // them.
    if let Some(status) = (&mut message as &mut dyn Any).downcast_mut::<StatusResponse>() {
        status.urd_cluster_version = 0;
        status.urd_history.clear();
        status.urd_is_standby = false;
        status.urd_reports_v2_data = false;
        status.urd_has_v2_data = false;
        status.urd_gaps.clear();
    }
    if let Some(watch) = (&mut message as &mut dyn Any).downcast_mut::<WatchResponse>() {
        watch.urd_gaps.clear();
    }
    serde_json::to_writer(json, &message)
        .map_err(|error| Status::new(Code::Internal, format!("cannot write the response: {error}")))
}
