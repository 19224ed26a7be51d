//! A connection that tasks of one executor share: calls and streams as futures.
//!
//! Each response costs a task switch or two more than with a bare [`Exchange`]. In return a workload with several
//! steps is one function.
//!
//! A lost connection fails its open calls and streams. The channel connects again at once, so later calls wait for at
//! most the dial timeout. If that fails, all further calls fail. The [`Exchange`] repeats unprocessed
//! calls, and renews the token.
//!
//! After a loss, a channel with several servers ([`Channel::connect_to_any`]) connects to the next one.
//!
//! Calls have no timeout, and the messages that wait in a stream have no limit: the caller must read them.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use urd_runtime::{self as runtime, Timer};

use super::connection::{ArrivedMessage, CallResponse, Connection, Keep};
use super::dial::{Connected, Dial};
use super::exchange::{Attempt, Caller, Departure, DisconnectionCause, Exchange, store_waker};
use super::status::CallError;
use super::transport::TransportError;

/// Pause after a failed attempt to connect to one of several servers.
const CONNECT_PAUSE: Duration = Duration::from_millis(20);

/// The outcome of a call.
#[derive(Debug)]
pub struct CallAnswer {
    /// When the response arrived, or the call failed.
    pub at: Instant,
    pub outcome: Result<CallResponse, CallError>,
}

/// A message of a stream.
#[derive(Debug)]
pub struct StreamMessage {
    /// When the message arrived.
    pub at: Instant,
    pub bytes: Vec<u8>,
}

pub struct Channel {
    shared: Rc<Shared>,
    /// The task that drives the connection. Dropping the channel cancels it.
    _driver: runtime::Task<()>,
}

pub struct CallStream {
    shared: Rc<Shared>,
    call: Rc<Call>,
}

#[derive(Default)]
struct Shared {
    servers: Servers,
    exchange: Exchange<Rc<Call>>,
    /// Streams with data to send.
    calls_with_messages: RefCell<Vec<Rc<Call>>>,
    /// The open calls that receive a stream of responses, by HTTP/2 stream id.
    streaming_calls: RefCell<HashMap<u32, Rc<Call>>>,
    /// Why reconnecting has failed for good. `None` while the channel is connected or reconnecting.
    reconnect_error: RefCell<Option<String>>,
}

/// The servers to which a channel may connect.
#[derive(Default)]
struct Servers {
    dials: Vec<Dial>,
    /// Index of the current or last server.
    current_index: Cell<usize>,
    /// How long to try the servers after losing a connection. `None` for a single server: then the dial timeout applies.
    connect_timeout: Option<Duration>,
}

/// A call or stream.
struct Call {
    method_index: usize,
    keep: Keep,
    /// Whether the call is a bidirectional stream, on which the client may send more messages.
    is_bidirectional: bool,
    state: RefCell<CallState>,
}

#[derive(Default)]
struct CallState {
    /// The request. For a stream, the data to send next.
    request: Vec<u8>,
    /// The id of the call's HTTP/2 stream, once the call has started.
    stream_id: Option<u32>,
    unread_messages: VecDeque<StreamMessage>,
    answer: Option<CallAnswer>,
    waker: Option<Waker>,
}

impl Channel {
    /// Connects to the server of `dial`. Whenever the connection is lost, the channel connects to that server again.
    pub async fn connect(dial: Dial) -> Result<Channel, TransportError> {
        let connected = dial.connect().await?;
        let servers =
            Servers { dials: vec![dial], current_index: Cell::new(0), connect_timeout: None };
        Ok(Channel::new(servers, connected))
    }

    /// Connects to the first server of `dials` that responds, or fails after `connect_timeout`. Whenever the connection is lost,
    /// the channel moves on to the following servers, round-robin.
    pub async fn connect_to_any(
        dials: Vec<Dial>,
        connect_timeout: Duration,
    ) -> Result<Channel, TransportError> {
        // Begin with the last index, so that the round-robin tries the first server first.
        let last_index = dials.len() - 1;
        let servers = Servers {
            dials,
            current_index: Cell::new(last_index),
            connect_timeout: Some(connect_timeout),
        };
        let connected = servers.connect_to_next(connect_timeout).await?;
        Ok(Channel::new(servers, connected))
    }

    /// Starts the task that sends and receives on `connected`. Dropping the channel cancels that task.
    fn new(servers: Servers, connected: Connected<Attempt<Rc<Call>>>) -> Channel {
        let shared = Rc::new(Shared { servers, ..Shared::default() });
        let _driver = runtime::spawn_local(shared.clone().drive(connected));
        Channel { shared, _driver }
    }

