//! Events and nodes in responses.

use bytes::Bytes;

use super::error::V2Error;

/// The result of applying a v2 request, which is the same on every member.
pub type Outcome = Result<V2Event, V2Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum EventAction {
    Get = 0,
    Set = 1,
    Create = 2,
    Update = 3,
    CompareAndSwap = 4,
    Delete = 5,
    CompareAndDelete = 6,
    Expire = 7,
}

impl EventAction {
    /// The value of the field `action` in a v2 JSON response, such as `compareAndSwap`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }
}

/// A v2 file or directory in a response or event. In the stored history, `key` and `nodes` are
/// empty.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EventNode {
    /// The v2 node's full path. The root has `/`, which JSON responses omit.
    #[prost(string, tag = "7")]
    pub key: String,
    /// The value of a v2 key. `None` for a directory, and for the node that a deletion or an expiry
    /// has removed.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    #[prost(bool, tag = "2")]
    pub dir: bool,
    /// When the node expires, in nanoseconds of Unix time. `None` if it has no TTL.
    #[prost(sint64, optional, tag = "3")]
    pub expiration: Option<i64>,
    /// Seconds until the expiration, rounded up. 0 without one, and then omitted in JSON.
    #[prost(sint64, tag = "4")]
    pub ttl: i64,
    /// A directory's contents, sorted by name, if requested.
    #[prost(message, repeated, tag = "8")]
    pub nodes: Vec<EventNode>,
    /// 0 for the root.
    #[prost(uint64, tag = "5")]
    pub modified_index: u64,
    /// 0 for the root.
    #[prost(uint64, tag = "6")]
    pub created_index: u64,
}

/// The content of a v2 response or watch event: the action, the node that was read or changed, and
/// its previous state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Event {
    pub action: EventAction,
    pub node: EventNode,
    pub prev_node: Option<EventNode>,
    /// The v2 store's index after this event, for the header `X-Etcd-Index`. For watchers, the
    /// index at which the event happened.
    pub index: u64,
}

impl V2Event {
    /// Size of the node's key and value, and of the previous ones.
    pub fn bytes(&self) -> usize {
        let bytes = |node: &EventNode| node.key.len() + node.value.as_ref().map_or(0, Bytes::len);
        bytes(&self.node) + self.prev_node.as_ref().map_or(0, bytes)
    }

    /// Whether the node is new: HTTP status 201.
    pub fn is_created(&self) -> bool {
        match self.action {
            EventAction::Create => true,
            EventAction::Set => self.prev_node.is_none(),
            _ => false,
        }
    }
}

/// Seconds from `now` until `expiration`, rounded up as in etcd. Both are in nanoseconds of Unix
/// time.
pub(super) fn remaining_ttl(expiration: i64, now: i64) -> i64 {
    const NANOS_PER_SECOND: i64 = 1_000_000_000;
    let left_nanos = expiration.saturating_sub(now);
    left_nanos / NANOS_PER_SECOND + i64::from(left_nanos % NANOS_PER_SECOND > 0)
}
