//! Converts the JSON of one message to protobuf, and describes the messages of each method.

use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{duplicates, lenient};
use crate::Method;
use crate::body::check_json_value_count;

/// The protobuf descriptors of all messages and methods.
pub(super) static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(urd_proto::FILE_DESCRIPTOR_SET)
        .expect("invariant: the descriptors were compiled with the messages")
});

/// Converts a message that is nested in a request from JSON to protobuf. `name` is the full protobuf name of `M`.
pub(super) fn read_nested<M: Message + DeserializeOwned>(
    name: &str,
    json: &[u8],
) -> Result<Vec<u8>, serde_json::Error> {
    read_strictly::<M>(json).or_else(|error| {
        let message = DESCRIPTORS.get_message_by_name(name);
        read_leniently(message.expect("invariant: all messages are described"), json, error)
    })
}

/// Converts JSON to protobuf with the lenient `prost-reflect`, after the stricter `pbjson` has rejected it with `error`.
#[cold]
pub(super) fn read_leniently(
    message: MessageDescriptor,
    json: &[u8],
    error: serde_json::Error,
) -> Result<Vec<u8>, serde_json::Error> {
    // Do not retry JSON with a duplicate field: the fallback parser, `prost-reflect`, would accept it and use the last value.
    duplicates::check(&message, json, error)?;
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let parse = |json: &[u8]| {
        let mut parser = serde_json::Deserializer::from_slice(json);
        DynamicMessage::deserialize_with_options(message.clone(), &mut parser, &options)
    };
    // If `prost-reflect` fails too, rewrite the remaining forms that etcd accepts, unless the JSON has too many values.
    let parsed = parse(json).or_else(|error| {
        let mut parser = serde_json::Deserializer::from_slice(json);
        let value = check_json_value_count(json).ok().map(|()| Value::deserialize(&mut parser));
        let Some(Ok(mut value)) = value else { return Err(error) };
        lenient::normalize(&message, &mut value);
        // If the normalized JSON is rejected too, report the error for the client's own text, which has a line and a column.
        parse(value.to_string().as_bytes()).map_err(|_| error)
    });
    Ok(parsed?.encode_to_vec())
}

/// Converts JSON to the protobuf encoding of `M` with the fast parser of `pbjson`, which rejects some forms that etcd accepts.
pub(super) fn read_strictly<M: Message + DeserializeOwned>(
    json: &[u8],
) -> Result<Vec<u8>, serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    Ok(M::deserialize(&mut deserializer)?.encode_to_vec())
}

/// The protobuf descriptor of a gRPC method, which has the types of its request and its response.
pub(super) fn method_descriptor(method: Method) -> MethodDescriptor {
    let (service, name) = method.names();
    let service = DESCRIPTORS.get_service_by_name(service);
    service
        .and_then(|service| service.methods().find(|method| method.name() == name))
        .expect("invariant: all methods are described")
}
