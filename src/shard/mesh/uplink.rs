//! The way from a shard to the log shard.

use std::rc::Rc;

use tokio::sync::mpsc::UnboundedSender;

use super::ToLog;
use super::inbox::Inbox;

/// Carries messages from one shard to the log shard.
pub enum Uplink {
    /// This shard is on the log shard's executor.
    Local(Rc<Inbox>),
    /// The sending shard is not on the log shard's executor, so it uses a channel.
    Mesh(UnboundedSender<ToLog>),
}

impl Uplink {
    /// Sends `message` to the log shard: directly into its inbox on the same executor, or else through a channel. It is dropped
    /// if the log shard has ended.
    pub fn post(&self, message: ToLog) {
        match self {
            Self::Local(inbox) => inbox.push_request(message),
            Self::Mesh(channel) => drop(channel.send(message)),
        }
    }
}
