//! The way from the log shard's executor to a shard.

use std::rc::Rc;

use tokio::sync::mpsc::UnboundedSender;

use super::ToShard;
use crate::frontend::Frontend;

/// Carries messages from the log shard's executor to one shard.
pub enum Port {
    /// The shard that runs on the log shard's executor, and is called directly.
    Local(Rc<Frontend>),
    Mesh(UnboundedSender<ToShard>),
}

impl Port {
    /// Sends `message` to this port's shard: by a direct call on the same executor, or else through a channel. It is dropped if
    /// that shard has ended.
    #[inline]
    pub fn post(&self, message: ToShard) {
        match self {
            Self::Local(frontend) => frontend.receive(message),
            Self::Mesh(channel) => drop(channel.send(message)),
        }
    }
}

/// Posts a message to each shard, in the order of their numbers.
pub fn post_to_all(ports: &[Port], message: impl Fn() -> ToShard) {
    for port in ports {
        port.post(message());
    }
}
