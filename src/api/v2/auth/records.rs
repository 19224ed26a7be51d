//! The records of users and roles: nodes of v2's tree that clients' paths do not reach.
//!
//! A record is replaced only if it still has the index that was read, so concurrent changes do not
//! overwrite each other.

use std::rc::Rc;

use urd_rpc::fair::Share;
use urd_store::v2::{self, V2ErrorCode, V2Path, WriteAction};
use urd_store::{Checked, View};

use super::model::{ROOT, V2Role, V2User};
use crate::node::LogAccess;
use crate::v2::refusal::{V2Refusal, refusal};

pub(super) const USERS: &str = "/users";
pub(super) const ROLES: &str = "/roles";

/// As the `prev_index` of a write: the record's modified index is not compared.
pub(super) const ANY_INDEX: u64 = 0;

/// The v2 path at which a user or role is stored. `None` if the name is invalid.
fn record_path(directory: &str, name: &str) -> Option<String> {
    let is_name = !["", ".", ".."].contains(&name) && !name.contains('/');
    is_name.then(|| format!("{directory}/{name}"))
}

/// The node at `path` in the tree of users and roles, with a directory's direct children. `None` if
/// it does not exist.
fn read_node(view: &View, path: &str) -> Checked<Option<v2::EventNode>> {
    // The time matters only for TTLs, which these nodes do not have.
    let found = view.v2_get(&V2Path::auth(path), /* recursive */ false, /* now */ 0)?;
    Ok(found.ok().map(|event| event.node))
}

/// The JSON of a stored user or role, and its modified index. `None` if it does not exist.
fn find_record(view: &View, directory: &str, name: &str) -> Checked<Option<(bytes::Bytes, u64)>> {
    let Some(path) = record_path(directory, name) else { return Ok(None) };
    Ok(read_node(view, &path)?.and_then(|node| Some((node.value?, node.modified_index))))
}

/// Reads a stored user, with the modified index of its v2 node. `None` if the record is missing or
/// malformed.
pub(super) fn user(view: &View, name: &str) -> Checked<Option<(V2User, u64)>> {
    let found = find_record(view, USERS, name)?;
    Ok(found.and_then(|(json, modified_index)| {
        Some((V2User::parse(&json).ok()?.with_root_role_if_root(), modified_index))
    }))
}

/// Reads a stored role, with the modified index of its v2 node (0 for `root`). `None` if the record
/// is missing or malformed.
pub(super) fn role(view: &View, name: &str) -> Checked<Option<(V2Role, u64)>> {
    if name == ROOT {
        return Ok(Some((V2Role::root(), 0)));
    }
    let found = find_record(view, ROLES, name)?;
    Ok(found.and_then(|(json, modified_index)| Some((V2Role::parse(&json).ok()?, modified_index))))
}

/// The sorted names of all users or of all roles, depending on `directory`.
pub(super) fn names(view: &View, directory: &str) -> Checked<Vec<String>> {
    let nodes = read_node(view, directory)?.map(|node| node.nodes).unwrap_or_default();
    let last_segment = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
    Ok(nodes.iter().map(|node| last_segment(&node.key)).collect())
}

/// Stores a new user or role. False if one of this name exists.
pub(super) async fn create<N: LogAccess>(
    node: &Rc<N>,
    directory: &str,
    name: &str,
    record: &str,
) -> Result<bool, V2Refusal> {
    let path = record_path(directory, name).ok_or_else(V2Refusal::internal)?;
    propose_write(node, WriteAction::Create, &path, record, ANY_INDEX).await
}

/// Replaces a stored user or role. False if its modified index is no longer `modified_index`.
pub(super) async fn replace<N: LogAccess>(
    node: &Rc<N>,
    directory: &str,
    name: &str,
    record: &str,
    modified_index: u64,
) -> Result<bool, V2Refusal> {
    let path = record_path(directory, name).ok_or_else(V2Refusal::internal)?;
    propose_write(node, WriteAction::CompareAndSwap, &path, record, modified_index).await
}

/// Removes a stored user or role. False if it does not exist.
pub(super) async fn remove<N: LogAccess>(
    node: &Rc<N>,
    directory: &str,
    name: &str,
) -> Result<bool, V2Refusal> {
    let Some(path) = record_path(directory, name) else { return Ok(false) };
    propose_write(node, WriteAction::Delete, &path, "", ANY_INDEX).await
}

/// Proposes a write of a record: a user, a role, or whether authentication is enabled. `prev_index`
/// is the modified index that `CompareAndSwap` requires. False if the action's condition fails: the
/// record exists, is missing, or has another index.
pub(super) async fn propose_write<N: LogAccess>(
    node: &Rc<N>,
    action: WriteAction,
    path: &str,
    value: &str,
    prev_index: u64,
) -> Result<bool, V2Refusal> {
    if path.len() + value.len() > node.state().limits.request_bytes {
        return Err(refusal(http::StatusCode::BAD_REQUEST, "etcdserver: request is too large"));
    }
    let request = v2::V2Request {
        action: action.into(),
        path: path.to_owned(),
        value: value.to_owned().into(),
        prev_index,
        now: node.unix_nanoseconds(),
        auth: true,
        ..v2::V2Request::default()
    };
    let outcome = node.propose_v2(request, &Share::default()).await;
    let outcome = outcome.map_err(|_| V2Refusal::internal())?;
    match outcome.map_err(|error| error.code) {
        Ok(_) => Ok(true),
        Err(V2ErrorCode::NodeExist | V2ErrorCode::KeyNotFound | V2ErrorCode::TestFailed) => {
            Ok(false)
        }
        Err(_) => Err(V2Refusal::internal()),
    }
}
