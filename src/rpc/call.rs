//! A gRPC call, as a codec hands it to the services.
//!
//! The codecs are gRPC over HTTP/2 (`net`) and the [JSON gateway](super::gateway). The services
//! know neither frames nor sockets.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use urd_memory::Account;

use super::method::Method;
use super::reply::Reply;
use super::trace_parent::TraceParent;
use crate::Redacted;

#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// The client's address. `None` for a unix socket, or if the connection has ended.
    pub address: Option<SocketAddr>,
    /// The request's `:authority` or `Host`, unchecked. Only a call of `MemberList` has it, because
    /// the others would copy it in vain.
    pub authority: Option<Arc<str>>,
    /// The common name of the client's verified TLS certificate. `None` if no certificate names a
    /// user.
    pub common_name: Option<Arc<str>>,
    /// The id of the client's connection, unique within its shard.
    pub connection: u64,
    /// Pays for the memory that the client causes.
    pub account: Account,
}

impl ClientInfo {
    /// Copies this `ClientInfo` without its certificate's common name, which must not authenticate
    /// calls through a gateway.
    pub fn without_common_name(self: &Rc<Self>) -> Rc<Self> {
        match self.common_name {
            Some(_) => Rc::new(Self { common_name: None, ..Self::clone(self) }),
            None => Rc::clone(self),
        }
    }

    pub fn with_authority(&self, authority: Arc<str>) -> Rc<Self> {
        Rc::new(Self { authority: Some(authority), ..self.clone() })
    }
}

/// The token and the client certificate, either of which may authenticate a call's user.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The token in the call's metadata, not verified.
    pub token: Option<Redacted<Bytes>>,
    pub client: Rc<ClientInfo>,
}

/// A call whose request has arrived. If the method [streams its
/// requests](Method::streams_requests), the message is empty, and the requests come from
/// [`ReplyStream::poll_request`](super::reply::ReplyStream::poll_request).
pub struct Call {
    pub method: Method,
    /// The call fails at once if no leader is known.
    pub needs_leader: bool,
    pub credentials: Credentials,
    /// The client's span, if the client traces the call.
    pub parent: Option<TraceParent>,
    /// The request in protobuf, already checked against the connection's limit of message sizes.
    pub message: Bytes,
    pub reply: Box<dyn Reply>,
}
