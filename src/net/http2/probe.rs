//! An HTTP/2 connection without socket, task and clock, for fuzzing.
//!
//! A [`Probe`] handles a session's events as the connection's task does. The fuzzer decides when calls get a response, and
//! checks the counters after every step.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_rpc::status::DEADLINE_EXCEEDED;
use urd_rpc::{Code, Encoded, Method, Scope, Status};

use super::failure::Http2Failure;
use super::guard::{FloodGuard, FloodLimits};
use super::head::RequestTarget;
use super::session::{Session, SessionEvent};
use super::stream::ResponseEnd;
use crate::grpc::{Assembler, Encoding, GrpcDeframer};
use crate::options::{IDLE_FRAMES_PER_SECOND, RESETS_PER_SECOND};

/// Size of the filler that replaces the text of an HTTP error.
const ERROR_BODY_BYTES: usize = 30;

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

/// For the fuzzer: the gRPC messages of a request stream that has arrived in `pieces`, and the error that ended it, if any.
pub fn unframe_stream<'a>(
    pieces: impl Iterator<Item = &'a [u8]>,
    bytes_max: usize,
) -> (Vec<Bytes>, Option<Status>) {
    let mut deframer = GrpcDeframer::new(Encoding::Gzip);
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

/// The effect of received frames. Each `usize` is the stream's slot in `Session::streams`.
#[derive(Debug)]
pub enum Effect {
    /// A gRPC call's request has fully arrived: the stream's slot, the method, and the request message.
    Call(usize, Method, Bytes),
    /// The client has opened a gRPC call with streamed requests: the stream's slot, and the method.
    Stream(usize, Method),
    /// A non-gRPC HTTP request has fully arrived on the stream in this slot.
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
        let guard = FloodGuard::new(FloodLimits {
            idle_frames_per_second: IDLE_FRAMES_PER_SECOND,
            reset_burst_max: RESETS_PER_SECOND,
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
                Ok(Some(event)) => effects.extend(self.on_event(event)),
                Err(failure) => {
                    self.session.close();
                    self.session.write_failure_goaway(failure);
                    return Err(match failure {
                        Http2Failure::Protocol(code, reason) => format!("{code:?}: {reason}"),
                        Http2Failure::Flood(flood) => flood.reason().to_owned(),
                    });
                }
            }
        }
        Ok(effects)
    }

    /// Handles an event of the session as a real connection does, and returns its effect for the fuzzer, if any.
    fn on_event(&mut self, event: SessionEvent) -> Option<Effect> {
        match event {
            SessionEvent::Opened { slot, timeout, is_complete } => {
                self.on_request_head(slot, timeout, is_complete)
            }
            SessionEvent::RequestComplete(slot) => self.on_complete_request(slot),
            SessionEvent::Refused(slot, status) => {
                let target = self.session.take_target(slot)?;
                Some(self.refuse_body(slot, &target, &status))
            }
            SessionEvent::Reset(slot) => {
                if self.session.is_undispatched(slot) {
                    self.session.release(slot);
                }
                Some(Effect::Reset)
            }
        }
    }

    /// Handles the head of a new request as a real connection does. `is_complete`: it has no body. Returns what the fuzzer sees,
    /// a started or a refused call, or `None` if there is nothing yet.
    fn on_request_head(
        &mut self,
        slot: usize,
        timeout: Option<Duration>,
        is_complete: bool,
    ) -> Option<Effect> {
        match self.session.take_target_before_body(slot, Scope::Clients.has_grpc()) {
            Some(RequestTarget::Refused(http_status, status)) => {
                Some(self.refuse(slot, http_status, &status))
            }
            // A gRPC method's path without gRPC's content type gets a plain HTTP error, and no gRPC status.
            Some(RequestTarget::Unsupported) => {
                self.respond_http(slot, ERROR_BODY_BYTES);
                Some(Effect::Refused(Code::Unimplemented))
            }
            // A request whose body is a stream goes to the fuzzer at once. Others wait for their whole body (`None`).
            Some(RequestTarget::Call(method, _)) => {
                Some(self.start(slot, Effect::Stream(slot, method)))
            }
            Some(RequestTarget::Http(_)) => Some(self.start(slot, Effect::Http(slot))),
            None if timeout == Some(Duration::ZERO) => {
                self.expire(slot);
                Some(Effect::Refused(Code::DeadlineExceeded))
            }
            None if is_complete => self.on_complete_request(slot),
            None => None,
        }
    }

    /// Reports a completely received request to the fuzzer, which acts as the service, or refuses its invalid body.
    fn on_complete_request(&mut self, slot: usize) -> Option<Effect> {
        match self.session.take_request(slot)? {
            (RequestTarget::Call(method, _), Ok(message)) => {
                Some(self.start(slot, Effect::Call(slot, method, message)))
            }
            (RequestTarget::Http(_), Ok(_)) => Some(self.start(slot, Effect::Http(slot))),
            (target, Err(status)) => Some(self.refuse_body(slot, &target, &status)),
            // `on_request_head` has already answered these requests.
            (RequestTarget::Refused(..) | RequestTarget::Unsupported, Ok(_)) => None,
        }
    }

    /// Marks the request in `slot` as passed to the fuzzer, which acts as the service. The slot stays taken until the fuzzer
    /// responds. `effect` describes the request to the fuzzer, and is returned for the caller to report.
    fn start(&mut self, slot: usize, effect: Effect) -> Effect {
        if let Some(stream) = self.session.streams.get_mut(slot) {
            stream.call.is_in_service = true;
        }
        effect
    }

    /// Refuses a request whose body is invalid or too large, and returns the report of that for the fuzzer. Plain HTTP gets
    /// filler bytes in place of an error page: only the framing is tested.
    fn refuse_body(&mut self, slot: usize, target: &RequestTarget, status: &Status) -> Effect {
        if matches!(target, RequestTarget::Http(_)) {
            self.respond_http(slot, ERROR_BODY_BYTES);
            return Effect::Refused(status.code);
        }
        self.refuse(slot, StatusCode::OK, status)
    }

    /// Ends a gRPC call with `status`, and frees its slot.
    fn refuse(&mut self, slot: usize, http_status: StatusCode, status: &Status) -> Effect {
        self.session.respond_status(slot, http_status, status);
        self.session.release(slot);
        Effect::Refused(status.code)
    }

    /// Responds to a call with a message of `bytes` bytes, and drops the call.
    pub fn respond(&mut self, slot: usize, bytes: usize) {
        // Ignore an error: the client may have reset the stream.
        self.session.respond_unary(slot, filler_message(bytes)).ok();
        self.session.release(slot);
    }

    /// Responds to a call with an error, and drops the call.
    pub fn fail(&mut self, slot: usize, text: &str) {
        self.refuse(slot, StatusCode::OK, &Status::new(Code::InvalidArgument, text.to_owned()));
    }

    /// Responds to a non-gRPC request with a body of `bytes` bytes. `slot` is its index in the fuzzed connection's table of
    /// streams. Releasing it lets the connection free that entry once the stream is closed.
    pub fn respond_http(&mut self, slot: usize, bytes: usize) {
        self.session.respond_http(slot, Response::new(Bytes::from(vec![b'x'; bytes])));
        self.session.release(slot);
    }

    /// Writes the headers of a streamed gRPC response. `slot` is the call's index in the fuzzed connection's table of streams.
    pub fn begin_stream(&mut self, slot: usize) {
        self.session.begin_stream(slot);
    }

    /// Plays the service of a streaming call, for the fuzzer. Takes each request that has arrived, and responds with
    /// `response_bytes` bytes unless the send queue is full. Ends the stream and returns true if the client has ended it, or
    /// after an invalid request.
    pub fn continue_stream(&mut self, slot: usize, response_bytes: usize) -> bool {
        let context = Context::from_waker(Waker::noop());
        loop {
            let status = match self.session.poll_request(slot, &context) {
                Poll::Pending => return false,
                Poll::Ready(Some(Ok(_))) => {
                    if self.session.poll_ready(slot, &context).is_ready() {
                        self.session.send(slot, filler_message(response_bytes));
                    }
                    continue;
                }
                Poll::Ready(Some(Err(status))) => status,
                Poll::Ready(None) => Status::OK,
            };
            self.session.end(slot, ResponseEnd::Status(status));
            self.session.release(slot);
            return true;
        }
    }

    /// Ends a call as if its deadline had passed. Releases its `slot` in the table of streams, unless the service has got the
    /// call: the service then does so by dropping it.
    pub fn expire(&mut self, slot: usize) {
        self.session.expire(slot, &DEADLINE_EXCEEDED);
        if self.session.is_undispatched(slot) {
            self.session.release(slot);
        }
    }

    /// Begins a graceful shutdown of the fuzzed connection with a GOAWAY. Open calls go on.
    pub fn shut_down(&mut self) {
        self.session.shut_down();
    }

    /// Takes the encoded HTTP/2 frames that the server has written since this method was last called.
    pub fn sent(&mut self) -> Vec<u8> {
        self.session.write_waiting_streams();
        self.session.sender.replace_buffer(Vec::new())
    }

    pub fn close(&mut self) {
        self.session.close();
    }

    /// Panics if the session's counters disagree with its streams, or if it has more streams than allowed.
    pub fn check(&self) {
        let session = &self.session;
        let pending_bytes: usize = session.streams.iter().map(|(_, it)| it.pending_bytes()).sum();
        assert_eq!(session.queued_bytes, pending_bytes, "bytes queued");
        let buffered_bytes: usize =
            session.streams.iter().map(|(_, it)| it.request.buffered_bytes()).sum();
        assert_eq!(session.bodies_bytes, buffered_bytes, "bytes of bodies");
        for (id, slot) in &session.open_streams {
            let stream = session.streams.get(*slot).expect("an open stream has a slot");
            assert!(!stream.is_closed() && stream.id == *id, "stream {id} is open");
        }
        let closed_count = session.streams.iter().filter(|(_, it)| it.is_closed()).count();
        assert_eq!(session.open_streams.len() + closed_count, session.streams.len(), "slots");
        assert!(session.open_streams.len() <= self.streams_max, "streams are bounded");
        // A closed stream keeps its slot until its call is dropped, so the session allows twice as many slots as streams.
        assert!(session.streams.len() <= 2 * self.streams_max, "slots are bounded");
    }

    /// Number of entries in the fuzzed connection's table of streams: the open ones, and closed ones whose call is not dropped
    /// yet.
    pub fn slots(&self) -> usize {
        self.session.streams.len()
    }
}

/// A response message of `bytes` arbitrary bytes.
fn filler_message(bytes: usize) -> Encoded {
    let mut encoded = Encoded::with_capacity(bytes);
    encoded.buffer().extend(std::iter::repeat_n(7, bytes));
    encoded
}
