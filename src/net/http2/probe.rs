//! An HTTP/2 connection without socket, task and clock, for fuzzing.
//!
//! A [`Probe`] handles a session's events as the connection's task does. The fuzzer decides when calls get a response, and
//! checks the counters after every step.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_rpc::status::DEADLINE_EXCEEDED;
use urd_rpc::{Code, Encoded, Method, Status};

use super::failure::Http2Failure;
use super::guard::{FloodLimits, Guard};
use super::head::RequestTarget;
use super::session::{Session, SessionEvent};
use super::stream::ResponseEnd;
use crate::grpc::{Assembler, Deframer, Encoding};
use crate::options::{IDLE_FRAMES_PER_SECOND, RESETS_PER_SECOND};

/// Extracts a unary call's gRPC message, maybe gzipped, from the body chunks `pieces`. `Err` is the status for the client.
pub fn unframe<'a>(
    pieces: impl Iterator<Item = &'a [u8]>,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let mut assembler = Assembler::framed(bytes_max, Encoding::Gzip);
    for piece in pieces {
        assembler.push(piece)?;
    }
    assembler.finish()
}

/// The messages of a request stream that has arrived in `pieces`, and the error that ended it, if any.
pub fn unframe_stream<'a>(
    pieces: impl Iterator<Item = &'a [u8]>,
    bytes_max: usize,
) -> (Vec<Bytes>, Option<Status>) {
    let mut deframer = Deframer::new(Encoding::Gzip);
    let mut messages = Vec::new();
    for piece in pieces {
        deframer.push(piece);
        loop {
            match deframer.next(bytes_max) {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(status) => return (messages, Some(status)),
            }
        }
    }
    (messages, None)
}

/// The effect of received frames. Each `usize` is the stream's key in `Session::streams`.
#[derive(Debug)]
pub enum Effect {
    /// A gRPC call's request has fully arrived: the stream's key, the method, and the request message.
    Call(usize, Method, Bytes),
    /// The client has opened a gRPC call with streamed requests: the stream's key, and the method.
    Stream(usize, Method),
    /// A non-gRPC HTTP request has fully arrived on the stream with this key.
    Http(usize),
    /// A request was refused, or its deadline has passed.
    Refused(Code),
    Reset,
}

/// The server's side of an HTTP/2 connection, without socket and clock, for fuzzing.
#[derive(Debug)]
pub struct Probe {
    session: Session,
    streams_max: usize,
}

impl Probe {
    /// Creates the server side of an HTTP/2 connection, as if the client's preface had been received.
    pub fn new(streams_max: u32, message_bytes_max: usize) -> Self {
        let guard = Guard::new(FloodLimits {
            idle_frames_per_second: IDLE_FRAMES_PER_SECOND,
            resets_at_once: RESETS_PER_SECOND,
            resets_per_second: RESETS_PER_SECOND,
            ping_interval_min: Duration::ZERO,
        });
        let session = Session::new(streams_max, message_bytes_max, guard);
        Self { session, streams_max: streams_max as usize }
    }

