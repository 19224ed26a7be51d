//! The loop of a connection: it starts waiting calls, sends, receives, and delivers the outcomes to a [`Caller`].
//!
//! A call that the server has not processed is sent again. So is a call that is refused because its token has expired,
//! after a new login. Both happen at most [`RETRIES_MAX`] times. The caller decides where to connect after a loss.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use futures_lite::FutureExt;
use futures_lite::future::BoxedLocal;

use super::connection::{ArrivedMessage, CallResponse, Connection, FinishedCall};
use super::dial::{Connected, Dial};
use super::login::Token;
use super::status::{CallError, RETRIES_MAX};
use super::transport::{Transport, TransportError};
use super::unary::UnaryError;

/// Maximum number of reads in a row from one connection before other connections are served.
const RECEIVES_PER_POLL: usize = 16;

/// The source of the requests of an [`Exchange`], and the recipient of its responses. The defaults suit unary calls.
pub trait Caller {
    type Call;

    /// Starts a call on `connection`, which has capacity for it.
    fn start(&self, connection: &mut Connection<Attempt<Self::Call>>, attempt: Attempt<Self::Call>);

    /// Receives the outcome of a call that will not be repeated. `at` is the time of its arrival.
    fn finish(&self, call: Self::Call, at: Instant, outcome: Result<CallResponse, CallError>);

    /// Whether `call` can be started a second time.
    fn may_repeat(&self, _call: &Self::Call) -> bool {
        true
    }

    /// Writes the pending messages of open streams to `connection`.
    fn send_messages(&self, _connection: &mut Connection<Attempt<Self::Call>>) {}

    /// Receives a message of a stream, which arrived at `at`.
    fn receive_message(&self, _message: ArrivedMessage, _at: Instant) {}

    /// Reports that an expired token could not be renewed. Calls go on with the old token unless the caller leaves.
    fn login_failed(&self, _error: UnaryError) {}

    /// Whether the caller will queue no further calls.
    fn is_done(&self) -> bool {
        false
    }
}

/// A call, with the state that decides whether to repeat it.
pub struct Attempt<T> {
    pub call: T,
    retries: u8,
    /// The sequence number of the auth token with which the call was last sent.
    token_number: u64,
}

/// When an exchange gives up its connection. The later variant overrides the earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// No further calls start, and the open ones finish first.
    AfterOpenCalls,
    AtOnce,
}

/// The calls that wait for a connection, and the statistics of all connections so far. It outlives reconnections.
pub struct Exchange<T> {
    /// Calls that wait until the connection admits another stream.
    waiting_calls: RefCell<VecDeque<Attempt<T>>>,
    /// When to give up the connection. `None` unless [`leave`](Self::leave) was called.
    leave_request: Cell<Option<Departure>>,
    /// Wakes the task that runs [`run_connection`](Self::run_connection).
    waker: RefCell<Option<Waker>>,
    calls_open: Cell<usize>,
    bytes_sent: Cell<u64>,
    bytes_received: Cell<u64>,
}

/// The end of a connection.
pub struct Disconnection<T> {
    pub cause: DisconnectionCause,
    /// The calls that were still open.
    pub abandoned: Vec<T>,
    /// Whether the connection has received a response.
    pub had_response: bool,
}

/// Why a connection ended.
pub enum DisconnectionCause {
    /// No call is open, and none will start: the server accepts no more, or the caller is done or leaves.
    Drained,
    /// The caller gave up the connection with [`Departure::AtOnce`].
    Left,
    Lost(TransportError),
}

/// The current socket with its HTTP/2 state.
struct Link<'a, T> {
    dial: &'a Dial,
    transport: Transport,
    connection: Connection<Attempt<T>>,
    /// The login that replaces an expired token. No call starts meanwhile.
    running_login: Option<BoxedLocal<Result<Token, UnaryError>>>,
    /// Whether the connection has received a response.
    has_received_response: bool,
}

