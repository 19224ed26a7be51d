//! Requests of clients to members, and their responses.

use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use urd_store::CommandResponse;
use urd_store::command::Command;

/// Unique number of a call.
pub(super) type CallId = u64;

#[derive(Clone, Debug)]
pub(super) enum ClientCall {
    Read(RangeRequest),
    Write(Command),
    /// Renews a lease.
    KeepAlive(i64),
}

#[derive(Clone, Debug)]
pub(super) enum ClientReply {
    Read(RangeResponse),
    Written(CommandResponse),
    /// The lease's TTL; `None` if there is no such lease.
    KeptAlive(Option<i64>),
    /// The request was not applied, and never will be.
    Refused(String),
    /// The outcome is unknown.
    Unknown,
}