    /// Handles bytes from the client. An error ends the connection, and is the reason that was sent in the GOAWAY frame.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<Vec<Effect>, String> {
        let mut effects = Vec::new();
        while !bytes.is_empty() {
            match self.session.receive(&mut bytes) {
                Ok(None) => {}
                Ok(Some(event)) => self.on_event(event, &mut effects),
                Err(failure) => {
                    self.session.close();
                    self.session.fail(failure);
                    return Err(match failure {
                        Http2Failure::Protocol(code, reason) => format!("{code:?}: {reason}"),
                        Http2Failure::Flood(flood) => flood.reason().to_owned(),
                    });
                }
            }
        }
        Ok(effects)
    }

    /// Handles an event of the session as a real connection does, and records its `effects` for the fuzzer.
    fn on_event(&mut self, event: SessionEvent, effects: &mut Vec<Effect>) {
        match event {
            SessionEvent::Opened { key, timeout, whole } => self.open(key, timeout, whole, effects),
            SessionEvent::Whole(key) => self.whole(key, effects),
            SessionEvent::Refused(key, status) => {
                let target = (self.session.streams.get_mut(key))
                    .and_then(|stream| stream.request.target.take());
                if let Some(target) = target {
                    self.refuse(key, &target, &status, effects);
                }
            }
            SessionEvent::Reset(key) => {
                let handed = self.session.streams.get(key).is_none_or(|stream| stream.call.handed);
                if !handed {
                    self.session.release(key);
                }
                effects.push(Effect::Reset);
            }
        }
    }

    /// Handles the head of a new request as a real connection does. `whole`: it has no body. Error bodies have arbitrary sizes.
    fn open(
        &mut self,
        key: usize,
        timeout: Option<Duration>,
        whole: bool,
        effects: &mut Vec<Effect>,
    ) {
        match self.session.take_early_target(key, true) {
            Some(RequestTarget::Refused(http, status)) => {
                self.session.respond_status(key, http, &status);
                self.session.release(key);
                effects.push(Effect::Refused(status.code));
            }
            Some(RequestTarget::Unsupported) => {
                self.respond_http(key, 20);
                effects.push(Effect::Refused(Code::Unimplemented));
            }
            Some(RequestTarget::Call(method, _)) => {
                self.hand_over(key);
                effects.push(Effect::Stream(key, method));
            }
            Some(RequestTarget::Http(_)) => {
                self.hand_over(key);
                effects.push(Effect::Http(key));
            }
            None if timeout == Some(Duration::ZERO) => {
                self.expire(key);
                effects.push(Effect::Refused(Code::DeadlineExceeded));
            }
            None if whole => self.whole(key, effects),
            None => {}
        }
    }

    /// Reports a completely received request to the fuzzer, which acts as the service, or refuses its invalid body.
    fn whole(&mut self, key: usize, effects: &mut Vec<Effect>) {
        let Some((target, body, _)) = self.session.take_request(key) else { return };
        match (target, body) {
            (RequestTarget::Call(method, _), Ok(message)) => {
                self.hand_over(key);
                effects.push(Effect::Call(key, method, message));
            }
            (RequestTarget::Http(_), Ok(_)) => {
                self.hand_over(key);
                effects.push(Effect::Http(key));
            }
            (target, Err(status)) => self.refuse(key, &target, &status, effects),
            (RequestTarget::Refused(..) | RequestTarget::Unsupported, Ok(_)) => {}
        }
    }

    fn hand_over(&mut self, key: usize) {
        if let Some(stream) = self.session.streams.get_mut(key) {
            stream.call.handed = true;
        }
    }

    /// Refuses a request whose body is invalid or too large. For plain HTTP, 30 arbitrary bytes stand for the error text.
    fn refuse(
        &mut self,
        key: usize,
        target: &RequestTarget,
        status: &Status,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(target, RequestTarget::Http(_)) {
            self.respond_http(key, 30);
        } else {
            self.session.respond_status(key, StatusCode::OK, status);
            self.session.release(key);
        }
        effects.push(Effect::Refused(status.code));
    }

    /// Responds to a call with a message of `bytes` bytes, and drops the call.
    pub fn respond(&mut self, key: usize, bytes: usize) {
        // Ignore an error: the client may have reset the stream.
        self.session.respond_unary(key, encoded(bytes)).ok();
        self.session.release(key);
    }

    /// Responds to a call with an error, and drops the call.
    pub fn fail(&mut self, key: usize, text: &str) {
        let status = Status::new(Code::InvalidArgument, text.to_owned());
        self.session.respond_status(key, StatusCode::OK, &status);
        self.session.release(key);
    }

    /// Responds to a non-gRPC request with a body of `bytes` bytes.
    pub fn respond_http(&mut self, key: usize, bytes: usize) {
        self.session.respond_http(key, Response::new(Bytes::from(vec![b'x'; bytes])));
        self.session.release(key);
    }

    pub fn begin_stream(&mut self, key: usize) {
        self.session.begin_stream(key);
    }

    /// Responds to each request of the stream with `bytes` bytes. Ends the stream and returns true if the client has ended
    /// it, or after an invalid request.
    pub fn continue_stream(&mut self, key: usize, bytes: usize) -> bool {
        let context = Context::from_waker(Waker::noop());
        loop {
            let status = match self.session.poll_request(key, &context) {
                Poll::Pending => return false,
                Poll::Ready(Some(Ok(_))) => {
                    if self.session.poll_ready(key, &context).is_ready() {
                        self.session.send(key, encoded(bytes));
                    }
                    continue;
                }
                Poll::Ready(Some(Err(status))) => status,
                Poll::Ready(None) => Status::OK,
            };
            self.session.end(key, ResponseEnd::Status(status));
            self.session.release(key);
            return true;
        }
    }

    /// Ends a call as if its deadline had passed.
    pub fn expire(&mut self, key: usize) {
        let Some(stream) = self.session.streams.get(key) else { return };
        let handed = stream.call.handed;
        self.session.expire(key, &DEADLINE_EXCEEDED);
        if !handed {
            self.session.release(key);
        }
    }

    pub fn shut_down(&mut self) {
        self.session.shut_down();
    }

    /// Takes the encoded HTTP/2 frames that the server has written since this method was last called.
    pub fn sent(&mut self) -> Vec<u8> {
        self.session.pump();
        let out = std::mem::take(&mut self.session.sender.out);
        self.session.sender.renew(Vec::new());
        out
    }

    pub fn close(&mut self) {
        self.session.close();
    }

    /// Panics if the session's counters disagree with its streams, or if it has more streams than allowed.
    pub fn check(&self) {
        let session = &self.session;
        let pending: usize = session.streams.iter().map(|(_, it)| it.pending_bytes()).sum();
        assert_eq!(session.queued, pending, "bytes queued");
        let held: usize = session.streams.iter().map(|(_, it)| it.request.held()).sum();
        assert_eq!(session.bodies_bytes, held, "bytes of bodies");
        for (id, key) in &session.open {
            let stream = session.streams.get(*key).expect("an open stream has a slot");
            assert!(!stream.is_closed() && stream.id == *id, "stream {id} is open");
        }
        let closed = session.streams.iter().filter(|(_, it)| it.is_closed()).count();
        assert_eq!(session.open.len() + closed, session.streams.len(), "slots");
        assert!(session.open.len() <= self.streams_max, "streams are bounded");
        assert!(session.streams.len() <= 2 * self.streams_max, "slots are bounded");
    }

    pub fn slots(&self) -> usize {
        self.session.streams.len()
    }
}

fn encoded(bytes: usize) -> Encoded {
    let mut encoded = Encoded::with_capacity(bytes);
    encoded.buffer().extend(std::iter::repeat_n(7, bytes));
    encoded
}
