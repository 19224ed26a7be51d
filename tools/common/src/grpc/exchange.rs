//! The loop of a channel's connection: it starts waiting calls, sends, receives, and ends the
//! calls.
//!
//! One receive and one send serve all tasks whose responses arrived together. For that, the loop
//! yields after it has woken them. Tasks run in the order of their wake-ups, so they have queued
//! their next calls when the loop continues. A task with a [`Resumer`](super::resumer::Resumer)
//! queues its next call at once, and needs no yield.
//!
//! A call that the server has not processed is sent again. So is a call that is refused because its
//! token has expired, after a new login. Both happen at most [`RETRIES_MAX`] times. The channel
//! decides where to connect after a loss.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::mem::take;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_lite::FutureExt;
use futures_lite::future::BoxedLocal;
use urd_base::waker::WakerSlot;

use super::call::{Call, CallAnswer, CallRequest, SharedCall, StreamMessage};
use super::connection::{Connection, FinishedCall, Keep};
use super::dial::{Connected, Dial};
use super::failover::MaybeTransient;
use super::login::Token;
use super::status::{CallError, RETRIES_MAX};
use super::transport::{Transport, TransportError};
use super::unary::UnaryError;

/// Maximum number of reads in a row from one connection before other connections are served.
const RECEIVES_PER_POLL: usize = 16;

/// The calls that wait for a connection, and the statistics of all connections so far. It outlives
/// reconnections.
#[derive(Default)]
pub(super) struct Exchange {
    /// Calls that wait until the connection admits another stream.
    waiting_calls: RefCell<VecDeque<SharedCall>>,
    /// Open streams with data to send.
    calls_with_messages: RefCell<Vec<SharedCall>>,
    /// Why to drop the connection at once. `None` unless [`leave`](Self::leave) was called.
    reason_to_leave: Cell<Option<String>>,
    /// Whether no further calls start, and the connection is dropped when the open ones have
    /// finished.
    is_leaving: Cell<bool>,
    /// Wakes the task that runs [`run_connection`](Self::run_connection). Empty while that task
    /// runs.
    waker: RefCell<WakerSlot>,
    /// Whether a call other than a bidirectional stream is open.
    pub(super) awaits_response: Cell<bool>,
    pub(super) bytes_sent: Cell<u64>,
    pub(super) bytes_received: Cell<u64>,
}

/// The end of a connection.
pub(super) struct Disconnection {
    /// Whether the server has responded, and was not left because a call or a login failed there.
    pub(super) has_served: bool,
    /// Why an expired token could not be renewed.
    pub(super) login_error: Option<UnaryError>,
}

/// The current socket with its HTTP/2 state.
struct Link<'a> {
    dial: &'a Dial,
    /// Whether another server is tried after this one.
    can_fail_over: bool,
    transport: Transport,
    connection: Connection<SharedCall>,
    /// The open calls that receive a stream of responses, by HTTP/2 stream id.
    streaming_calls: HashMap<u32, SharedCall>,
    /// The login that replaces an expired token. No call starts meanwhile.
    running_login: Option<BoxedLocal<Result<Token, UnaryError>>>,
    login_error: Option<UnaryError>,
    has_received_response: bool,
}

impl Exchange {
    #[inline]
    pub(super) fn queue_call(&self, call: SharedCall) {
        self.waiting_calls.borrow_mut().push_back(call);
        self.waker.borrow_mut().wake();
    }

    /// Queues a message of a bidirectional stream. Does nothing if the stream has ended.
    pub(super) fn queue_message(&self, stream: &SharedCall, message: &[u8]) {
        let mut call = stream.borrow_mut();
        if call.has_ended() {
            return;
        }
        // A stream that has not started sends its bytes when it starts. An open one with unsent
        // bytes is in the list already.
        if call.stream_id.is_some() && call.unsent_bytes.is_empty() {
            self.calls_with_messages.borrow_mut().push(stream.clone());
            self.waker.borrow_mut().wake();
        }
        call.unsent_bytes.extend_from_slice(message);
    }

    /// Ends the calls that have not started.
    pub(super) fn fail_waiting_calls(&self, error: &CallError) {
        for call in self.waiting_calls.take() {
            Call::fail(&call, error);
        }
    }

