//! Requests as text, in the form of etcd's log: with keys, and with sizes instead of values. Only
//! requests about keys have a text, since others may have passwords.

use std::fmt::{Display, Write};

use bytes::Bytes;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use urd_store::command::Command;

const TEXT_BYTES_MAX: usize = 2048;

pub(super) fn of_command(command: &Command) -> String {
    truncate_for_log(match command {
        Command::Put(request) => put(request),
        Command::DeleteRange(request) => delete_range(request),
        Command::Txn(request) => txn(request),
        // A put or a transaction with compressed values is logged in its decompressed form.
        other => return other.decompressed().as_ref().map(of_command).unwrap_or_default(),
    })
}

pub(super) fn of_range(request: &RangeRequest) -> String {
    truncate_for_log(range(request))
}

pub(super) fn of_txn(request: &TxnRequest) -> String {
    truncate_for_log(txn(request))
}

fn truncate_for_log(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        // The text is ASCII, so truncating cannot split a character.
        text.truncate(TEXT_BYTES_MAX);
        text.push_str("...");
        text.shrink_to_fit();
    }
    text
}

/// Builds the `name:value` text of a message, without the fields that have their default value.
#[derive(Default)]
struct Fields {
    text: String,
}

impl Fields {
    fn add(mut self, name: &str, value: impl Display) -> Self {
        let space = if self.text.is_empty() { "" } else { " " };
        write!(self.text, "{space}{name}:{value}").expect("invariant: a String takes any text");
        self
    }

    fn add_unless(self, is_default: bool, name: &str, value: impl Display) -> Self {
        if is_default { self } else { self.add(name, value) }
    }

    /// Appends a field with the escaped beginning of `value`, unless that is empty.
    fn bytes(self, name: &str, value: &Bytes) -> Self {
        let begin = value.get(..TEXT_BYTES_MAX).unwrap_or(value);
        self.add_unless(value.is_empty(), name, format_args!("\"{}\"", begin.escape_ascii()))
    }

    fn number(self, name: &str, value: i64) -> Self {
        self.add_unless(value == 0, name, value)
    }

    fn flag(self, name: &str, value: bool) -> Self {
        self.add_unless(!value, name, value)
    }
}

fn put(request: &PutRequest) -> String {
    let fields = Fields::default()
        .bytes("key", &request.key)
        .add_unless(request.value.is_empty(), "value_size", request.value.len())
        .number("lease", request.lease)
        .flag("prev_kv", request.prev_kv)
        .flag("ignore_value", request.ignore_value)
        .flag("ignore_lease", request.ignore_lease);
    // Add a trailing space, as etcd's log has after a put.
    fields.text + " "
}

fn range(request: &RangeRequest) -> String {
    let order = request.sort_order();
    let target = request.sort_target();
    Fields::default()
        .bytes("key", &request.key)
        .bytes("range_end", &request.range_end)
        .number("limit", request.limit)
        .number("revision", request.revision)
        .add_unless(order == SortOrder::None, "sort_order", order.as_str_name())
        .add_unless(target == SortTarget::Key, "sort_target", target.as_str_name())
        .flag("serializable", request.serializable)
        .flag("keys_only", request.keys_only)
        .flag("count_only", request.count_only)
        .number("min_mod_revision", request.min_mod_revision)
        .number("max_mod_revision", request.max_mod_revision)
        .number("min_create_revision", request.min_create_revision)
        .number("max_create_revision", request.max_create_revision)
        .text
}

fn delete_range(request: &DeleteRangeRequest) -> String {
    Fields::default()
        .bytes("key", &request.key)
        .bytes("range_end", &request.range_end)
        .flag("prev_kv", request.prev_kv)
        .text
}

/// The mix of `<>` and `{}` is that of etcd's log.
fn txn(request: &TxnRequest) -> String {
    let operations = |operations: &[RequestOp]| {
        let texts = operations.iter().map(|operation| match &operation.request {
            Some(Request::RequestPut(request)) => format!("request_put:<{}>", put(request)),
            Some(Request::RequestTxn(request)) => format!("request_txn:<{}>", txn(request)),
            Some(Request::RequestRange(request)) => format!("request_range:{{{}}}", range(request)),
            Some(Request::RequestDeleteRange(request)) => {
                format!("request_delete_range:{{{}}}", delete_range(request))
            }
            None => String::new(),
        });
        texts.collect::<Vec<_>>().join(" ")
    };
    let compares: Vec<String> = request.compare.iter().map(compare).collect();
    format!(
        "compare:<{}> success:<{}> failure:<{}>",
        compares.join(" "),
        operations(&request.success),
        operations(&request.failure)
    )
}

fn compare(compare: &Compare) -> String {
    let result = compare.result();
    let target = compare.target();
    let fields = Fields::default()
        .add_unless(result == CompareResult::Equal, "result", result.as_str_name())
        .add_unless(target == CompareTarget::Version, "target", target.as_str_name())
        .bytes("key", &compare.key);
    // The operand is written even if it is zero.
    let fields = match &compare.target_union {
        Some(TargetUnion::Version(version)) => fields.add("version", version),
        Some(TargetUnion::CreateRevision(it)) => fields.add("create_revision", it),
        Some(TargetUnion::ModRevision(it)) => fields.add("mod_revision", it),
        Some(TargetUnion::Value(value)) => fields.add("value_size", value.len()),
        Some(TargetUnion::Lease(lease)) => fields.add("lease", lease),
        None => fields,
    };
    // Add a trailing space, as etcd's log has after a compare.
    fields.bytes("range_end", &compare.range_end).text + " "
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As etcd 3.7.1 logs them.
    #[test]
    fn shows_requests_without_values() {
        let put = PutRequest { key: "foo".into(), value: "secret".into(), ..Default::default() };
        assert_eq!(of_command(&Command::Put(put.clone())), "key:\"foo\" value_size:6 ");
        let range = RangeRequest {
            key: "\0a\"".into(),
            limit: 3,
            sort_order: SortOrder::Descend.into(),
            count_only: true,
            ..Default::default()
        };
        let text = r#"key:"\x00a\"" limit:3 sort_order:DESCEND count_only:true"#;
        assert_eq!(of_range(&range), text);
        let compare = Compare {
            target: CompareTarget::Value.into(),
            key: "a".into(),
            target_union: Some(TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let operation = |request| RequestOp { request: Some(request) };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![
                operation(Request::RequestPut(put)),
                operation(Request::RequestRange(RangeRequest {
                    key: "b".into(),
                    ..Default::default()
                })),
            ],
            failure: Vec::new(),
        };
        assert_eq!(
            of_txn(&txn),
            "compare:<target:VALUE key:\"a\" value_size:6 > \
             success:<request_put:<key:\"foo\" value_size:6 > request_range:{key:\"b\"}> failure:<>"
        );
        let long = PutRequest { key: vec![0; 10_000].into(), ..Default::default() };
        assert_eq!(of_command(&Command::Put(long)).len(), TEXT_BYTES_MAX + 3);
    }
}
