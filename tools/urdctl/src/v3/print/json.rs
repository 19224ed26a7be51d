//! `-w json`: messages in the form of Go's encoder.
//!
//! Messages are printed from their descriptors: fields in order, with the names of the `.proto`
//! file, without zero values; numbers as numbers, bytes in base64. Some responses have other types
//! in etcdctl, with another JSON form. Each of those has a function.

use std::io::{self, Write};
use std::sync::LazyLock;

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};
use urd_proto::etcdserverpb as pb;
use urd_proto::mvccpb::KeyValue;

use super::endpoints::{EndpointHash, EndpointStatus, Health};
use super::format::{Header, NamedResponse};
use crate::failure::Failure;
use crate::go::json_string;
use crate::output::{BufferedOutput, print};

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(urd_proto::FILE_DESCRIPTOR_SET).expect("our own descriptors can be read")
});

pub(super) fn message<M: NamedResponse>(message: &M) -> String {
    message_json(M::NAME, message)
}

/// Prints what [`message`] returns, but a key at a time, because there may be millions.
pub(super) fn print_range(response: &pb::RangeResponse) -> Result<(), Failure> {
    let pb::RangeResponse { header, ref kvs, more, count } = *response;
    let Some((last, others)) = kvs.split_last() else { return print(message(response) + "\n") };
    let frame = message(&pb::RangeResponse { header, kvs: vec![KeyValue::default()], more, count });
    let (before, after) = frame.split_once("[{}]").expect("invariant: it has one empty pair");
    let mut out = BufferedOutput::default();
    write!(out.buffer()?, "{before}[")?;
    for pair in others {
        write_pair(pair, out.buffer()?)?;
        out.buffer()?.push(b',');
    }
    write_pair(last, out.buffer()?)?;
    writeln!(out.buffer()?, "]{after}")?;
    out.finish()
}

fn write_pair(pair: &KeyValue, out: &mut Vec<u8>) -> io::Result<()> {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } = pair;
    let number = |out: &mut Vec<u8>, name, number: i64| match number {
        0 => Ok(()),
        _ => write!(out, ",\"{name}\":{number}"),
    };
    write!(out, "{{\"key\":\"{}\"", Base64Display::new(key, &BASE64))?;
    number(out, "create_revision", *create_revision)?;
    number(out, "mod_revision", *mod_revision)?;
    number(out, "version", *version)?;
    if !value.is_empty() {
        write!(out, ",\"value\":\"{}\"", Base64Display::new(value, &BASE64))?;
    }
    number(out, "lease", *lease)?;
    out.write_all(b"}")
}

/// The JSON of `message`, whose full protobuf name is `type_name`. Decodes it again as a dynamic
/// message, to list its fields.
fn message_json(type_name: &str, message: &impl Message) -> String {
    let descriptor =
        DESCRIPTORS.get_message_by_name(type_name).expect("our own messages have descriptors");
    let dynamic = DynamicMessage::decode(descriptor, &message.encode_to_vec()[..]);
    json_object(&dynamic.expect("a message can be read back"))
}

fn json_object(message: &DynamicMessage) -> String {
    let mut json_fields = Vec::new();
    for field in message.descriptor().fields().filter(|field| message.has_field(field)) {
        let value = message.get_field(&field);
        let json_field = format!("{}:{}", json_string(field.name()), json_value(&value));
        if field.containing_oneof().is_some() {
            // Wrap the field of a `oneof` in an object named `Response`, as etcd's Go types do.
            json_fields.push(format!("\"Response\":{{{json_field}}}"));
        } else {
            json_fields.push(json_field);
        }
    }
    format!("{{{}}}", json_fields.join(","))
}

fn json_value(value: &Value) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        Value::EnumNumber(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        Value::String(text) => json_string(text),
        Value::Bytes(bytes) => base64(bytes),
        Value::Message(message) => json_object(message),
        Value::List(values) => json_array(values.iter().map(json_value)),
        // etcd's messages have no maps, so a placeholder is enough.
        Value::Map(_) => "{}".to_owned(),
    }
}

fn json_array(values: impl Iterator<Item = String>) -> String {
    format!("[{}]", values.collect::<Vec<_>>().join(","))
}

fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", BASE64.encode(bytes))
}

/// The header's fields without braces and with a trailing comma. etcdctl prints them at the top
/// level of lease responses.
fn inline_header_fields(header: &Header) -> String {
    let Some(header) = header else { return String::new() };
    let fields = message_json("etcdserverpb.ResponseHeader", header);
    let fields = fields.trim_start_matches('{').trim_end_matches('}');
    if fields.is_empty() { String::new() } else { format!("{fields},") }
}

pub(super) fn lease_grant(response: &pb::LeaseGrantResponse) -> String {
    let header = inline_header_fields(&response.header);
    let error = json_string(&response.error);
    format!("{{{header}\"ID\":{},\"TTL\":{},\"Error\":{error}}}\n", response.id, response.ttl)
}

pub(super) fn keep_alive(response: &pb::LeaseKeepAliveResponse) -> String {
    format!(
        "{{{}\"ID\":{},\"TTL\":{}}}\n",
        inline_header_fields(&response.header),
        response.id,
        response.ttl
    )
}

pub(super) fn time_to_live(response: &pb::LeaseTimeToLiveResponse) -> String {
    let keys = match &response.keys[..] {
        [] => "null".to_owned(),
        keys => json_array(keys.iter().map(|key| base64(key))),
    };
    format!(
        "{{{}\"id\":{},\"ttl\":{},\"granted-ttl\":{},\"keys\":{keys}}}\n",
        inline_header_fields(&response.header),
        response.id,
        response.ttl,
        response.granted_ttl
    )
}

