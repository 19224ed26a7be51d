//! The pieces of an input: bytes from another member, ticks, and events at member 1.

use fastrand::Rng;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use urd_base::ids::MemberId;
use urd_peer::probe;

use crate::{mutate, protobuf as wire};

/// Events at member 1, encoded as unused kinds of requests.
pub mod local {
    /// A client puts a key.
    pub const PUT: u8 = 100;
    /// A client reads.
    pub const READ: u8 = 101;
    /// Transfer the leadership to the member in the body.
    pub const HAND_OVER: u8 = 102;
    /// Writes do not complete from now on.
    pub const HOLD_WRITES: u8 = 103;
    /// Writes complete again.
    pub const LET_WRITES: u8 = 104;
    /// Write a checkpoint and trim the log.
    pub const CHECKPOINT: u8 = 105;
    /// A client adds a learner.
    pub const CHANGE: u8 = 106;
    /// As the first event: the member joins with an empty store.
    pub const JOIN: u8 = 107;
}

/// A decoded piece: the sender and a frame.
#[derive(Clone, Debug)]
pub(super) struct SentFrame {
    pub(super) from: u64,
    pub(super) kind: u8,
    pub(super) body: Vec<u8>,
}

impl SentFrame {
    pub(super) fn message(message: &Message) -> Self {
        let body = message.write_to_bytes().expect("invariant: it has all its fields");
        Self { from: message.from, kind: probe::MESSAGE, body }
    }

    pub(super) fn ticks(ticks: u8) -> Self {
        Self { from: 2, kind: probe::PING, body: vec![ticks] }
    }

    pub(super) fn happening(kind: u8, about: &[u8]) -> Self {
        let mut body = vec![0; QUESTION_HEAD_BYTES - 1];
        body.push(kind);
        body.extend_from_slice(about);
        Self { from: 2, kind: probe::REQUEST, body }
    }

    pub(super) fn joins(&self) -> bool {
        self.kind == probe::REQUEST && self.body.get(QUESTION_HEAD_BYTES - 1) == Some(&local::JOIN)
    }

    pub(super) fn change(&mut self, other: &[u8], random: &mut Rng) {
        if self.kind != probe::MESSAGE && self.kind != probe::SNAPSHOT {
            return mutate::bytes(&mut self.body, other, random);
        }
        match random.u8(..12) {
            0 => return self.kind = random.u8(1..13),
            1 => return mutate::bytes(&mut self.body, other, random),
            _ => wire::message(&mut self.body, other, random),
        }
        let Ok(mut message) = Message::parse_from_bytes(&self.body) else { return };
        if random.u8(..8) == 0 {
            message.set_msg_type(any_type(random));
        }
        // Without valid members and indexes, the message would be rejected early.
        if random.u8(..10) > 0 {
            message.from = self.from;
            message.to = OWN.0;
            let first = message.index.wrapping_add(1);
            for (entry, nth) in message.mut_entries().iter_mut().zip(0..) {
                if random.u8(..4) > 0 {
                    entry.index = first.wrapping_add(nth);
                }
            }
        }
        self.body = message.write_to_bytes().unwrap_or_default();
    }
}

/// The member that receives the input.
pub const OWN: MemberId = MemberId(1);
/// Number and kind of a request.
const QUESTION_HEAD_BYTES: usize = 9;
pub(super) fn any_type(random: &mut Rng) -> MessageType {
    use MessageType::*;
    const ALL: [MessageType; 19] = [
        MsgHup,
        MsgBeat,
        MsgPropose,
        MsgAppend,
        MsgAppendResponse,
        MsgRequestVote,
        MsgRequestVoteResponse,
        MsgSnapshot,
        MsgHeartbeat,
        MsgHeartbeatResponse,
        MsgUnreachable,
        MsgSnapStatus,
        MsgCheckQuorum,
        MsgTransferLeader,
        MsgTimeoutNow,
        MsgReadIndex,
        MsgReadIndexResp,
        MsgRequestPreVote,
        MsgRequestPreVoteResponse,
    ];
    ALL[random.usize(..ALL.len())]
}
