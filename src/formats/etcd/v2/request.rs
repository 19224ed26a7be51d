//! Requests of the v2 API in etcd's log.
//!
//! An entry holds either such a message (etcd 2, and v2 requests of etcd 3.0 to 3.5), or an
//! `InternalRaftRequest`, which may contain one.

use prost::Message;
use urd_store::v2::{V2Request, WriteAction};

use super::fields::{CLUSTER, NodeSpace};

/// etcd's `etcdserverpb.Request`.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdV2Request {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// `PUT`, `POST`, `DELETE`, `SYNC` (nodes expire), or `QGET` (a read).
    #[prost(string, tag = "2")]
    pub method: String,
    #[prost(string, tag = "3")]
    pub path: String,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: bytes::Bytes,
    #[prost(bool, tag = "5")]
    pub dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub prev_value: bytes::Bytes,
    #[prost(uint64, tag = "7")]
    pub prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub prev_exist: Option<bool>,
    /// When the node expires, in nanoseconds of Unix time; 0: never.
    #[prost(int64, tag = "9")]
    pub expiration: i64,
    // `wait` and `since` are decoded only to tell a v2 request from an `InternalRaftRequest` with
    // the same first bytes.
    #[prost(bool, tag = "10")]
    pub wait: bool,
    #[prost(uint64, tag = "11")]
    pub since: u64,
    #[prost(bool, tag = "12")]
    pub recursive: bool,
    /// The leader's time in a `SYNC`, in nanoseconds of Unix time.
    #[prost(int64, tag = "15")]
    pub time: i64,
    #[prost(bool, optional, tag = "17")]
    pub refresh: Option<bool>,
}

/// The effect that a v2 request in etcd's log has when it is applied.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Effect {
    /// A change of v2's keys, users or roles.
    Store(V2Request),
    /// Removes nodes that have expired at this time, in nanoseconds of Unix time.
    Expire(i64),
    /// Publishes a member's name and client URLs, as JSON.
    Attributes { member: u64, json: bytes::Bytes },
    /// Raises the cluster version.
    ClusterVersion,
    /// The v2 request changes nothing: it is a read, or invalid.
    None,
}

impl EtcdV2Request {
    /// Decodes a raft entry as a v2 request. `None` if the entry holds another kind of request.
    pub(crate) fn decode_entry(data: bytes::Bytes) -> Option<Self> {
        let methods = ["PUT", "POST", "DELETE", "SYNC", "QGET"];
        Self::decode(data).ok().filter(|request| methods.contains(&request.method.as_str()))
    }

    /// Converts etcd's v2 request to the change that Urd applies. `now` is the Unix time in
    /// nanoseconds from which v2 watch events compute their remaining TTLs, and `history` is the
    /// number of such events to keep.
    pub fn change(self, now: i64, history: u64) -> V2Effect {
        if self.method == "SYNC" {
            return V2Effect::Expire(self.time);
        }
        let path = match NodeSpace::of(&self.path) {
            Some(NodeSpace::Cluster(path)) => return self.cluster_effect(&path),
            Some(NodeSpace::Store(path)) => path,
            None => return V2Effect::None,
        };
        let has_comparison = self.prev_index > 0 || !self.prev_value.is_empty();
        let Some(action) = WriteAction::of_method(&self.method, self.prev_exist, has_comparison)
        else {
            return V2Effect::None;
        };
        V2Effect::Store(V2Request {
            // Urd may reject a guest, a client without a v3 login. etcd has authorized this request
            // already.
            is_guest: false,
            action: action.into(),
            // The store keeps v2's users and roles below `2/`, and keys below `/`. A request omits
            // the `2`, and sets `auth`.
            auth: !path.as_str().starts_with('/'),
            path: path.as_str().trim_start_matches(|it| it != '/').to_owned(),
            value: self.value,
            dir: self.dir,
            recursive: self.recursive,
            refresh: self.refresh.unwrap_or_default(),
            prev_value: self.prev_value,
            prev_index: self.prev_index,
            expiration: Some(self.expiration).filter(|time| *time != 0),
            now,
            history,
        })
    }

    /// `path` is relative to [`CLUSTER`].
    fn cluster_effect(self, path: &str) -> V2Effect {
        let member = path.strip_prefix("/members/").and_then(|it| it.strip_suffix("/attributes"));
        match member.and_then(|id| u64::from_str_radix(id, 16).ok()) {
            Some(member) => V2Effect::Attributes { member, json: self.value },
            None if path == "/version" => V2Effect::ClusterVersion,
            None => V2Effect::None,
        }
    }
}

/// The path of a member's node in etcd's v2 store. `record` is `attributes`, `raftAttributes`, or
/// empty for their directory.
pub(crate) fn member_path(id: u64, record: &str) -> String {
    format!("{CLUSTER}/members/{id:x}/{record}")
}
