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
use super::exchange::{Attempt, Caller, Departure, DisconnectionCause, Exchange, remember};
use super::status::CallError;
use super::transport::TransportError;

/// Pause after a failed attempt to connect to one of several servers.
const PAUSE: Duration = Duration::from_millis(20);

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
    places: Places,
    exchange: Exchange<Rc<Call>>,
    /// Streams with data to send.
    sending: RefCell<Vec<Rc<Call>>>,
    /// The open calls that receive a stream of responses, by HTTP/2 stream id.
    streams: RefCell<HashMap<u32, Rc<Call>>>,
    /// Why reconnecting has failed for good. `None` while the channel is connected or reconnecting.
    dead: RefCell<Option<String>>,
}

/// The servers to which a channel may connect.
#[derive(Default)]
struct Places {
    dials: Vec<Dial>,
    /// Index of the current or last server.
    current: Cell<usize>,
    /// How long to try the servers after losing a connection. `None` for a single server: then the dial timeout applies.
    patience: Option<Duration>,
}

/// A call or stream.
struct Call {
    path: usize,
    keep: Keep,
    /// Whether the call is a bidirectional stream, on which the client may send more messages.
    open_ended: bool,
    state: RefCell<CallState>,
}

#[derive(Default)]
struct CallState {
    /// The request. For a stream, the data to send next.
    request: Vec<u8>,
    /// The id of the call's HTTP/2 stream, once the call has started.
    stream: Option<u32>,
    inbox: VecDeque<StreamMessage>,
    end: Option<CallAnswer>,
    waker: Option<Waker>,
}

impl Channel {
    pub async fn connect(dial: Dial) -> Result<Channel, TransportError> {
        let connected = dial.connect().await?;
        let places = Places { dials: vec![dial], current: Cell::new(0), patience: None };
        Ok(Channel::new(places, connected))
    }

    /// Connects to the first server of `dials` that responds, or fails after `patience`. Whenever the connection is lost, the
    /// channel moves on to the following servers, round-robin.
    pub async fn connect_to_any(
        dials: Vec<Dial>,
        patience: Duration,
    ) -> Result<Channel, TransportError> {
        let last = dials.len() - 1;
        let places = Places { dials, current: Cell::new(last), patience: Some(patience) };
        let connected = places.next(patience).await?;
        Ok(Channel::new(places, connected))
    }

    fn new(places: Places, connected: Connected<Attempt<Rc<Call>>>) -> Channel {
        let shared = Rc::new(Shared { places, ..Shared::default() });
        let _driver = runtime::spawn_local(shared.clone().drive(connected));
        Channel { shared, _driver }
    }

    /// Drops the connection, which fails its open calls and streams, and connects to the next server.
    pub fn leave(&self) {
        self.shared.exchange.leave(Departure::AtOnce);
    }

    /// Whether the channel has no connection and will not make another.
    pub fn is_dead(&self) -> bool {
        self.shared.dead.borrow().is_some()
    }

    /// The total bytes that this channel has sent and received, in that order.
    pub fn traffic(&self) -> (u64, u64) {
        self.shared.exchange.traffic()
    }

    /// Makes a unary call. `path` indexes the gRPC methods given to `Endpoint::dial`. `request` begins with gRPC's 5-byte prefix.
    pub async fn call(&self, path: usize, request: Vec<u8>, keep: Keep) -> CallAnswer {
        let call = self.shared.begin(path, request, keep, false);
        poll_fn(|cx| {
            let mut state = call.state.borrow_mut();
            match state.end.take() {
                Some(response) => Poll::Ready(response),
                None => state.sleep(cx),
            }
        })
        .await
    }

    /// Makes a server-streaming call. `path` indexes the gRPC methods given to `Endpoint::dial`.
    pub fn stream(&self, path: usize, request: Vec<u8>) -> CallStream {
        let call = self.shared.begin(path, request, Keep::Each, false);
        CallStream { shared: self.shared.clone(), call }
    }

    /// Opens a bidirectional stream. `path` indexes the gRPC methods given to `Endpoint::dial`.
    pub fn open(&self, path: usize) -> CallStream {
        let call = self.shared.begin(path, Vec::new(), Keep::Each, true);
        CallStream { shared: self.shared.clone(), call }
    }
}

impl CallStream {
    /// Sends a message, which begins with gRPC's 5-byte prefix. Does nothing if the stream has ended:
    /// [`next`](Self::next) returns the reason.
    pub fn send(&self, message: &[u8]) {
        let mut state = self.call.state.borrow_mut();
        if state.end.is_some() {
            return;
        }
        let scheduled = !state.request.is_empty();
        state.request.extend_from_slice(message);
        if !scheduled && state.stream.is_some() {
            self.shared.sending.borrow_mut().push(self.call.clone());
            self.shared.exchange.wake();
        }
    }

