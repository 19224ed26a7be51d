//! An HTTP/2 connection without a socket, task or clock, for fuzzing.
//!
//! A [`Probe`] handles a session's events as the connection's task does. The fuzzer plays the
//! service: it decides when calls get a response, and checks the counters after every step.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_memory::Account;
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

/// Extracts a unary call's gRPC message, maybe gzipped, from the body chunks `pieces`. `Err` is the
/// status for the client.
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

/// The messages of a request stream, and the error that ended it, if any.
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
    /// A complete gRPC request.
    Call(usize, Method, Bytes),
    /// A new gRPC call with streamed requests.
    Stream(usize, Method),
    /// A complete non-gRPC request.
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
    /// Creates the server side of an HTTP/2 connection, as if the client's preface had been
    /// received.
    pub fn new(streams_max: u32, message_bytes_max: usize) -> Self {
        let guard = FloodGuard::new(FloodLimits {
            idle_frames_per_second: IDLE_FRAMES_PER_SECOND,
            reset_burst_max: RESETS_PER_SECOND,
            resets_per_second: RESETS_PER_SECOND,
            ping_interval_min: Duration::ZERO,
        });
        let session = Session::new(streams_max, message_bytes_max, guard, &Account::default());
        Self { session, streams_max: streams_max as usize }
    }

    /// Handles bytes from the client. An error ends the connection, and is the reason that was sent
    /// in the GOAWAY frame.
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
        while let Some(slot) = self.session.poll_uploads(&Context::from_waker(Waker::noop())) {
            effects.extend(self.on_complete_request(slot));
        }
        Ok(effects)
    }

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
            Some(RequestTarget::Unsupported) => {
                self.respond_http(slot, ERROR_BODY_BYTES);
                Some(Effect::Refused(Code::Unimplemented))
            }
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

    /// Marks the request as in service, and passes `effect` through.
    fn start(&mut self, slot: usize, effect: Effect) -> Effect {
        if let Some(stream) = self.session.streams.get_mut(slot) {
            stream.call.is_in_service = true;
        }
        effect
    }

    /// Plain HTTP gets filler instead of an error page, because only the framing is tested.
    fn refuse_body(&mut self, slot: usize, target: &RequestTarget, status: &Status) -> Effect {
        if matches!(target, RequestTarget::Http(_)) {
            self.respond_http(slot, ERROR_BODY_BYTES);
            return Effect::Refused(status.code);
        }
        self.refuse(slot, StatusCode::OK, status)
    }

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

    /// Responds to a non-gRPC request with a body of `bytes` bytes, and drops the call.
    pub fn respond_http(&mut self, slot: usize, bytes: usize) {
        self.session.respond_http(slot, Response::new(Bytes::from(vec![b'x'; bytes])));
        self.session.release(slot);
    }

    pub fn begin_stream(&mut self, slot: usize) {
        self.session.begin_stream(slot);
    }

    /// Answers each request that has arrived with `response_bytes` bytes, unless the send queue is
    /// full. Returns true once the stream has ended.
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

    /// Ends a call as if its deadline had passed.
    pub fn expire(&mut self, slot: usize) {
        self.session.expire(slot, &DEADLINE_EXCEEDED);
        if self.session.is_undispatched(slot) {
            self.session.release(slot);
        }
    }

    pub fn shut_down(&mut self) {
        self.session.shut_down();
    }

    /// Takes the encoded HTTP/2 frames that the server has written since this method was last
    /// called.
    pub fn sent(&mut self) -> Vec<u8> {
        self.session.write_waiting_streams();
        self.session.sender.replace_buffer(Vec::new())
    }

    pub fn close(&mut self) {
        self.session.close();
    }

    /// Panics if the session's counters disagree with its streams, or if it has more streams than
    /// allowed.
    pub fn check(&self) {
        let session = &self.session;
        let pending_bytes: usize = session.streams.iter().map(|(_, it)| it.pending_bytes()).sum();
        assert_eq!(session.queued_bytes, pending_bytes, "bytes queued");
        let buffered_bytes: usize =
            session.streams.iter().map(|(_, it)| it.request.buffered_bytes()).sum();
        assert_eq!(session.bodies_bytes, buffered_bytes, "bytes of bodies");
        let admitted = session.streams.iter().filter(|(_, it)| it.request.is_admitted());
        let admitted_bytes: usize = admitted.map(|(_, it)| it.request.buffered_bytes()).sum();
        assert_eq!(session.uploads.admitted_bytes, admitted_bytes, "bytes with a reservation");
        for (id, slot) in &session.open_streams {
            let stream = session.streams.get(*slot).expect("an open stream has a slot");
            assert!(!stream.is_closed() && stream.id == *id, "stream {id} is open");
        }
        let closed_count = session.streams.iter().filter(|(_, it)| it.is_closed()).count();
        assert_eq!(session.open_streams.len() + closed_count, session.streams.len(), "slots");
        assert!(session.open_streams.len() <= self.streams_max, "streams are bounded");
        assert!(session.streams.len() <= 2 * self.streams_max, "slots are bounded");
    }

    /// The number of occupied slots.
    pub fn slots(&self) -> usize {
        self.session.streams.len()
    }
}

fn filler_message(bytes: usize) -> Encoded {
    let mut encoded = Encoded::with_capacity(bytes);
    encoded.buffer().extend(std::iter::repeat_n(7, bytes));
    encoded
}
