//! Target `peer`: the bytes that members 2 and 3 send to member 1.
//!
//! An input is a list of pieces: a byte for the sender, two for the length, and the bytes on the
//! connection, mostly one frame. The transport checks them, and passes valid messages to the raft
//! driver of member 1. Two kinds of frames have another meaning here: a ping is a number of ticks,
//! and a request with an unused kind is an event at member 1 ([`local`]).
//!
//! A fatal error of the driver is an outcome, not a finding.

mod member;
mod piece;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};
use urd_base::ids::MemberId;
use urd_insight::member_report::MemberReport;
use urd_member::peer_request::{HistoryHash, PeerRequest, PeerRequestKind, PeerResponse};
use urd_peer::probe::{self, Received};
use urd_start::admission_io::wire;
use urd_start::member_list::{self, MemberList};

use self::member::FuzzedMember;
use self::piece::{OWN, SentFrame, any_type, local};
use super::target::FuzzTarget;
use super::{FuzzOutcome, mutate, samples};

const PIECE_HEAD_BYTES: usize = 3;
/// Maximum number of ticks of one ping.
const TICKS_MAX: usize = 24;
/// Ticks at the end of a run. Some faults only show at the next election or heartbeat.
const LAST_TICKS: usize = 30;
/// Further pieces are ignored.
const PIECES_MAX: usize = 96;

pub struct PeerTarget {
    seeds: Vec<Vec<u8>>,
}

impl PeerTarget {
    /// Records the messages of simulated clusters.
    pub fn new() -> Self {
        let mut seeds = member::conversations();
        let join = |pieces: &Vec<SentFrame>| {
            let joins = SentFrame::happening(local::JOIN, b"");
            std::iter::once(joins).chain(pieces.iter().cloned()).collect()
        };
        seeds.extend(seeds.iter().map(join).collect::<Vec<_>>());
        Self { seeds: seeds.iter().map(|pieces| encode(pieces)).collect() }
    }
}

impl FuzzTarget for PeerTarget {
    fn name(&self) -> &'static str {
        "peer"
    }

    fn about(&self) -> &'static str {
        "pieces of what members 2 and 3 send to member 1: sender, length (u16), bytes on the wire"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        self.seeds.clone()
    }

    fn mutate(&self, input: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
        if random.u8(..16) == 0 {
            return mutate::bytes(input, other, random);
        }
        let mut pieces = decode(input);
        let others = decode(other);
        match random.u8(..8) {
            _ if pieces.is_empty() => pieces = others,
            0 => mutate::list(&mut pieces, &others, random),
            1 => {
                let at = random.usize(..=pieces.len());
                pieces.insert(at, happening(random));
            }
            2 => {
                let at = random.usize(..=pieces.len());
                pieces.insert(at, made_up(random));
            }
            _ => {
                let at = random.usize(..pieces.len());
                let other = if others.is_empty() { at } else { random.usize(..others.len()) };
                let other = others.get(other).map_or(&[][..], |piece| &piece.body);
                pieces[at].change(other, random);
            }
        }
        *input = encode(&pieces);
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let mut outcome = FuzzOutcome::default();
        let joins = decode(input).first().is_some_and(SentFrame::joins);
        let mut member =
            if joins { FuzzedMember::joining(OWN.0) } else { FuzzedMember::new(OWN.0, &[]) };
        let mut rest = input;
        for _ in 0..PIECES_MAX {
            let Some((from, bytes)) = next_piece(&mut rest) else { break };
            let (received, malformed) = probe::receive(bytes, from, OWN);
            for one in received {
                if take(&mut member, from, one, &mut outcome).is_err() {
                    return outcome;
                }
            }
            if let Some(malformed) = malformed {
                let mut part = FuzzOutcome::default();
                part.text(&malformed);
                outcome.part(&part);
            }
        }
        member.holds_writes = false;
        for _ in 0..LAST_TICKS {
            member.tick();
            if member.work(&mut outcome).is_err() {
                return outcome;
            }
        }
        member.describe(&mut outcome);
        outcome
    }
}

/// Passes a frame to the member. Fails if the member has ended.
fn take(
    member: &mut FuzzedMember,
    from: MemberId,
    received: Received,
    outcome: &mut FuzzOutcome,
) -> Result<(), member::MemberEnded> {
    match received {
        Received::Message(message) => member.step(message, outcome)?,
        Received::Ping(body) => {
            let ticks = body.first().map_or(1, |ticks| usize::from(*ticks) % TICKS_MAX);
            for _ in 0..ticks {
                member.tick();
                member.work(outcome)?;
            }
        }
        Received::Request(kind, body) => match kind {
            local::PUT => member.put(&body),
            local::READ => member.read(),
            local::HAND_OVER => member.hand_over(body.first().map_or(2, |to| u64::from(*to % 4))),
            local::HOLD_WRITES => member.holds_writes = true,
            local::LET_WRITES => member.holds_writes = false,
            local::CHECKPOINT => member.checkpoint(),
            local::CHANGE => member.change(),
            local::JOIN => {}
            kind => ask(kind, body, outcome),
        },
        Received::Snapshot(message) => member.take_snapshot(message, outcome)?,
        Received::Other(kind) => outcome.once(&format!("frame{kind}")),
    }
    if from != OWN {
        member.work(outcome)?;
    }
    Ok(())
}