    /// The next message. `None` if the server has ended the stream with the status OK.
    pub async fn next(&self) -> Result<Option<StreamMessage>, CallError> {
        poll_fn(|cx| {
            let mut state = self.call.state.borrow_mut();
            match (state.inbox.pop_front(), &state.end) {
                (Some(message), _) => Poll::Ready(Ok(Some(message))),
                (None, None) => state.sleep(cx),
                (None, Some(response)) => Poll::Ready(response.outcome.clone().map(|_| None)),
            }
        })
        .await
    }
}

impl CallState {
    fn sleep<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        remember(&mut self.waker, cx);
        Poll::Pending
    }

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
        state.end = Some(CallAnswer { at, outcome });
        state.wake();
    }
}

impl Shared {
    fn begin(&self, path: usize, request: Vec<u8>, keep: Keep, open_ended: bool) -> Rc<Call> {
        let state = RefCell::new(CallState { request, ..CallState::default() });
        let call = Rc::new(Call { path, keep, open_ended, state });
        match &*self.dead.borrow() {
            Some(reason) => call.end(Instant::now(), Err(CallError::Lost(reason.clone()))),
            None => {
                self.exchange.push_back(call.clone());
                self.exchange.wake();
            }
        }
        call
    }

    /// Drives the connection, and the next one after a loss.
    async fn drive(self: Rc<Self>, mut connected: Connected<Attempt<Rc<Call>>>) {
        loop {
            let dial = &self.places.dials[self.places.current.get()];
            let end = self.exchange.converse(&*self, dial, connected).await;
            self.streams.borrow_mut().clear();
            match end.cause {
                DisconnectionCause::Drained => {}
                DisconnectionCause::Left => {
                    fail(end.abandoned, "connection given up for another member")
                }
                DisconnectionCause::Lost(error) => fail(end.abandoned, &error.to_string()),
            }
            let again = self.places.again(end.used).await;
            self.exchange.take_departure();
            match again {
                Ok(again) => connected = again,
                Err(error) => {
                    let reason = error.to_string();
                    fail(self.exchange.take_waiting(), &reason);
                    self.dead.replace(Some(reason));
                    return;
                }
            }
        }
    }
}

impl Caller for Shared {
    type Call = Rc<Call>;

    fn start(&self, connection: &mut Connection<Attempt<Rc<Call>>>, attempt: Attempt<Rc<Call>>) {
        let call = attempt.call.clone();
        let mut state = call.state.borrow_mut();
        let stream = if call.open_ended {
            let stream = connection.open_stream(call.path, attempt);
            connection.send(stream, &std::mem::take(&mut state.request));
            stream
        } else {
            connection.start_at(call.path, &state.request, call.keep, attempt)
        };
        state.stream = Some(stream);
        if call.keep == Keep::Each {
            self.streams.borrow_mut().insert(stream, call.clone());
        }
    }

    fn finish(&self, call: Rc<Call>, at: Instant, outcome: Result<CallResponse, CallError>) {
        if let Some(stream) = call.state.borrow_mut().stream.take() {
            self.streams.borrow_mut().remove(&stream);
        }
        call.end(at, outcome);
    }

    fn may_repeat(&self, call: &Rc<Call>) -> bool {
        !call.open_ended
    }

    fn send_messages(&self, connection: &mut Connection<Attempt<Rc<Call>>>) {
        for call in self.sending.take() {
            let mut state = call.state.borrow_mut();
            // Send nothing for a call that has ended: its stream id may belong to an earlier connection.
            if let (Some(stream), None) = (state.stream, &state.end) {
                connection.send(stream, &std::mem::take(&mut state.request));
            }
        }
    }

    fn receive_message(&self, arrived: ArrivedMessage, at: Instant) {
        if let Some(call) = self.streams.borrow().get(&arrived.stream) {
            let mut state = call.state.borrow_mut();
            state.inbox.push_back(StreamMessage { at, bytes: arrived.message });
            state.wake();
        }
    }
}

impl Places {
    /// Replaces a lost connection. `used`: whether that connection had received any response.
    async fn again<T>(&self, used: bool) -> Result<Connected<T>, TransportError> {
        match self.patience {
            Some(patience) => self.next(patience).await,
            None => self.dials[self.current.get()].again(used).await,
        }
    }

    /// Tries the channel's servers round-robin until one accepts a connection, or `patience` has passed.
    async fn next<T>(&self, patience: Duration) -> Result<Connected<T>, TransportError> {
        let deadline = Instant::now() + patience;
        loop {
            self.current.set((self.current.get() + 1) % self.dials.len());
            match self.dials[self.current.get()].connect_briefly().await {
                Ok(connected) => return Ok(connected),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => {
                    Timer::new(PAUSE).await;
                }
            }
        }
    }
}

fn fail(calls: Vec<Rc<Call>>, reason: &str) {
    for call in calls {
        call.end(Instant::now(), Err(CallError::Lost(reason.into())));
    }
}

#[cfg(test)]
mod tests;
