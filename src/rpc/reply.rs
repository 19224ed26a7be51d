//! Where the services send their responses.
//!
//! [`Respond`] takes one response. [`Reply`] is the way back to the client of a call, which may
//! also get a stream. Both are used once; a response to a client that has gone is dropped.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures_lite::future::or;
use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_base::race::after;
use urd_memory::{Account, Grant};
use urd_store::auth::Caller;

use super::encoded::{Encoded, Frames};
use super::slow::WriteStages;
use super::status::{CANCELLED, Status};
use crate::fair::Share;

/// A response up to this size is part of the state of its call.
pub const SMALL_RESPONSE_BYTES: usize = 1024;

/// The authenticated user of a call.
pub struct Proven {
    pub caller: Caller,
    /// Whether the credentials name an auth revision (`caller.revision`), and so become invalid
    /// when users or roles change.
    pub is_tied_to_auth_revision: bool,
}

/// Progress of a gRPC call before its response, which is reported to the audit log and to traces.
#[derive(Clone, Copy)]
pub enum CallEvent<'a> {
    /// The call's user has been authenticated.
    Identified(&'a Caller),
    /// The timing of the call's completed write: how long each stage took, and when the write
    /// became visible to reads.
    Written(&'a WriteStages, Instant),
    /// The call's write was applied. Its response begins with these bytes, and may still fail or
    /// break off.
    Applied(&'a [u8]),
}

/// Delivers the response to one request. Default methods only call required ones, so a wrapper need
/// not forward them.
pub trait Respond {
    /// Sends a message with status OK.
    fn unary(self: Box<Self>, message: Encoded);
    fn fail(self: Box<Self>, status: Status);
    fn respond(self: Box<Self>, response: Result<Encoded, Status>) {
        match response {
            Ok(message) => self.unary(message),
            Err(status) => self.fail(status),
        }
    }
    /// The user that was authenticated when the call was admitted. `None` grants nothing:
    /// authentication is disabled, the request is anonymous or internal, or its method checks
    /// credentials later or never.
    fn authenticated_user(&self) -> Option<&Proven>;
    /// The call's authenticated user, in the form in which the store checks permissions. `None` if
    /// no user was authenticated.
    fn caller(&self) -> Option<&Caller> {
        self.authenticated_user().map(|proven| &proven.caller)
    }
    /// Reports a step of the call to the audit log and to traces.
    fn record(&mut self, event: CallEvent<'_>);
}

/// Sends the response of a call to its client, as one message or as a stream.
pub trait Reply: Respond {
    /// The id of the client's connection among the connections of this shard.
    fn connection(&self) -> u64;
    /// Pays for the memory that the call keeps. The call may be ended if its client stalls while
    /// others need that memory.
    fn account(&self) -> Account;
    /// Takes the grant for the call's decoded request, if it has one, so that the response can go on
    /// with it. Otherwise it ends when the response begins.
    fn take_grant(&mut self) -> Option<Grant> {
        None
    }
    /// The user and the connection to which a large response is accounted.
    fn scheduler_share(&self) -> Share {
        let user = self.caller().map(|caller| Arc::clone(&caller.user));
        Share { user, connection: self.connection() }
    }
    fn stream(self: Box<Self>) -> Box<dyn ReplyStream>;
    /// Whether the client has gone, or its deadline has passed.
    fn cancelled(&self) -> bool;
    /// Ready once the client has gone, or its deadline has passed.
    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()>;
    /// Whether so many bytes are queued for the client's connection that a large response has to
    /// wait.
    fn congested(&self) -> bool;
    /// The size of a response that may be passed to [`Respond::unary`] now. A larger one should be
    /// sent in parts, which hold no memory while the client does not read.
    fn room(&self) -> usize {
        usize::MAX
    }
    /// Whether a response of this size is small, or within the [room](Reply::room).
    fn takes_whole(&self, bytes: usize) -> bool {
        bytes <= SMALL_RESPONSE_BYTES || bytes <= self.room()
    }
    /// The user for a read's permission check. Its auth revision is the one that its credentials
    /// name, or else `current_revision`. `None` without authentication.
    fn caller_for_read(&self, current_revision: u64) -> Option<Caller> {
        let Proven { caller, is_tied_to_auth_revision } = self.authenticated_user()?;
        let revision = if *is_tied_to_auth_revision { caller.revision } else { current_revision };
        Some(Caller { revision, ..caller.clone() })
    }
}

/// The client of a stream has gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cancelled;

impl From<Cancelled> for Status {
    fn from(_: Cancelled) -> Self {
        CANCELLED
    }
}

/// A stream of messages to a client. Dropped without [`ReplyStream::finish`], it ends the call with
/// an internal error.
pub trait ReplyStream {
    /// Ready once the client has taken enough for the next message to be queued. Other streams that
    /// the client does not read matter only if no memory is left for buffers.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>>;
    /// Ready once the client has gone, or its deadline has passed.
    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()>;
    /// The next request of a call that streams them. `None` after the last one. An error ends the
    /// call.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>>;
    /// Queues a message, after [`ReplyStream::poll_ready`].
    fn send(&mut self, message: Encoded);
    /// Queues several messages, after [`ReplyStream::poll_ready`].
    fn send_all(&mut self, messages: Frames) {
        messages.into_messages().for_each(|message| self.send(message));
    }
    /// Begins a message of `bytes` bytes, which is sent in parts, so that it is never in memory as
    /// a whole.
    fn begin_message(&mut self, bytes: u32);
    /// Whether the message that has just begun should pass through [`ReplyStream::preview_part`]
    /// before its first part is sent. The gateway needs that to announce the length of its JSON.
    fn wants_preview(&self) -> bool {
        false
    }
    /// Shows the next part of the message, without sending it.
    fn preview_part(&mut self, _part: &[u8]) {}
    /// Ready with the bytes that can be sent now without waiting: at least one, and fewer if
    /// memory is short. Between messages, it also implies [`ReplyStream::poll_ready`]. Bytes beyond
    /// the capacity stay in memory until the client reads them.
    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>>;
    /// Queues the next part of the message that [`ReplyStream::begin_message`] has begun.
    fn send_part(&mut self, part: Bytes);
    /// Ends the stream with `status`. If a message is only partly sent, aborts the stream instead,
    /// without a status.
    fn finish(self: Box<Self>, status: Status);
}

/// Passes the response to an internal request, which has no client connection, to a closure.
struct Callback<F>(F);

impl<F: FnOnce(Result<Encoded, Status>)> Respond for Callback<F> {
    fn unary(self: Box<Self>, message: Encoded) {
        self.0(Ok(message));
    }

    fn fail(self: Box<Self>, status: Status) {
        self.0(Err(status));
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        None
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

/// Calls a function with the response to a request that the member makes itself.
pub fn callback(then: impl FnOnce(Result<Encoded, Status>) + 'static) -> Box<dyn Respond> {
    Box::new(Callback(then))
}

struct CallbackFor<F> {
    reply: Box<dyn Reply>,
    then: F,
}

impl<F: FnOnce(Box<dyn Reply>, Result<Encoded, Status>)> Respond for CallbackFor<F> {
    fn unary(self: Box<Self>, message: Encoded) {
        (self.then)(self.reply, Ok(message));
    }

    fn fail(self: Box<Self>, status: Status) {
        (self.then)(self.reply, Err(status));
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        self.reply.authenticated_user()
    }

    fn record(&mut self, _: CallEvent<'_>) {
        // Ignore the progress of this internal request: the audit log and traces follow only the
        // client's own call.
    }
}

/// Makes the responder for an internal request on behalf of the client's call `reply`, with the
/// same user and connection. The responder calls `then` with `reply` and the internal request's
/// response.
pub fn callback_for(
    reply: Box<dyn Reply>,
    then: impl FnOnce(Box<dyn Reply>, Result<Encoded, Status>) + 'static,
) -> Box<dyn Respond> {
    Box::new(CallbackFor { reply, then })
}

/// Runs `work`, or fails with `CANCELLED` as soon as the client has gone.
pub async fn unless_cancelled<T>(
    reply: &dyn Reply,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let gone = after(poll_fn(|context| reply.poll_cancelled(context)), Err(CANCELLED));
    or(gone, work).await
}

/// Starts an internal request by calling `request` with a responder, and waits for the response.
pub async fn response_to(request: impl FnOnce(Box<dyn Respond>)) -> Result<Encoded, Status> {
    let (sender, receiver) = oneshot::channel();
    // Ignore a failed send: nobody waits for the response any more.
    request(callback(move |response| drop(sender.send(response))));
    // A responder that is dropped without a response is reported as a stopped server.
    receiver.await.unwrap_or_else(|_| Err(Unavailable::Stopped.into()))
}