impl<T> Default for Exchange<T> {
    fn default() -> Exchange<T> {
        Exchange {
            waiting_calls: RefCell::default(),
            leave_request: Cell::default(),
            waker: RefCell::default(),
            calls_open: Cell::default(),
            bytes_sent: Cell::default(),
            bytes_received: Cell::default(),
        }
    }
}

impl<T> Exchange<T> {
    /// Queues a call. Outside the methods of [`Caller`], [`wake`](Self::wake) must follow.
    pub fn push_back(&self, call: T) {
        self.waiting_calls.borrow_mut().push_back(Attempt { call, retries: 0, token_number: 0 });
    }

    /// Queues a call before all that wait. Outside the methods of [`Caller`], [`wake`](Self::wake) must follow.
    pub fn push_front(&self, call: T) {
        self.waiting_calls.borrow_mut().push_front(Attempt { call, retries: 0, token_number: 0 });
    }

    /// Removes the calls that have not started.
    pub fn take_waiting(&self) -> Vec<T> {
        self.waiting_calls.take().into_iter().map(|attempt| attempt.call).collect()
    }

    pub fn has_waiting_calls(&self) -> bool {
        !self.waiting_calls.borrow().is_empty()
    }

    pub fn has_open_calls(&self) -> bool {
        self.calls_open.get() > 0
    }

    /// The total bytes that were sent and received, in that order.
    pub fn traffic(&self) -> (u64, u64) {
        (self.bytes_sent.get(), self.bytes_received.get())
    }

    /// Wakes the task that runs [`run_connection`](Self::run_connection), so that it looks for new calls and messages.
    pub fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Gives up the connection, and each further one until [`take_departure`](Self::take_departure).
    pub fn leave(&self, departure: Departure) {
        self.leave_request.update(|earlier| earlier.max(Some(departure)));
        self.wake();
    }

    /// Withdraws the request to leave, and returns it.
    pub fn take_departure(&self) -> Option<Departure> {
        self.leave_request.take()
    }

    /// Makes the calls of `caller` on a connection to the server of `dial`, until that connection ends.
    pub async fn run_connection(
        &self,
        caller: &impl Caller<Call = T>,
        dial: &Dial,
        connected: Connected<Attempt<T>>,
    ) -> Disconnection<T> {
        let Connected { transport, connection } = connected;
        let mut link =
            Link { dial, transport, connection, running_login: None, has_received_response: false };
        let cause = poll_fn(|cx| {
            let polled = self.poll_send_and_receive(cx, caller, &mut link);
            self.update_statistics(&mut link);
            polled
        })
        .await;
        // The calls that are still open have no outcome. They are returned to the caller.
        let abandoned = link.connection.abandon().map(|attempt| attempt.call).collect();
        Disconnection { cause, abandoned, had_response: link.has_received_response }
    }

    /// Starts waiting calls, sends, receives and delivers responses until the socket would block. Ready once the connection has
    /// ended.
    fn poll_send_and_receive(
        &self,
        cx: &mut Context<'_>,
        caller: &impl Caller<Call = T>,
        link: &mut Link<'_, T>,
    ) -> Poll<DisconnectionCause> {
        store_waker(&mut self.waker.borrow_mut(), cx);
        for _ in 0..RECEIVES_PER_POLL {
            if self.leave_request.get() == Some(Departure::AtOnce) {
                return Poll::Ready(DisconnectionCause::Left);
            }
            if let Err(error) = link.poll_login(cx) {
                caller.login_failed(error);
            }
            // No call starts while the auth token is being renewed, or once the caller has asked to give up the connection.
            if link.running_login.is_none() && self.leave_request.get().is_none() {
                self.start_calls(caller, &mut link.connection);
            }
            caller.send_messages(&mut link.connection);
            if let Poll::Ready(Err(error)) = link.transport.poll_send(cx, &mut link.connection) {
                return Poll::Ready(DisconnectionCause::Lost(error));
            }
            if link.connection.calls_open() == 0 && self.starts_no_more_calls(caller, link) {
                return Poll::Ready(DisconnectionCause::Drained);
            }
            let Poll::Ready(received) = link.transport.poll_receive(cx, &mut link.connection)
            else {
                return Poll::Pending;
            };
            // Deliver the responses that are complete, even if the read failed.
            self.deliver_responses(caller, link);
            if let Err(error) = received {
                return Poll::Ready(DisconnectionCause::Lost(error));
            }
        }
        // Yield to the executor's other tasks, and continue afterwards.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn starts_no_more_calls(&self, caller: &impl Caller<Call = T>, link: &Link<'_, T>) -> bool {
        let is_done = caller.is_done() && !self.has_waiting_calls();
        is_done || link.connection.draining() || self.leave_request.get().is_some()
    }

