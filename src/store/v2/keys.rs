//! The keys of v2's tables. [`keys`](crate::keys) describes them.

use super::path;
use crate::keys::{V2_EXPIRING, V2_HISTORY, V2_NODE, V2_VALUE, numbered, parse_number};

/// The namespace byte in the table keys of ordinary v2 nodes, as opposed to v2's users and roles.
const CLIENTS_NAMESPACE: u8 = b'1';
/// The namespace byte in the keys of v2's users and roles.
const AUTH_NAMESPACE: u8 = b'2';

/// The byte before each part of a path.
const SEPARATOR: u8 = 0x00;
/// The escape byte in table keys: within a component of a v2 path, the byte `00` is stored as
/// `01 01`, and `01` as `01 02`.
const ESCAPE: u8 = 0x01;
const ESCAPED_SEPARATOR: u8 = 0x01;
const ESCAPED_ESCAPE: u8 = 0x02;

/// The table key of the v2 node at `path`. For the root, the common prefix of all nodes except
/// users and roles. Each `/` becomes the lowest byte, so that a directory's contents directly
/// follow it.
pub(super) fn node(path: &str) -> Vec<u8> {
    let (namespace, path) = match path.strip_prefix(path::AUTH) {
        Some(path) => (AUTH_NAMESPACE, path),
        None => (CLIENTS_NAMESPACE, path),
    };
    let mut key = Vec::with_capacity(2 + path.len());
    key.extend_from_slice(&[V2_NODE, namespace]);
    if path == "/" {
        return key;
    }
    for &byte in path.as_bytes() {
        match byte {
            b'/' => key.push(SEPARATOR),
            SEPARATOR => key.extend_from_slice(&[ESCAPE, ESCAPED_SEPARATOR]),
            ESCAPE => key.extend_from_slice(&[ESCAPE, ESCAPED_ESCAPE]),
            byte => key.push(byte),
        }
    }
    key
}

/// The common prefix of the table keys of all nodes below a v2 directory, given the directory's
/// table key.
pub(super) fn contents_prefix(directory: &[u8]) -> Vec<u8> {
    [directory, &[SEPARATOR]].concat()
}

/// The exclusive upper bound of the keys of a node and its contents, given the node's key.
pub(super) fn subtree_end(node: &[u8]) -> Vec<u8> {
    // The result is no node's key: `SEPARATOR + 1` is the escape byte, and no key ends with an
    // incomplete escape.
    [node, &[SEPARATOR + 1]].concat()
}

/// Whether the node of a key is in the directory with the key `above`, at any depth.
pub(super) fn is_within(key: &[u8], above: &[u8]) -> bool {
    key.strip_prefix(above).is_some_and(|rest| rest.first() == Some(&SEPARATOR))
}

/// Whether the name of a key's node begins with `_`.
pub(super) fn is_hidden(key: &[u8]) -> bool {
    key.rsplit(|byte| *byte == SEPARATOR).next().is_some_and(|name| name.starts_with(b"_"))
}

pub(crate) fn parse_node_path(key: &[u8]) -> Option<String> {
    decode_path(key.strip_prefix(&[V2_NODE])?)
}

/// Decodes a node's path from its namespace byte and escaped parts. `None` if invalid, or for the
/// root, which has no record.
fn decode_path(name: &[u8]) -> Option<String> {
    let (&namespace, mut rest) = name.split_first()?;
    if ![CLIENTS_NAMESPACE, AUTH_NAMESPACE].contains(&namespace) || rest.first() != Some(&SEPARATOR)
    {
        return None;
    }
    let mut path = Vec::with_capacity(rest.len() + 1);
    if namespace == AUTH_NAMESPACE {
        path.extend_from_slice(path::AUTH.as_bytes());
    }
    while let Some(&byte) = rest.split_off_first() {
        path.push(match byte {
            SEPARATOR => b'/',
            ESCAPE => match *rest.split_off_first()? {
                ESCAPED_SEPARATOR => SEPARATOR,
                ESCAPED_ESCAPE => ESCAPE,
                _ => return None,
            },
            byte => byte,
        });
    }
    String::from_utf8(path).ok()
}

/// A node's key in the table of expirations. The expiration's sign bit is flipped, so that byte
/// order is numeric order.
pub(super) fn expiring(expiration: i64, created_index: u64, node_key: &[u8]) -> Vec<u8> {
    let expiration = (expiration ^ i64::MIN).to_be_bytes();
    let created_index = created_index.to_be_bytes();
    [&[V2_EXPIRING], &expiration[..], &created_index, node_key.get(1..).unwrap_or_default()]
        .concat()
}

/// A node in the table of expirations.
pub(super) struct ExpiringNode {
    /// Nanoseconds of Unix time.
    pub(super) expiration: i64,
    pub(super) path: String,
}

pub(super) fn parse_expiring_key(key: &[u8]) -> Option<ExpiringNode> {
    let (expiration, rest) = key.strip_prefix(EXPIRING_PREFIX)?.split_first_chunk::<8>()?;
    let (_created_index, name) = rest.split_first_chunk::<8>()?;
    let expiration = i64::from_be_bytes(*expiration) ^ i64::MIN;
    Some(ExpiringNode { expiration, path: decode_path(name)? })
}

pub(super) const EXPIRING_PREFIX: &[u8] = &[V2_EXPIRING];

pub(super) fn history(index: u64) -> [u8; 9] {
    numbered(V2_HISTORY, index)
}

pub(super) fn parse_history_key(key: &[u8]) -> Option<u64> {
    parse_number(V2_HISTORY, key)
}

pub(super) fn value(id: u64) -> [u8; 9] {
    numbered(V2_VALUE, id)
}

pub(super) fn parse_value_key(key: &[u8]) -> Option<u64> {
    parse_number(V2_VALUE, key)
}
