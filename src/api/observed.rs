//! Lets an observer follow a call: the audit log and traces.

use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use urd_store::auth::Caller;

use super::encoded::{Encoded, Frames};
use super::reply::{Cancelled, Reply, ReplyStream, Respond};
use super::slow::Stages;
use super::status::Status;

/// How a call has ended.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    /// The call has ended with one message. Of a large response to a write, this is the beginning.
    Message(&'a [u8]),
    /// The call has ended with an error, or a stream with any status.
    Status(&'a Status),
    /// The service has dropped the call.
    Dropped,
}

/// Follows one call.
pub trait Observer: 'static {
    /// The call's credentials have proven its user.
    fn identified(&mut self, caller: &Caller) {
        let _ = caller;
    }
    /// The call's write was published at `published`.
    fn written(&mut self, stages: &Stages, published: Instant) {
        let _ = (stages, published);
    }
    /// A request of a stream has arrived.
    fn requested(&mut self, message: &Bytes) {
        let _ = message;
    }
    /// A message of a stream is sent.
    fn responded(&mut self) {}
    /// Called once, before the client gets the response.
    fn ended(self, end: End<'_>);
}

/// Has [`Observer::ended`] called in any case.
struct Watched<O: Observer>(Option<O>);

impl<O: Observer> Watched<O> {
    fn end(&mut self, end: End<'_>) {
        if let Some(observer) = self.0.take() {
            observer.ended(end);
        }
    }
}

impl<O: Observer> Drop for Watched<O> {
    fn drop(&mut self) {
        self.end(End::Dropped);
    }
}

/// The reply of a call that an observer follows.
pub struct Observed<O: Observer> {
    observer: Watched<O>,
    reply: Box<dyn Reply>,
}

impl<O: Observer> Observed<O> {
    pub fn reply(observer: O, reply: Box<dyn Reply>) -> Box<dyn Reply> {
        Box::new(Self { observer: Watched(Some(observer)), reply })
    }
}

impl<O: Observer> Respond for Observed<O> {
    fn under_way(&self) -> usize {
        self.reply.under_way()
    }

    fn unary(mut self: Box<Self>, message: Encoded) {
        self.observer.end(End::Message(message.payload()));
        self.reply.unary(message);
    }

    fn fail(mut self: Box<Self>, status: Status) {
        self.observer.end(End::Status(&status));
        self.reply.fail(status);
    }

    fn caller(&self) -> Option<&Caller> {
        self.reply.caller()
    }

    fn written(&mut self, stages: &Stages, published: Instant) {
        if let Some(observer) = &mut self.observer.0 {
            observer.written(stages, published);
        }
        self.reply.written(stages, published);
    }
}

impl<O: Observer> Reply for Observed<O> {
    fn connection(&self) -> u64 {
        self.reply.connection()
    }

    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        let Self { observer, reply } = *self;
        Box::new(ObservedStream { observer, stream: reply.stream() })
    }

    fn cancelled(&self) -> bool {
        self.reply.cancelled()
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        self.reply.poll_cancelled(context)
    }

    fn congested(&self) -> bool {
        self.reply.congested()
    }

    fn reader(&self, revision: u64) -> Option<Caller> {
        self.reply.reader(revision)
    }

    fn identified(&mut self, caller: &Caller) {
        if let Some(observer) = &mut self.observer.0 {
            observer.identified(caller);
        }
        self.reply.identified(caller);
    }

    fn applied(&mut self, head: &[u8]) {
        self.observer.end(End::Message(head));
        self.reply.applied(head);
    }
}

struct ObservedStream<O: Observer> {
    observer: Watched<O>,
    stream: Box<dyn ReplyStream>,
}

impl<O: Observer> ReplyStream for ObservedStream<O> {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        self.stream.poll_ready(context)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_cancelled(context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let request = self.stream.poll_request(context);
        if let (Poll::Ready(Some(Ok(message))), Some(observer)) = (&request, &mut self.observer.0) {
            observer.requested(message);
        }
        request
    }

    fn send(&mut self, message: Encoded) {
        if let Some(observer) = &mut self.observer.0 {
            observer.responded();
        }
        self.stream.send(message);
    }

    fn send_all(&mut self, messages: Frames) {
        if let Some(observer) = &mut self.observer.0 {
            (0..messages.len()).for_each(|_| observer.responded());
        }
        self.stream.send_all(messages);
    }

    fn begin_message(&mut self, bytes: u32) {
        self.stream.begin_message(bytes);
    }

    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        self.stream.poll_room(context)
    }

    fn send_part(&mut self, part: Bytes) {
        self.stream.send_part(part);
    }

    fn finish(mut self: Box<Self>, status: Status) {
        self.observer.end(End::Status(&status));
        self.stream.finish(status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reply of connection 7, which has three requests.
    struct Seventh;

    impl Respond for Seventh {
        fn under_way(&self) -> usize {
            3
        }

        fn unary(self: Box<Self>, _: Encoded) {}

        fn fail(self: Box<Self>, _: Status) {}
    }

    impl Reply for Seventh {
        fn connection(&self) -> u64 {
            7
        }

        fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
            unreachable!("the test has no streams")
        }

        fn cancelled(&self) -> bool {
            true
        }

        fn poll_cancelled(&self, _: &mut Context<'_>) -> Poll<()> {
            Poll::Ready(())
        }

        fn congested(&self) -> bool {
            true
        }
    }

    struct Ends(std::rc::Rc<std::cell::Cell<usize>>);

    impl Observer for Ends {
        fn ended(self, _: End<'_>) {
            self.0.set(self.0.get() + 1);
        }
    }

    #[test]
    fn an_observed_reply_is_that_of_its_connection_and_ends_once() {
        let ends = std::rc::Rc::default();
        let observed = || Observed::reply(Ends(std::rc::Rc::clone(&ends)), Box::new(Seventh));
        let reply = observed();
        assert_eq!((reply.connection(), reply.under_way()), (7, 3));
        assert!(reply.cancelled() && reply.congested());
        reply.unary(Encoded::with_capacity(0));
        assert_eq!(ends.get(), 1);
        observed().fail(Status::OK);
        drop(observed());
        assert_eq!(ends.get(), 3);
    }
}