/// Decodes a request or response that is not part of raft.
fn ask(kind: u8, body: Bytes, outcome: &mut FuzzOutcome) {
    let decoded = match PeerRequestKind::from_byte(kind) {
        Some(
            kind @ (PeerRequestKind::Leases
            | PeerRequestKind::ChangeMembers
            | PeerRequestKind::Repair),
        ) => {
            PeerRequest::decode(kind, body.clone()).is_some()
                || PeerResponse::decode(kind, body).is_some()
        }
        Some(PeerRequestKind::Hash) => HistoryHash::decode(&body).is_some(),
        Some(PeerRequestKind::Report) => MemberReport::decode(body).is_ok(),
        Some(PeerRequestKind::Members) => {
            member_list::is_request(&body) || MemberList::decode(&body).is_ok()
        }
        Some(PeerRequestKind::Admission) => {
            wire::decode_request(&body).is_ok() || wire::decode_response(&body).is_ok()
        }
        Some(PeerRequestKind::Differs | PeerRequestKind::Statement | PeerRequestKind::Rejoin)
        | None => false,
    };
    outcome.once(if decoded { "understood" } else { "not-understood" });
}

/// Returns a random event at the member.
fn happening(random: &mut Rng) -> SentFrame {
    match random.u8(..10) {
        0..4 => SentFrame::ticks(random.u8(..24)),
        _ => SentFrame::happening(random.u8(local::PUT..=local::JOIN), &[random.u8(..4)]),
    }
}

/// Returns a random raft message with small numbers.
fn made_up(random: &mut Rng) -> SentFrame {
    let mut message = Message::default();
    message.set_msg_type(any_type(random));
    message.from = random.u64(2..4);
    message.to = OWN.0;
    message.term = random.u64(1..6);
    message.index = random.u64(..12);
    message.log_term = random.u64(..4);
    message.commit = random.u64(..12);
    message.commit_term = random.u64(..4);
    message.reject = random.u8(..4) == 0;
    message.reject_hint = random.u64(..12);
    message.priority = if random.u8(..16) == 0 { random.i64(-2..2) } else { 0 };
    message.request_snapshot = if random.u8(..16) == 0 { random.u64(..12) } else { 0 };
    for nth in 0..random.u64(..3) {
        let index = message.index + 1 + nth;
        let mut entry = raft::eraftpb::Entry { index, term: random.u64(..5), ..Default::default() };
        if random.bool() {
            entry.data = samples::batch(&samples::commands()[..1]);
        }
        if random.u8(..6) == 0 {
            entry.set_entry_type(raft::eraftpb::EntryType::EntryConfChangeV2);
        }
        message.mut_entries().push(entry);
    }
    let mut piece = SentFrame::message(&message);
    if message.get_msg_type() == MessageType::MsgSnapshot {
        let metadata = message.mut_snapshot().mut_metadata();
        metadata.index = random.u64(..20);
        metadata.term = random.u64(..5);
        metadata.mut_conf_state().voters = vec![1, 2, 3];
        piece = SentFrame::message(&message);
        piece.kind = if random.bool() { probe::SNAPSHOT } else { probe::MESSAGE };
    }
    piece
}

fn next_piece<'a>(bytes: &mut &'a [u8]) -> Option<(MemberId, &'a [u8])> {
    let (&[from, low, high], rest) = bytes.split_first_chunk::<PIECE_HEAD_BYTES>()?;
    let length = usize::from(u16::from_le_bytes([low, high]));
    let (piece, rest) = rest.split_at(length.min(rest.len()));
    *bytes = rest;
    Some((MemberId(2 + u64::from(from % 2)), piece))
}

/// Decodes an input as if each piece was one frame.
fn decode(mut bytes: &[u8]) -> Vec<SentFrame> {
    let mut pieces = Vec::new();
    while let Some((from, frame)) = next_piece(&mut bytes) {
        if let Some((head, body)) = frame.split_first_chunk::<{ probe::HEAD_BYTES }>() {
            pieces.push(SentFrame { from: from.0, kind: head[4], body: body.to_vec() });
        }
    }
    pieces
}

fn encode(pieces: &[SentFrame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for SentFrame { from, kind, body } in pieces {
        let body = &body[..body.len().min(usize::from(u16::MAX) - probe::HEAD_BYTES)];
        let frame = probe::frame(*kind, body).unwrap_or_default();
        bytes.push(u8::try_from(from % 2).unwrap_or(0));
        bytes.extend_from_slice(&u16::try_from(frame.len()).unwrap_or(0).to_le_bytes());
        bytes.extend(frame);
    }
    bytes
}
