//! Target `grpc`: the bodies of gRPC calls, which are decoded, validated and applied to a store.
//!
//! An input is a list of calls: a byte for the method, two for the length of the body, and the body
//! with gRPC's framing. If the highest bit of the length is set, the body is received in pieces.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_net::probe;
use urd_proto::etcdserverpb::WatchResponse;
use urd_rpc::{
    Call, CallEvent, Cancelled, Credentials, Encoded, Method, Proven, Reply, ReplyStream, Respond,
    Status,
};

use super::raftless_member::RaftlessMember;
use super::target::FuzzTarget;
use super::{FuzzOutcome, mutate, protobuf, samples};

/// Maximum size of a message: slightly more than the limit of requests.
const MESSAGE_BYTES_MAX: usize = 1 << 17;
const CALL_HEAD_BYTES: usize = 3;
const FRAME_HEAD_BYTES: usize = Encoded::HEAD_BYTES;
/// The bit of the length for a body in pieces.
const IN_PIECES: u16 = 1 << 15;
/// Further calls are ignored.
const CALLS_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub struct GrpcTarget;

const METHODS: [Method; 49] = [
    Method::Range,
    Method::RangeStream,
    Method::Put,
    Method::DeleteRange,
    Method::Txn,
    Method::Compact,
    Method::Watch,
    Method::LeaseGrant,
    Method::LeaseRevoke,
    Method::LeaseKeepAlive,
    Method::LeaseTimeToLive,
    Method::LeaseLeases,
    Method::MemberAdd,
    Method::MemberRemove,
    Method::MemberUpdate,
    Method::MemberPromote,
    Method::MemberList,
    Method::Alarm,
    Method::Defragment,
    Method::Status,
    Method::Hash,
    Method::HashKv,
    Method::MoveLeader,
    Method::HealthCheck,
    Method::HealthWatch,
    Method::HealthList,
    Method::AuthEnable,
    Method::AuthDisable,
    Method::AuthStatus,
    Method::Authenticate,
    Method::AuthUserGet,
    Method::AuthUserList,
    Method::AuthUserDelete,
    Method::AuthUserChangePassword,
    Method::AuthUserGrantRole,
    Method::AuthUserRevokeRole,
    Method::AuthRoleGet,
    Method::AuthRoleList,
    Method::AuthRoleDelete,
    Method::AuthRoleGrantPermission,
    Method::AuthRoleRevokePermission,
    Method::Downgrade,
    Method::Lock,
    Method::Unlock,
    Method::Campaign,
    Method::Proclaim,
    Method::Leader,
    Method::Observe,
    Method::Resign,
];

impl FuzzTarget for GrpcTarget {
    fn name(&self) -> &'static str {
        "grpc"
    }

    fn about(&self) -> &'static str {
        "calls: a method's number, the body's length (u16, the highest bit: in pieces), the framed body"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let calls: Vec<InputCall> = samples::calls()
            .into_iter()
            .map(|(method, message)| (method, vec![message]))
            .chain(samples::streams())
            .map(|(method, messages)| InputCall {
                method: METHODS.iter().position(|known| *known == method).unwrap_or(0),
                in_pieces: false,
                messages,
            })
            .collect();
        let mut seeds: Vec<Vec<u8>> =
            calls.iter().map(|call| encode(std::slice::from_ref(call))).collect();
        seeds.push(encode(&calls[calls.len() / 2..]));
        seeds.push(encode(&calls[..calls.len() / 2]));
        seeds
    }

    fn mutate(&self, input: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
        if random.u8(..8) == 0 {
            return mutate::bytes(input, other, random);
        }
        let mut calls = decode(input);
        let others = decode(other);
        if calls.is_empty() || random.u8(..4) == 0 {
            mutate::list(&mut calls, &others, random);
        } else {
            let at = random.usize(..calls.len());
            let InputCall { method, in_pieces, messages } = &mut calls[at];
            match random.u8(..12) {
                0 => *method = random.usize(..METHODS.len()),
                1 => *in_pieces = !*in_pieces,
                2 => {
                    let others = others.first().map_or(&[][..], |call| &call.messages);
                    mutate::list(messages, others, random);
                }
                _ if messages.is_empty() => {}
                _ => {
                    let nth = random.usize(..messages.len());
                    let other = others.last().and_then(|call| call.messages.last());
                    protobuf::message(&mut messages[nth], other.map_or(&[], |it| it), random);
                }
            }
        }
        *input = encode(&calls);
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let mut outcome = FuzzOutcome::default();
        let member = RaftlessMember::new();
        let mut bodies = input;
        for _ in 0..CALLS_MAX {
            let Some((method, in_pieces, body)) = next_call(&mut bodies) else { break };
            let mut part = FuzzOutcome::default();
            call(&member, METHODS[method], in_pieces, body, &mut part);
            outcome.part(&part);
        }
        member.forget_tasks();
        let faults = member.faults();
        assert!(faults.is_empty(), "the store is inconsistent: {faults:?}");
        outcome
    }
}

