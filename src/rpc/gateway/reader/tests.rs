//! The reader, compared with the conversion that `pbjson` generates.

use prost::Message;
use serde::de::DeserializeOwned;
use urd_proto::etcdserverpb as pb;
use urd_proto::txn::Census;

use super::*;
use crate::Method;
use crate::gateway::json::method_type;

fn read_txn(json: &str) -> Result<Vec<u8>, String> {
    read(method_type(Method::Txn).request, json.as_bytes())
}

#[test]
fn the_bytes_are_those_of_the_generated_conversion() {
    let long = "QUJD".repeat(9000);
    let put = format!(r#"{{"requestPut":{{"key":"YQ==","value":"{long}","lease":0}}}}"#);
    for json in [
        "{}".to_owned(),
        r#" { "compare" : [ { "key":"YQ==", "version":0 } , {} ], "x":[1,{"y":null}], "success":[{}] }"#
            .to_owned(),
        format!(
            r#"{{"success":[{put},{{"x":1,"request_txn":{{"failure":[{put},{{"request_range":{{}}}}]}}}}],
            "failure":[{{"request_delete_range":{{"key":"YQ=="}}}}]}}"#
        ),
    ] {
        let expected: pb::TxnRequest = serde_json::from_str(&json).unwrap();
        assert!(read_txn(&json).unwrap() == expected.encode_to_vec(), "{json:.200}");
    }
    let loose =
        r#"{"compare":null,"success":[{"request_put":null,"request_range":{"limit":2.0}}]} x"#;
    assert_eq!(read_txn(loose).unwrap(), b"\x12\x04\x0a\x02\x18\x02");
}

/// The JSON of a message with a random choice of its fields, in a random order.
fn random_object(message: &MessageType, depth: usize, random: &mut fastrand::Rng) -> String {
    let mut fields = Vec::new();
    let mut is_oneof_set = false;
    for field in message.fields {
        if depth > 5 || random.bool() || (field.is_in_oneof && is_oneof_set) {
            continue;
        }
        is_oneof_set |= field.is_in_oneof;
        let count = if field.is_list { random.usize(..3) } else { 1 };
        let values: Vec<_> = (0..count).map(|_| random_value(field.kind, depth, random)).collect();
        let values = values.join(",");
        let value = if field.is_list { format!("[{values}]") } else { values };
        let name = if random.bool() { field.name } else { field.json_name };
        fields.push(format!("\"{name}\": {value}"));
    }
    random.shuffle(&mut fields);
    format!("{{{}}}", fields.join(" , "))
}

fn random_value(kind: FieldKind, depth: usize, random: &mut fastrand::Rng) -> String {
    let choices: &[&str] = match kind {
        FieldKind::Message(message) => return random_object(message, depth + 1, random),
        FieldKind::Enum(values) => {
            let (name, number) = values[random.usize(..values.len())];
            return if random.bool() { format!("\"{name}\"") } else { number.to_string() };
        }
        FieldKind::Bool => &["true", "false"],
        FieldKind::Int64 => &["0", "-1", "\"300\"", "\"-9223372036854775808\""],
        FieldKind::Uint32 => &["0", "4294967295"],
        FieldKind::Uint64 => &["\"0\"", "18446744073709551615"],
        FieldKind::String => &[r#""""#, r#""a\"\u00e9""#],
        FieldKind::Bytes => &[r#""""#, r#""+/8=""#, r#""-_8""#],
    };
    choices[random.usize(..choices.len())].to_owned()
}

fn assert_random_requests_agree<M>(method: Method)
where
    M: Message + Default + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let mut random = fastrand::Rng::with_seed(1);
    let message = method_type(method).request;
    for _ in 0..300 {
        let json = random_object(message, 0, &mut random);
        let expected: M = serde_json::from_str(&json).unwrap();
        let protobuf = read(message, json.as_bytes()).unwrap();
        assert_eq!(M::decode(&protobuf[..]).unwrap(), expected, "{json}");
    }
}

#[test]
fn random_requests_mean_what_they_mean_to_the_generated_conversion() {
    assert_random_requests_agree::<pb::TxnRequest>(Method::Txn);
    assert_random_requests_agree::<pb::WatchRequest>(Method::Watch);
    assert_random_requests_agree::<pb::AlarmRequest>(Method::Alarm);
    assert_random_requests_agree::<pb::MemberAddRequest>(Method::MemberAdd);
    assert_random_requests_agree::<pb::AuthUserAddRequest>(Method::AuthUserAdd);
    assert_random_requests_agree::<pb::AuthRoleGrantPermissionRequest>(
        Method::AuthRoleGrantPermission,
    );
}

#[test]
fn errors_name_their_place() {
    for (json, error) in [
        ("[]", "expected `{` at byte 0"),
        (r#"{"success":[{},]}"#, "in the value at byte 15"),
        (r#"{"success":[{}"#, "expected `]` at byte 14"),
        (r#"{"success":[null]}"#, "the item of `success` at byte 12 must be an object"),
        (r#"{"success":1}"#, "`success` at byte 11 must be a list"),
        ("{0:1}", "expected a field's name in quotes at byte 1"),
        (r#"{"success":[],"success":[]}"#, "`success` at byte 24 is given twice"),
        (
            r#"{"success":[{"request_put":{},"request_txn":{}}]}"#,
            "`request_txn` at byte 44 cannot be given together with `request_put`",
        ),
        (r#"{"compare":[{"key": 5}]}"#, "`key` at byte 20 must be a string in base64"),
        (r#"{"compare":nothing}"#, "expected ident in the value at byte 11"),
    ] {
        let found = read_txn(json).unwrap_err();
        assert!(found.ends_with(error), "{json}: {found}");
    }
}

#[test]
fn levels_beyond_the_limit_need_no_stack() {
    let json = r#"{"success":[{"request_txn":"#.repeat(20_000) + "{}" + &"}]}".repeat(20_000);
    let message = read_txn(&json).unwrap();
    assert_eq!(Census::of_request(&message).unwrap().depth, DEPTH_MAX + 1);
}

#[test]
fn the_deepest_allowed_operation_is_read() {
    let put = r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#;
    let json = r#"{"success":[{"request_txn":"#.repeat(DEPTH_MAX) + put + &"}]}".repeat(DEPTH_MAX);
    assert!(read_txn(&json).unwrap().ends_with(b"\x0a\x01a"));
}
