//! Writes the data directory of a new etcd member with a store's content.
//!
//! The files are those of an etcd that has just made a snapshot: the database, v2's keys in a
//! `.snap` file, and a log that begins after both. Raft's index and term are the store's own.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use thiserror::Error;
use urd_base::files::{create_new_private, if_present, parent, sync_path, write_and_sync};
use urd_store::View;
use urd_store::v2::EventNode;

use super::export::ExportPlan;
use super::snap::{self, EtcdRaftSnapshot};
use super::v2::{self, request::member_path};
use super::wal::message::{ConfState, HardState, Owner, Position, WalEntry};
use super::wal::write::{EtcdLogWriter, file_name};

/// Length of the hash at the end of a snapshot. A member's database has none.
const HASH_BYTES: u64 = 32;

/// Reasons why no data directory was made.
#[derive(Debug, Error)]
pub enum EtcdDirectoryError {
    #[error("{} is not an empty directory: choose one that does not exist yet, or is empty", .0.display())]
    Taken(PathBuf),
    #[error("cannot write {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The part of raft's state that is not in a store.
#[derive(Clone, Debug)]
pub struct RaftState {
    pub owner: Owner,
    pub term: u64,
    /// The id of the candidate that the member voted for in its current term, or 0.
    pub vote: u64,
    /// The raft entries after the last one that the store has applied.
    pub tail: Vec<WalEntry>,
}

/// Atomically writes an etcd data directory for member `owner` of a new cluster. `view` has the
/// data and that cluster's members, without learners. With `has_v2` the v2 keys are written too,
/// which etcd 3.6 rejects.
pub fn write(
    view: &View,
    owner: Owner,
    has_v2: bool,
    directory: &Path,
) -> Result<(), EtcdDirectoryError> {
    let raft = RaftState { owner, term: view.term().0, vote: 0, tail: Vec::new() };
    write_with(view, &raft, has_v2, directory)
}

/// Atomically writes an etcd data directory for a member of an existing cluster. `view` may have
/// learners and removed members. With `has_v2` the clients' v2 keys are written too.
pub fn write_with(
    view: &View,
    raft: &RaftState,
    has_v2: bool,
    directory: &Path,
) -> Result<(), EtcdDirectoryError> {
    // Removes a trailing slash.
    let directory = directory.components().as_path();
    if !is_missing_or_empty(directory) {
        return Err(EtcdDirectoryError::Taken(directory.to_owned()));
    }
    let mut incomplete_path = directory.as_os_str().to_owned();
    incomplete_path.push(".incomplete");
    let incomplete_path = PathBuf::from(incomplete_path);
    let to_error = |source| EtcdDirectoryError::Io { path: directory.to_owned(), source };
    // An interrupted attempt may have left this directory behind.
    if_present(fs::remove_dir_all(&incomplete_path)).map_err(to_error)?;
    let written = write_member_files(view, raft, has_v2, &incomplete_path)
        .and_then(|()| fs::rename(&incomplete_path, directory))
        .and_then(|()| sync_path(parent(directory)));
    if written.is_err() {
        fs::remove_dir_all(&incomplete_path).ok();
    }
    written.map_err(to_error)
}

/// Whether the directory is missing or empty. Renaming another directory to its name replaces an
/// empty one.
fn is_missing_or_empty(directory: &Path) -> bool {
    let is_empty = || fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none());
    fs::symlink_metadata(directory).map_or(true, |found| found.is_dir() && is_empty())
}

fn write_member_files(
    view: &View,
    raft: &RaftState,
    has_v2: bool,
    directory: &Path,
) -> io::Result<()> {
    let snap_dir = directory.join("member/snap");
    let wal_dir = directory.join("member/wal");
    for folder in [&snap_dir, &wal_dir] {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    }
    write_database(view, &snap_dir.join("db"))?;

    let position = Position { index: view.applied().0, term: view.term().0 };
    let (voters, learners) = view.members().conf();
    let conf_state = ConfState { voters, learners, auto_leave: false };
    let v2_json = v2::write::store(view, &membership_nodes(view), has_v2);
    let v2_json = v2_json.map_err(|damage| io::Error::other(damage.with_remedy()))?;
    let mut log = EtcdLogWriter::new(raft.owner);
    // The log records an empty snapshot at index 0 first, and then the real one.
    log.snapshot(Position::default(), &ConfState::default());
    log.snapshot(position, &conf_state);
    let snapshot = EtcdRaftSnapshot { position, conf_state, data: v2_json.into() }.encode();
    create_synced(&snap_dir.join(snap::file_name(position)), &snapshot)?;
    for entry in &raft.tail {
        log.entry(entry);
    }
    log.state(HardState { term: raft.term, vote: raft.vote, commit: position.index });
    create_synced(&wal_dir.join(file_name(0, 0)), &log.finish())?;
    let member_dir = directory.join("member");
    [&snap_dir, &wal_dir, &member_dir, directory].into_iter().try_for_each(sync_path)
}

/// Writes `view` as etcd's database file: a snapshot without Urd's own buckets, and without the
/// hash at its end.
fn write_database(view: &View, path: &Path) -> io::Result<()> {
    let mut file = create_new_private(path)?;
    ExportPlan::new(view.clone())
        .without_own_buckets()
        .write_chunks(|chunk| file.write_all(chunk))?;
    file.set_len(file.metadata()?.len().saturating_sub(HASH_BYTES))?;
    file.sync_all()
}

/// The cluster's membership as nodes of etcd's v2 store, which is where etcd 3.4 reads it from.
fn membership_nodes(view: &View) -> Vec<EventNode> {
    let directory = |path: &str| {
        let key = path.trim_end_matches('/').to_owned();
        EventNode { key, dir: true, created_index: 1, modified_index: 1, ..EventNode::default() }
    };
    let mut nodes = vec![directory(&format!("{}/members", v2::CLUSTER))];
    for member in view.members().iter() {
        nodes.push(directory(&member_path(member.id, "")));
        let attributes =
            serde_json::json!({ "name": member.name, "clientURLs": member.client_urls });
        let mut raft_attributes = serde_json::json!({ "peerURLs": member.peer_urls });
        if member.is_learner {
            raft_attributes["isLearner"] = true.into();
        }
        for (node_name, value) in [("attributes", attributes), ("raftAttributes", raft_attributes)]
        {
            nodes.push(EventNode {
                key: member_path(member.id, node_name),
                value: Some(value.to_string().into()),
                dir: false,
                ..directory("")
            });
        }
    }
    let removed = view.members().removed();
    let removed_path = format!("{}/removed_members", v2::CLUSTER);
    if !removed.is_empty() {
        nodes.push(directory(&removed_path));
    }
    nodes.extend(
        removed
            .iter()
            .map(|id| EventNode { dir: false, ..directory(&format!("{removed_path}/{id}")) }),
    );
    nodes
}

fn create_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_and_sync(create_new_private(path)?, bytes)
}

#[cfg(test)]
mod tests {
    use urd_store::Store;

    use super::*;

    #[test]
    fn a_directory_may_be_there_if_it_is_empty() {
        let directory = tempfile::tempdir().unwrap();
        let place = directory.path().join("etcd");
        fs::create_dir(&place).unwrap();
        let store = Store::new();
        let owner = Owner { member: 1, cluster: 1 };
        write(&store.view(), owner, false, &place).unwrap();
        assert!(place.join("member/snap/db").exists());
        assert!(matches!(
            write(&store.view(), owner, false, &place),
            Err(EtcdDirectoryError::Taken(_))
        ));
    }
}
