//! JSON bodies with the same bytes as etcd's: order of fields, omitted fields, escapes.

use std::fmt::Write as _;

use urd_base::go::push_json;
use urd_base::rfc3339::Rfc3339Time;
use urd_store::v2::{EventNode, V2Error, V2Event};

pub(super) fn event(event: &V2Event) -> String {
    event_with_capacity(event, 256)
}

pub(super) fn event_with_capacity(event: &V2Event, bytes: usize) -> String {
    let mut text = String::with_capacity(bytes);
    text.extend([r#"{"action":""#, event.action.name(), "\""]);
    push_node(begin_field(&mut text, "node"), &event.node);
    if let Some(previous) = &event.prev_node {
        push_node(begin_field(&mut text, "prevNode"), previous);
    }
    text + "}\n"
}

/// At least the bytes that escapes add to the keys and values of `node`, and of those below it.
pub(super) fn escape_bytes(node: &EventNode) -> usize {
    const CHUNK_BYTES: usize = 4096;
    let (mut nodes, mut text, mut bytes) = (vec![std::slice::from_ref(node)], String::new(), 0);
    while let Some(siblings) = nodes.pop() {
        for node in siblings {
            let value = node.value.as_deref().unwrap_or_default();
            for chunk in value.chunks(CHUNK_BYTES).chain([node.key.as_bytes()]) {
                text.clear();
                push_string(&mut text, chunk);
                bytes += text.len() - chunk.len() - r#""""#.len();
            }
            nodes.extend(node.dir.then_some(&node.nodes[..]));
        }
    }
    bytes
}

/// An event as JSON without its nodes, for `noValueOnSuccess`.
pub(super) fn action_only(event: &V2Event) -> String {
    format!("{{\"action\":\"{}\"}}\n", event.action.name())
}

/// The JSON body of an error about a v2 key. An empty `cause` is left out.
pub(super) fn error(error: &V2Error) -> String {
    let code = error.code.number();
    let message = quoted(error.code.message());
    let cause = if error.cause.is_empty() {
        String::new()
    } else {
        format!(r#","cause":{}"#, quoted(&error.cause))
    };
    format!("{{\"errorCode\":{code},\"message\":{message}{cause},\"index\":{}}}\n", error.index)
}

/// The JSON body `{"message":...}`, for errors that are not about a key.
pub(super) fn message(text: &str) -> String {
    format!(r#"{{"message":{}}}"#, quoted(text))
}

fn push_number(text: &mut String, name: &str, value: impl itoa::Integer) {
    begin_field(text, name).push_str(itoa::Buffer::new().format(value));
}

/// Begins a field of the JSON object that `text` ends in. The caller appends the value to the
/// returned text.
#[inline]
fn begin_field<'a>(text: &'a mut String, name: &str) -> &'a mut String {
    let opening = if text.ends_with('{') { "\"" } else { ",\"" };
    text.extend([opening, name, "\":"]);
    text
}

/// Appends a v2 key or directory as JSON, with the nodes below it. As in etcd, empty and zero
/// fields are left out.
fn push_node(text: &mut String, node: &EventNode) {
    text.push('{');
    // As in etcd, the JSON of the root directory has no field `key`.
    if node.key != "/" {
        push_string(begin_field(text, "key"), node.key.as_bytes());
    }
    if let Some(value) = &node.value {
        push_string(begin_field(text, "value"), value);
    }
    if node.dir {
        begin_field(text, "dir").push_str("true");
    }
    if let Some(expiration) = node.expiration {
        write!(begin_field(text, "expiration"), "\"{}\"", Rfc3339Time(expiration))
            .expect("invariant: a String takes any text");
    }
    if node.ttl != 0 {
        push_number(text, "ttl", node.ttl);
    }
    if let Some((first, others)) = node.nodes.split_first() {
        begin_field(text, "nodes").push('[');
        push_node(text, first);
        for child in others {
            text.push(',');
            push_node(text, child);
        }
        text.push(']');
    }
    if node.modified_index != 0 {
        push_number(text, "modifiedIndex", node.modified_index);
    }
    if node.created_index != 0 {
        push_number(text, "createdIndex", node.created_index);
    }
    text.push('}');
}

/// Whether a byte is printable ASCII that needs no escape in a JSON string.
fn is_plain(byte: u8) -> bool {
    (b' '..=b'~').contains(&byte) & !matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&')
}

/// The number of plain bytes with which `bytes` begin.
fn count_plain(bytes: &[u8]) -> usize {
    const BLOCK_BYTES: usize = 32;
    // Without a branch for each byte, the compiler checks a block with vector instructions.
    let is_all_plain = |block: &&[u8; _]| block.iter().fold(true, |all, it| all & is_plain(*it));
    let blocks = bytes.as_chunks::<BLOCK_BYTES>().0.iter().take_while(is_all_plain).count();
    let rest = bytes[blocks * BLOCK_BYTES..].iter();
    blocks * BLOCK_BYTES + rest.take_while(|byte| is_plain(**byte)).count()
}

/// Appends a string in quotes. Bytes that are not UTF-8 are replaced one by one. Characters with a
/// meaning in HTML or JavaScript are escaped.
fn push_string(text: &mut String, bytes: &[u8]) {
    text.push('"');
    match str::from_utf8(bytes) {
        Ok(valid) => push_escaped(text, valid),
        Err(_) => bytes.utf8_chunks().for_each(|chunk| {
            push_escaped(text, chunk.valid());
            text.extend(chunk.invalid().iter().map(|_| "\\ufffd"));
        }),
    }
    text.push('"');
}

fn push_escaped(text: &mut String, mut rest: &str) {
    while !rest.is_empty() {
        let (plain, special) = rest.split_at(count_plain(rest.as_bytes()));
        text.push_str(plain);
        let mut special = special.chars();
        match special.next() {
            Some(char::REPLACEMENT_CHARACTER) => text.push_str("\\ufffd"),
            Some(character) => push_json(text, character),
            None => {}
        }
        rest = special.as_str();
    }
}

pub(super) fn quoted(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    push_string(&mut json, text.as_bytes());
    json
}

/// A JSON list of strings.
pub(super) fn strings(list: &[String]) -> String {
    let items: Vec<String> = list.iter().map(|item| quoted(item)).collect();
    format!("[{}]", items.join(","))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use urd_store::v2::{EventAction, V2ErrorCode};

    use super::*;

    fn file(key: &str, value: &str, index: u64) -> EventNode {
        EventNode {
            key: key.to_owned(),
            value: Some(Bytes::copy_from_slice(value.as_bytes())),
            modified_index: index,
            created_index: index,
            ..EventNode::default()
        }
    }

    #[test]
    fn writes_events_as_etcd_does() {
        let expiration = Some(1_795_967_288_535_170_430);
        let before = EventNode { expiration, ttl: 100, ..file("/a", "1", 4) };
        let set = V2Event {
            action: EventAction::Set,
            node: file("/a", "", 5),
            prev_node: Some(before),
            index: 5,
        };
        assert_eq!(
            event(&set),
            "{\"action\":\"set\",\"node\":{\"key\":\"/a\",\"value\":\"\",\"modifiedIndex\":5,\
             \"createdIndex\":5},\"prevNode\":{\"key\":\"/a\",\"value\":\"1\",\"expiration\":\
             \"2026-11-29T15:48:08.53517043Z\",\"ttl\":100,\"modifiedIndex\":4,\"createdIndex\":4}}\n"
        );
        assert_eq!(action_only(&set), "{\"action\":\"set\"}\n");

        let root = |nodes| V2Event {
            action: EventAction::Get,
            node: EventNode { key: "/".to_owned(), dir: true, nodes, ..EventNode::default() },
            prev_node: None,
            index: 5,
        };
        assert_eq!(event(&root(Vec::new())), "{\"action\":\"get\",\"node\":{\"dir\":true}}\n");
        assert_eq!(
            event(&root(vec![file("/a", "1", 4), file("/b", "2", 5)])),
            "{\"action\":\"get\",\"node\":{\"dir\":true,\"nodes\":[\
             {\"key\":\"/a\",\"value\":\"1\",\"modifiedIndex\":4,\"createdIndex\":4},\
             {\"key\":\"/b\",\"value\":\"2\",\"modifiedIndex\":5,\"createdIndex\":5}]}}\n"
        );
    }

    #[test]
    fn the_growth_by_escapes_is_known_before_encoding() {
        let nodes = vec![file("/d/<", &"<a>".repeat(5000), 1), file("/d/b", "\"é\"", 2)];
        let inner = EventNode { key: "/d".to_owned(), dir: true, nodes, ..EventNode::default() };
        let root = EventNode { dir: true, nodes: vec![inner], ..EventNode::default() };
        assert_eq!(escape_bytes(&root), 5 * 10_001 + 2);
    }

    #[test]
    fn writes_errors_as_etcd_does() {
        let refused =
            V2Error { code: V2ErrorCode::TestFailed, cause: "[<a> != \"b\"]".to_owned(), index: 8 };
        assert_eq!(
            error(&refused),
            "{\"errorCode\":101,\"message\":\"Compare failed\",\
             \"cause\":\"[\\u003ca\\u003e != \\\"b\\\"]\",\"index\":8}\n"
        );
        let refused = V2Error { code: V2ErrorCode::NotFile, cause: String::new(), index: 8 };
        assert_eq!(error(&refused), "{\"errorCode\":102,\"message\":\"Not a file\",\"index\":8}\n");
        assert_eq!(message("no"), "{\"message\":\"no\"}");
    }

    #[test]
    fn an_escape_is_found_at_any_position() {
        for length in 0..100 {
            let plain = "a".repeat(length);
            assert_eq!(quoted(&format!("{plain}&{plain}")), format!("\"{plain}\\u0026{plain}\""));
        }
    }

    #[test]
    fn escapes_strings_as_go_does() {
        let mut text = String::new();
        let odd = b"\x00\x08\x0c\x1f\x7f\"\\/'&<>\n\r\t\xe2\x80\xa8\xe2\x80\xa9\xc3\xa9\xc3(\xed\xa0\x80\xff";
        push_string(&mut text, odd);
        assert_eq!(
            text,
            "\"\\u0000\\u0008\\u000c\\u001f\x7f\\\"\\\\/'\\u0026\\u003c\\u003e\\n\\r\\t\\u2028\\u2029é\
             \\ufffd(\\ufffd\\ufffd\\ufffd\\ufffd\""
        );
    }
}
