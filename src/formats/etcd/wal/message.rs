//! The messages in etcd's log, most of them raft's.
//!
//! A field that is `required` is written even if it is 0, as etcd does.

use bytes::Bytes;
use prost::Message;

/// A record in etcd's write-ahead log (`walpb.Record`): its type, checksum and payload.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WalRecord {
    #[prost(uint64, required, tag = "1")]
    pub kind: u64,
    #[prost(uint64, required, tag = "2")]
    pub checksum: u64,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub data: Option<Bytes>,
}

/// An entry of raft's log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WalEntry {
    /// [`WalEntry::REQUEST`], [`WalEntry::CONF_CHANGE`], or invalid.
    #[prost(uint64, required, tag = "1")]
    pub kind: u64,
    #[prost(uint64, required, tag = "2")]
    pub term: u64,
    #[prost(uint64, required, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", required, tag = "4")]
    pub data: Bytes,
}

impl WalEntry {
    /// The kind of an entry with a request, and of the empty entry of a new leader.
    pub const REQUEST: u64 = 0;
    /// The kind of a raft entry that holds a [`ConfChange`].
    pub const CONF_CHANGE: u64 = 1;
}

/// The part of raft's state that a member keeps across restarts.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HardState {
    #[prost(uint64, required, tag = "1")]
    pub term: u64,
    #[prost(uint64, required, tag = "2")]
    pub vote: u64,
    /// The commit index when the hard state was written.
    #[prost(uint64, required, tag = "3")]
    pub commit: u64,
}

/// The position of a snapshot in raft's log: its last entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Position {
    #[prost(uint64, required, tag = "1")]
    pub index: u64,
    #[prost(uint64, required, tag = "2")]
    pub term: u64,
}

/// The ids of a raft group's voters and learners, as etcd stores them (`raftpb.ConfState`).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub learners: Vec<u64>,
    #[prost(bool, required, tag = "5")]
    pub auto_leave: bool,
}

/// The ids of the member and the cluster that a log belongs to, at the beginning of each file.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Owner {
    #[prost(uint64, required, tag = "1")]
    pub member: u64,
    #[prost(uint64, required, tag = "2")]
    pub cluster: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfChange {
    /// The type of the membership change: `ADD`, `REMOVE`, `UPDATE` or `ADD_LEARNER`.
    #[prost(uint64, required, tag = "2")]
    pub kind: u64,
    #[prost(uint64, required, tag = "3")]
    pub member: u64,
    /// The member that this membership change adds or updates, as JSON. Empty for a removal.
    #[prost(bytes = "bytes", required, tag = "4")]
    pub context: Bytes,
}

impl ConfChange {
    pub const ADD: u64 = 0;
    pub(crate) const REMOVE: u64 = 1;
    pub(crate) const UPDATE: u64 = 2;
    pub(crate) const ADD_LEARNER: u64 = 3;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// raft-rs has the same messages, encoded by another crate.
    #[test]
    fn messages_are_those_of_raft() {
        use protobuf::Message as _;
        use raft::eraftpb;
        let entry =
            WalEntry { index: 300, term: 2, kind: WalEntry::CONF_CHANGE, data: "data".into() };
        let theirs = eraftpb::Entry::parse_from_bytes(&entry.encode_to_vec()).unwrap();
        assert_eq!((theirs.index, theirs.term, &theirs.data[..]), (300, 2, &b"data"[..]));
        assert_eq!(theirs.entry_type, eraftpb::EntryType::EntryConfChange);
        assert_eq!(WalEntry::decode(&theirs.write_to_bytes().unwrap()[..]), Ok(entry));

        let state = HardState { term: 1, vote: u64::MAX, commit: 7 };
        let theirs = eraftpb::HardState::parse_from_bytes(&state.encode_to_vec()).unwrap();
        assert_eq!((theirs.term, theirs.vote, theirs.commit), (1, u64::MAX, 7));

        let conf_state =
            ConfState { voters: vec![5, u64::MAX], learners: vec![7], auto_leave: false };
        let theirs = eraftpb::ConfState::parse_from_bytes(&conf_state.encode_to_vec()).unwrap();
        assert_eq!((theirs.voters, theirs.learners), (vec![5, u64::MAX], vec![7]));

        let change = ConfChange { kind: ConfChange::REMOVE, member: 9, context: "{}".into() };
        let theirs = eraftpb::ConfChange::parse_from_bytes(&change.encode_to_vec()).unwrap();
        assert_eq!((theirs.node_id, &theirs.context[..]), (9, &b"{}"[..]));
        assert_eq!(theirs.change_type, eraftpb::ConfChangeType::RemoveNode);
    }

    #[test]
    fn zeros_are_written() {
        assert_eq!(HardState::default().encode_to_vec(), [8, 0, 16, 0, 24, 0]);
    }
}
