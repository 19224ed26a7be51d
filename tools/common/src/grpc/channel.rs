//! A connection that tasks of one executor share: calls and streams as futures.
//!
//! Each response costs a task switch or two more than with the bare [`Connection`]. In return a workload with several
//! steps is one function.
//!
//! A lost connection fails its open calls and streams. The channel connects again at once, so later calls wait for at
//! most the dial timeout. If that fails, all further calls fail. A call that the server has not processed is sent again,
//! up to [`RETRIES_MAX`] times.
//!
//! A call that is refused because its token has expired is sent again with a new token.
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

use super::connection::{CallResponse, Connection, FinishedCall, Keep};
use super::dial::{Connected, Dial};
use super::login::Token;
use super::status::{CallError, RETRIES_MAX};
use super::transport::{Transport, TransportError};

/// Maximum number of reads in a row from one connection before other connections are served.
pub const RECEIVES_PER_TURN: usize = 16;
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
    /// [`Channel::leave`] was called: the driver drops the connection and connects to the next server.
    leaving: Cell<bool>,
    /// Calls that wait until the connection admits another stream.
    waiting: RefCell<VecDeque<Rc<Call>>>,
    /// Streams with data to send.
    sending: RefCell<Vec<Rc<Call>>>,
    login: RefCell<LoginState>,
    /// Wakes the task that drives the connection.
    waker: RefCell<Option<Waker>>,
    /// Why reconnecting has failed for good. `None` while the channel is connected or reconnecting.
    dead: RefCell<Option<String>>,
    bytes_sent: Cell<u64>,
    bytes_received: Cell<u64>,
}

/// State of the token that calls are sent with.
#[derive(Default)]
enum LoginState {
    #[default]
    Valid,
    /// A login is in progress. Calls wait for its token.
    Renewing,
    /// A login has returned a new token, which the connection does not use yet.
    Renewed(Token),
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
    retries: u8,
    inbox: VecDeque<StreamMessage>,
    end: Option<CallAnswer>,
    waker: Option<Waker>,
}

/// A channel's current socket with its HTTP/2 state. A reconnection replaces it.
struct Link {
    transport: Transport,
    connection: Connection<Rc<Call>>,
    /// The open calls that receive a stream of responses, by HTTP/2 stream id.
    streams: HashMap<u32, Rc<Call>>,
    /// The connection has received a response.
    used: bool,
}

/// Why a channel's connection ended.
enum Ended {
    /// The server accepts no further calls on this connection.
    Drained,
    /// The user of the channel gave up the connection with [`Channel::leave`], to move to the next server.
    Left,
    Lost(TransportError),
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

    fn new(places: Places, connected: Connected<Rc<Call>>) -> Channel {
        let link = Link::new(connected);
        let shared = Rc::new(Shared { places, ..Shared::default() });
        let _driver = runtime::spawn_local(shared.clone().drive(link));
        Channel { shared, _driver }
    }

    /// Drops the connection, which fails its open calls and streams, and connects to the next server.
    pub fn leave(&self) {
        self.shared.leaving.set(true);
        self.shared.wake();
    }

    /// Whether the channel has no connection and will not make another.
    pub fn is_dead(&self) -> bool {
        self.shared.dead.borrow().is_some()
    }