    /// Drops the current connection. Its open calls fail with `reason`.
    pub(super) fn leave(&self, reason: String) {
        self.reason_to_leave.set(Some(reason));
        self.waker.borrow_mut().wake();
    }

    /// Starts no further calls on the current connection, and drops it when only bidirectional
    /// streams are open.
    pub(super) fn leave_after_open_calls(&self) {
        self.is_leaving.set(true);
        self.waker.borrow_mut().wake();
    }

    /// Makes the queued calls on a connection to the server of `dial`, until that connection ends.
    /// Then fails its open calls. A failed login ends the connection, too. But a transient failure
    /// is retried, unless the channel `can_fail_over`.
    pub(super) async fn run_connection(
        &self,
        dial: &Dial,
        connected: Connected<SharedCall>,
        can_fail_over: bool,
    ) -> Disconnection {
        // Requests to leave were meant for the previous connection.
        self.reason_to_leave.set(None);
        self.is_leaving.set(false);
        let mut link = Link {
            dial,
            can_fail_over,
            transport: connected.transport,
            connection: connected.connection,
            streaming_calls: HashMap::new(),
            running_login: None,
            login_error: None,
            has_received_response: false,
        };
        let error = poll_fn(|cx| {
            // Take the waker out meanwhile, so that the calls of resumed tasks cause no further
            // poll.
            let mut waker = self.waker.take();
            let polled = self.poll_send_and_receive(cx, &mut link);
            waker.register(cx.waker());
            self.waker.replace(waker);
            self.update_statistics(&mut link);
            polled
        })
        .await;
        for call in link.connection.abandon() {
            Call::fail(&call, &error);
        }
        self.awaits_response.set(false);
        let has_served = link.has_received_response && !self.is_leaving.get();
        Disconnection { has_served, login_error: link.login_error }
    }