pub(super) fn leases(response: &pb::LeaseLeasesResponse) -> String {
    let leases = json_array(response.leases.iter().map(|lease| format!("{{\"id\":{}}}", lease.id)));
    format!("{{{}\"leases\":{leases}}}\n", inline_header_fields(&response.header))
}

pub(super) fn watch(response: &pb::WatchResponse) -> String {
    let header = response
        .header
        .as_ref()
        .map_or("null".to_owned(), |header| message_json("etcdserverpb.ResponseHeader", header));
    let events =
        json_array(response.events.iter().map(|event| message_json("mvccpb.Event", event)));
    format!(
        "{{\"Header\":{header},\"Events\":{events},\"CompactRevision\":{},\"Canceled\":{},\"Created\":{}}}\n",
        response.compact_revision, response.canceled, response.created
    )
}

/// The JSON of a membership response with `--hex`, which prints ids in hexadecimal. Other responses
/// have no such form. `member` is the added member, if any.
pub(super) fn hex_members(
    header: &Header,
    member: Option<&pb::Member>,
    members: &[pb::Member],
) -> String {
    let header = header.unwrap_or_default();
    let mut header_fields = format!(
        "\"cluster_id\":\"{:x}\",\"member_id\":\"{:x}\"",
        header.cluster_id, header.member_id
    );
    if header.revision != 0 {
        header_fields += &format!(",\"revision\":{}", header.revision);
    }
    if header.raft_term != 0 {
        header_fields += &format!(",\"raft_term\":{}", header.raft_term);
    }
    let member =
        member.map_or(String::new(), |member| format!("\"member\":{},", hex_member(member)));
    let members = json_array(members.iter().map(hex_member));
    format!("{{\"header\":{{{header_fields}}},{member}\"members\":{members}}}\n")
}

fn hex_member(member: &pb::Member) -> String {
    // An id of 0 is omitted from the JSON, so that the hexadecimal one can take its place.
    let other_fields = message_json("etcdserverpb.Member", &pb::Member { id: 0, ..member.clone() });
    let other_fields = other_fields.trim_start_matches('{');
    let comma = if other_fields == "}" { "" } else { "," };
    format!("{{\"ID\":\"{:x}\"{comma}{other_fields}", member.id)
}

pub(super) fn health(endpoints: &[Health]) -> String {
    let object_of = |health: &Health| {
        let error = health
            .error
            .as_ref()
            .map_or(String::new(), |error| format!(",\"error\":{}", json_string(error)));
        format!(
            "{{\"endpoint\":{},\"health\":{},\"took\":{}{error}}}",
            json_string(&health.endpoint),
            health.error.is_none(),
            json_string(&health.took)
        )
    };
    json_array(endpoints.iter().map(object_of)) + "\n"
}

pub(super) fn statuses(endpoints: &[EndpointStatus]) -> String {
    let object_of = |EndpointStatus { endpoint, status, extra }: &EndpointStatus| {
        let status = message_json("etcdserverpb.StatusResponse", status);
        let extra = extra.iter().map(|(name, value)| format!(",\"{name}\":{}", json_string(value)));
        let extra: String = extra.collect();
        format!("{{\"Endpoint\":{},\"Status\":{status}{extra}}}", json_string(endpoint))
    };
    array_or_null_line(endpoints.iter().map(object_of))
}

pub(super) fn hashes(endpoints: &[EndpointHash]) -> String {
    let object_of = |EndpointHash { endpoint, hash }: &EndpointHash| {
        let hash = message_json("etcdserverpb.HashKVResponse", hash);
        format!("{{\"Endpoint\":{},\"HashKV\":{hash}}}", json_string(endpoint))
    };
    array_or_null_line(endpoints.iter().map(object_of))
}

/// A JSON list on one line, or `null` if it is empty, as Go prints a nil slice.
fn array_or_null_line(values: impl ExactSizeIterator<Item = String>) -> String {
    if values.len() == 0 { "null\n".to_owned() } else { json_array(values) + "\n" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_printed_as_go_does() {
        let kv = KeyValue {
            key: "a".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            value: "<&>".into(),
            lease: 0,
        };
        for pair in [kv.clone(), KeyValue { lease: -7, value: "".into(), ..kv.clone() }] {
            let mut written = Vec::new();
            write_pair(&pair, &mut written).unwrap();
            assert_eq!(written, message_json("mvccpb.KeyValue", &pair).as_bytes());
        }
        let range = pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                cluster_id: u64::MAX,
                revision: 3,
                ..Default::default()
            }),
            kvs: vec![kv],
            more: false,
            count: 1,
        };
        let expected = "{\"header\":{\"cluster_id\":18446744073709551615,\"revision\":3},\"kvs\":[{\"key\":\"YQ==\",\
             \"create_revision\":2,\"mod_revision\":3,\"version\":2,\"value\":\"PCY+\"}],\"count\":1}";
        assert_eq!(message(&range), expected);
        let response = pb::response_op::Response::ResponseRange(pb::RangeResponse::default());
        let txn = pb::TxnResponse {
            header: None,
            succeeded: true,
            responses: vec![pb::ResponseOp { response: Some(response) }],
        };
        assert_eq!(
            message(&txn),
            "{\"succeeded\":true,\"responses\":[{\"Response\":{\"response_range\":{}}}]}"
        );
        assert_eq!(json_string("a<\u{1}\"\u{e9}"), "\"a\\u003c\\u0001\\\"\u{e9}\"");
    }
}
