//! The messages between shards and the log shard, and the channels that carry them.
//!
//! A message is posted without waiting, and dropped if the other executor has ended. The channels need no bound of their own:
//! each shard has a bounded number of requests without a response, and the member responds to each once.

pub(super) mod port;
pub(super) mod uplink;

use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use urd_api::auth::SimpleToken;
use urd_member::{ShardRequest, ShardResponse};
use urd_net::{Bound, ListenerOptions};
use urd_runtime::AcceptedTcpStream;

/// A request to the log shard, with the number of the shard that gets the response.
pub struct ToLog {
    pub shard: usize,
    pub request: ShardRequest,
}

/// A message of the log shard's executor to a shard.
pub enum ToShard {
    /// The response to a request that the receiving shard has sent to the log shard.
    Response(ShardResponse),
    /// New auth tokens. They are sent before the responses to their logins and to later linearizable reads, so a shard that has
    /// made such a read knows all earlier tokens.
    Tokens {
        tokens: Arc<[Arc<SimpleToken>]>,
        /// Whether authentication was disabled, which invalidates all tokens sent before this message.
        are_earlier_tokens_invalid: bool,
    },
    /// Wakes the shard's watchers, because a new view was published.
    Published,
    /// An accepted connection for the shard to serve.
    Connection(AcceptedTcpStream, ListenerOptions),
    /// The listeners of `--listen-metrics-urls`. Their shard accepts the connections, since the log shard may wait for a page.
    Listeners(Vec<(Bound, ListenerOptions)>),
    /// The member begins (`true`) or ceases to send its clients to other members.
    Shed(bool),
    /// Asks the shard to finish the calls in flight, and to close its connections.
    Drain,
    /// The last step of a shutdown: the write-ahead log is closed, and the shard's executor can end.
    End,
}

/// A shard's end of its channels to and from the log shard.
pub type ShardEnd = (UnboundedSender<ToLog>, UnboundedReceiver<ToShard>);

/// The log shard's end of the channels with another shard.
pub type LogShardEnd = (UnboundedSender<ToShard>, UnboundedReceiver<ToLog>);

/// Creates the channels between the log shard and one other shard, before their executors run.
pub fn channel_pair() -> (LogShardEnd, ShardEnd) {
    let (to_shard, from_log) = unbounded_channel();
    let (to_log, from_shard) = unbounded_channel();
    ((to_shard, from_shard), (to_log, from_log))
}
