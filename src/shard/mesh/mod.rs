//! The messages between shards and the log shard, and the channels that carry them.
//!
//! A message is posted without waiting, and dropped if the other executor has ended. The channels
//! need no bound of their own: each shard has a bounded number of requests without a response, and
//! the member responds to each once.

pub mod inbox;
pub mod port;
pub mod uplink;

use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use urd_member::{ShardRequest, ShardResponse};
use urd_net::{Bound, ClientGate, ListenerOptions};
use urd_runtime::AcceptedTcpStream;

use crate::tokens::NewTokens;

/// A request to the log shard, with the number of the shard that gets the response.
pub struct ToLog {
    pub shard: usize,
    pub request: ShardRequest,
}

/// A message of the log shard's executor to a shard.
pub enum ToShard {
    Response(ShardResponse),
    /// New auth tokens. They are sent before the responses to their logins and to later
    /// linearizable reads, so a shard that has made such a read knows all earlier tokens.
    Tokens(Arc<NewTokens>),
    /// Wakes the shard's watchers, because a new view was published.
    Published,
    /// An accepted connection for the shard to serve.
    Connection(AcceptedTcpStream, ListenerOptions),
    /// The listeners of `--listen-metrics-urls`. Their shard accepts the connections, since the log
    /// shard may wait for a page.
    Listeners(Vec<(Bound, ListenerOptions)>),
    /// The member begins (`true`) or ceases to send its clients to other members.
    Shed(bool),
    /// The member holds, refuses or admits clients from now on.
    Gate(ClientGate),
    /// Asks the shard to finish the calls in flight, and to close its connections.
    Drain,
    /// The last step of a shutdown: the write-ahead log is closed, and the shard's executor can
    /// end.
    End,
}

/// The log shard's end of the channels with another shard.
pub struct LogShardEnd {
    pub to_shard: UnboundedSender<ToShard>,
    pub from_shard: UnboundedReceiver<ToLog>,
}
