//! The keys of v2's tables. [`keys`](crate::keys) describes them.

use super::path;
use crate::keys::{V2_EXPIRING, V2_HISTORY, V2_NODE, number, numbered};

/// The namespace byte in the table keys of ordinary v2 nodes, as opposed to v2's users and roles.
const CLIENTS: u8 = b'1';
/// The namespace byte in the keys of v2's users and roles.
const AUTH: u8 = b'2';

/// The byte before each part of a path.
const SEPARATOR: u8 = 0x00;
/// The escape byte in table keys: within a component of a v2 path, the byte `00` is stored as `01 01`, and `01` as `01 02`.
const ESCAPE: u8 = 0x01;
const ESCAPED_SEPARATOR: u8 = 0x01;
const ESCAPED_ESCAPE: u8 = 0x02;

/// The table key of the v2 node at `path`. For the root, the common prefix of all nodes except users and roles.
pub(super) fn node(path: &str) -> Vec<u8> {
    let (space, path) = match path.strip_prefix(path::AUTH) {
        Some(path) => (AUTH, path),
        None => (CLIENTS, path),
    };
    let mut key = Vec::with_capacity(2 + path.len());
    key.extend_from_slice(&[V2_NODE, space]);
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

/// The common prefix of the table keys of all nodes below a v2 directory, given the directory's table key.
pub(super) fn content(directory: &[u8]) -> Vec<u8> {
    [directory, &[SEPARATOR]].concat()
}

/// The exclusive upper bound of the keys of a node and its contents, given the node's key.
pub(super) fn after(node: &[u8]) -> Vec<u8> {
    // The result is no node's key: `SEPARATOR + 1` is the escape byte, and no key ends with an incomplete escape.
    [node, &[SEPARATOR + 1]].concat()
}

/// Whether the node of a key is in the directory with the key `above`, at any depth.
pub(super) fn is_within(key: &[u8], above: &[u8]) -> bool {
    key.strip_prefix(above).is_some_and(|rest| rest.first() == Some(&SEPARATOR))
}

/// The path of a node's key; `None` if the key is of another table.
pub(super) fn path(key: &[u8]) -> Option<String> {
    name_path(key.strip_prefix(&[V2_NODE])?)
}

/// Decodes a node's path from its namespace byte and escaped parts. `None` if invalid, or for the root, which has no record.
fn name_path(name: &[u8]) -> Option<String> {
    let (&space, mut rest) = name.split_first()?;
    if ![CLIENTS, AUTH].contains(&space) || rest.first() != Some(&SEPARATOR) {
        return None;
    }
    let mut path = Vec::with_capacity(rest.len() + 1);
    if space == AUTH {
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

/// The key in the table of expirations for the node with the key `node`.
pub(super) fn expiring(expiration: i64, created: u64, node: &[u8]) -> Vec<u8> {
    let expiration = (expiration ^ i64::MIN).to_be_bytes();
    let created = created.to_be_bytes();
    [&[V2_EXPIRING], &expiration[..], &created, node.get(1..).unwrap_or_default()].concat()
}

/// Expiration, created index and path of an `expiring` key; `None` if the key is of another table.
pub(super) fn expiring_key(key: &[u8]) -> Option<(i64, u64, String)> {
    let (expiration, rest) = key.strip_prefix(EXPIRING)?.split_first_chunk::<8>()?;
    let (created, name) = rest.split_first_chunk::<8>()?;
    let expiration = i64::from_be_bytes(*expiration) ^ i64::MIN;
    Some((expiration, u64::from_be_bytes(*created), name_path(name)?))
}

/// The common prefix of all `expiring` keys.
pub(super) const EXPIRING: &[u8] = &[V2_EXPIRING];

pub(super) fn history(index: u64) -> [u8; 9] {
    numbered(V2_HISTORY, index)
}

/// The event's index in a `history` key; `None` if the key is of another table.
pub(super) fn history_key(key: &[u8]) -> Option<u64> {
    number(V2_HISTORY, key)
}

/// Whether a key of v2's tables can be decoded.
pub(crate) fn is_sound(key: &[u8]) -> bool {
    path(key).is_some() || history_key(key).is_some() || expiring_key(key).is_some()
}

/// The first key after all that begin with `prefix`. The last byte of `prefix` must not be `FF`.
pub(super) fn after_all(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("invariant: a key has its table") += 1;
    end
}
