//! Carries messages from the log shard's executor to a shard.

use std::rc::Rc;

use tokio::sync::mpsc::UnboundedSender;

use super::ToShard;
use crate::frontend::Frontend;

pub enum Port {
    /// The shard that runs on the log shard's executor, and is called directly.
    Local(Rc<Frontend>),
    Mesh(UnboundedSender<ToShard>),
}

impl Port {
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
