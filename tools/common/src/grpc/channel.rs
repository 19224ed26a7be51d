//! A connection that the tasks of one executor share, with calls and streams as futures. A
//! `method_index` refers to the paths given to `Endpoint::dial`.
//!
//! A lost connection fails its open calls and streams. The channel reconnects at once, to another
//! server if it has a [`Failover`], so later calls wait for at most the dial timeout. It also
//! retries unprocessed calls and renews the token. If reconnecting fails or the login is refused,
//! all further calls fail.
//!
//! Calls have no timeout, and a stream buffers messages without limit, so the caller must read
//! them.

use std::cell::{OnceCell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use urd_runtime::{self as runtime, Timer};

use super::call::{Call, SharedCall};
pub use super::call::{CallAnswer, CallRequest, RequestTemplate, StreamMessage};
use super::connection::Keep;
use super::dial::{Connected, Dial};
use super::exchange::{Disconnection, Exchange};
use super::failover::{self, Failover, MaybeTransient, RoundRobin};
use super::resumer::Resumer;
use super::status::CallError;
use super::transport::TransportError;

pub struct Channel {
    shared: Rc<Shared>,
    /// Finished calls, whose allocations later calls reuse.
    spare_calls: RefCell<Vec<SharedCall>>,
    /// The task that drives the connection. Dropping the channel cancels it.
    _driver: runtime::Task<()>,
}

pub struct CallStream {
    shared: Rc<Shared>,
    call: SharedCall,
}

#[derive(Default)]
struct Shared {
    exchange: Exchange,
    /// `None` for a channel that stays with one server.
    failover: Option<Rc<dyn Failover>>,
    /// Why reconnecting has failed for good. Empty while the channel is connected or reconnecting.
    reconnect_error: OnceCell<CallError>,
}

impl Channel {
    /// Connects to the server of `dial`. Whenever the connection is lost, the channel connects to
    /// that server again.
    pub async fn connect(dial: Dial) -> Result<Channel, TransportError> {
        let connected = dial.connect().await?;
        Ok(Channel::new(dial, connected, None))
    }

    /// Connects to the first server of `dials` that responds, or fails after `timeout`. Whenever
    /// the connection is lost, the channel moves on to the following servers, round-robin.
    pub async fn connect_to_any(dials: Vec<Dial>, timeout: Duration) -> Result<Channel, String> {
        let first = dials[0].clone();
        let connected = first.connect_briefly().await.ok();
        Channel::or_elsewhere(first, connected, Rc::new(RoundRobin { dials, timeout })).await
    }

    /// Connects to the server of `dial`. If that fails, and whenever the connection is lost,
    /// `failover` chooses another server.
    pub async fn with_failover(dial: Dial, failover: Rc<dyn Failover>) -> Result<Channel, String> {
        let connected = dial.connect().await.ok();
        Channel::or_elsewhere(dial, connected, failover).await
    }

    /// A channel on the connection to the server of `dial`. If there is none, connects to a server
    /// that `failover` chooses.
    async fn or_elsewhere(
        mut dial: Dial,
        connected: Option<Connected<SharedCall>>,
        failover: Rc<dyn Failover>,
    ) -> Result<Channel, String> {
        let connected = match connected {
            Some(connected) => connected,
            None => failover::connect_elsewhere(&*failover, &mut dial)
                .await
                .map_err(|error| error.to_string())?,
        };
        Ok(Channel::new(dial, connected, Some(failover)))
    }

    fn new(
        dial: Dial,
        connected: Connected<SharedCall>,
        failover: Option<Rc<dyn Failover>>,
    ) -> Channel {
        let shared = Rc::new(Shared { failover, ..Shared::default() });
        let _driver = runtime::spawn_local(shared.clone().drive(dial, connected));
        Channel { shared, spare_calls: RefCell::default(), _driver }
    }

    /// Drops the connection, which fails its open calls and streams with `reason`, and connects to
    /// the next server.
    pub fn leave(&self, reason: String) {
        self.shared.exchange.leave(reason);
    }

    /// Connects to the next server once the open calls have finished. Further calls wait for that.
    /// Bidirectional streams fail.
    pub fn leave_after_open_calls(&self) {
        self.shared.exchange.leave_after_open_calls();
    }

    /// Whether the channel has no connection and will not make another.
    pub fn is_dead(&self) -> bool {
        self.shared.reconnect_error.get().is_some()
    }

    /// Whether a call other than a bidirectional stream is open.
    pub fn awaits_response(&self) -> bool {
        self.shared.exchange.awaits_response.get()
    }

    /// The bytes that this channel has sent over all its connections.
    pub fn bytes_sent(&self) -> u64 {
        self.shared.exchange.bytes_sent.get()
    }

    /// The bytes that this channel has received over all its connections.
    pub fn bytes_received(&self) -> u64 {
        self.shared.exchange.bytes_received.get()
    }

    /// Makes a unary call.
    pub async fn call(&self, method_index: usize, request: Vec<u8>, keep: Keep) -> CallAnswer {
        self.answer(self.queue_call(method_index, Some(request.into()), keep)).await
    }

    /// Makes a unary call without allocations and task switches, and discards the response message.
    /// `resumer` must be that of the calling future, which delays the thread's other connections
    /// until it waits again.
    #[inline]
    pub fn call_resuming(
        &self,
        method_index: usize,
        request: CallRequest,
        resumer: &Resumer,
    ) -> impl Future<Output = CallAnswer> {
        let call = self.queue_call(method_index, Some(request), Keep::Nothing);
        if !self.is_dead() {
            call.borrow_mut().resumer = Some(resumer.clone());
        }
        self.answer(call)
    }

    /// Waits for the end of a unary call, and keeps its allocation for a later one.
    #[inline]
    fn answer(&self, call: SharedCall) -> impl Future<Output = CallAnswer> {
        poll_fn(move |cx| {
            let answer = call.borrow_mut().poll_answer(cx);
            if answer.is_ready() {
                self.spare_calls.borrow_mut().push(call.clone());
            }
            answer
        })
    }

    /// Makes a server-streaming call.
    pub fn stream(&self, method_index: usize, request: Vec<u8>) -> CallStream {
        let call = self.queue_call(method_index, Some(request.into()), Keep::EachMessage);
        CallStream { shared: self.shared.clone(), call }
    }

    /// Opens a bidirectional stream.
    pub fn open(&self, method_index: usize) -> CallStream {
        let call = self.queue_call(method_index, None, Keep::EachMessage);
        CallStream { shared: self.shared.clone(), call }
    }

    /// Without a `request`, the call is a bidirectional stream.
    #[inline]
    fn queue_call(
        &self,
        method_index: usize,
        request: Option<CallRequest>,
        keep: Keep,
    ) -> SharedCall {
        let call = self.spare_calls.borrow_mut().pop().unwrap_or_default();
        call.borrow_mut().prepare(method_index, request, keep);
        match self.shared.reconnect_error.get() {
            Some(error) => Call::fail(&call, error),
            None => self.shared.exchange.queue_call(call.clone()),
        }
        call
    }
}

impl CallStream {
    /// Sends a message, which begins with gRPC's 5-byte prefix. Does nothing if the stream has
    /// ended: [`next`](Self::next) returns the reason.
    pub fn send(&self, message: &[u8]) {
        self.shared.exchange.queue_message(&self.call, message);
    }

    /// The next message. `None` if the server has ended the stream with the status OK.
    pub async fn next(&self) -> Result<Option<StreamMessage>, CallError> {
        poll_fn(|cx| self.call.borrow_mut().poll_message(cx)).await
    }
}

impl Shared {
    async fn drive(self: Rc<Self>, mut dial: Dial, mut connected: Connected<SharedCall>) {
        loop {
            let disconnection =
                self.exchange.run_connection(&dial, connected, self.failover.is_some()).await;
            // The box keeps the large state of a handshake out of the tasks of working connections.
            match Box::pin(self.reconnect(&mut dial, disconnection)).await {
                Ok(new_connection) => connected = new_connection,
                Err(reason) => {
                    let error = self.reconnect_error.get_or_init(|| reason);
                    return self.exchange.fail_waiting_calls(error);
                }
            }
        }
    }

    /// Replaces the connection to the server of `dial`. If the channel has a failover, sets `dial`
    /// to the new server.
    async fn reconnect(
        &self,
        dial: &mut Dial,
        disconnection: Disconnection,
    ) -> Result<Connected<SharedCall>, CallError> {
        let Disconnection { has_served, login_error } = disconnection;
        if let Some(error) = login_error
            && !error.is_transient()
        {
            return Err(CallError::Lost(error.to_string()));
        }
        let Some(failover) = &self.failover else {
            return dial
                .reconnect(has_served)
                .await
                .map_err(|error| CallError::Lost(error.to_string()));
        };
        if !has_served {
            // Avoid a busy loop with servers that accept connections, and refuse all calls.
            Timer::new(failover::RETRY_PAUSE).await;
        }
        failover::connect_elsewhere(&**failover, dial).await
    }
}

#[cfg(test)]
mod tests;