fn call(
    member: &Rc<RaftlessMember>,
    method: Method,
    in_pieces: bool,
    body: &[u8],
    outcome: &mut FuzzOutcome,
) {
    outcome.add_word(&format!("{method:?}"));
    let size = if in_pieces { 1 + body.len() / 3 } else { body.len().max(1) };
    let pieces = body.chunks(size);
    let received = Rc::new(RefCell::new(Received::default()));
    let mut requests = VecDeque::new();
    let message = if method.streams_requests() {
        let (messages, error) = probe::unframe_stream(pieces, MESSAGE_BYTES_MAX);
        requests.extend(messages.into_iter().map(Ok));
        requests.extend(error.map(Err));
        Bytes::new()
    } else {
        match probe::unframe(pieces, MESSAGE_BYTES_MAX) {
            Ok(message) => message,
            Err(status) => return outcome.text(&status.message),
        }
    };
    let reply = Box::new(Caller { received: Rc::clone(&received), requests });
    let credentials = Credentials::default();
    member.shard.call(Call {
        method,
        needs_leader: false,
        credentials,
        parent: None,
        message,
        reply,
    });
    member.work();
    let received = received.borrow();
    outcome.count("messages", received.messages);
    match &received.end {
        Some(status) => outcome.text(&format!("{:?} {}", status.code, status.message)),
        None => outcome.add_word("open"),
    }
    for watched in &received.watched {
        outcome.add_word(watched);
    }
    assert!(received.ends <= 1, "the call has {} responses", received.ends);
}

/// The response that a client received.
#[derive(Default)]
struct Received {
    messages: usize,
    end: Option<Status>,
    ends: usize,
    /// Short descriptions of watch responses.
    watched: Vec<String>,
}

impl Received {
    fn end(&mut self, status: Status) {
        self.ends += 1;
        self.end = Some(status);
    }
}

struct Caller {
    received: Rc<RefCell<Received>>,
    requests: VecDeque<Result<Bytes, Status>>,
}

impl Respond for Caller {
    fn unary(self: Box<Self>, mut message: Encoded) {
        assert!(message.frame().is_some(), "a response must fit in a frame");
        let mut received = self.received.borrow_mut();
        received.messages += 1;
        received.end(Status::OK);
    }

    fn fail(self: Box<Self>, status: Status) {
        self.received.borrow_mut().end(status);
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        None
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for Caller {
    fn account(&self) -> urd_memory::Account {
        urd_memory::Account::default()
    }

    fn connection(&self) -> u64 {
        1
    }

    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self
    }

    fn cancelled(&self) -> bool {
        false
    }

    fn poll_cancelled(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }

    fn congested(&self) -> bool {
        false
    }
}

impl ReplyStream for Caller {
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        Poll::Ready(Ok(()))
    }

    fn poll_cancelled(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }

    fn poll_request(&mut self, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        // The client does not end its stream, so watches continue.
        self.requests.pop_front().map_or(Poll::Pending, |request| Poll::Ready(Some(request)))
    }

    fn send(&mut self, message: Encoded) {
        let mut received = self.received.borrow_mut();
        received.messages += 1;
        if let Ok(watch) = WatchResponse::decode(message.into_payload()) {
            let WatchResponse { created, canceled, fragment, events, .. } = watch;
            let count = events.len().min(3);
            received.watched.push(format!("{created}{canceled}{fragment}{count}"));
            received.watched.truncate(6);
        }
    }

    fn begin_message(&mut self, _: u32) {
        self.received.borrow_mut().messages += 1;
    }

    fn poll_capacity(&mut self, _: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        Poll::Ready(Ok(1 << 16))
    }

    fn send_part(&mut self, _: Bytes) {}

    fn finish(self: Box<Self>, status: Status) {
        self.received.borrow_mut().end(status);
    }
}

/// A decoded call.
#[derive(Clone, Debug)]
struct InputCall {
    method: usize,
    in_pieces: bool,
    messages: Vec<Vec<u8>>,
}

fn next_call<'a>(bytes: &mut &'a [u8]) -> Option<(usize, bool, &'a [u8])> {
    let (&[method, low, high], rest) = bytes.split_first_chunk::<CALL_HEAD_BYTES>()?;
    let length = u16::from_le_bytes([low, high]);
    let (body, rest) = rest.split_at(usize::from(length & !IN_PIECES).min(rest.len()));
    *bytes = rest;
    Some((usize::from(method) % METHODS.len(), length & IN_PIECES != 0, body))
}

fn decode(mut bytes: &[u8]) -> Vec<InputCall> {
    let mut calls = Vec::new();
    while let Some((method, in_pieces, mut body)) = next_call(&mut bytes) {
        let mut messages = Vec::new();
        while let Some((&[_, a, b, c, d], rest)) = body.split_first_chunk::<FRAME_HEAD_BYTES>() {
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            let (message, rest) = rest.split_at(length.min(rest.len()));
            messages.push(message.to_vec());
            body = rest;
        }
        calls.push(InputCall { method, in_pieces, messages });
    }
    calls
}

fn encode(calls: &[InputCall]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for InputCall { method, in_pieces, messages } in calls {
        let mut body = Vec::new();
        for message in messages {
            body.push(0);
            body.extend_from_slice(&u32::try_from(message.len()).unwrap_or(0).to_be_bytes());
            body.extend_from_slice(message);
        }
        body.truncate(usize::from(IN_PIECES - 1));
        let pieces = if *in_pieces { IN_PIECES } else { 0 };
        let length = u16::try_from(body.len()).unwrap_or(0) | pieces;
        bytes.push(u8::try_from(*method).unwrap_or(0));
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend(body);
    }
    bytes
}
