//! Computes the ids of a cluster and its members.
//!
//! The ids are those of etcd. Each is the first eight bytes of a SHA-1 hash, as a big-endian
//! number:
//!
//! - a member of the initial cluster: its sorted peer URLs and the cluster token, joined without
//!   separators;
//! - a member that is added later: the same with the Unix time in seconds instead of the token;
//! - the cluster: the sorted ids of its initial members, eight bytes each.
//!
//! So members that start with the same flags agree on the ids without exchanging messages, and
//! clusters with different tokens have different ids. The hash protects no secret.

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use crate::ids::{ClusterId, MemberId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIdentity {
    pub member: MemberId,
    pub cluster: ClusterId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialMember {
    /// The id that [`member_id`] computes for this member.
    pub id: u64,
    /// `--name` of the member.
    pub name: String,
    /// The member's peer URLs, sorted.
    pub peer_urls: Vec<String>,
}

/// `--bootstrap-with`: which of the initial members must be present for an empty cluster to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapWith {
    All,
    /// As in etcd. A majority whose volumes are not mounted then serves an empty database.
    Majority,
}

/// Returns the id of a member that is added to a running cluster at the Unix time `seconds`.
pub fn added_member_id(peer_urls: &[impl AsRef<str>], seconds: u64) -> MemberId {
    member_id(peer_urls, &seconds.to_string())
}

/// A member's id as etcd computes it. `salt` is the cluster token for an initial member, and the
/// Unix time for an added one.
pub fn member_id(peer_urls: &[impl AsRef<str>], salt: &str) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.iter().map(AsRef::as_ref).collect();
    urls.sort_unstable();
    let text = urls.concat() + salt;
    MemberId(hash_to_id(text.as_bytes()))
}

/// Returns the id of the cluster with these initial members.
pub fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut members = members.to_vec();
    members.sort_unstable();
    let bytes: Vec<u8> = members.iter().flat_map(|member| member.0.to_be_bytes()).collect();
    ClusterId(hash_to_id(&bytes))
}

fn hash_to_id(input: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&Sha1::digest(input)[..8]);
    u64::from_be_bytes(bytes)
}
