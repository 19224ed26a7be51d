//! Common parts of v2's nodes, events and requests: paths, times, and the error of a malformed
//! store.

use std::fmt;

use urd_base::rfc3339::Rfc3339Time;
use urd_store::v2::V2Path;

/// The directory of etcd's v2 store that holds the members and the cluster version.
pub const CLUSTER: &str = "/0";
/// The directory of etcd's v2 store that holds the keys of clients.
pub(super) const CLIENTS: &str = "/1";
/// The directory of etcd's v2 store that holds users and roles.
const AUTH: &str = "/2";

/// `ExpireTime` of a node that never expires: Go's zero time.
pub(super) const NEVER: &str = "0001-01-01T00:00:00Z";

/// The error for invalid JSON of etcd's v2 store.
#[derive(Debug, thiserror::Error)]
#[error("v2's keys are not readable: {0}")]
pub struct MalformedV2(String);

impl MalformedV2 {
    pub(crate) fn new(what: impl fmt::Display) -> Self {
        Self(what.to_string())
    }
}

/// Whether an event only refreshed a node's TTL.
pub type IsRefresh = bool;

/// Whether a node of etcd's v2 store holds v2 data or cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeSpace {
    /// A client's key, a user or a role, with its path in Urd's store.
    Store(V2Path),
    /// A node about members or the cluster version, with its path below [`CLUSTER`].
    Cluster(String),
}

impl NodeSpace {
    /// `None` for a path outside `/0`, `/1` and `/2`.
    pub fn of(path: &str) -> Option<Self> {
        let path_below = |directory: &str| {
            path.strip_prefix(directory).filter(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        path_below(CLIENTS)
            .map(|path| Self::Store(V2Path::new(path)))
            .or_else(|| path_below(AUTH).map(|path| Self::Store(V2Path::auth(path))))
            .or_else(|| path_below(CLUSTER).map(|path| Self::Cluster(path.to_owned())))
    }
}

/// The path that a node of Urd's store has in etcd's.
pub(super) fn etcd_path(path: &str) -> String {
    // A client's key `/x` in Urd is `/1/x` in etcd. A user or role `2/x` in Urd is `/2/x` in etcd.
    if path.starts_with('/') { format!("{CLIENTS}{path}") } else { format!("/{path}") }
}

/// Parses an expiration time into nanoseconds of Unix time. `None` if the node never expires.
pub(super) fn parse_expiration(text: &str) -> Result<Option<i64>, MalformedV2> {
    if text == NEVER {
        return Ok(None);
    }
    let time = Rfc3339Time::parse(text)
        .ok_or_else(|| MalformedV2::new(format!("{text:?} is not a valid timestamp")))?;
    Ok(Some(time.0))
}
