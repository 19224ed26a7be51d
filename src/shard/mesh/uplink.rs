//! Carries messages from a shard to the log shard.

use std::rc::Rc;

use tokio::sync::mpsc::UnboundedSender;

use super::ToLog;
use super::inbox::Inbox;

pub enum Uplink {
    /// This shard is on the log shard's executor.
    Local(Rc<Inbox>),
    Mesh(UnboundedSender<ToLog>),
}

impl Uplink {
    pub fn post(&self, message: ToLog) {
        match self {
            Self::Local(inbox) => inbox.push_request(message),
            Self::Mesh(channel) => drop(channel.send(message)),
        }
    }
}