    /// Starts waiting calls, sends, receives and delivers responses until the socket would block.
    /// Ready once the connection has ended, with the error for the calls that are still open.
    fn poll_send_and_receive(&self, cx: &mut Context<'_>, link: &mut Link<'_>) -> Poll<CallError> {
        for _ in 0..RECEIVES_PER_POLL {
            if let Some(reason) = self.reason_to_leave.take() {
                return Poll::Ready(CallError::Lost(reason));
            }
            if let Err(error) = link.poll_login(cx)
                && (link.can_fail_over || !error.is_transient())
            {
                link.login_error = Some(error);
                self.is_leaving.set(true);
            }
            if link.running_login.is_none() && !self.is_leaving.get() {
                self.start_calls(link);
            }
            self.send_messages(&mut link.connection);
            if let Poll::Ready(Err(error)) = link.transport.poll_send(cx, &mut link.connection) {
                return Poll::Ready(error_of_open_calls(&error));
            }
            if self.is_drained(&link.connection) {
                return Poll::Ready(CallError::Lost(
                    "connection given up for another member".into(),
                ));
            }
            let Poll::Ready(received) = link.transport.poll_receive(cx, &mut link.connection)
            else {
                return Poll::Pending;
            };
            // Deliver the responses that are complete, even if the read failed.
            let has_woken_callers = self.deliver_responses(link);
            if let Err(error) = received {
                return Poll::Ready(error_of_open_calls(&error));
            }
            if has_woken_callers {
                break;
            }
        }
        // Yield to the executor's other tasks, and continue afterwards.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Whether no further call will start on `connection`, and no open call is worth waiting for.
    fn is_drained(&self, connection: &Connection<SharedCall>) -> bool {
        if self.is_leaving.get() {
            return !connection.awaits_response();
        }
        connection.draining() && connection.calls_open() == 0
    }

    fn start_calls(&self, link: &mut Link<'_>) {
        let mut waiting_calls = self.waiting_calls.borrow_mut();
        while link.connection.capacity() > 0
            && let Some(call) = waiting_calls.pop_front()
        {
            link.start_call(&call);
        }
    }

    fn send_messages(&self, connection: &mut Connection<SharedCall>) {
        for call in self.calls_with_messages.borrow_mut().drain(..) {
            let mut call = call.borrow_mut();
            if let Some(stream) = call.stream_id {
                connection.send(stream, &take(&mut call.unsent_bytes));
            }
        }
    }

    /// Passes the received messages and outcomes to their calls. Returns whether a call without a
    /// resumer has finished.
    fn deliver_responses(&self, link: &mut Link<'_>) -> bool {
        let messages = link.connection.take_messages();
        if messages.is_empty() && !link.connection.has_finished_calls() {
            return false;
        }
        link.has_received_response = true;
        let at = Instant::now();
        for arrived in messages {
            if let Some(call) = link.streaming_calls.get(&arrived.stream) {
                call.borrow_mut().receive(StreamMessage { at, bytes: arrived.message });
            }
        }
        let mut has_woken_callers = false;
        while let Some(FinishedCall { context, outcome }) = link.connection.next_finished() {
            has_woken_callers |= context.borrow().resumer.is_none();
            self.end_or_repeat(link, &context, CallAnswer { at, outcome });
        }
        has_woken_callers
    }

    fn end_or_repeat(&self, link: &mut Link<'_>, finished: &SharedCall, answer: CallAnswer) {
        let mut call = finished.borrow_mut();
        if let Some(stream) = call.stream_id.take() {
            link.streaming_calls.remove(&stream);
        }
        // A bidirectional stream has no request to repeat.
        if let Err(error) = &answer.outcome
            && call.request.is_some()
            && call.retries < RETRIES_MAX
            && link.is_worth_repeating(error)
        {
            if error.needs_login() {
                link.begin_login(call.token_number);
            }
            call.retries += 1;
            self.waiting_calls.borrow_mut().push_front(finished.clone());
        } else {
            drop(call);
            Call::end(finished, answer);
        }
    }

    fn update_statistics(&self, link: &mut Link<'_>) {
        self.awaits_response.set(link.connection.awaits_response());
        self.bytes_sent.update(|bytes| bytes + take(&mut link.transport.bytes_sent));
        self.bytes_received.update(|bytes| bytes + take(&mut link.transport.bytes_received));
    }
}

fn error_of_open_calls(error: &TransportError) -> CallError {
    if error.is_transient() {
        CallError::Lost(error.to_string())
    } else {
        CallError::Protocol(error.to_string())
    }
}

impl Link<'_> {
    /// Starts a call on the connection, which must have capacity for it.
    fn start_call(&mut self, waiting: &SharedCall) {
        let connection = &mut self.connection;
        let mut call = waiting.borrow_mut();
        // If the server refuses the call, this is the token to replace.
        call.token_number = connection.token_number();
        let context = waiting.clone();
        let stream = match &call.request {
            Some(CallRequest::Framed(message)) => {
                connection.start_at(call.method_index, message, call.keep, context)
            }
            Some(CallRequest::Numbered { template, number }) => {
                let mut template = template.borrow_mut();
                connection.start_at(
                    call.method_index,
                    template.message(*number),
                    call.keep,
                    context,
                )
            }
            None => {
                // A stream is not repeated after a refusal, so it takes the newest token.
                let token = self.dial.login.as_ref().map(|login| login.token());
                if let Some(token) = token.filter(|it| it.sequence_number > call.token_number) {
                    connection.set_token(token);
                }
                let stream = connection.open_stream(call.method_index, context);
                connection.send(stream, &take(&mut call.unsent_bytes));
                stream
            }
        };
        if call.keep == Keep::EachMessage {
            call.stream_id = Some(stream);
            self.streaming_calls.insert(stream, waiting.clone());
        }
    }

    /// Whether a call that failed with `error` was not applied, and may succeed at the same server.
    fn is_worth_repeating(&self, error: &CallError) -> bool {
        *error == CallError::Unprocessed || (error.needs_login() && self.dial.login.is_some())
    }

    fn begin_login(&mut self, refused_token_number: u64) {
        if self.running_login.is_none()
            && let Some(login) = self.dial.login.clone()
        {
            let dial = self.dial.clone();
            self.running_login =
                Some(Box::pin(async move { login.renew(&dial, refused_token_number).await }));
        }
    }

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
