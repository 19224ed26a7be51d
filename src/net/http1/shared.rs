//! State that all requests of an HTTP/1.1 connection share.

use std::cell::Cell;
use std::rc::Rc;

use http::Request;
use urd_rpc::{ClientInfo, Scope};

use crate::connections::Connections;
use crate::control::Control;

pub(super) struct Http1Context<S> {
    pub(super) scope: Scope,
    pub(super) is_encrypted: bool,
    pub(super) client: Rc<ClientInfo>,
    pub(super) service: Rc<S>,
    pub(super) connections: Rc<Connections>,
    pub(super) control: Rc<Control>,
    /// The request of a websocket handshake, which is served once `hyper` has answered the handshake and released the socket.
    pub(super) upgrade: Cell<Option<Request<()>>>,
}
