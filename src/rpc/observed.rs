//! Lets an observer follow a call until its outcome is known: the audit log and traces.

use super::layer::{CallStep, Layer};
use super::reply::{CallEvent, Reply};
use super::status::Status;

/// How a call has ended.
#[derive(Clone, Copy, Debug)]
pub enum CallEnding<'a> {
    /// The call has ended with this response message. For a large response to a write, the bytes
    /// are only its beginning.
    Message(&'a [u8]),
    /// A unary call has failed with this status, or a stream has ended with it, which may be OK.
    Status(&'a Status),
    /// The service has dropped the call.
    Dropped,
}

/// Follows one gRPC call, for the audit log or for traces: is notified of its messages and events,
/// and of its outcome.
pub trait CallObserver: Sized + 'static {
    /// Called for each stream message of the gRPC call, and for events such as its authentication.
    /// The outcome goes to `ended`.
    fn observe(&mut self, _: CallStep<'_>) {}

    /// Called once with the call's outcome, before the client gets the response.
    fn ended(self, end: CallEnding<'_>);

    fn attach(self, reply: Box<dyn Reply>) -> Box<dyn Reply> {
        Observed { observer: Some(self) }.wrap(reply)
    }
}

/// Connects an observer to a gRPC call's reply. Taking the observer out ensures that
/// [`CallObserver::ended`] is called only once.
struct Observed<O: CallObserver> {
    observer: Option<O>,
}

impl<O: CallObserver> Observed<O> {
    fn report_end(&mut self, end: CallEnding<'_>) {
        if let Some(observer) = self.observer.take() {
            observer.ended(end);
        }
    }
}

impl<O: CallObserver> Drop for Observed<O> {
    fn drop(&mut self) {
        self.report_end(CallEnding::Dropped);
    }
}

impl<O: CallObserver> Layer for Observed<O> {
    const FOLLOWS_STREAM: bool = true;

    fn observe(&mut self, step: CallStep<'_>) {
        match step {
            // The outcome of a write is known once it is applied, even if sending its response
            // fails later.
            CallStep::Unary(message, _) | CallStep::Event(CallEvent::Applied(message)) => {
                self.report_end(CallEnding::Message(message));
            }
            CallStep::Status(status) => self.report_end(CallEnding::Status(status)),
            step => self.observer.iter_mut().for_each(|observer| observer.observe(step)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use super::*;
    use crate::{Encoded, Proven, ReplyStream, Respond};

    /// The reply of connection 7.
    struct Seventh;

    impl Respond for Seventh {
        fn unary(self: Box<Self>, _: Encoded) {}

        fn fail(self: Box<Self>, _: Status) {}

        fn authenticated_user(&self) -> Option<&Proven> {
            None
        }

        fn record(&mut self, _: CallEvent<'_>) {}
    }

    impl Reply for Seventh {
        fn account(&self) -> urd_memory::Account {
            urd_memory::Account::default()
        }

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

    impl CallObserver for Ends {
        fn ended(self, _: CallEnding<'_>) {
            self.0.set(self.0.get() + 1);
        }
    }

    #[test]
    fn an_observed_reply_is_that_of_its_connection_and_ends_once() {
        let ends = std::rc::Rc::default();
        let observed = || Ends(std::rc::Rc::clone(&ends)).attach(Box::new(Seventh));
        let reply = observed();
        assert_eq!(reply.connection(), 7);
        assert!(reply.cancelled() && reply.congested());
        reply.unary(Encoded::with_capacity(0));
        assert_eq!(ends.get(), 1);
        observed().fail(Status::OK);
        drop(observed());
        assert_eq!(ends.get(), 3);
    }
}
