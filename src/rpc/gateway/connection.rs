//! The connection on which a request has arrived, and its limits.

use std::rc::Rc;

use crate::call::ClientInfo;

/// Space for names, numbers and braces in a JSON request, beyond the size of its message.
const JSON_OVERHEAD_BYTES: usize = 64 * 1024;

pub struct GatewayConnection {
    pub client: Rc<ClientInfo>,
    /// The size limit of a request message, after its conversion from JSON to protobuf.
    pub message_bytes_max: usize,
    pub backlog: Rc<dyn ConnectionBacklog>,
}

impl GatewayConnection {
    /// A connection with one request at a time, for tests.
    #[must_use]
    pub fn unlimited(client: Rc<ClientInfo>, message_bytes_max: usize) -> Self {
        Self { client, message_bytes_max, backlog: Rc::new(SingleRequestBacklog) }
    }
}

/// The size limit of a JSON body for a protobuf limit of `message_bytes`. Base64 encodes three
/// bytes as four.
#[must_use]
pub fn body_bytes_max(message_bytes: usize) -> usize {
    message_bytes / 3 * 4 + JSON_OVERHEAD_BYTES
}

/// The responses that wait on a connection.
pub trait ConnectionBacklog {
    /// Whether so many bytes are queued for the client's connection that a large response has to
    /// wait.
    fn congested(&self) -> bool;
}

/// The `ConnectionBacklog` of an HTTP/1.1 connection, which serves one request at a time and so is
/// never congested.
pub struct SingleRequestBacklog;

impl ConnectionBacklog for SingleRequestBacklog {
    fn congested(&self) -> bool {
        false
    }
}
