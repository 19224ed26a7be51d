//! The messages between shards and the log shard, and the channels that carry them.
//!
//! A message is posted without waiting. An [`Outbox`] hands messages to the channel in order; while the channel is full, a task
//! does that. The number of messages is bounded by the shards: each has a bounded number of requests without a response, and the
//! member responds to each once.

pub(super) mod port;
pub(super) mod uplink;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use urd_api::auth::SimpleToken;
use urd_member::{ShardRequest, ShardResponse};
use urd_net::{Bound, ListenerOptions};
use urd_rpc::signal::Signal;
use urd_runtime::{self as runtime, AcceptedTcpStream};

/// Capacity of a channel between two shards, in messages.
const CHANNEL_MESSAGES: usize = 256;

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
        has_ended: bool,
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
pub type ShardEnd = (Sender<ToLog>, Receiver<ToShard>);

/// The log shard's end of the channels with another shard.
pub type LogShardEnd = (Sender<ToShard>, Receiver<ToLog>);

/// Creates the channels between the log shard and one other shard, before their executors run.
pub fn link() -> (LogShardEnd, ShardEnd) {
    let (to_shard, at_shard) = channel(CHANNEL_MESSAGES);
    let (to_log, at_log) = channel(CHANNEL_MESSAGES);
    ((to_shard, at_log), (to_log, at_shard))
}

/// Posts messages to another executor, in order.
pub struct Outbox<T: Send + 'static> {
    sender: Sender<T>,
    /// Messages that wait to be sent, because the channel to the other executor was full.
    queue: RefCell<VecDeque<T>>,
    queued: Signal,
    /// Whether a task is sending the messages that found the channel full. Meanwhile new ones are queued, to keep the order.
    draining: Cell<bool>,
}

impl<T: Send + 'static> Outbox<T> {
    /// Starts the task that sends queued messages. Call it on the executor that will post.
    pub fn start(sender: Sender<T>) -> Rc<Self> {
        let (queue, queued, draining) = Default::default();
        let outbox = Rc::new(Self { sender, queue, queued, draining });
        let sending = Rc::clone(&outbox);
        runtime::spawn_local(async move {
            let Self { sender, queue, queued, draining } = &*sending;
            loop {
                queued.wait().await;
                loop {
                    let Some(message) = queue.borrow_mut().pop_front() else { break };
                    if sender.send(message).await.is_err() {
                        return;
                    }
                }
                draining.set(false);
            }
        })
        .detach();
        outbox
    }

    /// Sends `message`, now or as soon as there is capacity. It is dropped if the other executor has ended.
    pub fn post(&self, message: T) {
        if self.draining.get() {
            self.queue.borrow_mut().push_back(message);
            return;
        }
        debug_assert!(
            self.queue.borrow().is_empty(),
            "invariant: no message overtakes a queued one"
        );
        if let Err(TrySendError::Full(message)) = self.sender.try_send(message) {
            self.queue.borrow_mut().push_back(message);
            self.draining.set(true);
            self.queued.set();
        }
    }
}
