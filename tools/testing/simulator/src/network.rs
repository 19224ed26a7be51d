//! The links between members: whether and when a message arrives.

use std::collections::BTreeMap;
use std::fmt::Display;

use fastrand::Rng;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use urd_base::ids::MemberId;
use urd_peer::probe;
use urd_peer::probe::Received;

use super::settings::{Links, Time};

/// Passes a message through the frames and checks of the members' connections. With `bytewise` its
/// bytes arrive one by one.
pub(super) fn cross(message: &Message, bytewise: bool) -> Result<Message, String> {
    let from = MemberId(message.from);
    let to = MemberId(message.to);
    let refused = |what: &dyn Display| format!("{message:?} is refused: {what}");
    let bytes = message.write_to_bytes().map_err(|error| refused(&error))?;
    if message.get_msg_type() == MessageType::MsgSnapshot {
        return urd_member::raft::message::snapshot_message(&bytes, from, to)
            .map_err(|what| refused(&what));
    }
    let frame = probe::frame(probe::MESSAGE, &bytes).ok_or_else(|| refused(&"no frame"))?;
    let piece = if bytewise { 1 } else { frame.len() };
    match probe::receive_chunks(frame.chunks(piece), from, to) {
        (mut received, None) => match received.pop() {
            Some(Received::Message(message)) => Ok(message),
            other => Err(refused(&format!("{other:?}"))),
        },
        (_, Some(what)) => Err(refused(&what)),
    }
}

/// Sender and receiver.
type Link = (u64, u64);

#[derive(Debug)]
pub(super) struct SimulatedNetwork {
    links: Links,
    /// Links that lose all messages, until this time.
    cut: BTreeMap<Link, Time>,
    /// Links that delay all messages, until this time.
    clogged: BTreeMap<Link, Time>,
    /// Arrival of the last message of each link.
    last: BTreeMap<Link, Time>,
    /// Messages lost, duplicated and delayed.
    pub(super) counts: [u64; 3],
}

impl SimulatedNetwork {
    pub(super) fn new(links: Links) -> Self {
        Self {
            links,
            cut: BTreeMap::new(),
            clogged: BTreeMap::new(),
            last: BTreeMap::new(),
            counts: [0; 3],
        }
    }

    /// From now on no message is lost or delayed.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.clogged.clear();
        self.links.lost = 0;
        self.links.doubled = 0;
        self.links.late = 0;
    }

    pub(super) fn cut(&mut self, from: u64, to: u64, until: Time) {
        self.cut.insert((from, to), until);
    }

    pub(super) fn clog(&mut self, from: u64, to: u64, until: Time) {
        self.clogged.insert((from, to), until);
    }

    pub(super) fn is_cut(&self, from: u64, to: u64, now: Time) -> bool {
        self.cut.get(&(from, to)).is_some_and(|until| now < *until)
    }

    /// The times at which a message arrives that leaves now: none, one or two.
    pub(super) fn arrivals(&mut self, rng: &mut Rng, from: u64, to: u64, now: Time) -> Vec<Time> {
        let Links { delay_min, delay_max, lost, doubled, late, late_max, reorder, .. } = self.links;
        if self.is_cut(from, to, now) || rng.u32(0..1000) < lost {
            self.counts[0] += 1;
            return Vec::new();
        }
        let mut at = now + rng.u64(delay_min..=delay_max);
        if rng.u32(0..1000) < late {
            self.counts[2] += 1;
            at += rng.u64(0..=late_max);
        }
        if let Some(until) = self.clogged.get(&(from, to)) {
            at = at.max(*until);
        }
        if !reorder {
            let last = self.last.entry((from, to)).or_default();
            at = at.max(*last + 1);
            *last = at;
        }
        let mut arrivals = vec![at];
        if rng.u32(0..1000) < doubled {
            self.counts[1] += 1;
            arrivals.push(at + rng.u64(1..=late_max));
        }
        arrivals
    }
}