    /// Drops the connection, which fails its open calls and streams, and connects to the next server.
    pub fn leave(&self) {
        self.shared.exchange.leave(Departure::AtOnce);
    }

    /// Whether the channel has no connection and will not make another.
    pub fn is_dead(&self) -> bool {
        self.shared.reconnect_error.borrow().is_some()
    }

    /// The total bytes that this channel has sent and received, in that order.
    pub fn traffic(&self) -> (u64, u64) {
        self.shared.exchange.traffic()
    }

    /// Makes a unary call. `method_index` indexes the gRPC methods given to `Endpoint::dial`. `request` begins with gRPC's 5-byte
    /// prefix. `keep` decides whether the answer contains the response message.
    pub async fn call(&self, method_index: usize, request: Vec<u8>, keep: Keep) -> CallAnswer {
        // `false`: the call is not bidirectional.
        let call = self.shared.queue_call(method_index, request, keep, false);
        poll_fn(|cx| {
            let mut state = call.state.borrow_mut();
            match state.answer.take() {
                Some(answer) => Poll::Ready(answer),
                None => state.wait_for_wake(cx),
            }
        })
        .await
    }

    /// Makes a server-streaming call. `method_index` indexes the gRPC methods given to `Endpoint::dial`.
    pub fn stream(&self, method_index: usize, request: Vec<u8>) -> CallStream {
        let call = self.shared.queue_call(method_index, request, Keep::EachMessage, false);
        CallStream { shared: self.shared.clone(), call }
    }

    /// Opens a bidirectional stream. `method_index` indexes the gRPC methods given to `Endpoint::dial`.
    pub fn open(&self, method_index: usize) -> CallStream {
        let call = self.shared.queue_call(method_index, Vec::new(), Keep::EachMessage, true);
        CallStream { shared: self.shared.clone(), call }
    }
}

impl CallStream {
    /// Sends a message, which begins with gRPC's 5-byte prefix. Does nothing if the stream has ended:
    /// [`next`](Self::next) returns the reason.
    pub fn send(&self, message: &[u8]) {
        let mut state = self.call.state.borrow_mut();
        if state.answer.is_some() {
            return;
        }
        // The connection's task sends `request`: when it starts the call, and later if the call is in `calls_with_messages`. A
        // started call with unsent bytes is in that list already.
        let is_queued = !state.request.is_empty();
        state.request.extend_from_slice(message);
        if !is_queued && state.stream_id.is_some() {
            self.shared.calls_with_messages.borrow_mut().push(self.call.clone());
            self.shared.exchange.wake();
        }
    }

    /// The next message. `None` if the server has ended the stream with the status OK.
    pub async fn next(&self) -> Result<Option<StreamMessage>, CallError> {
        poll_fn(|cx| {
            let mut state = self.call.state.borrow_mut();
            match (state.unread_messages.pop_front(), &state.answer) {
                (Some(message), _) => Poll::Ready(Ok(Some(message))),
                (None, None) => state.wait_for_wake(cx),
                (None, Some(answer)) => Poll::Ready(answer.outcome.clone().map(|_| None)),
            }
        })
        .await
    }
}

impl CallState {
    /// Stores the waker of the current task, so that the call's next message or its end wakes that task. Returns `Pending`.
    fn wait_for_wake<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        store_waker(&mut self.waker, cx);
        Poll::Pending
    }

    /// Wakes the task that waits for the call's next message or its end.
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Call {
    /// Ends the call and wakes the task that waits for it.
    fn end(&self, at: Instant, outcome: Result<CallResponse, CallError>) {
        let mut state = self.state.borrow_mut();
        state.answer = Some(CallAnswer { at, outcome });
        state.wake();
    }
}

impl Shared {
    /// Queues a call for the connection's task to start. The call fails at once if the channel has given up reconnecting.
    fn queue_call(
        &self,
        method_index: usize,
        request: Vec<u8>,
        keep: Keep,
        is_bidirectional: bool,
    ) -> Rc<Call> {
        let state = RefCell::new(CallState { request, ..CallState::default() });
        let call = Rc::new(Call { method_index, keep, is_bidirectional, state });
        match &*self.reconnect_error.borrow() {
            Some(reason) => call.end(Instant::now(), Err(CallError::Lost(reason.clone()))),
            None => {
                self.exchange.push_back(call.clone());
                self.exchange.wake();
            }
        }
        call
    }