    /// Starts as many waiting calls as `connection` admits.
    fn start_calls(&self, caller: &impl Caller<Call = T>, connection: &mut Connection<Attempt<T>>) {
        let mut waiting_calls = self.waiting_calls.borrow_mut();
        while connection.capacity() > 0
            && let Some(attempt) = waiting_calls.pop_front()
        {
            // Record which auth token the call carries: if the server refuses it, that token is the one to replace.
            let token_number = connection.token_number();
            caller.start(connection, Attempt { token_number, ..attempt });
        }
    }

    /// Passes the received messages and outcomes to `caller`, and queues the calls that are to be repeated. A call is repeated if
    /// the server has not processed it, or has refused its auth token.
    fn deliver_responses(&self, caller: &impl Caller<Call = T>, link: &mut Link<'_, T>) {
        let messages = link.connection.take_messages();
        let finished = link.connection.take_finished();
        if messages.is_empty() && finished.is_empty() {
            return;
        }
        link.has_received_response = true;
        let arrived_at = Instant::now();
        for message in messages {
            caller.receive_message(message, arrived_at);
        }
        for FinishedCall { context: mut attempt, outcome } in finished {
            if let Err(error) = &outcome
                && attempt.retries < RETRIES_MAX
                && caller.may_repeat(&attempt.call)
                && link.is_worth_repeating(error)
            {
                if error.needs_login() {
                    link.begin_login(attempt.token_number);
                }
                attempt.retries += 1;
                self.waiting_calls.borrow_mut().push_front(attempt);
            } else {
                caller.finish(attempt.call, arrived_at, outcome);
            }
        }
    }

    /// Records the number of open calls, and moves the socket's byte counts into the totals of all connections.
    fn update_statistics(&self, link: &mut Link<'_, T>) {
        self.calls_open.set(link.connection.calls_open());
        self.bytes_sent.update(|bytes| bytes + std::mem::take(&mut link.transport.bytes_sent));
        self.bytes_received
            .update(|bytes| bytes + std::mem::take(&mut link.transport.bytes_received));
    }
}

impl<T> Link<'_, T> {
    /// Whether a call that failed with `error` was not applied, and may succeed at the same server.
    fn is_worth_repeating(&self, error: &CallError) -> bool {
        *error == CallError::Unprocessed || (error.needs_login() && self.dial.login.is_some())
    }

    /// Begins a login that replaces the refused auth token, unless a login is under way or the client has no credentials.
    fn begin_login(&mut self, refused_token_number: u64) {
        if self.running_login.is_none()
            && let Some(login) = self.dial.login.clone()
        {
            let dial = self.dial.clone();
            self.running_login =
                Some(Box::pin(async move { login.renew(&dial, refused_token_number).await }));
        }
    }

    /// Advances the login, if one is under way. Once it has succeeded, calls use its token.
    fn poll_login(&mut self, cx: &mut Context<'_>) -> Result<(), UnaryError> {
        if let Some(login) = &mut self.running_login
            && let Poll::Ready(token) = login.poll(cx)
        {
            self.running_login = None;
            self.connection.set_token(token?);
        }
        Ok(())
    }
}

/// Stores the waker of the current task, unless `slot` has it already.
#[inline]
pub(super) fn store_waker(slot: &mut Option<Waker>, cx: &Context<'_>) {
    match slot {
        Some(waker) if waker.will_wake(cx.waker()) => {}
        _ => *slot = Some(cx.waker().clone()),
    }
}