    /// The total bytes that this channel has sent and received, in that order.
    pub fn traffic(&self) -> (u64, u64) {
        (self.shared.bytes_sent.get(), self.shared.bytes_received.get())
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
            self.shared.wake();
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
                self.waiting.borrow_mut().push_back(call.clone());
                self.wake();
            }
        }
        call
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Drives the connection, and the next one after a loss.
    async fn drive(self: Rc<Self>, mut link: Link) {
        loop {
            let ended = poll_fn(|cx| self.poll_converse(cx, &mut link)).await;
            let Link { transport, connection, used, .. } = link;
            drop(transport);
            let reason = match ended {
                Ended::Drained => None,
                Ended::Left => Some("connection given up for another member".to_owned()),
                Ended::Lost(error) => Some(error.to_string()),
            };
            if let Some(reason) = reason {
                fail(connection.abandon(), &reason);
            }
            let again = self.places.again(used).await;
            self.leaving.set(false);
            match again {
                Ok(again) => link = Link::new(again),
                Err(error) => {
                    let reason = error.to_string();
                    fail(self.waiting.take().into_iter(), &reason);
                    self.dead.replace(Some(reason));
                    return;
                }
            }
        }
    }

    /// Sends and receives until both would block.
    fn poll_converse(self: &Rc<Self>, cx: &mut Context<'_>, link: &mut Link) -> Poll<Ended> {
        for _ in 0..RECEIVES_PER_TURN {
            if self.leaving.get() {
                return Poll::Ready(Ended::Left);
            }
            self.start(link);
            if let Poll::Ready(Err(error)) = link.transport.poll_send(cx, &mut link.connection) {
                return Poll::Ready(Ended::Lost(error));
            }
            if link.connection.draining() && link.connection.calls_open() == 0 {
                return Poll::Ready(Ended::Drained);
            }
            let received = link.transport.poll_receive(cx, &mut link.connection);
            // Deliver the responses that are complete, even if the read failed.
            self.hand_out(link);
            match received {
                Poll::Pending => {
                    remember(&mut self.waker.borrow_mut(), cx);
                    return Poll::Pending;
                }
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Ended::Lost(error)),
            }
        }
        remember(&mut self.waker.borrow_mut(), cx);
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn start(&self, link: &mut Link) {
        let connection = &mut link.connection;
        let is_renewing = matches!(*self.login.borrow(), LoginState::Renewing);
        if !is_renewing && let LoginState::Renewed(token) = self.login.take() {
            connection.set_token(token);
        }
        let mut waiting = self.waiting.borrow_mut();
        while connection.capacity() > 0 && !is_renewing {
            let Some(call) = waiting.pop_front() else { break };
            let path = call.path;
            let keep = call.keep;
            let mut state = call.state.borrow_mut();
            let stream = if call.open_ended {
                let stream = connection.open_stream(path, call.clone());
                connection.send(stream, &std::mem::take(&mut state.request));
                stream
            } else {
                connection.start_at(path, &state.request, keep, call.clone())
            };
            state.stream = Some(stream);
            if keep == Keep::Each {
                link.streams.insert(stream, call.clone());
            }
        }
        for call in self.sending.take() {
            let mut state = call.state.borrow_mut();
            // Send nothing for a call that has ended: its stream id may belong to an earlier connection.
            if let (Some(stream), None) = (state.stream, &state.end) {
                connection.send(stream, &std::mem::take(&mut state.request));
            }
        }
    }

    fn hand_out(self: &Rc<Self>, link: &mut Link) {
        self.bytes_sent.update(|bytes| bytes + std::mem::take(&mut link.transport.bytes_sent));
        self.bytes_received
            .update(|bytes| bytes + std::mem::take(&mut link.transport.bytes_received));
        let mut messages = Vec::new();
        let mut finished = Vec::new();
        link.connection.take_messages(&mut messages);
        link.connection.take_finished(&mut finished);
        if messages.is_empty() && finished.is_empty() {
            return;
        }
        link.used = true;
        let at = Instant::now();
        for arrived in messages {
            if let Some(call) = link.streams.get(&arrived.stream) {
                let mut state = call.state.borrow_mut();
                state.inbox.push_back(StreamMessage { at, bytes: arrived.message });
                state.wake();
            }
        }
        for FinishedCall { context: call, outcome } in finished {
            let mut state = call.state.borrow_mut();
            if let Some(stream) = state.stream.take() {
                link.streams.remove(&stream);
            }
            if let Err(error) = &outcome
                && state.retries < RETRIES_MAX
                && !call.open_ended
                && (*error == CallError::Unprocessed || self.renews_login(error, link))
            {
                state.retries += 1;
                self.waiting.borrow_mut().push_front(call.clone());
                continue;
            }
            drop(state);
            call.end(at, outcome);
        }
    }

    /// Whether a call that failed with `error` is to be sent again with a new token. Starts the login.
    fn renews_login(self: &Rc<Self>, error: &CallError, link: &Link) -> bool {
        if !error.needs_login() {
            return false;
        }
        let dial = &self.places.dials[self.places.current.get()];
        let Some(login) = dial.login.clone() else { return false };
        if matches!(*self.login.borrow(), LoginState::Renewing) {
            return true;
        }
        self.login.replace(LoginState::Renewing);
        let shared = self.clone();
        let dial = dial.clone();
        let old = link.connection.token_number();
        runtime::spawn_local(async move {
            // If the login fails, keep the old token. The server then refuses the retried calls again.
            let token = login.renew(&dial, old).await.unwrap_or_else(|_| login.token());
            shared.login.replace(LoginState::Renewed(token));
            shared.wake();
        })
        .detach();
        true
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

impl Link {
    fn new(connected: Connected<Rc<Call>>) -> Link {
        let Connected { transport, connection } = connected;
        Link { transport, connection, streams: HashMap::new(), used: false }
    }
}

fn fail(calls: impl Iterator<Item = Rc<Call>>, reason: &str) {
    for call in calls {
        call.end(Instant::now(), Err(CallError::Lost(reason.into())));
    }
}

/// Stores the waker of the current task, unless `slot` has it already.
#[inline]
pub fn remember(slot: &mut Option<Waker>, cx: &Context<'_>) {
    match slot {
        Some(waker) if waker.will_wake(cx.waker()) => {}
        _ => *slot = Some(cx.waker().clone()),
    }
}

#[cfg(test)]
mod tests;
