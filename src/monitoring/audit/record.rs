//! A shard's audit record of a request. The writer thread makes a line of it.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use urd_rpc::{ClientInfo, Method};

/// Bytes kept from the start of a response: enough for its header and its second field, such as a
/// lease id or `succeeded`.
const RESPONSE_PREFIX_BYTES: usize = 64;

/// The sender of a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Actor {
    /// The authenticated user.
    pub(super) user: Option<Arc<str>>,
    /// The common name of the client's certificate.
    pub(super) certificate: Option<Arc<str>>,
    /// The client's address. `None` for a unix socket.
    pub(super) address: Option<SocketAddr>,
}

impl From<&ClientInfo> for Actor {
    fn from(client: &ClientInfo) -> Self {
        Self { user: None, certificate: client.common_name.clone(), address: client.address }
    }
}

#[derive(Debug)]
pub(super) enum AuditedRequest {
    /// A gRPC call with its encoded request, which the audit log's writer thread decodes.
    Call(Method, Bytes),
    /// A gRPC call whose request is too large to queue. Holds the request's JSON fields for the
    /// audit line instead.
    Described(Method, String),
    /// A request to the v2 API: method and path.
    V2(http::Method, String),
}

#[derive(Debug)]
pub(super) enum AuditOutcome {
    /// A gRPC call has succeeded: a buffer with the first bytes of its response, and the length
    /// used.
    Done([u8; RESPONSE_PREFIX_BYTES], usize),
    /// A v2 request has succeeded, with this v2 index after its change.
    DoneV2(u64),
    Failed(Cow<'static, str>),
}

impl AuditOutcome {
    pub(super) fn from_response(response: &[u8]) -> Self {
        let mut prefix = [0; RESPONSE_PREFIX_BYTES];
        prefix.iter_mut().zip(response).for_each(|(prefix, byte)| *prefix = *byte);
        Self::Done(prefix, response.len().min(RESPONSE_PREFIX_BYTES))
    }

    /// The first bytes of the gRPC response. Empty for a failed call and for a v2 request.
    pub(super) fn response_prefix(&self) -> &[u8] {
        match self {
            Self::Done(prefix, length) => prefix.get(..*length).unwrap_or_default(),
            Self::DoneV2(_) | Self::Failed(_) => &[],
        }
    }
}

#[derive(Debug)]
pub(super) struct AuditRecord {
    pub(super) time: SystemTime,
    pub(super) actor: Actor,
    pub(super) request: AuditedRequest,
    pub(super) outcome: AuditOutcome,
}

impl AuditRecord {
    pub(super) fn new(actor: Actor, request: AuditedRequest, outcome: AuditOutcome) -> Self {
        Self { time: SystemTime::now(), actor, request, outcome }
    }

    /// The memory that this record occupies in the queue.
    pub(super) fn queued_bytes(&self) -> usize {
        let request_bytes = match &self.request {
            AuditedRequest::Call(_, message) => message.len(),
            AuditedRequest::Described(_, text) | AuditedRequest::V2(_, text) => text.len(),
        };
        let error_bytes = match &self.outcome {
            AuditOutcome::Failed(Cow::Owned(message)) => message.len(),
            _ => 0,
        };
        size_of::<Self>() + request_bytes + error_bytes
    }
}