    /// Sends the channel's calls and receives their responses. Reconnects whenever the connection ends. If that fails, fails all
    /// queued calls and returns.
    async fn drive(self: Rc<Self>, mut connected: Connected<Attempt<Rc<Call>>>) {
        loop {
            let dial = &self.servers.dials[self.servers.current_index.get()];
            let disconnection = self.exchange.run_connection(&*self, dial, connected).await;
            self.streaming_calls.borrow_mut().clear();
            match disconnection.cause {
                // No call was open, so none fails.
                DisconnectionCause::Drained => {}
                DisconnectionCause::Left => {
                    fail_as_lost(disconnection.abandoned, "connection given up for another member")
                }
                DisconnectionCause::Lost(error) => {
                    fail_as_lost(disconnection.abandoned, &error.to_string())
                }
            }
            let reconnected = self.servers.reconnect(disconnection.had_response).await;
            // Clear a request from `Channel::leave`, which would otherwise end the new connection, too.
            self.exchange.take_departure();
            match reconnected {
                Ok(new_connection) => connected = new_connection,
                Err(error) => {
                    let reason = error.to_string();
                    fail_as_lost(self.exchange.take_waiting(), &reason);
                    self.reconnect_error.replace(Some(reason));
                    return;
                }
            }
        }
    }
}

impl Caller for Shared {
    type Call = Rc<Call>;

    /// Starts a call on `connection`, and records its stream id. A unary or server-streaming call keeps its request, as it may be
    /// repeated.
    fn start(&self, connection: &mut Connection<Attempt<Rc<Call>>>, attempt: Attempt<Rc<Call>>) {
        let call = attempt.call.clone();
        let mut state = call.state.borrow_mut();
        let stream = if call.is_bidirectional {
            let stream = connection.open_stream(call.method_index, attempt);
            connection.send(stream, &std::mem::take(&mut state.request));
            stream
        } else {
            connection.start_at(call.method_index, &state.request, call.keep, attempt)
        };
        state.stream_id = Some(stream);
        // Register the call, so that `receive_message` finds it by its stream id.
        if call.keep == Keep::EachMessage {
            self.streaming_calls.borrow_mut().insert(stream, call.clone());
        }
    }

    /// Forgets the call's HTTP/2 stream, and passes the outcome to the task that waits for the call.
    fn finish(&self, call: Rc<Call>, at: Instant, outcome: Result<CallResponse, CallError>) {
        if let Some(stream) = call.state.borrow_mut().stream_id.take() {
            self.streaming_calls.borrow_mut().remove(&stream);
        }
        call.end(at, outcome);
    }

    fn may_repeat(&self, call: &Rc<Call>) -> bool {
        !call.is_bidirectional
    }

    /// Writes the messages that `CallStream::send` has buffered to `connection`.
    fn send_messages(&self, connection: &mut Connection<Attempt<Rc<Call>>>) {
        for call in self.calls_with_messages.take() {
            let mut state = call.state.borrow_mut();
            // Send nothing for a call that has ended: its stream id may belong to an earlier connection.
            if let (Some(stream), None) = (state.stream_id, &state.answer) {
                connection.send(stream, &std::mem::take(&mut state.request));
            }
        }
    }

    /// Queues a message of a response stream for its call, and wakes the task that reads it. `at` is the time of its arrival.
    fn receive_message(&self, arrived: ArrivedMessage, at: Instant) {
        if let Some(call) = self.streaming_calls.borrow().get(&arrived.stream) {
            let mut state = call.state.borrow_mut();
            state.unread_messages.push_back(StreamMessage { at, bytes: arrived.message });
            state.wake();
        }
    }
}

impl Servers {
    /// Replaces a lost connection: at the next server if the channel was made for several, and else at the same one.
    /// `had_response`: whether the lost connection had received any response.
    async fn reconnect<T>(&self, had_response: bool) -> Result<Connected<T>, TransportError> {
        match self.connect_timeout {
            Some(connect_timeout) => self.connect_to_next(connect_timeout).await,
            None => self.dials[self.current_index.get()].reconnect(had_response).await,
        }
    }

    /// Tries the channel's servers round-robin until one accepts a connection, or `connect_timeout` has passed.
    async fn connect_to_next<T>(
        &self,
        connect_timeout: Duration,
    ) -> Result<Connected<T>, TransportError> {
        let deadline = Instant::now() + connect_timeout;
        loop {
            self.current_index.set((self.current_index.get() + 1) % self.dials.len());
            match self.dials[self.current_index.get()].connect_briefly().await {
                Ok(connected) => return Ok(connected),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => {
                    Timer::new(CONNECT_PAUSE).await;
                }
            }
        }
    }
}

/// Ends `calls` with the error that their connection is lost.
fn fail_as_lost(calls: Vec<Rc<Call>>, reason: &str) {
    for call in calls {
        call.end(Instant::now(), Err(CallError::Lost(reason.into())));
    }
}

#[cfg(test)]
mod tests;
