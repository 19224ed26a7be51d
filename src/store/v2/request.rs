//! Requests that change v2's keys, as in the log.

use super::path::V2Path;

/// The kind of a v2 write. The API layer derives it from the HTTP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum WriteAction {
    /// Writes a file, or creates a directory, and replaces an existing file.
    Set = 0,
    /// Creates a file or a directory. Fails if the node exists.
    Create = 1,
    /// Creates a node in directory `path`, with the next v2 index as its name.
    CreateInOrder = 2,
    /// Changes an existing node. For a directory only the expiration can change.
    Update = 3,
    /// Changes a file if its value and modified index match the request's `prev_value` and
    /// `prev_index`.
    CompareAndSwap = 4,
    Delete = 5,
    /// Removes a file if its value and modified index match the request's `prev_value` and
    /// `prev_index`.
    CompareAndDelete = 6,
}

impl WriteAction {
    /// The write that an HTTP method asks for; `None` if the method does not write. `prev_exist` is
    /// the parameter `prevExist`, and `compares` means that the request has a `prevValue` or a
    /// `prevIndex`.
    pub fn of_method(method: &str, prev_exist: Option<bool>, compares: bool) -> Option<Self> {
        Some(match (method, prev_exist) {
            ("POST", _) => Self::CreateInOrder,
            ("DELETE", _) if compares => Self::CompareAndDelete,
            ("DELETE", _) => Self::Delete,
            ("PUT", Some(false)) => Self::Create,
            ("PUT", _) if compares => Self::CompareAndSwap,
            ("PUT", Some(true)) => Self::Update,
            ("PUT", None) => Self::Set,
            _ => return None,
        })
    }

    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct V2Request {
    #[prost(enumeration = "WriteAction", tag = "1")]
    pub action: i32,
    /// The path as the client wrote it; [`V2Path::new`](super::V2Path::new) cleans it.
    #[prost(string, tag = "2")]
    pub path: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub value: bytes::Bytes,
    /// Creates a directory, or allows to delete one.
    #[prost(bool, tag = "4")]
    pub dir: bool,
    /// Deletes a directory with its contents.
    #[prost(bool, tag = "5")]
    pub recursive: bool,
    /// Whether only the node's expiration is set: its value stays, and watchers are not notified.
    #[prost(bool, tag = "6")]
    pub refresh: bool,
    /// The value that a compare-and-swap or compare-and-delete expects. Empty: any.
    #[prost(bytes = "bytes", tag = "7")]
    pub prev_value: bytes::Bytes,
    /// The modified index that a compare-and-swap or compare-and-delete expects. 0: any.
    #[prost(uint64, tag = "8")]
    pub prev_index: u64,
    /// When the node expires, in nanoseconds of Unix time: `now` plus the TTL. `None`: never.
    #[prost(sint64, optional, tag = "9")]
    pub expiration: Option<i64>,
    /// When the request was proposed, in nanoseconds of the proposer's Unix time. Remaining TTLs
    /// are computed from it.
    #[prost(sint64, tag = "10")]
    pub now: i64,
    /// How many v2 events the store keeps: the proposer's `--v2-history`. It is in the entry
    /// because members' flags may differ.
    #[prost(uint64, tag = "11")]
    pub history: u64,
    /// Whether `path` is in the separate namespace that stores v2's users and roles, rather than
    /// among clients' keys.
    #[prost(bool, tag = "12")]
    pub auth: bool,
    /// The client has not authenticated as a v3 user. The request is rejected if v3 has
    /// authentication enabled and v2 has not.
    #[prost(bool, tag = "13")]
    pub is_guest: bool,
}

impl V2Request {
    /// The path of the node that the request changes.
    pub(super) fn target_path(&self, next_index: u64) -> V2Path {
        let normalize = if self.auth { V2Path::auth } else { V2Path::new };
        match self.action() {
            WriteAction::CreateInOrder => normalize(&format!("{}/{next_index:020}", self.path)),
            _ => normalize(&self.path),
        }
    }

    /// Whether the request may make the data grow. Deletions and refreshes add only an event.
    pub fn may_grow(&self) -> bool {
        !self.action().deletes() && !self.refresh
    }
}

/// A request to remove expired v2 nodes. Only a leader proposes it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Expiry {
    /// When the leader proposed this expiry, in nanoseconds of Unix time. Nodes with a later
    /// expiration stay.
    #[prost(sint64, tag = "1")]
    pub cutoff: i64,
    /// The most expired v2 nodes to remove, counting directories' contents. The last directory
    /// removed may exceed the limit.
    #[prost(uint64, tag = "2")]
    pub nodes_max: u64,
    /// How many v2 events the store keeps for watchers: the proposer's `--v2-history`.
    #[prost(uint64, tag = "3")]
    pub history: u64,
}
